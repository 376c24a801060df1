//! The sockets that send VXLAN.

// Neither std nor rustix covers `sendmmsg` with control messages.
#![allow(unsafe_code)]

use super::receive::ReceiveSocket;
use super::sys::{Control, EMPTY_VECTOR, is_transient, open};
use crate::buffers::grow_send_buffer;
use crate::send_offload::SendOffload;
use crate::vxlan;
use crate::wireguard::{Links, OVERHEAD, Scratch, Sealed};
use socket2::{SockAddr, Socket};
use std::fmt::Debug;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::mem::{self};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Weak};
use std::time::Instant;
use vswitch::counters::WorkerCounters;
use vswitch::verdict::Reason;

/// The longest UDP payload over IPv4 (RFC 768, RFC 791: 65 535 − 20 − 8).
pub const PAYLOAD_MAX: usize = 65_507;

/// Start of the source port range, which ends at 65 535 (RFC 7348 §5).
pub const SOURCE_PORT_MIN: u16 = 49_152;

/// Start of the source ports that are tried first. Media servers and mosh publish whole ranges below it,
/// and fail to start if one port is taken.
const PREFERRED_PORT_MIN: u16 = 61_001;

/// Datagrams sent by one system call where `UDP_SEGMENT` does not work.
const SEND_BATCH: usize = 32;

/// Maximum retries of a send that failed with a pending error from an earlier datagram. A few such
/// errors can be pending, but some policies (SELinux) fail every send the same way and must not
/// stall the worker.
const RETRIES_MAX: usize = 4;

/// A socket that sends VXLAN, with a source port of its own.
#[derive(Debug)]
pub struct SendSocket {
    pub(super) socket: Arc<Socket>,
    source_port: u16,
}

