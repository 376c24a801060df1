//! The promises, looked at after every step.
//!
//! | | |
//! |---|---|
//! | I1 | no address is used by two live attachments |
//! | I2 | no subnet has two holders |
//! | I3 | after a heal, all maps are equal within a bound |
//! | I4 | a lease that is held is never lost in silence, and never to nobody |
//! | I5 | a route between two undisturbed nodes never goes away because of what happens elsewhere |
//! | I6 | nothing that is over comes back: no dead node, no older record, no forgotten one |
//!
//! I1 and I2 cannot hold between two nodes that cannot hear of each other. So they are asked of nodes that
//! are *joined*: that can talk, directly or by others, and know the way. Two that were cut off from each
//! other have [`Bounds::heal`] to settle what both of them were granted meanwhile. There is no such time
//! for what a node is granted, or uses again after a restart, although it could have asked somebody who
//! knew of another holder: that breaks I2 at once.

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

/// A promise that was broken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// When, since the start of the run.
    pub at: Duration,
    /// Which promise: `I1` to `I6`.
    pub invariant: &'static str,
    /// By whom, and how.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} broken after {:.6} s: {}", self.invariant, self.at.as_secs_f64(), self.what)
    }
}

/// How long things may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// From when two nodes can talk again until they agree.
    pub heal: Duration,
    /// From its start until a node knows what there is to know, and is a good one to ask.
    pub start: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { heal: Duration::from_secs(12), start: Duration::from_secs(5) }
    }
}

/// What happened in a run, in numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// Steps that were looked at: datagrams that arrived, and timers.
    pub steps: u64,
    /// How often two nodes held one subnet, though they could not know.
    pub disputes: u64,
    /// Leases that were lost to a better claim.
    pub losses: u64,
    /// Most pods at a time.
    pub pods: usize,
    /// The longest that it took to agree.
    pub slowest: Duration,
}

/// Looks at a network.
#[derive(Debug, Default)]
pub struct Watch {
    /// How long things may take.
    pub bounds: Bounds,
    /// What was seen.
    pub tally: Tally,
    nodes: Vec<Seen>,
    /// Since when two nodes can send to each other.
    direct: BTreeMap<(usize, usize), Since>,
    /// Since when two nodes can hear of each other.
    joined: BTreeMap<(usize, usize), Since>,
    by_id: BTreeMap<NodeId, Vec<usize>>,
    /// Every lease that was ever held, by whom, with which epoch.
    grants: BTreeSet<(IpNetwork, NodeId, u64)>,
    /// What two nodes have both.
    overlaps: BTreeSet<(Double, usize, usize)>,
    /// What two joined nodes have both, and until when they may.
    doubles: BTreeMap<(Double, usize, usize), Instant>,
    next_due: Option<Instant>,
    /// Who uses an address.
    users: BTreeMap<IpAddr, BTreeSet<usize>>,
    /// The numbers of all pods that there are.
    pods: BTreeSet<u64>,
    pods_made: u64,
}

/// What should have one owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Double {
    Subnet(IpNetwork),
    Address(IpAddr),
}

/// Since when two nodes have been together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Since {
    at: Instant,
    /// Whether one of them was started then, and could ask for the other one; otherwise a cut was healed, or nobody whom
    /// either of them knew was there before.
    by_start: bool,
}

/// A node, as it was looked at last.
#[derive(Debug)]
struct Seen {
    life: u32,
    started: Option<Instant>,
    is_running: bool,
    speaks: bool,
    /// The highest version of its record, and what that was when it was started last.
    version: u64,
    floor: u64,
    /// Its life, as the failure detector counts them.
    incarnation: u64,
    map: Option<Arc<SubnetMap>>,
    /// What it holds and uses.
    held: Vec<(IpNetwork, u64)>,
    /// Since when it has wanted what it does not hold yet, and whether it held that before.
    claims: Vec<(IpNetwork, Instant)>,
    /// What it was granted and has not been told to be lost.
    entitled: Vec<(IpNetwork, u64)>,
    events_read: usize,
    /// Its pods. Like those that it leaves addresses to, they outlive its process.
    pods: BTreeMap<IpAddr, Attached>,
    /// Addresses out of its lease that pods of others have.
    lent: BTreeMap<IpAddr, NodeId>,
    /// What its process has been told of both.
    told: Option<Holdings>,
    pods_changed: bool,
    /// When its next pod comes, or one that is to end does.
    pods_due: Option<Instant>,
    pod_map: Option<Arc<PodMap>>,
    /// Pods that it knew, and that are gone.
    buried_pods: BTreeSet<u64>,
    /// From when on it may be given another pod.
    next_pod: Instant,
    /// Who was dead or gone to it after they had stopped.
    buried: BTreeSet<NodeId>,
    /// Whom it has forgotten after they had stopped.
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
    /// Since when its node has not had its subnet any more.
    lost_at: Option<Instant>,
}

impl Watch {
    /// Has a look at what changed at node `ix` in the last step.
    pub(super) fn look(&mut self, network: &Network, ix: usize) -> Result<(), Violation> {
        self.tally.steps += 1;
        let node = &network.nodes[ix];
        if self.nodes.get(ix).is_none_or(|seen| {
            let speaks = node.gossip.as_ref().is_some_and(Gossip::may_speak);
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

    /// Has a node forget what it was granted, because its disk was changed or its operator said so.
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
