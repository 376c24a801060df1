//! Copies of packets with their verdicts, for `weft capture` and `weft trace`.
//!
//! An [`Observer`] owns a fixed number of buffers, so the workers neither allocate nor wait for its
//! reader. Without an observer, the switch pays one branch per batch.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use crossbeam::queue::ArrayQueue;
use ipnetwork::IpNetwork;

use crate::frame::{FRAME_LEN_MAX, Frame, Ingress};
use crate::ix::PortIx;
use crate::tables::Tables;
use crate::verdict::{Egress, Reason, Verdict};
use crate::wire::{self, Network, Transport};

/// Selects packets. Each condition that is set must hold before or after NAT.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// The packet has one of these addresses, or was sent by the local port that has one.
    pub pod: Vec<IpAddr>,
    /// The source or destination is in this range.
    pub range: Option<IpNetwork>,
    /// The source or destination port.
    pub port: Option<u16>,
    /// The packet was dropped.
    pub is_dropped: bool,
}

/// Where a packet entered or left the switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// A local port, and whether policies apply to it.
    Port(PortIx, bool),
    /// The node with this underlay address.
    Node(IpAddr),
    /// The switch itself.
    Switch,
}

/// A packet as it entered the switch, and what became of it.
#[derive(Debug)]
pub struct Record {
    /// When the switch received it.
    pub at: Instant,
    /// The start of the frame.
    pub bytes: Vec<u8>,
    /// The length of the whole frame.
    pub len: usize,
    /// Where it came from.
    pub from: Place,
    /// Where it went, or why it was dropped.
    pub to: Result<Place, Reason>,
    /// Its source and destination. The ports are zero for protocols without ports.
    pub before: Option<[SocketAddr; 2]>,
    /// The same after NAT, if it was forwarded.
    pub after: Option<[SocketAddr; 2]>,
    /// Whether a test's fault has lost it after the switch. Its `bytes` are then those after NAT.
    pub is_lost: bool,
}

/// A running capture.
#[derive(Debug)]
pub struct Observer {
    filter: Filter,
    snap_len: usize,
    /// Few frames are long, so they have buffers of their own, which leaves memory for many short ones.
    short: Buffers,
    long: Option<Buffers>,
    records: ArrayQueue<Record>,
    missed: AtomicU64,
}

/// The length of a short buffer, which holds a frame of the usual MTU.
const SHORT_LEN: usize = 2048;
/// The memory for the buffers of one length.
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// The buffers of each length that one call of [`Observer::grow`] adds.
const GROWTH: usize = 1024;

/// The unused buffers of one length.
#[derive(Debug)]
struct Buffers {
    len: usize,
    free: ArrayQueue<Vec<u8>>,
    /// The number of buffers that do not exist yet.
    lacking: AtomicUsize,
}

impl Buffers {
    fn new(len: usize, count_max: usize) -> Self {
        let count = (BUFFER_BYTES_MAX / len.max(1)).min(count_max).max(1);
        Self { len, free: ArrayQueue::new(count), lacking: AtomicUsize::new(count) }
    }

    fn grow(&self) {
        let reduce = |lacking: usize| Some(lacking.saturating_sub(GROWTH));
        let (Ok(lacking) | Err(lacking)) =
            self.lacking.fetch_update(Ordering::Relaxed, Ordering::Relaxed, reduce);

        for _ in 0..lacking.min(GROWTH) {
            self.put(Vec::with_capacity(self.len));
        }
    }

    fn put(&self, mut bytes: Vec<u8>) {
        bytes.clear();
        // The queue has room for all buffers.
        _ = self.free.push(bytes);
    }
}

impl Observer {
    /// Creates an observer that keeps up to `snap_len` bytes of each frame. It holds up to `records_max`
    /// unread short frames and as many long ones, within 16 MiB each.
    ///
    /// It has only its first buffers, because the page faults for all take tens of milliseconds.
    pub fn new(filter: Filter, snap_len: usize, records_max: usize) -> Self {
        let snap_len = snap_len.min(FRAME_LEN_MAX);
        let short = Buffers::new(snap_len.min(SHORT_LEN), records_max);
        let long = (snap_len > SHORT_LEN).then(|| Buffers::new(snap_len, records_max));
        let count = short.free.capacity() + long.as_ref().map_or(0, |long| long.free.capacity());

        let records = ArrayQueue::new(count);
        let observer = Self { filter, snap_len, short, long, records, missed: AtomicU64::new(0) };
        observer.grow();
        observer
    }

    /// Adds some of the buffers that are lacking.
    pub fn grow(&self) {
        self.short.grow();
        self.long.iter().for_each(Buffers::grow);
    }

    /// The filter.
    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Passes the oldest record to `read`.
    pub fn take<T>(&self, read: impl FnOnce(&Record) -> T) -> Option<T> {
        let record = self.records.pop()?;
        let value = read(&record);
        self.recycle(record.bytes);
        Some(value)
    }

    /// Number of matching packets for which no buffer was free.
    pub fn missed(&self) -> u64 {
        self.missed.load(Ordering::Relaxed)
    }

    /// Copies a frame before the pipeline changes it.
    pub(crate) fn copy(&self, frame: &[u8]) -> Option<Vec<u8>> {
        let kept = &frame[..frame.len().min(self.snap_len)];
        let mut bytes = self.buffers_for(kept.len()).free.pop()?;
        bytes.extend_from_slice(kept);
        Some(bytes)
    }