impl SendSocket {
    /// Opens a socket on `address` with a free source port from 49152–65535, in the network namespace
    /// of the calling thread.
    ///
    /// # Errors
    /// Returns `AddrInUse` if all those ports are taken, or any other socket error.
    pub fn bind(address: IpAddr) -> io::Result<Self> {
        let socket = open(address)?;
        grow_send_buffer(&socket)?;
        // The socket is never read, so use the kernel's minimum receive buffer.
        socket.set_recv_buffer_size(0)?;
        // Start at random, so that a restarted node avoids stale flow state in middleboxes.
        let start = RandomState::new().hash_one(address);
        let count = u64::from(u16::MAX - PREFERRED_PORT_MIN) + 1;
        let first = PREFERRED_PORT_MIN + u16::try_from(start % count).unwrap_or(0);

        for port in (first..=u16::MAX).chain((SOURCE_PORT_MIN..first).rev()) {
            match socket.bind(&SockAddr::from(SocketAddr::new(address, port))) {
                Ok(()) => return Ok(Self { socket: Arc::new(socket), source_port: port }),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    /// Sends from the port on which `receiver` listens.
    ///
    /// # Errors
    /// Fails if the send buffer cannot be set.
    pub fn sharing(receiver: &ReceiveSocket, source_port: u16) -> io::Result<Self> {
        grow_send_buffer(&receiver.socket)?;
        Ok(Self { socket: Arc::clone(&receiver.socket), source_port })
    }

    /// Restricts the socket to one interface, whatever the routing table says.
    pub(crate) fn bind_device(&self, device: &str) -> io::Result<()> {
        self.socket.bind_device(Some(device.as_bytes()))
    }

    /// The source port.
    pub fn source_port(&self) -> u16 {
        self.source_port
    }

    /// Returns a weak reference for monitoring the socket's buffer.
    pub fn watch(&self) -> Weak<Socket> {
        Arc::downgrade(&self.socket)
    }

    /// Returns a handle for sending probes through this socket.
    pub fn probe_socket(&self) -> ProbeSocket {
        ProbeSocket { socket: self.watch(), links: None, detour: None }
    }

    /// Sends `bytes` as datagrams of `segment_len` bytes, the last of which may be shorter. Uses
    /// one GSO send if `offload` allows it. `clock` is called only for destinations in fallback.
    ///
    /// `bytes` must not be empty, and hold at most [`PAYLOAD_MAX`] bytes and
    /// [`super::Capabilities::segments_max`] datagrams.
    pub fn send(
        &self,
        offload: &mut SendOffload,
        destination: SocketAddr,
        segment_len: usize,
        bytes: &[u8],
        clock: impl Fn() -> Instant,
    ) -> Sent {
        self.send_marked(offload, (destination, 0), segment_len, bytes, clock)
    }

    /// Like [`SendSocket::send`], with `traffic_class` (DSCP and ECN) in each IP header.
    pub fn send_marked(
        &self,
        offload: &mut SendOffload,
        (destination, traffic_class): (SocketAddr, u8),
        segment_len: usize,
        bytes: &[u8],
        clock: impl Fn() -> Instant,
    ) -> Sent {
        let to = SockAddr::from(destination);
        let datagrams = bytes.len().div_ceil(segment_len) as u64;
        if datagrams == 1 {
            return Sent::of(send_message(&self.socket, &to, traffic_class, bytes, None), bytes);
        }
        let may_merge = offload.may_merge(destination, &clock);
        let (true, Ok(segment)) = (may_merge, u16::try_from(segment_len)) else {
            return self.send_singly(&to, traffic_class, segment_len, bytes);
        };
        match send_message(&self.socket, &to, traffic_class, bytes, Some(segment)) {
            Ok(()) => {
                offload.regain(destination);
                Sent::taken(datagrams, bytes.len())
            }
            // EIO: the route's device does not support GSO. Some kernels also return EINVAL for a
            // segment above the path MTU. Sending individually distinguishes the two cases.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EIO | libc::EINVAL)) => {
                let sent = self.send_singly(&to, traffic_class, segment_len, bytes);
                if sent.taken > 0 && sent.too_long == 0 && sent.refused == 0 {
                    offload.lose(destination, &error, clock());
                }
                sent
            }
            // Full-size segments exceed the path MTU, but a shorter last one may fit.
            Err(error) if error.raw_os_error() == Some(libc::EMSGSIZE) => {
                self.send_singly(&to, traffic_class, segment_len, bytes)
            }
            Err(error) => Sent::failed(&error, datagrams),
        }
    }

    fn send_singly(
        &self,
        to: &SockAddr,
        traffic_class: u8,
        segment_len: usize,
        bytes: &[u8],
    ) -> Sent {
        let control = Control::new(to, traffic_class);
        let mut sent = Sent::default();
        for chunk in bytes.chunks(segment_len * SEND_BATCH) {
            sent.add(self.send_chunk(to, &control, segment_len, chunk));
        }
        sent
    }

    /// Sends up to [`SEND_BATCH`] datagrams with `sendmmsg`. A failure other than `EMSGSIZE` also
    /// drops the remaining datagrams.
    fn send_chunk(
        &self,
        to: &SockAddr,
        control: &Control,
        segment_len: usize,
        bytes: &[u8],
    ) -> Sent {
        let mut vectors = [EMPTY_VECTOR; SEND_BATCH];
        // SAFETY: `mmsghdr` is plain integers and pointers, for which all zeroes are valid.
        let mut messages: [libc::mmsghdr; SEND_BATCH] = unsafe { mem::zeroed() };
        let mut datagrams = 0;
        for (ix, segment) in bytes.chunks(segment_len).enumerate() {
            // The kernel only reads what it sends.
            vectors[ix] = libc::iovec {
                iov_base: segment.as_ptr().cast_mut().cast(),
                iov_len: segment.len(),
            };
            let header = &mut messages[ix].msg_hdr;
            header.msg_name = to.as_ptr().cast_mut().cast();
            header.msg_namelen = to.len();
            header.msg_iov = &raw mut vectors[ix];
            header.msg_iovlen = 1;
            control.attach(header);
            datagrams += 1;
        }
        let mut sent = Sent::default();
        let mut retries = 0;
        let mut done = 0;
        while done < datagrams {
            let rest = &mut messages[done..datagrams];
            // SAFETY: each header points to the address, the control messages and its own vector,
            // which points into `bytes`; all of them outlive the call.
            let result = unsafe {
                libc::sendmmsg(
                    self.socket.as_raw_fd(),
                    rest.as_mut_ptr(),
                    libc::c_uint::try_from(rest.len()).unwrap_or(0),
                    libc::MSG_DONTWAIT,
                )
            };
            if let Ok(count) = usize::try_from(result) {
                let taken = vectors[done..done + count].iter().map(|vector| vector.iov_len).sum();
                sent.add(Sent::taken(count as u64, taken));
                done += count;
                continue;
            }
            let error = io::Error::last_os_error();
            if is_transient(&error) && retries < RETRIES_MAX {
                retries += 1;
                continue;
            }
            let is_too_long = error.raw_os_error() == Some(libc::EMSGSIZE);
            let lost = if is_too_long { 1 } else { datagrams - done };
            sent.add(Sent::failed(&error, lost as u64));
            done += lost;
        }
        sent
    }
}

/// A weak handle for sending through a [`SendSocket`] while it is open.
#[derive(Debug, Clone)]
pub struct ProbeSocket {
    socket: Weak<Socket>,
    links: Option<Arc<Links>>,
    detour: Option<Arc<dyn Detour>>,
}

/// Another way to the peers that are not reachable at their advertised address.
pub(crate) trait Detour: Debug + Send + Sync {
    /// Returns `None` if `peer` needs no detour.
    fn send_to_peer(&self, peer: IpAddr, datagram: &[u8]) -> Option<Sent>;
}

impl ProbeSocket {
    /// Sends one datagram; `None` once the socket is closed.
    pub fn send(&self, destination: SocketAddr, bytes: &[u8]) -> Option<Sent> {
        let socket = self.socket.upgrade()?;
        let to = SockAddr::from(destination);
        let send = |_, bytes: &[u8]| {
            let detoured = self
                .detour
                .as_ref()
                .and_then(|detour| detour.send_to_peer(destination.ip(), bytes));
            detoured.unwrap_or_else(|| Sent::of(send_message(&socket, &to, 0, bytes, None), bytes))
        };
        let (run, mut scratch) = ((bytes.len(), bytes), Scratch::default());
        Some(match &self.links {
            Some(links) => send_sealed(links, destination.ip(), run, &mut scratch, send),
            None => send(run.0, bytes),
        })
    }

    /// Sends one datagram as it is, with a TTL of `hops`.
    pub(crate) fn send_within(&self, hops: u8, to: SocketAddr, bytes: &[u8]) -> Option<Sent> {
        let (socket, to) = (self.socket.upgrade()?, SockAddr::from(to));
        Some(Sent::of(send_with(&socket, &to, &Control::with_hops(&to, hops), bytes), bytes))
    }

    /// The address that the socket is bound to; `None` once it is closed.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        let bound = self.socket.upgrade()?.local_addr().ok()?;
        Some(bound.as_socket()?.ip())
    }

    /// Makes the handle encrypt what it sends.
    pub(crate) fn with_links(self, links: Option<&Arc<Links>>) -> Self {
        Self { links: links.cloned(), ..self }
    }

    pub(crate) fn with_detour(self, detour: Option<&Arc<impl Detour + 'static>>) -> Self {
        Self { detour: detour.map(|detour| Arc::clone(detour) as _), ..self }
    }
}

/// Passes a run of datagrams and their length to `send`, encrypted if the link to `to` is.
pub(crate) fn send_sealed(
    links: &Links,
    to: IpAddr,
    (stride, bytes): (usize, &[u8]),
    scratch: &mut Scratch,
    send: impl FnOnce(usize, &[u8]) -> Sent,
) -> Sent {
    match links.seal(to, (stride, bytes), scratch) {
        Sealed::Plaintext => send(stride, bytes),
        Sealed::Encrypted(sealed) => {
            let sent = send(stride + usize::from(OVERHEAD), sealed);
            Sent { bytes: sent.bytes - sent.taken * u64::from(OVERHEAD), ..sent }
        }
        Sealed::Dropped => Sent { refused: bytes.chunks(stride).len() as u64, ..Sent::default() },
    }
}

/// The outcome of one send, in datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sent {
    /// Accepted by the kernel.
    pub taken: u64,
    /// Payload bytes accepted by the kernel.
    pub bytes: u64,
    /// Dropped because the send buffer was full.
    pub full: u64,
    /// Dropped for exceeding the kernel's path MTU.
    pub too_long: u64,
    /// Rejected for another reason, such as a missing route or a firewall rule.
    pub refused: u64,
}

