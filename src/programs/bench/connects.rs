//! The connection rate test.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::Ordering;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};

use super::connections::is_transient;
use super::group::{STOP_CHECK_INTERVAL, ThreadGroup};

/// Connect timeout: below TCP's initial retransmission timeout of one second (RFC 6298 §2).
const CONNECT_LIMIT: Duration = Duration::from_millis(500);

/// Listen backlog. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// Starts a thread that repeatedly connects to `address` and closes the connection.
pub(crate) fn connect(group: &mut ThreadGroup, address: SocketAddr) -> io::Result<()> {
    group.start(None, move |state| {
        while !state.is_stopped() {
            let counter = match connect_once(address) {
                Ok(()) => &state.done,
                Err(_) => &state.failed,
            };
            counter.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    })
}

fn connect_once(address: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // Close with RST: TIME-WAIT would hold each port for a minute (RFC 9293 §3.4.1).
    socket.set_linger(Some(Duration::ZERO))?;
    // The write timeout also applies to connect(2); see socket(7).
    socket.set_write_timeout(Some(CONNECT_LIMIT))?;
    socket.connect(&address.into())
}

/// Opens a listener on a free port of `local`.
pub(crate) fn listen(local: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(local), Type::STREAM, None)?;
    socket.bind(&local.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Starts a thread that accepts connections and closes them.
pub(crate) fn accept(group: &mut ThreadGroup, listener: TcpListener) -> io::Result<()> {
    // The read timeout also applies to accept(2); see socket(7).
    SockRef::from(&listener).set_read_timeout(Some(STOP_CHECK_INTERVAL))?;
    group.start(None, move |state| {
        while !state.is_stopped() {
            match listener.accept() {
                Ok(_) => state.done.fetch_add(1, Ordering::Relaxed),
                Err(error) if is_transient(&error) => 0,
                Err(error) => return Err(error),
            };
        }
        Ok(())
    })
}
