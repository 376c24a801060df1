//! The underlay's UDP sockets, with the kernel's offloads where they exist.
//!
//! [`ReceiveSocket`]s are unconnected, because a kernel VTEP's source port is a flow hash. Eight share one
//! port so that small flows usually do not queue behind a large one; the kernel assigns each flow to one
//! socket by addresses and ports (`SO_REUSEPORT`, socket(7)). There are also several [`SendSocket`]s, because
//! each has one source port and the source port spreads flows over links and queues (RFC 7348 §5).
//!
//! **Fragmentation.** Don't Fragment is always set. VTEPs must not fragment (RFC 7348 §4.3), and
//! pod MTUs are chosen to avoid the need. `IP_PMTUDISC_PROBE` ignores the kernel's path MTU cache,
//! which is keyed by address alone: an ICMP error for a NodePort on a peer would lower it for the
//! tunnel too. [Probes](crate::path) find the tunnel's path MTU instead.
//!
//! **Checksums.** The outer UDP checksum is always computed, because `UDP_SEGMENT` and the peer's
//! `UDP_GRO` require it. Zero is accepted on receipt, as RFC 7348 §5 requires (RFC 6935 for IPv6).
//!
//! **Type of service.** Each send has its own traffic class (DSCP and ECN), and each received
//! message reports the one it arrived with.
//!
//! **Why not a library.** One system call per packet is far too slow, and no evaluated library offered
//! `UDP_SEGMENT` and `UDP_GRO` for many peers without allocating: `quinn-udp` sends to one peer at a time.
//! The system calls are therefore wrapped directly with `libc` and `rustix`, which needs `unsafe` code, and
//! tested against the real kernel. Kernel features are probed at startup and have fallbacks. `io_uring` was
//! no faster, and many container runtimes block it. `AF_XDP` needs drivers and privileges that labs and
//! virtual machines often lack.

mod receive;
mod send;
mod sys;

use std::io;
use std::net::{IpAddr, SocketAddr};

use socket2::{SockAddr, Socket};

pub use self::receive::{Marked, ReceiveSocket, Received};
use self::send::send_message;
pub(crate) use self::send::{Detour, send_sealed};
pub use self::send::{PAYLOAD_MAX, ProbeSocket, SOURCE_PORT_MIN, SendSocket, Sent};
use self::sys::{open, set_option};
use crate::buffers::{grow_receive_buffer, grow_send_buffer};

/// `UDP_MAX_SEGMENTS` of kernels before 6.9, and of later ones (`linux/udp.h`).
pub const SEGMENTS_MAX: [usize; 2] = [64, 128];

/// Maximum datagrams per received message: a full GSO send that arrives unsegmented. `UDP_GRO`
/// itself coalesces fewer (`UDP_GRO_CNT_MAX`, `net/ipv4/udp_offload.c`).
pub const MESSAGE_DATAGRAMS_MAX: usize = SEGMENTS_MAX[1];

/// Kernel UDP capabilities, probed when the sockets are opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Capabilities {
    /// UDP GRO support (`UDP_GRO`, Linux 5.0). Receiving costs several times more without it.
    pub receive_offload: Result<(), String>,
    /// UDP GSO support (`UDP_SEGMENT`, Linux 4.18). Datagrams are sent individually without it.
    pub send_offload: Result<(), String>,
    /// Maximum datagrams per send.
    pub segments_max: usize,
    /// Bytes of the receive buffer that the kernel granted, of [`crate::buffers::RECEIVE_BUFFER`].
    pub receive_buffer: usize,
    /// Bytes of each send buffer that the kernel granted, of [`crate::buffers::SEND_BUFFER`].
    pub send_buffer: usize,
}

/// Probes the kernel's capabilities for sockets on `address`.
///
/// # Errors
/// Fails if no socket can be opened on `address`.
pub fn probe(address: IpAddr) -> io::Result<Capabilities> {
    let socket = open(address)?;
    socket.bind(&SockAddr::from(SocketAddr::new(address, 0)))?;
    let receive_offload =
        set_option(&socket, libc::SOL_UDP, libc::UDP_GRO, 1).map_err(|error| error.to_string());
    let send_offload =
        set_option(&socket, libc::SOL_UDP, libc::UDP_SEGMENT, 1).map_err(|error| error.to_string());
    let segments_max = if send_offload.is_ok() { probe_segments(&socket)? } else { 1 };
    Ok(Capabilities {
        receive_offload,
        send_offload,
        segments_max,
        receive_buffer: grow_receive_buffer(&socket)?,
        send_buffer: grow_send_buffer(&socket)?,
    })
}

