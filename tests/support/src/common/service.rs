//! Test servers that report their name and the client's address, and matching clients.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use lab::{Lab, Namespace};
use socket2::{Domain, Socket, Type};

/// Client timeout.
pub const PATIENCE: Duration = Duration::from_secs(3);

/// The responding server and the client address that it saw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub server: String,
    pub seen: IpAddr,
}

impl Answer {
    fn read(text: &str) -> io::Result<Self> {
        let (server, seen) =
            text.trim().split_once(' ').ok_or_else(|| io::Error::other(format!("`{text}`")))?;
        let seen = seen.parse().map_err(|_| io::Error::other(format!("`{text}`")))?;
        Ok(Self { server: server.to_owned(), seen })
    }
}

/// Serves TCP and UDP on `port` on all addresses of a pod or node until the test process exits. The
/// server sends its name and the client's address on connect and in reply to each line.
pub fn serve(lab: &Lab, place: &str, port: u16) {
    serve_in(&lab.namespace(place).unwrap(), place, port);
}

/// Starts the server in a namespace that the lab does not manage.
pub fn serve_in(namespace: &Namespace, place: &str, port: u16) {
    let open = || {
        let any: IpAddr = "::".parse().unwrap();
        let listener = TcpListener::bind((any, port)).unwrap();
        (listener, UdpSocket::bind((any, port)).unwrap())
    };
    let (listener, socket) = namespace.run(open).unwrap();
    let name = place.to_owned();
    std::thread::spawn(move || {
        let mut datagram = [0; 2000];
        while let Ok((_, client)) = socket.recv_from(&mut datagram) {
            let text = format!("{name} {}", client.ip().to_canonical());
            let _ = socket.send_to(text.as_bytes(), client);
        }
    });
    let name = place.to_owned();
    std::thread::spawn(move || {
        while let Ok((stream, client)) = listener.accept() {
            let line = format!("{name} {}\n", client.ip().to_canonical());
            std::thread::spawn(move || answer(stream, &line));
        }
    });
}

fn answer(mut stream: TcpStream, line: &str) -> io::Result<()> {
    stream.write_all(line.as_bytes())?;
    for request in BufReader::new(stream.try_clone()?).lines() {
        request?;
        stream.write_all(line.as_bytes())?;
    }
    Ok(())
}

/// A connection to a server, with its first response.
pub struct Connection {
    reader: BufReader<TcpStream>,
    pub first: Answer,
}

impl Connection {
    pub fn open(namespace: &Namespace, to: SocketAddr) -> io::Result<Self> {
        Self::open_within(namespace, to, PATIENCE)
    }

    pub fn open_within(
        namespace: &Namespace,
        to: SocketAddr,
        patience: Duration,
    ) -> io::Result<Self> {
        let stream = namespace.run(|| TcpStream::connect_timeout(&to, patience))??;
        stream.set_read_timeout(Some(patience))?;
        Self::of(stream)
    }

    /// Connects from a source port that the client's other connections may share.
    pub fn open_from(namespace: &Namespace, port: u16, to: SocketAddr) -> io::Result<Self> {
        let socket =
            namespace.run(|| Socket::new(Domain::for_address(to), Type::STREAM, None))??;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from(([0; 4], port)).into())?;
        // The first SYN may hit an earlier connection. The kernel retransmits after 1, 3 and 7 s.
        socket.connect_timeout(&to.into(), 3 * PATIENCE)?;
        let stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(PATIENCE))?;
        Self::of(stream)
    }

    /// Wraps an established stream.
    pub fn of(stream: TcpStream) -> io::Result<Self> {
        let mut reader = BufReader::new(stream);
        let first = read(&mut reader)?;
        Ok(Self { reader, first })
    }

    /// Sends another request on the connection.
    pub fn again(&mut self) -> io::Result<Answer> {
        self.reader.get_mut().write_all(b"again\n")?;
        read(&mut self.reader)
    }

    /// Pipelines enough requests for the responses to fill whole packets.
    pub fn many(&mut self, count: usize) -> io::Result<()> {
        self.reader.get_mut().write_all("again\n".repeat(count).as_bytes())?;
        (0..count).try_for_each(|_| read(&mut self.reader).map(drop))
    }
}

fn read(reader: &mut BufReader<TcpStream>) -> io::Result<Answer> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Answer::read(&line)
}

/// Sends a request on a new TCP connection.
pub fn tcp(namespace: &Namespace, to: SocketAddr) -> io::Result<Answer> {
    Connection::open(namespace, to).map(|connection| connection.first)
}

