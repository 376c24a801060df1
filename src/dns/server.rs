//! The sockets of the DNS server.

use std::io;
use std::net::{Shutdown, SocketAddr, UdpSocket};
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

/// Serves UDP and TCP on `at` until `stop` is set.
pub(crate) fn serve(
    at: SocketAddr,
    resolver: &Arc<Resolver>,
    stop: &watch::Receiver<bool>,
) -> io::Result<Vec<JoinHandle<()>>> {
    let udp = Arc::new(bind_udp(at)?);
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
    socket.set_reuse_address(kind == Type::STREAM)?;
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
