//! VXLAN encapsulation, with datagrams batched into as few sends as possible.
//!
//! ```text
//!  GSO frame ─► split ─► │VXLAN│segment│VXLAN│segment│ … │VXLAN│last│ ─► one send (UDP_SEGMENT)
//!  small frames ───────► │VXLAN│frame  │VXLAN│frame  │ …
//!                         └─ a run: one peer, source port and traffic class; equal lengths
//!                            (the last may be shorter)
//! ```
//!
//! [`Encapsulator`] copies into a single buffer and emits it when the next datagram does not
//! continue the run, or on [`Encapsulator::flush`]. This preserves order across all destinations.
//! It performs no I/O.

use std::net::SocketAddr;

use vswitch::frame::Frame;
use vswitch::offload::Segmenter;
use vswitch::tables::Peer;
use vswitch::verdict::Reason;
use vswitch::wire::{Headers, Network};

use crate::udp::PAYLOAD_MAX;
use crate::vxlan::{self, HEADER_LEN, Vni, marks};

/// The datagrams of one send call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transmit<'a> {
    /// Destination address.
    pub to: SocketAddr,
    /// Index of the source socket.
    pub socket_ix: usize,
    /// The length of every datagram but the last, which may be shorter. Never zero.
    pub segment_len: usize,
    /// How many datagrams there are; at least one.
    pub datagrams: u64,
    /// The concatenated payloads.
    pub bytes: &'a [u8],
}

impl Transmit<'_> {
    /// Returns the DSCP and ECN bits for the outer header: those of the inner packets, which all
    /// have the same (RFC 6040 §4.1, normal mode).
    pub fn traffic_class(&self) -> u8 {
        self.bytes.get(HEADER_LEN..).and_then(marks::traffic_class).unwrap_or(0)
    }
}

/// Collects datagrams into sends.
#[derive(Debug)]
pub struct Encapsulator {
    header: [u8; HEADER_LEN],
    segments_max: usize,
    /// The bytes by which each datagram grows before it is sent.
    overhead: usize,
    buffer: Box<[u8]>,
    run: Option<Run>,
}

/// The datagrams currently in the buffer.
#[derive(Debug, Clone, Copy)]
struct Run {
    to: SocketAddr,
    socket_ix: usize,
    traffic_class: u8,
    segment_len: usize,
    datagrams: usize,
    len: usize,
    /// The last datagram is shorter than the others, so no further one can follow.
    closed: bool,
}

impl Encapsulator {
    /// Creates an encapsulator that batches at most `segments_max` datagrams per send.
    pub fn new(vni: Vni, segments_max: usize) -> Self {
        Self {
            header: vxlan::encode(vni),
            segments_max: segments_max.max(1),
            overhead: 0,
            buffer: vec![0; PAYLOAD_MAX].into_boxed_slice(),
            run: None,
        }
    }

    /// Like [`Encapsulator::new`], but a run still fits one send after each datagram has grown by
    /// `overhead` bytes.
    pub fn with_overhead(vni: Vni, segments_max: usize, overhead: usize) -> Self {
        Self { overhead, ..Self::new(vni, segments_max) }
    }

