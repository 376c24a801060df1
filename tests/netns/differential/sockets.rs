//! One exchange on one side, and what its sockets see.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use etherparse::{IpFragOffset, IpNumber, Ipv4Header};
use lab::Family;
use lab::probe::Ping;
use nix::sys::socket::{setsockopt, sockopt};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, ip_mtu, ipv6_mtu, set_ip_mtu_discover,
    set_ipv6_mtu_discover,
};
use socket2::{Domain, Socket, Type};

use super::exchange::{Action, Ending, Exchange, Host, Protocol, Target};
use super::testbed::{ECHO, Port, TFTP, Testbed};

/// A large datagram may be lost to path MTU discovery, and is repeated at this interval.
const REPEAT_INTERVAL: Duration = Duration::from_millis(30);

/// What a socket has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    /// The server has seen an address of this host as the client's.
    Client(Option<Host>),
    /// Whether a privileged source port has stayed privileged.
    KeptPrivilege(bool),
    /// Whether a TFTP server's answer has come from the address that the client asked.
    FromAskedAddress(bool),
    Data,
    Garbled,
    End,
    /// The kernel has refused a datagram, and reports this path MTU.
    TooBig(u32),
    Error(ErrorKind),
    Silence,
}

impl From<io::Error> for Event {
    fn from(error: io::Error) -> Self {
        Self::Error(error.kind())
    }
}

/// An error is the last event of its exchange.
type Step<T = ()> = Result<T, Event>;

/// Says how long to wait for the event that follows the given ones.
pub(super) type Patience<'a> = &'a dyn Fn(&[Event]) -> Duration;

pub(super) fn perform(
    testbed: &Testbed,
    exchange: &Exchange,
    patience: Patience<'_>,
) -> Vec<Event> {
    // Closed sockets may go on retransmitting, so after an exchange would be too early.
    if exchange.action.is_large() {
        testbed.forget_path_mtus(exchange.family);
    }

    let mut run = Run { testbed, exchange, patience, events: Vec::new() };
    let result = match exchange.action {
        Action::Stream { len, ending } => run.stream(len, ending),
        Action::Datagram { len, may_fragment } => run.datagram(len, may_fragment),
        Action::ClosedPort(protocol) => run.closed_port(protocol),
        Action::SharedPort { protocol, is_direct_first } => {
            run.shared_port(protocol, is_direct_first)
        }
        Action::Ttl(ttl) => run.ttl(ttl),
        Action::ReversedFragments => run.reversed_fragments(),
        Action::Tftp => run.tftp(),
        Action::Ping { len } => run.ping(len),
    };

    run.events.extend(result.err());
    run.events
}

struct Run<'a> {
    testbed: &'a Testbed,
    exchange: &'a Exchange,
    patience: Patience<'a>,
    events: Vec<Event>,
}

struct Connection {
    client: TcpStream,
    server: TcpStream,
}

