//! Long-lived connections that send a request ten times a second.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use weft::lab::Namespace;

use crate::common::service::{Answer, Connection, ask_at_length, udp_socket};

const INTERVAL: Duration = Duration::from_millis(100);

/// Longer than any outage together with the retransmission backoff after it.
pub(super) const STALL_MAX: Duration = Duration::from_secs(90);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Tcp,
    Udp,
    /// Keep-alive requests to the Ingress proxy.
    Http,
}

/// A node's part in a connection, beyond running the switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependency {
    /// The connection passes through the node's routes and nftables.
    Kernel(&'static str),
    /// One end sees the node's underlay address.
    Address(&'static str),
    /// A UDP flow to a Service with several endpoints, which moves if its endpoint's daemon leaves.
    Membership,
    /// The Ingress proxy's process.
    Proxy,
    /// The connection enters through the node that announces the LoadBalancer IP.
    Announcer,
}

/// What an exchange connects.
#[derive(Debug, Clone)]
pub(super) struct Route {
    pub(super) from: String,
    pub(super) to: SocketAddr,
    pub(super) transport: Transport,
    pub(super) dependencies: Vec<Dependency>,
}

/// A running exchange. It ends when it is dropped.
pub(super) struct Exchange {
    pub(super) route: Route,
    /// When the last answered request was sent, or why the connection broke.
    progress: Arc<Mutex<Result<Option<Instant>, String>>>,
    _running: mpsc::Sender<()>,
}

/// Sends one request. `None` is a loss that the protocol tolerates.
type Request = Box<dyn FnMut() -> io::Result<Option<Answer>> + Send>;

impl Exchange {
    pub(super) fn open(namespace: &Namespace, route: Route) -> io::Result<Self> {
        let mut request = connect(namespace, &route)?;
        let progress = Arc::new(Mutex::new(Ok(None)));
        let (running, stopped) = mpsc::channel();
        let shared = Arc::clone(&progress);
        thread::spawn(move || {
            let mut first = None;
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let sent = Instant::now();
                let result = match request() {
                    Ok(None) => continue,
                    Ok(Some(answer)) if *first.get_or_insert_with(|| answer.clone()) == answer => {
                        Ok(Some(sent))
                    }
                    Ok(Some(answer)) => Err(format!("moved from {first:?} to {answer:?}")),
                    Err(error) => Err(error.to_string()),
                };
                let is_broken = result.is_err();
                *shared.lock().unwrap() = result;
                if is_broken {
                    return;
                }
            }
        });
        Ok(Self { route, progress, _running: running })
    }

    /// Returns whether a request sent after `since` was answered, or why the connection broke.
    pub(super) fn has_answer(&self, since: Instant) -> Result<bool, String> {
        self.progress.lock().unwrap().clone().map(|sent| sent.is_some_and(|sent| sent > since))
    }
}

fn connect(namespace: &Namespace, route: &Route) -> io::Result<Request> {
    let to = route.to;
    Ok(match route.transport {
        Transport::Tcp => {
            let mut connection = Connection::open_within(namespace, to, STALL_MAX)?;
            Box::new(move || connection.again().map(Some))
        }
        Transport::Udp => {
            let socket = udp_socket(namespace, to)?;
            socket.set_read_timeout(Some(5 * INTERVAL))?;
            Box::new(move || Ok(ask_at_length(&socket, 3).ok()))
        }
        Transport::Http => {
            let mut client = HttpClient::connect(namespace, to)?;
            // The proxy picks a backend for each request.
            let answer = Answer { server: "ingress".to_owned(), seen: to.ip() };
            Box::new(move || Ok((client.get("web.test")? == 200).then(|| answer.clone())))
        }
    })
}

pub(super) struct HttpClient(BufReader<TcpStream>);

impl HttpClient {
    pub(super) fn connect(namespace: &Namespace, to: SocketAddr) -> io::Result<Self> {
        let stream = namespace.run(|| TcpStream::connect_timeout(&to, STALL_MAX))??;
        stream.set_read_timeout(Some(STALL_MAX))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns the status of a HEAD request.
    pub(super) fn get(&mut self, host: &str) -> io::Result<u16> {
        self.0
            .get_mut()
            .write_all(format!("HEAD / HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes())?;
        let head = read_head(&mut self.0)?;
        head[9..12].parse().map_err(io::Error::other)
    }
}

/// Answers every request on `stream` with status 200.
pub(super) fn serve_http(stream: TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        read_head(&mut reader)?;
        reader.get_mut().write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")?;
    }
}

fn read_head(reader: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}
