//! The UDP and TCP listeners of the DNS server.

use std::io::{self, ErrorKind};
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::net::SendFlags;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::answer::{Answer, Reply};
use super::limiter::{ClientLimiter, Limits};
use super::message::{self, Request, Unanswerable};
use super::resolver::Resolver;
use super::stats::count;

/// Maximum request size in bytes, enough for a name and some EDNS options.
const REQUEST_MAX: usize = 4096;

/// UDP receive buffer size in bytes, enough for a burst of 10,000 requests.
const RECEIVE_BUFFER: usize = 8 << 20;

/// Idle timeout for TCP connections (RFC 7766 §6.2.3 leaves the value to the server).
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Limits on concurrent TCP connections.
const CONNECTIONS: Limits = Limits { all: 512, each: 32 };

/// Maximum number of queries in progress on one TCP connection. Further queries are read as
/// responses are sent.
const PIPELINE_MAX: usize = 16;

/// Serves UDP and TCP on `at` until `stop` is set.
pub(super) fn serve(
    at: SocketAddr,
    resolver: &Arc<Resolver>,
    stop: &watch::Receiver<bool>,
) -> io::Result<Vec<JoinHandle<()>>> {
    let udp = Arc::new(bind_udp(at)?);
    let listener = bind_tcp(at)?;
    let runtime = Handle::current();
    let (answering, ending) = (Arc::clone(resolver), stop.clone());
    let waker = WakeOnDrop(Arc::clone(&udp));
    let udp = tokio::task::spawn_blocking(move || serve_udp(&udp, &answering, &runtime, &ending));
    let tcp = serve_tcp(listener, Arc::clone(resolver), stop.clone());
    let tcp = tokio::spawn(async move {
        tcp.await;
        drop(waker);
    });
    Ok(vec![udp, tcp])
}

/// Wakes the thread blocked on the socket when dropped, so that the port is released for the next
/// daemon.
struct WakeOnDrop(Arc<UdpSocket>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        // This returns ENOTCONN but still wakes the reader (`inet_shutdown`, net/ipv4/af_inet.c).
        let _not_connected = socket2::SockRef::from(&*self.0).shutdown(Shutdown::Read);
    }
}

/// Binds a socket with `IP_FREEBIND`, so the address need not be on an interface yet.
fn socket(at: SocketAddr, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(at), kind, Some(protocol))?;
    match at {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => {
            socket.set_freebind_v6(true)?;
            socket.set_only_v6(true)?;
        }
    }
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.bind(&at.into())?;
    Ok(socket)
}

fn bind_udp(at: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket(at, Type::DGRAM, Protocol::UDP)?;
    // Accept the kernel's cap: SO_RCVBUFFORCE needs a capability that may be missing.
    if socket2::SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER).is_err() {
        tracing::debug!(%at, "cannot enlarge the DNS receive buffer");
    }
    Ok(socket.into())
}