/// The actions.
impl Run<'_> {
    fn stream(&mut self, len: usize, ending: Ending) -> Step {
        let listener = self.listener();
        let Connection { client, server } =
            self.connect(self.exchange.target, listener.as_ref())?;
        self.transfer(&client, &server, len)?;
        self.transfer(&server, &client, len)?;

        let (active, passive) = match ending {
            Ending::ClientCloses | Ending::ClientResets => (client, server),
            Ending::ServerCloses | Ending::ServerResets => (server, client),
        };
        if matches!(ending, Ending::ClientResets | Ending::ServerResets) {
            Socket::from(active).set_linger(Some(Duration::ZERO)).unwrap();
            return self.read_end(&passive);
        }

        active.shutdown(Shutdown::Write)?;
        self.read_end(&passive)?;
        self.transfer(&passive, &active, len)?;
        drop(passive);
        self.read_end(&active)
    }

    fn datagram(&mut self, len: usize, may_fragment: bool) -> Step {
        let server = self.udp_server(ECHO.of_server);
        let client = self.udp_client(self.exchange.target)?;
        match self.exchange.family {
            _ if may_fragment => {}
            Family::V4 => set_ip_mtu_discover(&client, Ipv4PathMtuDiscovery::DO).unwrap(),
            Family::V6 => set_ipv6_mtu_discover(&client, Ipv6PathMtuDiscovery::DO).unwrap(),
        }
        self.echo(&client, server.as_ref(), len)
    }

    fn closed_port(&mut self, protocol: Protocol) -> Step {
        match protocol {
            Protocol::Tcp => self.connect(self.exchange.target, None).map(drop),
            Protocol::Udp => {
                let client = self.udp_client(self.exchange.target)?;
                self.echo(&client, None, 8)
            }
        }
    }

    fn shared_port(&mut self, protocol: Protocol, is_direct_first: bool) -> Step {
        let service = self.exchange.target;
        let direct = Target::Direct(service.server().unwrap());
        let [first, second] = if is_direct_first { [direct, service] } else { [service, direct] };

        if protocol == Protocol::Udp {
            let server = self.udp_server(ECHO.of_server);
            let clients = [self.udp_client(first)?, self.udp_client(second)?];
            return clients
                .iter()
                .chain(&clients)
                .try_for_each(|client| self.echo(client, server.as_ref(), 8));
        }

        let listener = self.listener();
        let connections =
            [self.connect(first, listener.as_ref())?, self.connect(second, listener.as_ref())?];
        for Connection { client, server } in &connections {
            self.transfer(client, server, 8)?;
            self.transfer(server, client, 8)?;
        }
        Ok(())
    }

    fn ttl(&mut self, ttl: u8) -> Step {
        let server = self.udp_server(ECHO.of_server);
        let client = Socket::from(self.udp_client(self.exchange.target)?);

        // Without this option, a socket does not report that the TTL has expired.
        if self.exchange.family == Family::V4 {
            setsockopt(&client, sockopt::Ipv4RecvErr, &true).unwrap();
            client.set_ttl_v4(ttl.into()).unwrap();
        } else {
            setsockopt(&client, sockopt::Ipv6RecvErr, &true).unwrap();
            client.set_unicast_hops_v6(ttl.into()).unwrap();
        }
        self.echo(&client.into(), server.as_ref(), 8)
    }

    fn reversed_fragments(&mut self) -> Step {
        let server = self.udp_server(ECHO.of_server);
        let client = self.udp_client(self.exchange.target)?;
        let from = client.local_addr().unwrap();
        let to = client.peer_addr().unwrap();
        let payload = self.payload(1200);

        let open = || Socket::new(Domain::IPV4, Type::RAW, Some(libc::IPPROTO_RAW.into()));
        let raw = self.testbed.namespace(self.exchange.client).run(open).unwrap().unwrap();
        for fragment in fragments(from, to, &payload).iter().rev() {
            raw.send_to(fragment, &to.into())?;
        }

        let peer = self.wait(&client, server.as_ref(), || {
            no_error(&client)?;
            receive(server.as_ref(), &payload)
        })?;
        self.note_client(peer);
        Ok(())
    }

    fn tftp(&mut self) -> Step {
        const REQUEST: &[u8] = b"\0\x01file\0octet\0";
        const ACKNOWLEDGMENT: &[u8] = b"\0\x04\0\x01";

        let server = self.udp_server(TFTP.of_server);
        let client = UdpSocket::from(self.client_socket(Type::DGRAM));
        let asked = self.destination(self.exchange.target, TFTP);
        client.send_to(REQUEST, asked)?;
        let peer = self.wait(&client, server.as_ref(), || receive(server.as_ref(), REQUEST))?;
        self.note_client(peer);

        let block = [b"\0\x03\0\x01", &self.payload(512)[..]].concat();
        let transfer = self.udp_server(0).unwrap();
        transfer.send_to(&block, peer)?;
        let sender = self.wait(&client, Some(&transfer), || receive(Some(&client), &block))?;
        self.events.push(Event::FromAskedAddress(sender.ip() == asked.ip()));

        client.send_to(ACKNOWLEDGMENT, sender)?;
        self.wait(&client, Some(&transfer), || receive(Some(&transfer), ACKNOWLEDGMENT))?;
        self.events.push(Event::Data);
        Ok(())
    }

    fn ping(&mut self, payload_len: usize) -> Step {
        let to = self.destination(self.exchange.target, ECHO).ip();
        let client = self.testbed.namespace(self.exchange.client);
        let ping = Ping { payload_len, count: 1, patience: 5 * REPEAT_INTERVAL, ..Ping::new(to) };

        let deadline = Instant::now() + (self.patience)(&self.events);
        while !ping.run(client).unwrap().is_ok() {
            if Instant::now() > deadline {
                return Err(Event::Silence);
            }
        }
        self.events.push(Event::Data);
        Ok(())
    }
}