impl Sent {
    /// Counts the datagrams, which hold VXLAN, as delivered or dropped.
    pub fn count(&self, counters: &WorkerCounters) {
        counters.delivered.add(self.taken);
        counters.delivered_bytes.add(self.bytes - self.taken * vxlan::HEADER_LEN as u64);
        counters.count_drop(Reason::UnderlayFull, self.full);
        counters.count_drop(Reason::PathMtu, self.too_long);
        counters.count_drop(Reason::UnderlayError, self.refused);
    }

    /// Returns the outcome of sending a single datagram.
    fn of(result: io::Result<()>, bytes: &[u8]) -> Self {
        match result {
            Ok(()) => Self::taken(1, bytes.len()),
            Err(error) => Self::failed(&error, 1),
        }
    }

    /// Returns the outcome for `datagrams` accepted datagrams totalling `bytes`.
    pub fn taken(datagrams: u64, bytes: usize) -> Self {
        Self { taken: datagrams, bytes: bytes as u64, ..Self::default() }
    }

    fn add(&mut self, other: Self) {
        self.taken += other.taken;
        self.bytes += other.bytes;
        self.full += other.full;
        self.too_long += other.too_long;
        self.refused += other.refused;
    }

    fn failed(error: &io::Error, datagrams: u64) -> Self {
        match error.raw_os_error() {
            Some(libc::EAGAIN | libc::ENOBUFS | libc::ENOMEM) => {
                Self { full: datagrams, ..Self::default() }
            }
            Some(libc::EMSGSIZE) => Self { too_long: datagrams, ..Self::default() },
            _ => Self { refused: datagrams, ..Self::default() },
        }
    }
}

