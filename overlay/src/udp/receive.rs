//! The sockets on which VXLAN arrives.

// Neither std nor rustix covers `recvmmsg`.
#![allow(unsafe_code)]

use super::sys::{
    CONTROL_WORDS, EMPTY_VECTOR, NAME_LEN, is_broken, open, read_control, set_option,
    socket_address,
};
use crate::buffers::grow_receive_buffer;
use libc::c_int;
use socket2::{SockAddr, Socket};
use std::io;
use std::mem::{self, MaybeUninit};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::ptr;
use std::sync::{Arc, Weak};

/// Messages, each possibly coalesced, read per system call while they are small.
const RECEIVE_MESSAGES: libc::c_uint = 8;

const RECEIVE_BATCH: usize = RECEIVE_MESSAGES as usize;

/// Messages read per call while they are large, because long copies delay other traffic.
const RECEIVE_LONG_MESSAGES: libc::c_uint = 2;

/// Bytes per call at which the next call reads fewer messages: half a maximum-size message.
const RECEIVE_LONG: usize = 32_768;

/// The kernel merges up to 64 KiB of datagrams.
const RECEIVE_LEN: usize = 65_536;

/// `UDP_NO_CHECK6_RX` (`linux/udp.h`): accept zero checksums over IPv6.
const UDP_NO_CHECK6_RX: c_int = 102;

/// One datagram, or several coalesced by GRO.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Received<'a> {
    /// The sender's address.
    pub from: SocketAddr,
    /// The length of every datagram in `bytes` but the last, which may be shorter. Zero only if `bytes`
    /// is empty.
    pub stride: usize,
    /// The concatenated payloads.
    pub bytes: &'a [u8],
}

/// Like [`Received`], with the outer header's traffic class.
#[derive(Debug)]
pub struct Marked<'a> {
    /// The sender's address.
    pub from: SocketAddr,
    /// The DSCP and ECN bits.
    pub traffic_class: u8,
    /// See [`Received::stride`].
    pub stride: usize,
    /// The concatenated payloads.
    pub bytes: &'a mut [u8],
}

#[derive(Debug, Clone, Copy)]
struct Message {
    from: Option<SocketAddr>,
    traffic_class: u8,
    stride: usize,
    len: usize,
}

/// A socket on which VXLAN arrives.
#[derive(Debug)]
pub struct ReceiveSocket {
    pub(super) socket: Arc<Socket>,
    buffers: Box<[u8]>,
    /// Messages from the last system call, in order of arrival.
    messages: [Message; RECEIVE_BATCH],
    /// Index of the next message to return.
    next: usize,
    /// Number of valid messages.
    end: usize,
    /// Number of messages to request in the next system call.
    wanted: libc::c_uint,
    /// Whether the last system call emptied the socket.
    is_drained: bool,
}

impl ReceiveSocket {
    /// Opens `count` sockets on `address` in the calling thread's network namespace. Each flow is
    /// delivered to one of them.
    ///
    /// # Errors
    /// As [`ReceiveSocket::bind`].
    pub fn bind_group(address: SocketAddr, count: usize) -> io::Result<Vec<Self>> {
        let first = Self::bind_to(address, false)?;
        // Set after binding, so that the bind fails if any process, even another weftd, has the
        // port.
        first.socket.set_reuse_port(true)?;
        let address = first.socket.local_addr()?.as_socket().unwrap_or(address);
        let mut group = vec![first];
        for _ in 1..count {
            group.push(Self::bind_to(address, true)?);
        }
        Ok(group)
    }

