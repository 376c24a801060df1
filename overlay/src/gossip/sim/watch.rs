//! Invariant checks, run after every simulation step.
//!
//! | | |
//! |---|---|
//! | I1 | no address is used by two live attachments |
//! | I2 | no subnet has two holders |
//! | I3 | after a heal, all maps are equal within a bound |
//! | I4 | a held lease is lost only with an event, and only to a better claim |
//! | I5 | a route between two undisturbed nodes never goes away because of what happens elsewhere |
//! | I6 | dead nodes, superseded records and expired records never reappear |
//!
//! I1 and I2 cannot hold across a partition, so they apply only to *joined* nodes: those that can
//! communicate, directly or indirectly, and know an address to do so. After a partition heals,
//! nodes have [`Bounds::heal`] to resolve duplicate leases. There is no such grace period for a
//! lease acquired or reused after a restart when a reachable peer knew of another holder: that
//! violates I2 immediately.

mod agreement;
mod contact;
mod doubles;
mod leases;
mod maps;
mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;

use super::Network;
use crate::gossip::{Gossip, Holdings};
use crate::node_id::NodeId;
use crate::pods::PodMap;
use crate::subnet::SubnetMap;

/// An invariant violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Simulation time of the violation.
    pub at: Duration,
    /// The violated invariant: `I1` to `I6`.
    pub invariant: &'static str,
    /// Description, including the nodes involved.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} broken after {:.6} s: {}", self.invariant, self.at.as_secs_f64(), self.what)
    }
}

/// Time bounds for the invariants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// Maximum time from reconnection to agreement.
    pub heal: Duration,
    /// Maximum time from a node's start until it is synced and can serve other nodes' syncs.
    pub start: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { heal: Duration::from_secs(12), start: Duration::from_secs(5) }
    }
}

/// Statistics of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// Steps checked: datagram deliveries and timer expiries.
    pub steps: u64,
    /// Number of times two nodes held one subnet while out of contact.
    pub disputes: u64,
    /// Leases that were lost to a better claim.
    pub losses: u64,
    /// Peak number of pods.
    pub pods: usize,
    /// Longest convergence time.
    pub slowest: Duration,
}

/// Invariant checker for a network.
#[derive(Debug, Default)]
pub struct Watch {
    /// Time bounds.
    pub bounds: Bounds,
    /// Statistics so far.
    pub tally: Tally,
    nodes: Vec<Seen>,
    /// Since when two nodes can send to each other.
    direct: BTreeMap<(usize, usize), Since>,
    /// Since when each pair of nodes has been joined.
    joined: BTreeMap<(usize, usize), Since>,
    by_id: BTreeMap<NodeId, Vec<usize>>,
    /// Every lease ever held, with its holder and epoch.
    grants: BTreeSet<(IpNetwork, NodeId, u64)>,
    /// Subnets and addresses that two nodes both have.
    overlaps: BTreeSet<(Double, usize, usize)>,
    /// The duplicates between joined nodes, with the deadline for resolving each.
    doubles: BTreeMap<(Double, usize, usize), Instant>,
    next_due: Option<Instant>,
    /// The nodes that use each address.
    users: BTreeMap<IpAddr, BTreeSet<usize>>,
    /// The numbers of all existing pods.
    pods: BTreeSet<u64>,
    pods_made: u64,
}

/// A resource that must have a single owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Double {
    Subnet(IpNetwork),
    Address(IpAddr),
}

/// The start of a connection between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Since {
    at: Instant,
    /// Whether one of the nodes started then and could discover the other. Otherwise a partition
    /// healed, or neither had a known peer running before.
    by_start: bool,
}

