//! The pods of nodes whose daemon has just stopped.
//!
//! Gossip drops a node's pods as soon as it leaves. Most such nodes are only restarting, and their
//! pods keep running, so the pods stay known for a few seconds. Otherwise every restart would empty
//! the Services and DNS names that have no pod elsewhere. With the fast path, they stay for as long as
//! the node forwards without its daemon.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use overlay::node_id::NodeId;
use overlay::pods::saved::{self, SavedPods};
use overlay::pods::{Pod, PodMap};
use overlay::state_file;
use overlay::subnet::{MemberState, SubnetMap};
use plan::inputs::peer_capabilities::PeerCapabilities;
use plan::paths::GRACE_PERIOD;

/// The file in the run directory for the next daemon, which cannot learn these pods from gossip.
pub(crate) const FILE: &str = "departed-pods.json";

/// Adds the pods of the nodes that left within [`GRACE_PERIOD`] to gossip's pod map.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// The latest map from gossip.
    live: Arc<PodMap>,
    departed: BTreeMap<NodeId, Departed>,
    /// The previous daemon's departed nodes, until gossip or a probe shows whether they are still gone.
    inherited: SavedPods,
    /// Whether some of them have become departed since the last [`Departures::expire`].
    has_restored: bool,
    /// The departed nodes in [`FILE`]. `None` if it lists any that have returned.
    saved: Option<Vec<NodeId>>,
}

#[derive(Debug)]
struct Departed {
    /// The last map from before the node left.
    pods: Arc<PodMap>,
    until: Instant,
}

impl Departures {
    pub(super) fn load(&mut self, dir: &Path) -> Result<()> {
        self.saved = Some(Vec::new());
        self.inherited = match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            bytes => bytes.and_then(|bytes| saved::decode(&bytes)).context(FILE)?,
        };
        Ok(())
    }

    /// Writes the file once after each change of the departed nodes.
    pub(super) fn save(&mut self, dir: &Path) -> Result<()> {
        let ids = Vec::from_iter(self.departed.keys().copied());
        if self.saved.replace(ids) == self.saved {
            return Ok(());
        }
        let nodes = self.departed.iter().map(|(id, departed)| {
            (*id, departed.pods.of_node(*id).map(|entry| Pod::clone(&entry.pod)).collect())
        });
        Ok(state_file::write(&dir.join(FILE), &saved::encode(&nodes.collect())?)?)
    }

    /// Records the nodes that left between two node maps. Call this before their pods disappear.
    pub(super) fn set_nodes(&mut self, before: &SubnetMap, after: &SubnetMap, now: Instant) {
        let was_active = |id| before.members.get(id).is_some_and(|member| member.state.is_active());
        for (id, member) in &after.members {
            let may_forward = member.state == MemberState::Dead
                && PeerCapabilities::of(member).answers_all_probes;
            if (member.state == MemberState::Left || may_forward) && was_active(id) {
                let pods = Arc::clone(&self.live);
                self.departed.insert(*id, Departed { pods, until: now + GRACE_PERIOD });
            }
        }
    }

    /// Takes over the previous daemon's pods of those nodes in `map` that are still gone.
    pub(super) fn inherit(&mut self, map: &SubnetMap, now: Instant) {
        for (id, member) in &map.members {
            let Some(pods) = self.inherited.remove(id) else { continue };
            self.saved = None;

            if !member.state.is_active() {
                let pods = Arc::new(PodMap::of_saved(*id, pods, now));
                self.departed.insert(*id, Departed { pods, until: now + GRACE_PERIOD });
                self.has_restored = true;
            }
        }
    }

    /// Replaces gossip's map. A node that advertises pods again has returned.
    pub(super) fn set_pods(&mut self, live: Arc<PodMap>, nodes: &SubnetMap) {
        self.departed.retain(|id, _| {
            let is_active = nodes.members.get(id).is_some_and(|member| member.state.is_active());
            !is_active || live.of_node(*id).next().is_none()
        });
        self.live = live;
    }

    /// Returns `map` with all departed nodes marked as having left, because a dead node's pods do not count.
    pub(super) fn mark(&self, mut map: Arc<SubnetMap>) -> Arc<SubnetMap> {
        for id in self.departed.keys() {
            if map.members.get(id).is_some_and(|member| member.state == MemberState::Dead) {
                Arc::make_mut(&mut map)
                    .members
                    .entry(*id)
                    .and_modify(|member| member.state = MemberState::Left);
            }
        }
        map
    }

    /// Renews the grace period of the `forwarding` nodes, and forgets those whose period has ended.
    /// Returns whether the pods have changed.
    pub(super) fn expire(
        &mut self,
        forwarding: impl Iterator<Item = NodeId>,
        now: Instant,
    ) -> bool {
        for id in forwarding {
            self.departed.entry(id).and_modify(|departed| departed.until = now + GRACE_PERIOD);
        }
        let before = self.departed.len();
        self.departed.retain(|_, departed| now < departed.until);
        std::mem::take(&mut self.has_restored) || self.departed.len() < before
    }

    /// Returns the pods of the live and the departed nodes.
    pub(super) fn pods(&self) -> Arc<PodMap> {
        let mut pods = Arc::clone(&self.live);
        for (id, departed) in &self.departed {
            Arc::make_mut(&mut pods).restore_node(*id, &departed.pods);
        }
        pods
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.departed.contains_key(&node)
    }

    /// Returns the addresses of the departed nodes' pods, unless another node's pod has them now.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let pods = self.departed.iter().flat_map(|(id, departed)| departed.pods.of_node(*id));
        pods.flat_map(|entry| {
            let is_its = |address: &IpAddr| {
                self.live.by_address(*address).is_none_or(|other| other.node == entry.node)
            };
            entry.pod.addresses.iter().copied().filter(is_its)
        })
    }
}