/// Their steps.
impl Run<'_> {
    fn connect(&mut self, target: Target, listener: Option<&TcpListener>) -> Step<Connection> {
        let socket = self.client_socket(Type::STREAM);
        match socket.connect(&self.destination(target, ECHO).into()) {
            Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {}
            result => result?,
        }

        let client = TcpStream::from(socket);
        let (server, peer) = self.wait(&client, listener, || {
            no_error(&client)?;
            listener.ok_or(ErrorKind::WouldBlock)?.accept()
        })?;
        server.set_nonblocking(true).unwrap();
        self.note_client(peer);
        Ok(Connection { client, server })
    }

    fn transfer(&mut self, mut from: &TcpStream, mut to: &TcpStream, len: usize) -> Step {
        let payload = self.payload(len);
        let mut sent = 0;
        let mut received = Vec::new();

        self.wait(to, None::<&TcpStream>, || {
            match from.write(&payload[sent..]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => sent += result?,
            }
            let missing = len - received.len();
            (&mut to).take(missing as u64).read_to_end(&mut received)
        })?;

        self.events.push(if received == payload { Event::Data } else { Event::Garbled });
        Ok(())
    }

    fn read_end(&mut self, mut stream: &TcpStream) -> Step {
        let len = self.wait(stream, None::<&TcpStream>, || stream.read(&mut [0]))?;
        self.events.push(if len == 0 { Event::End } else { Event::Garbled });
        Ok(())
    }

    /// Sends a datagram, and has the server return it.
    fn echo(&mut self, client: &UdpSocket, server: Option<&UdpSocket>, len: usize) -> Step {
        let payload = self.payload(len);
        let is_too_big = |error: &io::Error| error.raw_os_error() == Some(libc::EMSGSIZE);
        let mut last_sent: Option<Instant> = None;
        let mut peer = None;

        let result = self.wait(client, server, || {
            if last_sent.is_none_or(|last| {
                self.exchange.action.is_large() && last.elapsed() > REPEAT_INTERVAL
            }) {
                last_sent = Some(Instant::now());
                // The first error may only report an earlier datagram's fate.
                let sent = match client.send(&payload) {
                    Err(error) if is_too_big(&error) => client.send(&payload),
                    result => result,
                };
                match sent {
                    Err(error) if is_too_big(&error) => return Ok(Event::TooBig(path_mtu(client))),
                    result => result?,
                };
            }

            if let (Some(server), Ok(from)) = (server, receive(server, &payload)) {
                peer = Some(from);
                server.send_to(&payload, from)?;
            }
            match receive(Some(client), &payload) {
                Err(error) if is_too_big(&error) => Err(ErrorKind::WouldBlock.into()),
                result => result.map(|_| Event::Data),
            }
        });

        let event = result?;
        if let (Event::Data, Some(peer)) = (event, peer) {
            self.note_client(peer);
        }
        self.events.push(event);
        Ok(())
    }

    fn note_client(&mut self, seen: SocketAddr) {
        self.events.push(Event::Client(self.testbed.owner(seen.ip())));
        if (1..1024).contains(&self.exchange.source_port) {
            self.events.push(Event::KeptPrivilege(seen.port() < 1024));
        }
    }

    /// Repeats `attempt` for as long as it would block. Input on one of the sockets wakes it early.
    fn wait<T>(
        &self,
        one: &impl AsFd,
        other: Option<&impl AsFd>,
        mut attempt: impl FnMut() -> io::Result<T>,
    ) -> Step<T> {
        let deadline = Instant::now() + (self.patience)(&self.events);
        let sockets: Vec<BorrowedFd<'_>> =
            other.map(AsFd::as_fd).into_iter().chain([one.as_fd()]).collect();

        loop {
            let is_last = Instant::now() > deadline;
            match attempt() {
                Err(error) if error.kind() == ErrorKind::WouldBlock && is_last => {
                    return Err(Event::Silence);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Ok(result?),
            }

            let mut inputs =
                Vec::from_iter(sockets.iter().map(|socket| PollFd::new(socket, PollFlags::IN)));
            poll(&mut inputs, Some(&Timespec { tv_sec: 0, tv_nsec: 5_000_000 })).unwrap();
        }
    }

    fn payload(&self, len: usize) -> Vec<u8> {
        // An odd period shows data that has been moved.
        let period = [&self.exchange.salt.to_be_bytes()[..], b"payload"].concat();
        let mut payload = period.repeat(len.div_ceil(period.len()));
        payload.truncate(len);
        payload
    }
}