/// A node's state at the last check.
#[derive(Debug)]
struct Seen {
    life: u32,
    started: Option<Instant>,
    is_running: bool,
    speaks: bool,
    /// Its highest record version, now and at its last start.
    version: u64,
    floor: u64,
    /// Its failure detector incarnation.
    incarnation: u64,
    map: Option<Arc<SubnetMap>>,
    /// Subnets that it holds and uses, with their epochs.
    held: Vec<(IpNetwork, u64)>,
    /// Subnets that it claims but does not use yet, with the start of each claim.
    claims: Vec<(IpNetwork, Instant)>,
    /// Subnets that it acquired and has not reported lost.
    entitled: Vec<(IpNetwork, u64)>,
    events_read: usize,
    /// Its pods. Like its grants, they outlive the process.
    pods: BTreeMap<IpAddr, Attached>,
    /// Addresses in its lease that are granted to pods on other nodes.
    lent: BTreeMap<IpAddr, NodeId>,
    /// The pod addresses and grants last passed to its process.
    told: Option<Holdings>,
    pods_changed: bool,
    /// When its next pod is created or deleted.
    pods_due: Option<Instant>,
    pod_map: Option<Arc<PodMap>>,
    /// Pods whose deletion it has seen.
    buried_pods: BTreeSet<u64>,
    /// Earliest time for its next pod.
    next_pod: Instant,
    /// Stopped nodes that it has marked dead or left.
    buried: BTreeSet<NodeId>,
    /// Stopped nodes whose records it has expired.
    forgotten: BTreeSet<NodeId>,
}

impl Seen {
    fn new(now: Instant) -> Self {
        Self {
            life: 0,
            started: None,
            is_running: false,
            speaks: false,
            version: 0,
            floor: 0,
            incarnation: 0,
            map: None,
            held: Vec::new(),
            claims: Vec::new(),
            entitled: Vec::new(),
            events_read: 0,
            pods: BTreeMap::new(),
            lent: BTreeMap::new(),
            told: None,
            pods_changed: false,
            pods_due: None,
            pod_map: None,
            buried_pods: BTreeSet::new(),
            next_pod: now,
            buried: BTreeSet::new(),
            forgotten: BTreeSet::new(),
        }
    }
}

/// A pod.
#[derive(Debug, Clone, Copy)]
struct Attached {
    number: u64,
    /// When its node lost the subnet.
    lost_at: Option<Instant>,
}

impl Watch {
    /// Checks the changes at node `ix` in the last step.
    pub(super) fn look(&mut self, network: &Network, ix: usize) -> Result<(), Violation> {
        self.tally.steps += 1;
        let node = &network.nodes[ix];
        if self.nodes.get(ix).is_none_or(|seen| {
            let speaks = node.gossip.as_ref().is_some_and(Gossip::may_send);
            seen.is_running != node.gossip.is_some()
                || seen.life != node.life
                || seen.speaks != speaks
        }) {
            self.rewire(network)?;
        }
        if let Some(gossip) = &network.nodes[ix].gossip {
            let seen = &mut self.nodes[ix];
            seen.version = seen.version.max(gossip.version);
            seen.incarnation = gossip.swim.identity().incarnation;
        }
        self.follow_leases(network, ix)?;
        self.follow_map(network, ix)?;
        self.follow_pods(network, ix)?;
        if self.nodes[ix].pods_due.is_some_and(|due| due <= network.now) {
            self.attach_pods(network, ix)?;
            if self.nodes[ix].pods_changed {
                self.find_doubles(network);
            }
        }
        if self.next_due.is_some_and(|due| network.now >= due) {
            self.check_doubles(network)?;
        }
        Ok(())
    }

    /// Clears a node's expected leases after its disk was changed or the operator intervened.
    pub(super) fn excuse(&mut self, ix: usize) {
        if let Some(seen) = self.nodes.get_mut(ix) {
            seen.entitled.clear();
        }
    }

    fn name_of(&self, network: &Network, id: NodeId) -> String {
        let ix = self.by_id.get(&id).and_then(|nodes| nodes.first());
        ix.map_or_else(|| id.to_string(), |ix| network.nodes[*ix].local.name.clone())
    }

    fn broken<T>(
        &self,
        network: &Network,
        invariant: &'static str,
        what: String,
    ) -> Result<T, Violation> {
        Err(Violation { at: network.elapsed(), invariant, what })
    }
}