/// Sends one message, with GSO if a `segment` size is given.
pub(super) fn send_message(
    socket: &Socket,
    to: &SockAddr,
    traffic_class: u8,
    bytes: &[u8],
    segment: Option<u16>,
) -> io::Result<()> {
    let mut control = Control::new(to, traffic_class);
    if let Some(segment) = segment {
        control.push(libc::SOL_UDP, libc::UDP_SEGMENT, segment.to_ne_bytes());
    }
    send_with(socket, to, &control, bytes)
}

#[inline]
fn send_with(socket: &Socket, to: &SockAddr, control: &Control, bytes: &[u8]) -> io::Result<()> {
    let mut vector =
        libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    // SAFETY: `msghdr` is plain integers and pointers, for which all zeroes are valid.
    let mut message: libc::msghdr = unsafe { mem::zeroed() };
    message.msg_name = to.as_ptr().cast_mut().cast();
    message.msg_namelen = to.len();
    message.msg_iov = &raw mut vector;
    message.msg_iovlen = 1;
    control.attach(&mut message);
    let mut retries = 0;
    loop {
        // SAFETY: the message points to the address, the vector and the control buffer, all of which
        // outlive the call; the vector points to `bytes`, which the kernel only reads.
        let sent =
            unsafe { libc::sendmsg(socket.as_raw_fd(), &raw const message, libc::MSG_DONTWAIT) };
        if sent >= 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        if !is_transient(&error) || retries == RETRIES_MAX {
            return Err(error);
        }
        retries += 1;
    }
}
