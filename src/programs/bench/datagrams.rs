//! The UDP packet rate test.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::control::{Control, MESSAGE_LIMIT, Token};
use super::group::{STOP_CHECK_INTERVAL, ThreadGroup};
use super::syscall::Burst;

/// Total receive buffer size per measurement. 4 MiB holds a few milliseconds of small datagrams,
/// which covers the scheduling delay on a busy machine.
const RECEIVE_BUFFER: usize = 4 << 20;

/// Interval at which the client repeats its greeting until the server has received all of them.
const GREETING_INTERVAL: Duration = Duration::from_millis(50);

/// Binds `count` receiving sockets to `local`.
pub(crate) fn bind(local: SocketAddr, count: u16) -> io::Result<Vec<UdpSocket>> {
    let bind = |_| {
        let socket = UdpSocket::bind(local)?;
        let len = RECEIVE_BUFFER / usize::from(count.max(1));
        // Exceeding `net.core.rmem_max` requires privileges.
        if rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, len).is_err() {
            rustix::net::sockopt::set_socket_recv_buffer_size(&socket, len)?;
        }
        Ok(socket)
    };
    (0..count).map(bind).collect()
}

/// Opens a socket for datagrams to each of `addresses`.
pub(crate) fn open(addresses: &[SocketAddr]) -> io::Result<Vec<UdpSocket>> {
    let open = |address: &SocketAddr| {
        let any = match address {
            SocketAddr::V4(_) => SocketAddr::from(([0; 4], 0)),
            SocketAddr::V6(_) => SocketAddr::from(([0; 16], 0)),
        };
        let socket = UdpSocket::bind(any)?;
        socket.connect(address)?;
        Ok(socket)
    };
    addresses.iter().map(open).collect()
}

/// Sends the token from each socket until the server responds, so that it learns their addresses.
pub(crate) fn greet(control: &Control, sockets: &[UdpSocket], token: Token) -> io::Result<()> {
    let until = Instant::now() + MESSAGE_LIMIT;
    while Instant::now() < until {
        for socket in sockets {
            match socket.send(&token) {
                Ok(_) => {}
                Err(error) if is_retryable(&error) => {}
                Err(error) => return Err(error),
            }
        }
        if control.has_message(Instant::now() + GREETING_INTERVAL)? {
            return Ok(());
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "no datagram has reached the server"))
}

/// Waits for a greeting from the peer of `control` on every socket, and connects the socket to the
/// greeting's source.
pub(crate) fn await_greetings(
    control: &Control,
    sockets: &[UdpSocket],
    token: Token,
) -> io::Result<()> {
    let peer = control.peer()?;
    let until = Instant::now() + MESSAGE_LIMIT;
    for socket in sockets {
        socket.set_nonblocking(true)?;
        loop {
            if !control.wait_for(Some(socket), until)? {
                let text =
                    "timed out waiting for the first datagrams: is UDP allowed on all ports?";
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            // One extra byte to detect longer datagrams.
            let mut greeting = [0; size_of::<Token>() + 1];
            match socket.recv_from(&mut greeting) {
                Ok((len, from)) if greeting[..len] == token && from.ip() == peer => {
                    socket.connect(from)?;
                    break;
                }
                Ok(_) => {}
                Err(error) if is_retryable(&error) => {}
                Err(error) => return Err(error),
            }
        }
        socket.set_nonblocking(false)?;
    }
    Ok(())
}

/// Starts a thread that sends datagrams with `payload` bytes through `socket`.
pub(crate) fn send(group: &mut ThreadGroup, socket: UdpSocket, payload: u16) -> io::Result<()> {
    socket.set_write_timeout(Some(STOP_CHECK_INTERVAL))?;
    group.start(None, move |state| {
        let mut burst = Burst::new(payload.into());
        while !state.is_stopped() {
            match burst.send(&socket) {
                Ok(sent) => state.done.fetch_add(sent, Ordering::Relaxed),
                Err(error) if is_retryable(&error) => state.failed.fetch_add(1, Ordering::Relaxed),
                Err(error) => return Err(error),
            };
        }
        Ok(())
    })
}

/// Starts a thread that counts the datagrams with up to `payload` bytes that `socket` receives.
pub(crate) fn receive(group: &mut ThreadGroup, socket: UdpSocket, payload: u16) -> io::Result<()> {
    socket.set_read_timeout(Some(STOP_CHECK_INTERVAL))?;
    group.start(None, move |state| {
        let mut burst = Burst::new(payload.into());
        while !state.is_stopped() {
            match burst.receive(&socket) {
                Ok(received) => state.done.fetch_add(received, Ordering::Relaxed),
                Err(error) if is_retryable(&error) => 0,
                Err(error) => return Err(error),
            };
        }
        Ok(())
    })
}

/// Returns whether the call can be retried: a queue is full or empty, or the kernel is reporting an
/// ICMP error for an earlier datagram (ip(7), udp(7)).
pub(crate) fn is_retryable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock
            | io::ErrorKind::TimedOut
            | io::ErrorKind::Interrupted
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
    ) || error.raw_os_error() == Some(libc::ENOBUFS)
}