    /// Stores `record` with the result of [`Observer::copy`] if it matches the filter.
    pub(crate) fn offer(&self, tables: &Tables, record: &Record, copy: Option<Vec<u8>>) {
        match (self.matches(tables, record), copy) {
            (true, Some(bytes)) => {
                // There are as many slots as buffers.
                _ = self.records.push(Record { bytes, ..*record });
            }
            (true, None) => _ = self.missed.fetch_add(1, Ordering::Relaxed),
            (false, Some(bytes)) => self.recycle(bytes),
            (false, None) => {}
        }
    }

    fn recycle(&self, bytes: Vec<u8>) {
        self.buffers_for(bytes.len()).put(bytes);
    }

    fn buffers_for(&self, len: usize) -> &Buffers {
        self.long.as_ref().filter(|_| len > SHORT_LEN).unwrap_or(&self.short)
    }

    fn matches(&self, tables: &Tables, record: &Record) -> bool {
        let Filter { pod, range, port, is_dropped } = &self.filter;
        let ends = || record.before.iter().chain(&record.after).flatten();
        let is_sender = matches!(record.from, Place::Port(ix, _)
            if tables.port(ix).is_some_and(|port| port.addresses.iter().any(|own| pod.contains(own))));
        (pod.is_empty() || is_sender || ends().any(|end| pod.contains(&end.ip())))
            && range.is_none_or(|range| ends().any(|end| range.contains(end.ip())))
            && port.is_none_or(|port| ends().any(|end| end.port() == port))
            && (!is_dropped || record.to.is_err() || record.is_lost)
    }
}

/// Drops outside the pipeline.
impl Tables {
    /// Shows the observers a frame that a port or the tunnel has dropped.
    #[cold]
    pub fn observe_drop(&self, frame: &[u8], ingress: Ingress, reason: Reason) {
        self.observe(frame, ingress, Err(reason));
    }

    /// The same for one that a fault has lost on its way to `port`.
    pub fn observe_fault(&self, frame: &[u8], ingress: Ingress, port: PortIx) {
        self.observe(frame, ingress, Ok(place(self, Egress::Port(port))));
    }

    fn observe(&self, frame: &[u8], ingress: Ingress, to: Result<Place, Reason>) {
        for observer in &self.observers {
            let begun = Record::begin(self, frame, ingress, Instant::now());
            let record = Record { to, is_lost: to.is_ok(), ..begun };
            observer.offer(self, &record, observer.copy(frame));
        }
    }
}

impl Record {
    /// Describes a frame before the pipeline has run.
    pub(crate) fn begin(tables: &Tables, frame: &[u8], ingress: Ingress, at: Instant) -> Self {
        let from = match ingress {
            Ingress::Port(port) => place(tables, Egress::Port(port)),
            Ingress::Node(node) => place(tables, Egress::Node(node)),
            Ingress::Switch => Place::Switch,
        };
        let (bytes, to) = (Vec::new(), Ok(Place::Switch));
        Self {
            at,
            bytes,
            len: frame.len(),
            from,
            to,
            before: ends(frame),
            after: None,
            is_lost: false,
        }
    }

    pub(crate) fn finish(&mut self, tables: &Tables, frame: &Frame, verdict: Verdict) {
        match verdict {
            Verdict::Forward(egress) => {
                (self.to, self.after) = (Ok(place(tables, egress)), ends(frame.data()));
            }
            Verdict::Answered => {}
            Verdict::Drop(reason) => self.to = Err(reason),
        }
    }
}

fn place(tables: &Tables, egress: Egress) -> Place {
    match egress {
        Egress::Port(port) => Place::Port(port, tables.is_gated(port)),
        Egress::Node(node) => {
            tables.peer(node).map_or(Place::Switch, |peer| Place::Node(peer.underlay.ip()))
        }
    }
}

fn ends(frame: &[u8]) -> Option<[SocketAddr; 2]> {
    let Network::Ip(ip) = wire::parse(frame).ok()?.network else { return None };
    let (from, to) = match ip.transport {
        Transport::Tcp { source, destination, .. }
        | Transport::Udp { source, destination }
        | Transport::Sctp { source, destination } => (source, destination),
        Transport::Icmp { .. } | Transport::Other => (0, 0),
    };
    Some([SocketAddr::new(ip.source, from), SocketAddr::new(ip.destination, to)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_cut_only_at_the_snap_length() {
        for (snap_len, frame_len, kept) in [
            (usize::MAX, FRAME_LEN_MAX, FRAME_LEN_MAX),
            (usize::MAX, 60, 60),
            (3000, 9000, 3000),
            (96, 9000, 96),
        ] {
            let observer = Observer::new(Filter::default(), snap_len, 1);
            // The second copy needs the buffer of the first.
            for _ in 0..2 {
                let copy = observer.copy(&vec![7; frame_len]).unwrap();
                assert_eq!(copy, vec![7; kept], "{snap_len}, {frame_len}");
                observer.recycle(copy);
            }
        }
    }

    #[test]
    fn whole_frames_leave_room_for_a_burst_of_short_ones() {
        let observer = Observer::new(Filter::default(), usize::MAX, usize::MAX);
        (0..10).for_each(|_| observer.grow());

        let room_for = |len| {
            let frame = vec![0; len];
            std::iter::from_fn(|| observer.copy(&frame)).count()
        };
        assert_eq!(room_for(FRAME_LEN_MAX), 255);
        assert_eq!(room_for(1514), 8192);
    }
}
