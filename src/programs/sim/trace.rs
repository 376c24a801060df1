//! An event trace for comparing simulation runs.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnetwork::IpNetwork;
use overlay::gossip::Event;

use super::place::{Node, Place, Pod};

/// Number of recent events retained. The digest covers all events.
const EVENTS_MAX: usize = 65_536;

/// The recent events of a cluster, and a digest of all events and datagrams.
///
/// Runs with equal digests are identical in content and timing.
#[derive(Debug, Clone)]
pub struct Trace {
    events: VecDeque<(Duration, TraceEvent)>,
    digest: DefaultHasher,
}

/// An event in the simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TraceEvent {
    /// A daemon was started.
    Started(Node),
    /// A daemon was killed.
    Killed(Node),
    /// A daemon began a graceful leave.
    Leaving(Node),
    /// A daemon exited after a graceful leave.
    Left(Node),
    /// A node acquired a lease on these subnets.
    Lease(Node, Vec<IpNetwork>),
    /// A pod was added.
    PodAdded(Pod, Node, Vec<IpAddr>),
    /// A pod was removed.
    PodRemoved(Pod),
    /// The link between two nodes was cut.
    Cut(Node, Node),
    /// All links were restored.
    Healed,
    /// A node's gossip emitted an event.
    Gossip(Node, Event),
}

/// A stage in a datagram's delivery.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) enum Step {
    Sent,
    Arrived,
}

impl Trace {
    pub(super) fn new() -> Self {
        Self { events: VecDeque::new(), digest: DefaultHasher::new() }
    }

    /// Returns the events, oldest first, with their times since the cluster started.
    pub fn events(&self) -> impl Iterator<Item = &(Duration, TraceEvent)> {
        self.events.iter()
    }

    /// Returns a hash of the run. Different runs are very unlikely to collide.
    pub fn digest(&self) -> u64 {
        self.digest.finish()
    }

    pub(super) fn note(&mut self, at: Duration, event: TraceEvent) {
        (at, format!("{event:?}")).hash(&mut self.digest);
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back((at, event));
    }

    pub(super) fn note_datagram(
        &mut self,
        at: Duration,
        step: Step,
        ends: (SocketAddr, SocketAddr),
        bytes: &[u8],
    ) {
        (at, step, ends, bytes).hash(&mut self.digest);
    }

    pub(super) fn note_frame(&mut self, at: Duration, place: Place, bytes: &[u8]) {
        (at, place, bytes).hash(&mut self.digest);
    }
}
