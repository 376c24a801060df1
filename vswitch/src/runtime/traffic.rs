//! Classification of a node's recent traffic, which decides how its workers are scheduled.
//!
//! A stream is fastest if the workers let its sender run and then read many frames at once. A request
//! beside it is fastest if they do the opposite. All workers share one record, because a request and
//! its response pass different ones.
//!
//! A stream is a flow with GSO frames above 8 kB. Any other unicast packet counts as a request, except a bare
//! TCP acknowledgment. Requests wait mostly for a CPU. A stream loses most to context switches, because a
//! prompt worker preempts the sender for every frame.
//!
//! - With streams and a request within 50 ms, workers run at nice -10 without busy-polling. A source's turn
//!   is one GSO frame, which is sent at once.
//! - With streams and no request for 1.5 s, they take `SCHED_BATCH` with a 3 ms slice, without busy-polling.
//!   A turn is three GSO frames.
//! - Otherwise, a turn is also three GSO frames, and scheduling is ordinary. Workers take nice -10 for up to
//!   50 ms when small batches wait for large ones or for a CPU.
//!
//! If the machine has no more CPUs than workers, one worker forwards both the streams of one direction and
//! their acknowledgments.
//!
//! Latency beside a stream is still much higher than the kernel's, because a round trip needs six thread
//! activations. The first request after 1.5 s of streams can wait for a time slice on each node. These
//! alternatives were rejected:
//!
//! - Yielding after each frame shortens the 99th percentile fourfold, but costs the stream 40%.
//! - Smaller receive buffers turn delay into loss.
//! - Always reading fewer messages per call lowers packet and connection rates.
//!
//! The caller supplies the time.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::frame::Frame;
use crate::runtime::queue::{SMALL_BYTES_MAX, URGENT_FOR};
use crate::wire::tcp::flag::{FIN, RST, SYN};
use crate::wire::{self, ETHERNET_LEN, Ip, Network, Transport, flow, tcp};

/// A stream has ended after this time without a large frame.
pub(super) const STREAM_GAP_MAX: Duration = Duration::from_millis(20);

/// Streams count as alone after this time without a request. It covers a ping every second.
const REQUEST_GAP_MAX: Duration = Duration::from_millis(1500);

/// Number of flows that are remembered as streams. One that is displaced returns with its next large frame.
const FLOWS_MAX: usize = 256;

/// What a node's workers have recently forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mix {
    /// No stream, or streams with an occasional request.
    Ordinary,
    /// Nothing but streams and their acknowledgments.
    Streams {
        /// Whether they all arrive at the sources of one worker.
        is_one_sided: bool,
    },
    /// Streams, and requests or responses that would wait behind them.
    Contended,
}

/// When each kind of frame was last seen.
#[derive(Debug)]
pub(super) struct Traffic {
    /// The last large frame of each poll set.
    streams: Box<[Sighting]>,
    /// The hashes of flows that had a large frame. Their small frames are only the ends of bursts.
    flows: [AtomicU32; FLOWS_MAX],
    /// The last request or response beside a stream.
    request: Sighting,
    start: Instant,
}

impl Traffic {
    pub(super) fn new(poll_sets: usize, now: Instant) -> Self {
        let streams = (0..poll_sets).map(|_| Sighting::default()).collect();
        let flows = [const { AtomicU32::new(0) }; FLOWS_MAX];
        Self { streams, flows, request: Sighting::default(), start: now }
    }

    /// Records a batch from a source of `poll_set`.
    pub(super) fn note(&self, poll_set: usize, batch: &[Frame], now: Instant) {
        let now = now.saturating_duration_since(self.start);

        if batch.iter().any(is_large) {
            self.streams[poll_set].set(now);
        }
        if self.streaming(now) == 0 {
            return;
        }

        for frame in batch {
            let Ok(Network::Ip(ip)) = wire::parse(frame.data()).map(|headers| headers.network)
            else {
                continue;
            };
            // The directions count separately, because a request may have a large response.
            let hash = flow::hash_ip(&ip, u64::from(ip.source < ip.destination));
            let known = &self.flows[hash as usize % FLOWS_MAX];

            if known.load(Ordering::Relaxed) == hash {
                continue;
            }
            if is_large(frame) {
                known.store(hash, Ordering::Relaxed);
            } else if !ip.destination.is_multicast() && !is_bare_acknowledgment(frame.data(), &ip) {
                self.request.set(now);
            }
        }
    }