/// Detects the segment limit by sending the socket itself more one-byte segments than old kernels
/// accept. Any failure selects the old limit, which is safe everywhere.
fn probe_segments(socket: &Socket) -> io::Result<usize> {
    let [old, new] = SEGMENTS_MAX;
    let bytes = [0; SEGMENTS_MAX[1]];
    match send_message(socket, &socket.local_addr()?, 0, &bytes, Some(1)) {
        Ok(()) => Ok(new),
        Err(_) => Ok(old),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::{Duration, Instant};

    use super::*;
    use crate::send_offload::{PAUSE_MIN, SendOffload};

    const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn receive_all(socket: &mut ReceiveSocket, bytes: usize) -> (Vec<u8>, Vec<usize>) {
        let (mut data, mut lens) = (Vec::new(), Vec::new());
        let deadline = Instant::now() + Duration::from_secs(10);
        while data.len() < bytes {
            assert!(Instant::now() < deadline, "only {} of {bytes} bytes came", data.len());
            match socket.receive().unwrap() {
                Some(Received { from, stride, bytes }) => {
                    assert_eq!(from.ip(), LOOPBACK);
                    data.extend_from_slice(bytes);
                    lens.extend(bytes.chunks(stride).map(<[u8]>::len));
                }
                None => std::thread::yield_now(),
            }
        }
        (data, lens)
    }

    fn sockets() -> (ReceiveSocket, SocketAddr, SendSocket) {
        let receiver = ReceiveSocket::bind(SocketAddr::new(LOOPBACK, 0)).unwrap();
        let to = receiver.socket.local_addr().unwrap().as_socket().unwrap();
        (receiver, to, SendSocket::bind(LOOPBACK).unwrap())
    }

    fn payload(len: usize) -> Vec<u8> {
        (0..=250).cycle().take(len).collect()
    }

    #[test]
    fn segments_arrive_with_and_without_gso() {
        let (mut receiver, to, sender) = sockets();
        let mut offload = SendOffload::new(&probe(LOOPBACK).unwrap());
        assert!(sender.source_port() >= SOURCE_PORT_MIN);
        assert!(sender.source_port() > 61_000, "mosh uses the ports below");
        let bytes = payload(40 * 1400 + 77);
        let start = Instant::now();
        let mut send = |offload: &mut SendOffload, now: Instant| {
            let sent = sender.send(offload, to, 1400, &bytes, || now);
            assert_eq!(sent, Sent::taken(41, bytes.len()));
            let (data, lens) = receive_all(&mut receiver, bytes.len());
            assert_eq!(data, bytes);
            assert_eq!(lens, [&[1400; 40][..], &[77]].concat());
        };
        send(&mut offload, start);
        offload.lose(to, &io::Error::from_raw_os_error(libc::EIO), start);
        send(&mut offload, start);
        assert_eq!(offload.fallbacks().lost().len(), 1, "too early for a retry");
        send(&mut offload, start + PAUSE_MIN);
        assert_eq!(offload.fallbacks().lost(), [], "the retry succeeded");
    }

    /// Without an outer checksum, the kernel rejects GSO sends but accepts individual datagrams.
    #[test]
    fn rejected_gso_falls_back_until_retry_succeeds() {
        let (mut receiver, to, sender) = sockets();
        let mut offload = SendOffload::new(&probe(LOOPBACK).unwrap());
        let start = Instant::now();
        let bytes = payload(4000);
        let mut send = |offload: &mut SendOffload, now: Instant| {
            let sent = sender.send(offload, to, 1000, &bytes, || now);
            assert_eq!(sent, Sent::taken(4, 4000));
            assert_eq!(receive_all(&mut receiver, 4000).0, bytes);
            offload.fallbacks().count()
        };
        let without_checksum = |value| {
            set_option(&sender.socket, libc::SOL_SOCKET, libc::SO_NO_CHECK, value).unwrap();
        };
        without_checksum(1);
        assert_eq!(send(&mut offload, start), 1);
        assert_eq!(send(&mut offload, start), 1, "no retry during backoff");
        assert_eq!(send(&mut offload, start + PAUSE_MIN), 2, "the retry fails");
        without_checksum(0);
        let next_try = start + 3 * PAUSE_MIN;
        assert_eq!(offload.fallbacks().lost()[0].next_try, next_try);
        assert_eq!(send(&mut offload, next_try), 2);
        assert_eq!(offload.fallbacks().lost(), [], "GSO is restored");
    }

    #[test]
    fn socket_group_distributes_by_flow() {
        const FLOWS: usize = 32;
        let mut group = ReceiveSocket::bind_group(SocketAddr::new(LOOPBACK, 0), 8).unwrap();
        let to = group[0].socket.local_addr().unwrap().as_socket().unwrap();
        let mut offload = SendOffload::new(&probe(LOOPBACK).unwrap());
        let senders: Vec<_> = (0..FLOWS).map(|_| SendSocket::bind(LOOPBACK).unwrap()).collect();
        for round in 0..4 {
            for sender in &senders {
                sender.send(&mut offload, to, 1, &[round], Instant::now);
            }
        }
        // The loopback interface delivers before a send returns.
        let mut places: Vec<(u16, usize, Vec<u8>)> = Vec::new();
        for (ix, socket) in group.iter_mut().enumerate() {
            while let Some(Received { from, bytes, .. }) = socket.receive().unwrap() {
                match places
                    .iter_mut()
                    .find(|(port, place, _)| (*port, *place) == (from.port(), ix))
                {
                    Some((.., data)) => data.extend_from_slice(bytes),
                    None => places.push((from.port(), ix, bytes.to_vec())),
                }
            }
        }
        assert_eq!(places.len(), FLOWS, "each flow in one place: {places:?}");
        assert!(places.iter().all(|(.., data)| *data == [0, 1, 2, 3]), "in order: {places:?}");
        assert!(places.iter().any(|(_, place, _)| *place != places[0].1), "all in one: {places:?}");
    }

    #[test]
    fn socket_group_port_is_exclusive() {
        let group = ReceiveSocket::bind_group(SocketAddr::new(LOOPBACK, 0), 4).unwrap();
        let address = group[0].socket.local_addr().unwrap().as_socket().unwrap();
        let second = ReceiveSocket::bind_group(address, 4).unwrap_err();
        assert_eq!(second.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn maximum_payload_is_one_datagram() {
        let mut offload = SendOffload::new(&probe(LOOPBACK).unwrap());
        let (mut receiver, to, sender) = sockets();
        let bytes = payload(PAYLOAD_MAX);
        let sent = sender.send(&mut offload, to, PAYLOAD_MAX, &bytes, Instant::now);
        assert_eq!(sent.taken, 1);
        assert_eq!(receive_all(&mut receiver, PAYLOAD_MAX), (bytes, vec![PAYLOAD_MAX]));
    }

    #[test]
    fn oversized_datagram_is_counted() {
        let mut offload = SendOffload::new(&probe(LOOPBACK).unwrap());
        let sender = SendSocket::bind(LOOPBACK).unwrap();
        let to = SocketAddr::new(LOOPBACK, 9);
        let bytes = payload(PAYLOAD_MAX + 1);
        let sent = sender.send(&mut offload, to, bytes.len(), &bytes, Instant::now);
        assert_eq!(sent, Sent { too_long: 1, ..Sent::default() });
        assert_eq!(offload.fallbacks().count(), 0, "GSO stays enabled");
    }

    #[test]
    fn busy_port_is_an_error() {
        let first = ReceiveSocket::bind(SocketAddr::new(LOOPBACK, 0)).unwrap();
        let address = first.socket.local_addr().unwrap().as_socket().unwrap();
        let second = ReceiveSocket::bind(address).unwrap_err();
        assert_eq!(second.kind(), io::ErrorKind::AddrInUse);
    }
}
