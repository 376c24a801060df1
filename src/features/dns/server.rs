//! The sockets of the DNS server.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, UdpSocket};
use std::sync::Arc;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::resolver::Resolver;
use super::{tcp, udp};

/// UDP receive buffer size in bytes, enough for a burst of 10,000 requests.
const RECEIVE_BUFFER: usize = 8 << 20;

/// UDP sockets that hold queries until a server starts. Linux delivers to the socket that was bound
/// last, so they take over from a running server without a gap.
#[derive(Debug, Default)]
pub struct ReservedSockets(BTreeMap<SocketAddr, UdpSocket>);

impl ReservedSockets {
    /// Binds `port` of each address.
    ///
    /// # Errors
    /// Fails if the port is held by a socket that does not share it.
    pub fn bind(addresses: &[IpAddr], port: u16) -> io::Result<Self> {
        let places = addresses.iter().map(|ip| SocketAddr::new(*ip, port));
        places.map(|at| Ok((at, bind_udp(at)?))).collect::<io::Result<_>>().map(Self)
    }
}

/// Serves UDP and TCP on `at` until `stop` is set.
pub(crate) fn serve(
    at: SocketAddr,
    reserved: &mut ReservedSockets,
    resolver: &Arc<Resolver>,
    stop: &watch::Receiver<bool>,
) -> io::Result<Vec<JoinHandle<()>>> {
    let udp = Arc::new(reserved.0.remove(&at).map_or_else(|| bind_udp(at), Ok)?);
    let listener = bind_tcp(at)?;
    let runtime = Handle::current();
    let (answering, ending) = (Arc::clone(resolver), stop.clone());
    let waker = WakeOnDrop(Arc::clone(&udp));
    let udp = tokio::task::spawn_blocking(move || udp::serve(&udp, &answering, &runtime, &ending));
    let tcp = tcp::serve(listener, Arc::clone(resolver), stop.clone());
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
    // Any user could take over an unprivileged port, and other DNS servers would take over port 53.
    let is_private = at.port() != super::PORT && (1..1024).contains(&at.port());
    socket.set_reuse_address(kind == Type::STREAM || is_private)?;
    socket.bind(&at.into())?;
    Ok(socket)
}

fn bind_udp(at: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket(at, Type::DGRAM, Protocol::UDP)?;
    // Exceeding `rmem_max` needs CAP_NET_ADMIN in the initial user namespace.
    let forced = rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER);
    if forced.is_err() && socket.set_recv_buffer_size(RECEIVE_BUFFER).is_err() {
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