/// The sockets, none of which blocks.
impl Run<'_> {
    fn destination(&self, target: Target, port: Port) -> SocketAddr {
        self.testbed.destination(target, self.exchange.family, port)
    }

    fn bind(&self, host: Host, kind: Type, address: SocketAddr) -> Socket {
        let open = || Socket::new(Domain::for_address(address), kind.nonblocking(), None);
        let socket = self.testbed.namespace(host).run(open).unwrap().unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.bind(&address.into()).unwrap();
        socket
    }

    fn client_socket(&self, kind: Type) -> Socket {
        let any = match self.exchange.family {
            Family::V4 => IpAddr::from([0; 4]),
            Family::V6 => IpAddr::from([0; 16]),
        };
        self.bind(self.exchange.client, kind, SocketAddr::new(any, self.exchange.source_port))
    }

    fn server_socket(&self, kind: Type, port: u16) -> Option<Socket> {
        let server = self.exchange.target.server()?;
        let address = self.testbed.address(server, self.exchange.family);
        Some(self.bind(server, kind, SocketAddr::new(address, port)))
    }

    fn listener(&self) -> Option<TcpListener> {
        let socket = self.server_socket(Type::STREAM, ECHO.of_server)?;
        socket.listen(8).unwrap();
        Some(socket.into())
    }

    fn udp_server(&self, port: u16) -> Option<UdpSocket> {
        self.server_socket(Type::DGRAM, port).map(UdpSocket::from)
    }

    fn udp_client(&self, target: Target) -> Step<UdpSocket> {
        let socket = self.client_socket(Type::DGRAM);
        socket.connect(&self.destination(target, ECHO).into())?;
        Ok(socket.into())
    }
}

/// Returns the sender of a datagram with this payload. Skips those of earlier exchanges.
fn receive(socket: Option<&UdpSocket>, payload: &[u8]) -> io::Result<SocketAddr> {
    let socket = socket.ok_or(ErrorKind::WouldBlock)?;
    let mut buffer = vec![0; payload.len() + 1];
    loop {
        let (len, from) = socket.recv_from(&mut buffer)?;
        if buffer[..len] == *payload {
            return Ok(from);
        }
    }
}

fn no_error(socket: &impl AsFd) -> io::Result<()> {
    Ok(rustix::net::sockopt::socket_error(socket)??)
}

fn path_mtu(socket: &UdpSocket) -> u32 {
    let is_ipv4 = socket.local_addr().unwrap().is_ipv4();
    if is_ipv4 { ip_mtu(socket).unwrap() } else { ipv6_mtu(socket).unwrap() }
}

/// Returns the two IPv4 fragments of a datagram without a UDP checksum.
fn fragments(from: SocketAddr, to: SocketAddr, payload: &[u8]) -> [Vec<u8>; 2] {
    const FIRST_LEN: u16 = 608;

    let (IpAddr::V4(source), IpAddr::V4(destination)) = (from.ip(), to.ip()) else {
        panic!("not IPv4")
    };
    let len = u16::try_from(8 + payload.len()).unwrap();
    let udp_header = [from.port(), to.port(), len, 0].map(u16::to_be_bytes);
    let datagram = [udp_header.as_flattened(), payload].concat();

    let fragment = |offset: u16, end: u16| {
        let mut header =
            Ipv4Header::new(end - offset, 64, IpNumber::UDP, source.octets(), destination.octets())
                .unwrap();
        // With 0, the kernel would give each fragment an ID of its own.
        header.identification = u16::from_be_bytes([payload[0], payload[1]]).max(1);
        header.dont_fragment = false;
        header.more_fragments = end < len;
        header.fragment_offset = IpFragOffset::try_new(offset / 8).unwrap();
        [&header.to_bytes()[..], &datagram[offset.into()..end.into()]].concat()
    };
    [fragment(0, FIRST_LEN), fragment(FIRST_LEN, len)]
}