    pub(super) fn mix(&self, now: Instant) -> Mix {
        let now = now.saturating_duration_since(self.start);
        let streaming = self.streaming(now);

        if self.request.is_within(URGENT_FOR, now) {
            Mix::Contended
        } else if streaming == 0 || self.request.is_within(REQUEST_GAP_MAX, now) {
            Mix::Ordinary
        } else {
            Mix::Streams { is_one_sided: streaming == 1 }
        }
    }

    /// Counts the poll sets that carry a stream.
    fn streaming(&self, now: Duration) -> usize {
        self.streams.iter().filter(|stream| stream.is_within(STREAM_GAP_MAX, now)).count()
    }
}

/// A time in milliseconds since the start, plus one. Zero means never.
#[derive(Debug, Default)]
struct Sighting(AtomicU64);

impl Sighting {
    fn set(&self, now: Duration) {
        let stamp = now.as_secs() * 1000 + u64::from(now.subsec_millis()) + 1;

        // Avoid writing to a shared cache line for every batch.
        if self.0.load(Ordering::Relaxed) < stamp {
            self.0.store(stamp, Ordering::Relaxed);
        }
    }

    fn is_within(&self, span: Duration, now: Duration) -> bool {
        let stamp = self.0.load(Ordering::Relaxed);
        stamp > 0 && now < Duration::from_millis(stamp - 1) + span
    }
}

fn is_large(frame: &Frame) -> bool {
    frame.len() > SMALL_BYTES_MAX
}

fn is_bare_acknowledgment(frame: &[u8], ip: &Ip) -> bool {
    let Transport::Tcp { header_len, .. } = ip.transport else {
        return false;
    };

    let flags = frame[ip.transport_offset + tcp::FLAGS_OFFSET];
    let is_empty = ip.transport_offset + header_len == ETHERNET_LEN + ip.len;
    is_empty && flags & (SYN | FIN | RST) == 0
}

#[cfg(test)]
mod tests {
    use etherparse::PacketBuilder;

    use super::*;
    use crate::frame::Pool;

    const STREAM: u16 = 1000;
    const OTHER: u16 = 1001;
    const ONE_SIDED: Mix = Mix::Streams { is_one_sided: true };

    fn segment(port: u16, payload_len: usize) -> [Frame; 1] {
        let link = PacketBuilder::ethernet2([2; 6], [4; 6]);
        let headers = link.ipv4([10, 0, 0, 1], [10, 0, 0, 2], 64).tcp(port, 2, 3, 4).ack(5);
        let mut bytes = Vec::new();
        headers.write(&mut bytes, &vec![0; payload_len]).unwrap();

        let mut frame = Pool::new(1).take().unwrap();
        assert!(frame.append(&bytes));
        [frame]
    }

    #[test]
    fn a_stream_is_alone_despite_its_handshake_acknowledgments_and_short_bursts() {
        let start = Instant::now();
        let traffic = Traffic::new(2, start);

        traffic.note(0, &segment(OTHER, 1), start);
        assert_eq!(traffic.mix(start), Mix::Ordinary);

        traffic.note(0, &segment(STREAM, 60_000), start);
        traffic.note(0, &segment(STREAM, 1), start);
        traffic.note(1, &segment(OTHER, 0), start);
        assert_eq!(traffic.mix(start), ONE_SIDED);

        traffic.note(1, &segment(STREAM, 60_000), start);
        assert_eq!(traffic.mix(start), Mix::Streams { is_one_sided: false });
        assert_eq!(traffic.mix(start + STREAM_GAP_MAX), Mix::Ordinary);
    }

    #[test]
    fn one_byte_beside_another_workers_stream_contends_and_is_remembered() {
        let start = Instant::now();
        let traffic = Traffic::new(2, start);
        let beside_stream = |now| {
            traffic.note(0, &segment(STREAM, 60_000), now);
            traffic.mix(now)
        };

        assert_eq!(beside_stream(start), ONE_SIDED);
        traffic.note(1, &segment(OTHER, 1), start);

        assert_eq!(beside_stream(start), Mix::Contended);
        assert_eq!(beside_stream(start + Duration::from_secs(1)), Mix::Ordinary);
        assert_eq!(beside_stream(start + REQUEST_GAP_MAX), ONE_SIDED);
    }
}
