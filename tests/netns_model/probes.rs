//! Clients that send numbered probes, and servers that report their arrival and echo them.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::mem;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use lab::Namespace;
use model::judge::{Outcome, ProbeId};
use model::route::{Host, Route, Transport};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::testbed::Shared;

/// A probe starts with this, followed by its number.
const MARKER: &[u8; 8] = b"WEFTPROB";
const PROBE_LEN: usize = 16;
const FRAGMENTED_LEN: usize = 3000;

/// How long a client waits for an answer that the model does not expect.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(500);

/// The same for an expected one. It covers one retransmitted SYN.
const EXPECTED_TIMEOUT: Duration = Duration::from_millis(1500);

/// In a check, that timeout doubles up to this, so that a busy machine gets more time and less load.
const EXPECTED_TIMEOUT_MAX: Duration = Duration::from_secs(12);

fn payload(id: ProbeId) -> Vec<u8> {
    [*MARKER, u64::try_from(id).unwrap().to_be_bytes()].concat()
}

/// Returns the number of the probe that `bytes` start with.
pub(crate) fn parse(bytes: &[u8]) -> Option<ProbeId> {
    let number = bytes.strip_prefix(MARKER)?.first_chunk()?;
    u64::from_be_bytes(*number).try_into().ok()
}

/// A source of sockets in one network namespace.
#[derive(Clone)]
pub(crate) struct Sockets(Arc<File>);

impl Sockets {
    pub(crate) fn of(namespace: &Namespace) -> io::Result<Self> {
        Ok(Self(Arc::new(File::open(namespace.path())?)))
    }

    /// Leaves the calling thread in the namespace. Only the traffic's own thread calls it.
    fn open(&self, to: SocketAddr, kind: Type) -> io::Result<Socket> {
        move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?;
        Socket::new(Domain::for_address(to), kind.nonblocking(), None)
    }

    fn udp(&self, port: Option<u16>, to: SocketAddr) -> io::Result<Socket> {
        let socket = self.open(to, Type::DGRAM)?;
        if let Some(port) = port {
            socket.set_reuse_address(true)?;
            socket.bind(&SocketAddr::from(([0; 4], port)).into())?;
        }

        socket.connect(&to.into())?;
        Ok(socket)
    }

    pub(crate) fn greet(&self, port: u16, to: SocketAddr) -> io::Result<()> {
        let send = || self.udp(Some(port), to)?.send(b"hello").map(drop);
        std::thread::scope(|scope| scope.spawn(send).join().unwrap())
    }
}

/// Starts a UDP server in the current namespace, and a TCP server too if `address` is a wildcard.
pub(crate) fn serve(
    host: Host,
    address: SocketAddr,
    shared: &Arc<Shared>,
    tasks: &mut JoinSet<()>,
) -> io::Result<()> {
    let bind = |kind: Type| {
        let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
        socket.set_reuse_address(true)?;
        socket.set_freebind_v4(true)?;
        socket.bind(&address.into())?;
        io::Result::Ok(socket)
    };
    let server = Server { host, shared: Arc::clone(shared) };

    if address.ip().is_unspecified() {
        let listener = bind(Type::STREAM)?;
        listener.listen(1024)?;
        tasks.spawn(server.clone().accept(TcpListener::from_std(listener.into())?));
    }

    tasks.spawn(server.echo_datagrams(UdpSocket::from_std(bind(Type::DGRAM)?.into())?));
    Ok(())
}

#[derive(Clone)]
struct Server {
    host: Host,
    shared: Arc<Shared>,
}

impl Server {
    fn report(&self, bytes: &[u8], client: SocketAddr) {
        let Some(id) = parse(bytes) else { return };
        let address = client.ip().to_canonical();
        let owners = self.shared.addresses.read().unwrap().owners(address, self.host);
        self.shared.judge.lock().unwrap().arrived(id, self.host, address, &owners);
    }

    async fn echo_datagrams(self, socket: UdpSocket) {
        let mut buffer = vec![0; FRAGMENTED_LEN];
        loop {
            let (len, client) = socket.recv_from(&mut buffer).await.unwrap();
            self.report(&buffer[..len], client);

            // A reply that cannot be sent is a lost one, which the client reports.
            let _sent = socket.send_to(&buffer[..len], client).await;
        }
    }