/// Sends a request from a new UDP socket.
pub fn udp(namespace: &Namespace, to: SocketAddr) -> io::Result<Answer> {
    ask(&udp_socket(namespace, to)?)
}

/// Returns a connected UDP socket.
pub fn udp_socket(namespace: &Namespace, to: SocketAddr) -> io::Result<UdpSocket> {
    let open = || {
        let any: IpAddr = if to.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(to)?;
        io::Result::Ok(socket)
    };
    namespace.run(open)?
}

/// Returns a connected socket whose source port other sockets may share.
pub fn udp_socket_from(namespace: &Namespace, port: u16, to: SocketAddr) -> UdpSocket {
    let socket =
        namespace.run(|| Socket::new(Domain::for_address(to), Type::DGRAM, None)).unwrap().unwrap();
    let any = if to.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    socket.set_reuse_address(true).unwrap();
    socket.bind(&SocketAddr::new(any, port).into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.into()
}

/// Sends a request on the connected `socket`.
pub fn ask(socket: &UdpSocket) -> io::Result<Answer> {
    socket.set_read_timeout(Some(PATIENCE))?;
    ask_at_length(socket, 3)
}

/// Sends a request of `len` bytes.
pub fn ask_at_length(socket: &UdpSocket, len: usize) -> io::Result<Answer> {
    socket.send(&vec![b'?'; len])?;
    let mut answer = [0; 200];
    let len = socket.recv(&mut answer)?;
    Answer::read(&String::from_utf8_lossy(&answer[..len]))
}

/// Asserts that the request is refused within a second.
#[track_caller]
pub fn refused_at_once(what: &str, ask: impl FnOnce() -> io::Result<Answer>) {
    let asked = Instant::now();
    let answer = ask();
    let kind = answer.as_ref().map_err(io::Error::kind);
    assert!(matches!(kind, Err(io::ErrorKind::ConnectionRefused)), "{what}: {answer:?}");
    assert!(asked.elapsed() < Duration::from_secs(1), "{what}: after {:?}", asked.elapsed());
}

/// Asserts that the request gets no response.
#[track_caller]
pub fn silent(what: &str, answer: &io::Result<Answer>) {
    let kind = answer.as_ref().map_err(io::Error::kind);
    let waited = matches!(kind, Err(io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock));
    assert!(waited, "{what}: {answer:?}");
}

/// Returns an EndpointSlice for `service` with the ports `http` (TCP), `dns` (UDP) and `sctp`
/// (SCTP), all on `port`. Each endpoint is a pod name plus extra YAML fields.
pub fn slice(
    lab: &Lab,
    (service, kind): (&str, &str),
    port: u16,
    endpoints: &[(&str, &str)],
) -> String {
    let mut text = format!(
        "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\n\
         metadata: {{name: {service}-{}, labels: {{kubernetes.io/service-name: {service}}}}}\n\
         addressType: {kind}\n\
         ports: [{{name: http, port: {port}}}, {{name: dns, port: {port}, protocol: UDP}}, \
         {{name: sctp, port: {port}, protocol: SCTP}}]\nendpoints:",
        kind.to_lowercase()
    );
    text.push_str(if endpoints.is_empty() { " []\n" } else { "\n" });
    for (pod, more) in endpoints {
        let (node, state) = lab.state().pod(pod).unwrap();
        let address = address(&state.addresses, kind == "IPv4");
        let node = &node.name;
        text += &format!("- {{addresses: [\"{address}\"], nodeName: {node}{more}}}\n");
    }
    text + "---\n"
}

/// The address of a family.
pub fn address(addresses: &[IpAddr], is_ipv4: bool) -> IpAddr {
    *addresses.iter().find(|address| address.is_ipv4() == is_ipv4).unwrap()
}

/// Writes a Service that has `node_port` for TCP port 80 of `endpoint`.
pub fn expose(lab: &Lab, node_port: u16, endpoint: IpAddr) {
    let meta = format!("apiVersion: v1, metadata: {{name: s{node_port}}}");
    let manifest = format!(
        "{{{meta}, kind: Service, spec: {{type: NodePort, ports: [{{port: 80, nodePort: {node_port}}}]}}}}\n---\n\
         {{{meta}, kind: Endpoints, subsets: [{{addresses: [{{ip: {endpoint}}}], ports: [{{port: 80}}]}}]}}"
    );
    std::fs::write(lab.manifests().join(format!("{node_port}.yaml")), manifest).unwrap();
}
