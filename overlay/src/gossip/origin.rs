//! Cluster identity, and merging of clusters that were bootstrapped separately.
//!
//! A cluster's *origin* is the ID of its founder: the node that had no peer to sync with when it
//! claimed its first lease. Joining nodes adopt the origin, which is part of every record and is
//! persisted. Two origins among live members mean that two clusters that allocated addresses
//! independently have met. Since they share a network name and a key, they merge: all nodes adopt
//! the lower origin, and lease conflict resolution handles subnets that both allocated.

use std::time::{Duration, Instant};

use super::Gossip;
use super::event::Event;
use crate::node_id::NodeId;

/// Origin changes within this period are not reported as a merge, because nodes that start together
/// may briefly choose different founders.
const YOUTH: Duration = Duration::from_secs(10);

/// The origin of the local node's cluster.
#[derive(Debug, Default)]
pub(super) struct Origin {
    own: Option<NodeId>,
    /// When the origin was adopted, or `None` if it was restored from disk.
    since: Option<Instant>,
}

impl Origin {
    pub(super) fn remembered(own: Option<NodeId>) -> Self {
        Self { own, since: None }
    }

    pub(super) fn get(&self) -> Option<NodeId> {
        self.own
    }
}

impl Gossip {
    /// Chooses an origin once the initial sync has completed or timed out, and afterwards adopts
    /// any lower origin seen on a live member.
    pub(super) fn update_origin(&mut self, is_informed: bool) {
        let others = || {
            let live = self.store.iter().filter(|stored| stored.dead_since.is_none());
            live.filter(|stored| stored.record.id != self.local.id)
        };
        let lowest = others().filter_map(|stored| stored.record.origin).min();
        let Some(own) = self.origin.own else {
            if is_informed {
                // Nodes that start together all choose the lowest ID.
                let founder = others().map(|stored| stored.record.id).min();
                let founder = founder.map_or(self.local.id, |id| id.min(self.local.id));
                self.adopt_origin(lowest.unwrap_or(founder));
            }
            return;
        };
        if let Some(lower) = lowest.filter(|lowest| *lowest < own) {
            let is_young = self.origin.since.is_some_and(|since| self.now < since + YOUTH);
            self.adopt_origin(lower);
            if !is_young {
                self.event(Event::ClusterJoined { former: own, origin: lower });
            }
        }
    }

    fn adopt_origin(&mut self, origin: NodeId) {
        self.origin = Origin { own: Some(origin), since: Some(self.now) };
        self.persistence.unsaved = true;
    }
}