    /// Opens a socket on `address`, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// Returns `AddrInUse` if the port is taken, or any other socket error.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Self::bind_to(address, false)
    }

    fn bind_to(address: SocketAddr, is_shared: bool) -> io::Result<Self> {
        let socket = open(address.ip())?;
        grow_receive_buffer(&socket)?;
        if address.is_ipv6() {
            set_option(&socket, libc::SOL_UDP, UDP_NO_CHECK6_RX, 1)?;
            set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_RECVTCLASS, 1)?;
        } else {
            set_option(&socket, libc::IPPROTO_IP, libc::IP_RECVTOS, 1)?;
        }
        // Without GRO, datagrams arrive individually. `probe` reports that.
        let _reported_by_probe = set_option(&socket, libc::SOL_UDP, libc::UDP_GRO, 1);
        socket.set_reuse_port(is_shared)?;
        socket.bind(&SockAddr::from(address))?;
        Ok(Self {
            socket: Arc::new(socket),
            buffers: vec![0; RECEIVE_BATCH * RECEIVE_LEN].into_boxed_slice(),
            messages: [Message { from: None, traffic_class: 0, stride: 0, len: 0 }; RECEIVE_BATCH],
            next: 0,
            end: 0,
            wanted: RECEIVE_MESSAGES,
            is_drained: false,
        })
    }

    /// The port that it is bound to.
    pub(crate) fn port(&self) -> io::Result<u16> {
        let address = self.socket.local_addr()?.as_socket();
        Ok(address.ok_or(io::ErrorKind::AddrNotAvailable)?.port())
    }

    /// Accepts only the datagrams that arrive on one interface.
    pub(crate) fn bind_device(&self, device: &str) -> io::Result<()> {
        self.socket.bind_device(Some(device.as_bytes()))
    }

    /// Readable when datagrams wait that were not read yet.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Returns a weak reference for monitoring the socket's buffer.
    pub fn watch(&self) -> Weak<Socket> {
        Arc::downgrade(&self.socket)
    }

    /// Whether datagrams were read that [`ReceiveSocket::receive`] has not returned yet.
    pub fn pending(&self) -> bool {
        self.next < self.end
    }

    /// Returns whether the last [`ReceiveSocket::receive`] probably emptied the socket, so that the
    /// caller can skip a system call.
    pub fn is_drained(&self) -> bool {
        self.is_drained && !self.pending()
    }

    /// Returns the next message, or `None` if none is pending.
    ///
    /// # Errors
    /// Fails only if the socket is permanently unusable. Network errors are ignored.
    pub fn receive(&mut self) -> io::Result<Option<Received<'_>>> {
        let marked = self.receive_marked()?;
        Ok(marked.map(|Marked { from, stride, bytes, .. }| Received { from, stride, bytes }))
    }

    /// Like [`ReceiveSocket::receive`], with the traffic class.
    ///
    /// # Errors
    /// As [`ReceiveSocket::receive`].
    pub fn receive_marked(&mut self) -> io::Result<Option<Marked<'_>>> {
        loop {
            if !self.pending() {
                self.read()?;
                if self.end == 0 {
                    return Ok(None);
                }
            }
            let ix = self.next;
            self.next += 1;
            let Message { from, traffic_class, stride, len } = self.messages[ix];
            let start = ix * RECEIVE_LEN;
            if let Some(from) = from {
                let bytes = &mut self.buffers[start..start + len];
                return Ok(Some(Marked { from, traffic_class, stride, bytes }));
            }
        }
    }

    /// Reads up to eight pending messages.
    fn read(&mut self) -> io::Result<()> {
        let mut names = [const { MaybeUninit::<libc::sockaddr_storage>::zeroed() }; RECEIVE_BATCH];
        let mut controls = [[0_u64; CONTROL_WORDS]; RECEIVE_BATCH];
        let mut vectors = [EMPTY_VECTOR; RECEIVE_BATCH];
        // SAFETY: `mmsghdr` is plain integers and pointers, for which all zeroes are valid.
        let mut headers: [libc::mmsghdr; RECEIVE_BATCH] = unsafe { mem::zeroed() };
        for (ix, buffer) in self.buffers.chunks_exact_mut(RECEIVE_LEN).enumerate() {
            vectors[ix] =
                libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
            let header = &mut headers[ix].msg_hdr;
            header.msg_name = names[ix].as_mut_ptr().cast();
            header.msg_namelen = NAME_LEN;
            header.msg_iov = &raw mut vectors[ix];
            header.msg_iovlen = 1;
            header.msg_control = controls[ix].as_mut_ptr().cast();
            header.msg_controllen = size_of_val(&controls[ix]);
        }
        (self.next, self.end) = (0, 0);
        // SAFETY: each of the RECEIVE_BATCH headers points to its own name, control and payload buffer
        // with their true lengths; all of them outlive the call, and no reference to them is in use.
        let received = unsafe {
            libc::recvmmsg(
                self.socket.as_raw_fd(),
                headers.as_mut_ptr(),
                self.wanted,
                libc::MSG_DONTWAIT,
                ptr::null_mut(),
            )
        };
        let Ok(received) = usize::try_from(received) else {
            let error = io::Error::last_os_error();
            return if is_broken(&error) { Err(error) } else { Ok(()) };
        };
        for (ix, (header, name)) in headers.iter().zip(&names).enumerate().take(received) {
            let len = usize::try_from(header.msg_len).unwrap_or(0).min(RECEIVE_LEN);
            // SAFETY: it was zeroed, and `sockaddr_storage` is valid for all bytes.
            let from = socket_address(unsafe { name.assume_init_ref() });
            let (stride, traffic_class) = read_control(&header.msg_hdr);
            self.messages[ix] = Message { from, traffic_class, stride: stride.unwrap_or(len), len };
        }
        self.end = received;
        self.is_drained = received < self.wanted as usize;
        let bytes: usize = self.messages[..received].iter().map(|message| message.len).sum();
        let is_long = bytes >= RECEIVE_LONG;
        self.wanted = if is_long { RECEIVE_LONG_MESSAGES } else { RECEIVE_MESSAGES };
        Ok(())
    }
}