    async fn accept(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            let (stream, client) = listener.accept().await.unwrap();
            connections.spawn(self.clone().echo_stream(stream, client));

            // The client reports how a connection has ended.
            while connections.try_join_next().is_some() {}
        }
    }

    async fn echo_stream(self, mut stream: TcpStream, client: SocketAddr) -> io::Result<()> {
        let mut buffer = [0; PROBE_LEN];
        loop {
            stream.read_exact(&mut buffer).await?;
            self.report(&buffer, client);
            stream.write_all(&buffer).await?;
        }
    }
}

/// The client of one route.
pub(crate) struct Client {
    route: Route,
    destination: SocketAddr,
    sockets: Sockets,
    shared: Arc<Shared>,
    stream: Option<TcpStream>,
    socket: Option<UdpSocket>,
    expected_timeout: Duration,
}

impl Client {
    pub(crate) fn new(
        route: Route,
        destination: SocketAddr,
        sockets: Sockets,
        shared: Arc<Shared>,
    ) -> Self {
        Self {
            route,
            destination,
            sockets,
            shared,
            stream: None,
            socket: None,
            expected_timeout: EXPECTED_TIMEOUT,
        }
    }

    pub(crate) async fn run(mut self, delay: Duration, period: watch::Receiver<Duration>) {
        let mut next = Instant::now() + delay;
        loop {
            sleep_until(next).await;
            next = Instant::now() + *period.borrow();

            let id = self.shared.judge.lock().unwrap().send(self.route);
            if let Some(id) = id {
                self.probe(id).await;
            }
        }
    }

    async fn probe(&mut self, id: ProbeId) {
        let route = self.route;
        let shared = Arc::clone(&self.shared);
        let limit = self.next_timeout();

        let keeps_stream = {
            let mut exchange = Box::pin(self.exchange(id));
            loop {
                let outcome = match timeout(limit, &mut exchange).await {
                    Ok(Ok(())) => Outcome::Answered,
                    Ok(Err(error)) => Outcome::Failed(error.to_string()),
                    Err(_) => Outcome::Silent,
                };

                // A connection that must survive gets as long as TCP needs.
                let keeps_stream = shared.judge.lock().unwrap().finish(id, &outcome);
                if !keeps_stream || outcome != Outcome::Silent {
                    break keeps_stream;
                }
            }
        };

        if !keeps_stream {
            self.stream = None;
        }
        if route.transport != Transport::OpenUdp {
            self.socket = None;
        }
    }

    fn next_timeout(&mut self) -> Duration {
        let judge = self.shared.judge.lock().unwrap();
        if !judge.expects_answer(self.route) {
            return TIMEOUT;
        }
        if !judge.is_checking() {
            self.expected_timeout = EXPECTED_TIMEOUT;
            return EXPECTED_TIMEOUT;
        }

        let doubled = EXPECTED_TIMEOUT_MAX.min(2 * self.expected_timeout);
        mem::replace(&mut self.expected_timeout, doubled)
    }

    async fn exchange(&mut self, id: ProbeId) -> io::Result<()> {
        let mut payload = payload(id);
        match self.route.transport {
            Transport::Tcp | Transport::OpenTcp => return self.exchange_on_stream(&payload).await,
            Transport::Fragments => payload.resize(FRAGMENTED_LEN, 0),
            Transport::Udp | Transport::OpenUdp => {}
        }
        self.exchange_datagrams(&payload).await
    }

    async fn exchange_on_stream(&mut self, payload: &[u8]) -> io::Result<()> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let socket = self.sockets.open(self.destination, Type::STREAM)?;
                self.stream.insert(
                    TcpSocket::from_std_stream(socket.into()).connect(self.destination).await?,
                )
            }
        };

        let mut answer = [0; PROBE_LEN];
        stream.write_all(payload).await?;
        stream.read_exact(&mut answer).await?;
        if answer != payload {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok(())
    }

    async fn exchange_datagrams(&mut self, payload: &[u8]) -> io::Result<()> {
        let socket = match &mut self.socket {
            Some(socket) => socket,
            None => {
                let socket = self.sockets.udp(self.source_port(), self.destination)?;
                self.socket.insert(UdpSocket::from_std(socket.into())?)
            }
        };

        // An error that is pending belongs to an earlier probe.
        socket.take_error()?;
        socket.send(payload).await?;

        // Answers to earlier probes may come first.
        let mut answer = vec![0; FRAGMENTED_LEN];
        loop {
            let len = socket.recv(&mut answer).await?;
            if answer[..len] == *payload {
                return Ok(());
            }
        }
    }

    /// See [`crate::traffic::Traffic::greet`].
    fn source_port(&self) -> Option<u16> {
        self.route.was_greeted().then_some(self.destination.port())
    }
}
