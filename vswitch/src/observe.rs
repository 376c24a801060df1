//! Copies of packets with their verdicts, for `weft capture` and `weft trace`.
//!
//! An [`Observer`] owns a fixed number of buffers, so the workers neither allocate nor wait for its
//! reader. Without an observer, the switch pays one branch per batch.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use crossbeam::queue::ArrayQueue;
use ipnetwork::IpNetwork;

use crate::frame::{Frame, Ingress};
use crate::ix::PortIx;
use crate::tables::Tables;
use crate::verdict::{Egress, Reason, Verdict};
use crate::wire::{self, Network, Transport};

/// Selects packets. Each condition that is set must hold before or after NAT.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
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
#[non_exhaustive]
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
#[non_exhaustive]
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
    free: ArrayQueue<Vec<u8>>,
    records: ArrayQueue<Record>,
    /// The number of buffers that do not exist yet.
    lacking: AtomicUsize,
    missed: AtomicU64,
}

/// The buffers that one call of [`Observer::grow`] adds.
const GROWTH: usize = 1024;

impl Observer {
    /// Creates an observer that holds up to `records_max` unread packets of `snap_len` bytes.
    pub fn new(filter: Filter, snap_len: usize, records_max: usize) -> Self {
        let observer = Self::growing(filter, snap_len, records_max);
        while observer.grow() {}
        observer
    }

    /// Like [`Observer::new`], with only the first buffers. The page faults for all take tens of milliseconds.
    #[doc(hidden)]
    pub fn growing(filter: Filter, snap_len: usize, records_max: usize) -> Self {
        let capacity = records_max.max(1);
        let observer = Self {
            filter,
            snap_len,
            free: ArrayQueue::new(capacity),
            records: ArrayQueue::new(capacity),
            lacking: AtomicUsize::new(capacity),
            missed: AtomicU64::new(0),
        };
        observer.grow();
        observer
    }

    /// Adds some buffers. Returns whether any were lacking.
    #[doc(hidden)]
    pub fn grow(&self) -> bool {
        let reduce = |lacking: usize| Some(lacking.saturating_sub(GROWTH));
        let (Ok(lacking) | Err(lacking)) =
            self.lacking.fetch_update(Ordering::Relaxed, Ordering::Relaxed, reduce);

        for _ in 0..lacking.min(GROWTH) {
            self.recycle(Vec::with_capacity(self.snap_len));
        }
        lacking > 0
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
        let mut bytes = self.free.pop()?;
        bytes.extend_from_slice(&frame[..frame.len().min(self.snap_len)]);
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

    fn recycle(&self, mut bytes: Vec<u8>) {
        bytes.clear();
        // The queue has room for all buffers.
        _ = self.free.push(bytes);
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
    #[doc(hidden)]
    pub fn observe_drop(&self, frame: &[u8], ingress: Ingress, reason: Reason) {
        self.observe(frame, ingress, Err(reason));
    }

    /// The same for one that a fault has lost on its way to `port`.
    #[doc(hidden)]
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