fn bind_tcp(at: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket(at, Type::STREAM, Protocol::TCP)?;
    socket.listen(128)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

/// Serves UDP on a dedicated thread. Only queries that need an upstream move to the runtime.
fn serve_udp(
    socket: &Arc<UdpSocket>,
    resolver: &Arc<Resolver>,
    runtime: &Handle,
    stop: &watch::Receiver<bool>,
) {
    let _within = runtime.enter();
    let mut buffer = [0; REQUEST_MAX];
    // `has_changed` fails once the sender is dropped.
    while !*stop.borrow() && stop.has_changed().is_ok() {
        let (len, client) = match socket.recv_from(&mut buffer) {
            Ok(received) => received,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            // An ICMP error for an earlier response whose client has gone.
            Err(error) => {
                tracing::debug!(%error, "cannot receive on the DNS socket");
                continue;
            }
        };
        let began = Instant::now();
        let request = match message::parse(&buffer[..len]) {
            Ok(request) => request,
            Err(why) => {
                if let Some(bytes) = refusal(resolver, &why, began) {
                    send(socket, resolver, client, &bytes);
                }
                continue;
            }
        };
        let ad = message::accepts_ad(&request, &buffer[..len]);
        match resolver.reply_now(&request, client.ip()) {
            Some((reply, part)) => {
                send(socket, resolver, client, &encode(message::respond_udp, &request, &reply, ad));
                resolver.finish(&request, client.ip(), &reply.answer, part, began.elapsed());
            }
            None => {
                let (socket, resolver) = (Arc::clone(socket), Arc::clone(resolver));
                runtime.spawn(async move {
                    let (reply, part) = resolver.reply(&request, client.ip()).await;
                    send(
                        &socket,
                        &resolver,
                        client,
                        &encode(message::respond_udp, &request, &reply, ad),
                    );
                    resolver.finish(&request, client.ip(), &reply.answer, part, began.elapsed());
                });
            }
        }
    }
}

/// Encodes a reply with the transport's `respond` function.
fn encode(
    respond: fn(&Request, &Answer) -> Vec<u8>,
    request: &Request,
    reply: &Reply,
    accepts_ad: bool,
) -> Vec<u8> {
    let mut bytes = respond(request, &rotated(reply.answer.clone(), request.id));
    if reply.authentic && accepts_ad {
        message::set_ad(&mut bytes);
    }
    bytes
}

fn send(socket: &UdpSocket, resolver: &Resolver, client: SocketAddr, bytes: &[u8]) {
    // Blocking on one client's queue would stall all other clients.
    if rustix::net::sendto(socket, bytes, SendFlags::DONTWAIT, &client).is_err() {
        count(&resolver.stats().unsent);
    }
}

/// Counts an invalid request and returns the error response, if one is due.
fn refusal(resolver: &Resolver, why: &Unanswerable, began: Instant) -> Option<Vec<u8>> {
    match why {
        Unanswerable::Silent => {
            count(&resolver.stats().ignored);
            None
        }
        Unanswerable::Refused(code, bytes) => {
            resolver.stats().responded(None, *code, began.elapsed());
            Some(bytes.clone())
        }
    }
}

/// Rotates address records to spread the load from clients that use the first one.
fn rotated(mut answer: Answer, by: u16) -> Answer {
    let first = answer.answers.first().map(|record| (record.record_type(), record.name.clone()));
    let alike = |record: &hickory_proto::rr::Record| {
        first.as_ref().is_some_and(|(kind, name)| {
            record.record_type() == *kind && kind.is_ip_addr() && record.name == *name
        })
    };
    if answer.answers.len() > 1 && answer.answers.iter().all(alike) {
        let by = usize::from(by) % answer.answers.len();
        answer.answers.rotate_left(by);
    }
    answer
}

async fn serve_tcp(
    listener: TcpListener,
    resolver: Arc<Resolver>,
    mut stop: watch::Receiver<bool>,
) {
    let connections = ClientLimiter::new(CONNECTIONS);
    loop {
        let accepted = tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept DNS connection");
                // Probably out of file descriptors; wait for some to be closed.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let Some(permit) = connections.take(client.ip()) else {
            count(&resolver.stats().overload);
            continue;
        };
        let (resolver, mut stop) = (Arc::clone(&resolver), stop.clone());
        tokio::spawn(async move {
            let _permit = permit;
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => {}
                ended = serve_connection(stream, client, &resolver) => {
                    if let Err(error) = ended {
                        tracing::debug!(%client, %error, "DNS connection failed");
                    }
                }
            }
        });
    }
}

/// Answers queries concurrently and sends each response when it is ready (RFC 7766 §6.2.1.1).
async fn serve_connection(
    mut stream: TcpStream,
    client: SocketAddr,
    resolver: &Arc<Resolver>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (reader, writer) = stream.split();
    let (responses, ready) = mpsc::channel(PIPELINE_MAX);
    // Queries that were read before the end of the input or an error still get their responses.
    let (read, written) = tokio::join!(
        read_queries(reader, client, resolver, responses),
        write_responses(writer, ready)
    );
    read.and(written)
}

async fn read_queries(
    mut stream: ReadHalf<'_>,
    client: SocketAddr,
    resolver: &Arc<Resolver>,
    responses: mpsc::Sender<Vec<u8>>,
) -> io::Result<()> {
    // Reserving fails once the writer has failed.
    while let Ok(slot) = responses.clone().reserve_owned().await {
        let len = match timeout(IDLE_MAX, stream.read_u16()).await {
            Ok(Ok(len)) => usize::from(len),
            Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_idle) => return Ok(()),
        };
        if len > REQUEST_MAX {
            return Err(io::Error::new(ErrorKind::InvalidData, "the request is too long"));
        }
        let mut bytes = vec![0; len];
        timeout(IDLE_MAX, stream.read_exact(&mut bytes)).await??;
        let began = Instant::now();
        match message::parse(&bytes) {
            Ok(request) => {
                let ad = message::accepts_ad(&request, &bytes);
                let resolver = Arc::clone(resolver);
                tokio::spawn(async move {
                    let (reply, part) = resolver.reply(&request, client.ip()).await;
                    resolver.finish(&request, client.ip(), &reply.answer, part, began.elapsed());
                    slot.send(encode(message::respond_tcp, &request, &reply, ad));
                });
            }
            Err(why) => {
                let Some(bytes) = refusal(resolver, &why, began) else { break };
                slot.send(bytes);
            }
        }
    }
    Ok(())
}

async fn write_responses(
    mut stream: WriteHalf<'_>,
    mut ready: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    while let Some(response) = ready.recv().await {
        let len = u16::try_from(response.len()).map_err(io::Error::other)?;
        let mut framed = len.to_be_bytes().to_vec();
        framed.extend_from_slice(&response);
        timeout(IDLE_MAX, stream.write_all(&framed)).await??;
    }
    Ok(())
}
