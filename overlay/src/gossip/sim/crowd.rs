//! Thousands of nodes in one process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use ipnetwork::IpNetwork;

use super::{Network, Node};
use crate::gossip::identity::Identity;
use crate::gossip::pod_store::PodStore;
use crate::gossip::store::Stored;
use crate::gossip::{Gossip, PersistedState, RememberedLease};
use crate::node_id::NodeId;
use crate::subnet::SubnetMap;

impl Network {
    /// Adds and starts `count` nodes that hold one subnet each and know each other, as in a cluster that has stood for
    /// long: to have all of them tell each other would take hours.
    ///
    /// # Panics
    /// When the first range has not as many /24 subnets.
    pub fn add_cluster(&mut self, count: usize) {
        let range = self.config.lease.ranges.first().map(IpNetwork::network);
        let Some(std::net::IpAddr::V4(base)) = range else { panic!("a range of IPv4 addresses") };
        let (first, mut origin) = (self.nodes.len(), None);
        for number in 0..u32::try_from(count).unwrap_or(u32::MAX) {
            let mut local = self.next_local();
            let network = std::net::Ipv4Addr::from_bits(base.to_bits() + (number << 8));
            let prefix = IpNetwork::new(network.into(), 24).expect("24 bits are no more than 32");
            local.memory = PersistedState {
                clock: u64::from(number) + 1,
                leases: vec![RememberedLease { prefix, epoch: u64::from(number) + 1 }],
                origin: Some(*origin.get_or_insert(local.id)),
                ..PersistedState::default()
            };
            self.add(local, Vec::new());
        }
        let mut all = Crowd { members: Vec::new(), pods: PodStore::new(usize::MAX) };
        for gossip in self.nodes[first..].iter().filter_map(|node| node.gossip.as_ref()) {
            let stored = gossip.store.get(gossip.id()).cloned();
            all.members.extend(stored.map(|stored| (gossip.swim.identity(), stored)));
            all.pods.copy_missing(&gossip.pods);
        }
        let mut pool = Pool::default();
        for ix in first..self.nodes.len() {
            let node = &mut self.nodes[ix];
            let now = node.clock.read(self.now);
            if let Some(gossip) = &mut node.gossip {
                meet(gossip, &all, now);
            }
            self.drain(ix);
            pool.share_with(&mut self.nodes[ix]);
        }
    }

    /// Keeps what many nodes know of each other only once, and forgets what they have told.
    pub fn share_knowledge(&mut self) {
        let mut pool = Pool::default();
        self.nodes.iter_mut().for_each(|node| pool.share_with(node));
    }
}

/// What many nodes know.
#[derive(Default)]
struct Pool {
    records: BTreeMap<(NodeId, u64, u64), Stored>,
    since: BTreeMap<(NodeId, &'static str), Instant>,
    map: Option<Arc<SubnetMap>>,
}

impl Pool {
    /// Exchanges what a node knows for what is equal in here.
    fn share_with(&mut self, node: &mut Node) {
        node.events = Vec::new();
        let Some(gossip) = &mut node.gossip else { return };
        gossip.events.shrink_to_fit();
        gossip.outbox.shrink_to_fit();
        gossip.pods.repack();
        gossip.store.repack(|stored| {
            let key = (stored.record.id, stored.record.version, stored.digest);
            let first = self.records.entry(key).or_insert_with(|| stored.clone());
            Stored { dead_since: stored.dead_since, ..first.clone() }
        });
        // Not a map that is shared already.
        let Some(map) = Arc::get_mut(&mut gossip.map) else { return };
        for member in map.members.values_mut() {
            let Some(stored) = gossip.store.get(member.id) else { continue };
            if stored.profile == member.profile {
                member.profile = Arc::clone(&stored.profile);
            }
            if stored.leases == member.leases {
                member.leases = Arc::clone(&stored.leases);
            }
            // They have not learnt it at the same moment.
            let known = (member.id, member.state.name());
            member.since = *self.since.entry(known).or_insert(member.since);
        }
        if let Some(first) = &self.map {
            map.generation = first.generation;
            if *map == **first {
                gossip.map = Arc::clone(first);
            }
        } else {
            self.map = Some(Arc::clone(&gossip.map));
        }
    }
}

/// What there is to know about a cluster.
struct Crowd {
    members: Vec<(Identity, Stored)>,
    pods: PodStore,
}

/// Lets a node know all of them, as if they had told it.
fn meet(gossip: &mut Gossip, all: &Crowd, now: Instant) {
    gossip.advance(now);
    for (_, stored) in all.members.iter().filter(|(member, _)| member.id != gossip.local.id) {
        gossip.store.put(stored.clone());
    }
    gossip.pods.copy_missing(&all.pods);
    gossip.swim.introduce_all(all.members.iter().map(|(member, _)| *member), now);
    // Their records are there.
    let _known = gossip.swim.take_news();
    gossip.notice_suspicions();
    gossip.synced = true;
    gossip.settle();
}