    /// Encapsulates `frame`, with its parsed `headers`, for `peer`. Segments GSO frames and
    /// completes partial checksums. Finished runs are passed to `transmit`.
    ///
    /// # Errors
    /// Returns the reason for dropping the whole frame.
    pub fn push(
        &mut self,
        peer: &Peer,
        socket_ix: usize,
        frame: &Frame,
        headers: &Headers,
        transmit: &mut impl FnMut(Transmit<'_>),
    ) -> Result<(), Reason> {
        let cut = Segmenter::new(frame, headers)?;
        // No segment is longer than the first.
        if HEADER_LEN + cut.segment_len(0) + self.overhead > PAYLOAD_MAX {
            return Err(Reason::TooBig);
        }
        let traffic_class = match &headers.network {
            Network::Ip(ip) => ip.traffic_class,
            Network::Arp => 0,
        };
        for ix in 0..cut.segments() {
            let len = HEADER_LEN + cut.segment_len(ix);
            cut.write(ix, self.reserve(peer.underlay, socket_ix, traffic_class, len, transmit));
        }
        Ok(())
    }

    /// Passes the buffered datagrams to `transmit`.
    pub fn flush(&mut self, transmit: &mut impl FnMut(Transmit<'_>)) {
        let Some(run) = self.run.take() else {
            return;
        };
        transmit(Transmit {
            to: run.to,
            socket_ix: run.socket_ix,
            segment_len: run.segment_len,
            datagrams: run.datagrams as u64,
            bytes: &self.buffer[..run.len],
        });
    }

    /// Reserves `len` bytes for a datagram in the current run, or starts a new run.
    fn reserve(
        &mut self,
        to: SocketAddr,
        socket_ix: usize,
        traffic_class: u8,
        len: usize,
        transmit: &mut impl FnMut(Transmit<'_>),
    ) -> &mut [u8] {
        let continues = self.run.is_some_and(|run| {
            !run.closed
                && run.to == to
                && run.socket_ix == socket_ix
                && run.traffic_class == traffic_class
                && len <= run.segment_len
                && run.datagrams < self.segments_max
                && run.len + len + (run.datagrams + 1) * self.overhead <= PAYLOAD_MAX
        });
        if !continues {
            self.flush(transmit);
        }
        let run = self.run.get_or_insert(Run {
            to,
            socket_ix,
            traffic_class,
            segment_len: len,
            datagrams: 0,
            len: 0,
            closed: false,
        });
        let start = run.len;
        run.len += len;
        run.datagrams += 1;
        run.closed = len < run.segment_len;
        let (header, inner) = self.buffer[start..start + len].split_at_mut(HEADER_LEN);
        header.copy_from_slice(&self.header);
        inner
    }
}

#[cfg(test)]
mod tests {
    use etherparse::PacketBuilder;
    use proptest::prelude::*;
    use vswitch::frame::Frame;
    use vswitch::mac::Mac;
    use vswitch::wire;

    use super::*;

    /// Recorded sends: destination, socket index and inner frames.
    type Sent = Vec<(SocketAddr, usize, Vec<Vec<u8>>)>;

    struct Bench {
        encapsulator: Encapsulator,
        sent: Sent,
    }

    impl Bench {
        fn new(segments_max: usize) -> Self {
            Self { encapsulator: Encapsulator::new(Vni::WEFT, segments_max), sent: Vec::new() }
        }

        fn push(&mut self, peer: u8, socket_ix: usize, frame: &Frame) -> Result<(), Reason> {
            let headers = wire::parse(frame.data()).unwrap();
            let sent = &mut self.sent;
            let mut transmit = |transmit: Transmit<'_>| sent.push(take_apart(transmit));
            self.encapsulator.push(&self::peer(peer), socket_ix, frame, &headers, &mut transmit)
        }

        fn flush(&mut self) {
            let sent = &mut self.sent;
            self.encapsulator.flush(&mut |transmit| sent.push(take_apart(transmit)));
        }

        /// Sends frames of these lengths, and returns how many datagrams each send held.
        fn runs(&mut self, frames: &[(u8, usize, usize)]) -> Vec<usize> {
            for (peer, socket_ix, len) in frames {
                self.push(*peer, *socket_ix, &frame(*len)).unwrap();
            }
            self.flush();
            self.sent.iter().map(|(_, _, datagrams)| datagrams.len()).collect()
        }
    }

    /// Checks the invariants of a send and decodes it.
    fn take_apart(transmit: Transmit<'_>) -> (SocketAddr, usize, Vec<Vec<u8>>) {
        let Transmit { to, socket_ix, segment_len, datagrams, bytes } = transmit;
        assert!(segment_len > 0 && !bytes.is_empty() && bytes.len() <= PAYLOAD_MAX);
        let chunks: Vec<_> = bytes.chunks(segment_len).collect();
        assert_eq!(chunks.len() as u64, datagrams);
        let inner = chunks.iter().map(|chunk| vxlan::decode(chunk, Vni::WEFT).unwrap().to_vec());
        (to, socket_ix, inner.collect())
    }

    fn peer(number: u8) -> Peer {
        Peer {
            name: format!("n{number}"),
            underlay: SocketAddr::from(([192, 0, 2, number], vxlan::PORT)),
            vtep_mac: Mac([2, 0, 0, 0, 0, number]),
            mtu: 1450,
            leases: Vec::new(),
        }
    }

    /// A UDP packet of `len` bytes, Ethernet header included.
    fn frame(len: usize) -> Frame {
        let mut bytes = Vec::new();
        let payload: Vec<u8> = (0..=255).cycle().take(len - 42).collect();
        PacketBuilder::ethernet2([2; 6], [4; 6])
            .ipv4([10, 244, 1, 2], [10, 244, 2, 2], 64)
            .udp(1, 2)
            .write(&mut bytes, &payload)
            .unwrap();
        let mut frame = Frame::new();
        assert!(frame.append(&bytes));
        frame
    }

    #[test]
    fn runs_that_will_be_encrypted_fill_one_send() {
        let encapsulator = Encapsulator::with_overhead(Vni::WEFT, 64, 32);
        let mut bench = Bench { encapsulator, sent: Vec::new() };
        // A UDP payload has room for 44 messages of 1472 bytes.
        assert_eq!(bench.runs(&[(1, 0, 1432); 45]), [44, 1]);
        assert_eq!(bench.push(1, 0, &frame(65_468)), Err(Reason::TooBig));
    }

    #[test]
    fn equal_frames_for_one_peer_are_batched() {
        assert_eq!(Bench::new(64).runs(&[(1, 0, 100); 10]), [10]);
    }

    #[test]
    fn flush_emits_buffered_frames_once() {
        let mut bench = Bench::new(64);
        bench.flush();
        bench.push(1, 0, &frame(100)).unwrap();
        assert!(bench.sent.is_empty());
        bench.flush();
        bench.flush();
        assert_eq!(bench.sent.len(), 1);
        assert_eq!(bench.sent[0].0, "192.0.2.1:4789".parse().unwrap());
        assert_eq!(bench.sent[0].2, [frame(100).data()]);
    }

    #[test]
    fn run_ends_at_incompatible_frame() {
        for (what, frames, runs) in [
            ("another peer", &[(1, 0, 100), (2, 0, 100), (1, 0, 100)][..], &[1, 1, 1][..]),
            ("another socket", &[(1, 0, 100), (1, 1, 100), (1, 1, 100)], &[1, 2]),
            ("a longer frame", &[(1, 0, 100), (1, 0, 101), (1, 0, 101)], &[1, 2]),
            ("after a shorter one", &[(1, 0, 100), (1, 0, 99), (1, 0, 99)], &[2, 1]),
            ("after a shorter one", &[(1, 0, 100), (1, 0, 99), (1, 0, 100)], &[2, 1]),
        ] {
            assert_eq!(Bench::new(64).runs(frames), runs, "{what}");
        }
    }

    #[test]
    fn run_respects_limits() {
        assert_eq!(Bench::new(64).runs(&[(1, 0, 100); 150]), [64, 64, 22]);
        assert_eq!(Bench::new(1).runs(&[(1, 0, 100); 3]), [1, 1, 1]);
        assert_eq!(Bench::new(0).runs(&[(1, 0, 100); 2]), [1, 1], "at least one");
        let len = 1450 + 14;
        let most = PAYLOAD_MAX / (len + HEADER_LEN);
        assert_eq!(Bench::new(128).runs(&vec![(1, 0, len); most + 1]), [most, 1]);
    }

    #[test]
    fn oversized_frame_is_rejected_and_run_continues() {
        let mut bench = Bench::new(64);
        bench.push(1, 0, &frame(100)).unwrap();
        let longest = PAYLOAD_MAX - HEADER_LEN;
        assert_eq!(bench.push(1, 0, &frame(longest + 1)), Err(Reason::TooBig));
        assert_eq!(bench.runs(&[(1, 0, 100), (1, 0, longest)]), [2, 1]);
    }

    proptest! {
        #[test]
        fn frames_and_order_are_preserved(
            frames in prop::collection::vec((1_u8..4, 0_usize..3, 60_usize..70), 0..200),
            segments_max in 1_usize..130,
        ) {
            let mut bench = Bench::new(segments_max);
            bench.runs(&frames);
            let sent: Vec<_> = bench
                .sent
                .iter()
                .inspect(|(_, _, datagrams)| assert!(datagrams.len() <= segments_max))
                .flat_map(|(to, socket_ix, datagrams)| {
                    datagrams.iter().map(|inner| (*to, *socket_ix, inner.clone()))
                })
                .collect();
            let pushed: Vec<_> = frames
                .iter()
                .map(|(to, socket_ix, len)| {
                    (peer(*to).underlay, *socket_ix, frame(*len).data().to_vec())
                })
                .collect();
            prop_assert_eq!(sent, pushed);
        }
    }
}
