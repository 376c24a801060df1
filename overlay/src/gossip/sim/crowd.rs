//! Support for simulating thousands of nodes in one process.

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
    /// Adds and starts `count` nodes as an already converged cluster, each holding one subnet.
    /// Simulating the convergence would take hours.
    ///
    /// # Panics
    /// Panics if the first range has fewer than `count` /24 subnets.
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

    /// Reduces memory use by sharing equal state between nodes and discarding their events.
    pub fn share_knowledge(&mut self) {
        let mut pool = Pool::default();
        self.nodes.iter_mut().for_each(|node| pool.share_with(node));
    }
}

/// State shared between nodes.
#[derive(Default)]
struct Pool {
    records: BTreeMap<(NodeId, u64, u64), Stored>,
    since: BTreeMap<(NodeId, &'static str), Instant>,
    map: Option<Arc<SubnetMap>>,
}

impl Pool {
    /// Replaces a node's state with equal shared copies.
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
        // Skip maps that are already shared.
        let Some(map) = Arc::get_mut(&mut gossip.map) else { return };
        for member in map.members.values_mut() {
            let Some(stored) = gossip.store.get(member.id) else { continue };
            if stored.profile == member.profile {
                member.profile = Arc::clone(&stored.profile);
            }
            if stored.leases == member.leases {
                member.leases = Arc::clone(&stored.leases);
            }
            // Nodes observed the state at different times; use one timestamp so that maps match.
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

/// The complete state of a converged cluster.
struct Crowd {
    members: Vec<(Identity, Stored)>,
    pods: PodStore,
}

/// Loads the cluster state into a node as if it had synced.
fn meet(gossip: &mut Gossip, all: &Crowd, now: Instant) {
    gossip.advance(now);
    for (_, stored) in all.members.iter().filter(|(member, _)| member.id != gossip.local.id) {
        gossip.store.put(stored.clone());
    }
    gossip.pods.copy_missing(&all.pods);
    gossip.swim.introduce_all(all.members.iter().map(|(member, _)| *member), now);
    // The records are already stored, so there is nothing to request.
    let _known = gossip.swim.take_news();
    gossip.notice_suspicions();
    gossip.synced = true;
    gossip.settle();
}
