//! Socket buffer sizes and kernel drop counters of the tunnel.
//!
//! The workers own the sockets. [`Buffers`] holds only weak references, so that closing a socket
//! frees its port immediately.

// Socket options that neither the standard library nor socket2 or rustix have.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Weak;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use libc::{c_int, c_void, socklen_t};
use socket2::Socket;

/// Kernel memory for received datagrams, 8 MiB: 5 ms at 10 Gbit/s, longer than a batch takes.
pub const RECEIVE_BUFFER: usize = 8 << 20;

/// Send buffer size, large enough for a full batch.
pub const SEND_BUFFER: usize = 8 << 20;

/// The control plane's view of the tunnel's socket buffers.
#[derive(Debug)]
pub struct Buffers {
    receivers: Vec<Receiver>,
    senders: Vec<Weak<Socket>>,
    receive: AtomicUsize,
    send: AtomicUsize,
}

#[derive(Debug)]
struct Receiver {
    socket: Weak<Socket>,
    /// The drop count at the last report.
    reported: AtomicU32,
}

impl Buffers {
    /// Tracks these sockets, given their granted receive and send buffer sizes in bytes.
    pub fn new(
        receivers: Vec<Weak<Socket>>,
        senders: Vec<Weak<Socket>>,
        (receive, send): (usize, usize),
    ) -> Self {
        let watch = |socket| Receiver { socket, reported: AtomicU32::new(0) };
        Self {
            receivers: receivers.into_iter().map(watch).collect(),
            senders,
            receive: AtomicUsize::new(receive),
            send: AtomicUsize::new(send),
        }
    }

    /// Returns the granted size of each receive buffer, out of [`RECEIVE_BUFFER`] bytes requested.
    pub fn receive(&self) -> usize {
        self.receive.load(Ordering::Relaxed)
    }

    /// Returns the granted size of each send buffer, out of [`SEND_BUFFER`] bytes requested.
    pub fn send(&self) -> usize {
        self.send.load(Ordering::Relaxed)
    }

    /// Requests the full sizes again, in case the system limits have been raised.
    pub fn grow(&self) {
        let receivers = self.receivers.iter().filter_map(|receiver| receiver.socket.upgrade());
        let granted = receivers.filter_map(|socket| grow_receive_buffer(&socket).ok()).min();
        self.receive.store(granted.unwrap_or_else(|| self.receive()), Ordering::Relaxed);
        let senders = self.senders.iter().filter_map(Weak::upgrade);
        let granted = senders.filter_map(|socket| grow_send_buffer(&socket).ok()).min();
        self.send.store(granted.unwrap_or_else(|| self.send()), Ordering::Relaxed);
    }

    /// Returns the packets dropped at the receive sockets since the last call, due to a full buffer
    /// or a bad outer checksum. Datagrams coalesced by GRO count as one.
    pub fn take_drops(&self) -> u64 {
        self.receivers.iter().map(Receiver::take_drops).sum()
    }
}

impl Receiver {
    fn take_drops(&self) -> u64 {
        // `SO_MEMINFO` needs Linux 4.12, which is older than any supported kernel.
        let Some(Ok(drops)) = self.socket.upgrade().map(|socket| drops(&socket)) else {
            return 0;
        };
        drops.wrapping_sub(self.reported.swap(drops, Ordering::Relaxed)).into()
    }
}

/// Forces the full receive buffer size, or without the privilege requests up to the system limit.
/// Returns the granted size.
pub(crate) fn grow_receive_buffer(socket: &Socket) -> io::Result<usize> {
    if force(socket, libc::SO_RCVBUFFORCE, RECEIVE_BUFFER).is_err() {
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    }
    socket.recv_buffer_size().map(granted)
}

/// Like [`grow_receive_buffer`], for the send buffer.
pub(crate) fn grow_send_buffer(socket: &Socket) -> io::Result<usize> {
    if force(socket, libc::SO_SNDBUFFORCE, SEND_BUFFER).is_err() {
        socket.set_send_buffer_size(SEND_BUFFER)?;
    }
    socket.send_buffer_size().map(granted)
}

/// The kernel reports twice the usable size, to allow for its bookkeeping (socket(7)).
fn granted(reported: usize) -> usize {
    reported / 2
}

fn force(socket: &Socket, option: c_int, size: usize) -> io::Result<()> {
    let size = c_int::try_from(size).unwrap_or(c_int::MAX);
    let value = (&raw const size).cast::<c_void>();
    let len = len_of::<c_int>();
    // SAFETY: the value is a live `c_int` whose length is given; the kernel only reads it.
    let set = unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, option, value, len) };
    if set == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns the socket's drop count since it was opened, modulo 2³².
fn drops(socket: &Socket) -> io::Result<u32> {
    // `SK_MEMINFO_DROPS`, the last of the values (`linux/sock_diag.h`).
    const DROPS: usize = 8;
    let mut values = [0_u32; DROPS + 1];
    let mut len = len_of::<[u32; DROPS + 1]>();
    // SAFETY: the values are live, and `len` is their true length; the kernel writes no more than that.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_MEMINFO,
            values.as_mut_ptr().cast(),
            &raw mut len,
        )
    };
    if result == 0 { Ok(values[DROPS]) } else { Err(io::Error::last_os_error()) }
}

fn len_of<T>() -> socklen_t {
    socklen_t::try_from(size_of::<T>()).unwrap_or(socklen_t::MAX)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
    use std::sync::Arc;

    use socket2::{Domain, SockAddr, Type};

    use super::*;

    #[test]
    fn overflow_drops_are_reported_once() {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
        socket.bind(&SockAddr::from(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))).unwrap();
        socket.set_recv_buffer_size(0).unwrap();
        let to = socket.local_addr().unwrap().as_socket().unwrap();
        let socket = Arc::new(socket);
        let buffers = Buffers::new(vec![Arc::downgrade(&socket)], Vec::new(), (0, 0));
        assert_eq!(buffers.take_drops(), 0);

        let sender = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        // The loopback interface delivers before the call returns.
        for _ in 0..100 {
            sender.send_to(&[0; 1000], to).unwrap();
        }
        let dropped = buffers.take_drops();
        assert!((1..100).contains(&dropped), "{dropped} of 100");
        assert_eq!(buffers.take_drops(), 0);
        drop(socket);
        assert_eq!(buffers.take_drops(), 0, "a closed socket reports no drops");
    }

    #[test]
    fn grow_updates_granted_sizes() {
        let socket = Arc::new(Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap());
        let sockets = || vec![Arc::downgrade(&socket)];
        let buffers = Buffers::new(sockets(), sockets(), (1, 1));
        buffers.grow();
        assert_eq!(buffers.receive(), grow_receive_buffer(&socket).unwrap());
        assert_eq!(buffers.send(), grow_send_buffer(&socket).unwrap());
        assert!(buffers.receive() > 1 && buffers.send() > 1);
    }
}
