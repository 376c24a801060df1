//! The pods of nodes whose daemon has just stopped.
//!
//! Gossip drops a node's pods as soon as it leaves. Most such nodes are only restarting, and their
//! pods keep running, so the pods stay known for a few seconds. Otherwise every restart would empty
//! the Services and DNS names that have no pod elsewhere. With the fast path, they stay for as long as
//! the node forwards without its daemon.

mod absent;
mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use conf::NodeConfig;
use conf::cluster::PodView;
use overlay::node_id::NodeId;
use overlay::pods::saved::SavedPods;
use overlay::pods::{Pod, PodMap};
use overlay::subnet::{MemberState, SubnetMap};
use plan::Plan;
use plan::inputs::peer_capabilities::PeerCapabilities;
use plan::paths::GRACE_PERIOD;

use self::absent::{Absent, is_container};
pub(crate) use self::files::FILE;
use self::files::Files;

/// In a cluster with more pods, only those of the departed nodes are saved. Each change rewrites the files.
const SAVED_PODS_MAX: usize = 1000;

/// Adds the pods of the nodes that left within [`GRACE_PERIOD`] to gossip's pod map.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// The latest map from gossip.
    live: Arc<PodMap>,
    departed: BTreeMap<NodeId, Departed>,
    /// The last known pods of the nodes whose kernel may answer again, also from before this daemon started.
    dormant: SavedPods,
    absent: Absent,
    /// Whether DNS has yet to get them.
    has_new_absent: bool,
    files: Files,
    /// Whether the files may be out of date.
    is_unsaved: bool,
}

#[derive(Debug)]
struct Departed {
    /// The last map from before the node left.
    pods: Arc<PodMap>,
    until: Instant,
}

impl Departures {
    pub(super) fn load(&mut self, config: &NodeConfig, now: Instant) -> Result<()> {
        self.dormant = self.files.read(config)?;

        for (id, pods) in &self.dormant {
            self.has_new_absent |= self.absent.add(*id, pods.clone(), now);
        }
        Ok(())
    }

    /// Saves the pods of the nodes that a later daemon may find without theirs, once after each change.
    pub(super) fn save(&mut self, config: &NodeConfig, own: NodeId, plan: &Plan) -> Result<()> {
        if !mem::take(&mut self.is_unsaved) {
            return Ok(());
        }

        let mut nodes = self.absent.saved();
        if self.live.len() <= SAVED_PODS_MAX {
            let peers = plan.nodes.map.members.values().filter(|member| member.state.is_active());
            for id in peers.map(|peer| peer.id).filter(|id| *id != own) {
                let is_fast = plan.tunnels.may_be_kept(id);
                let mut pods = pods_of(id, &self.live);
                pods.retain(|pod| is_fast || is_container(pod));

                if is_fast || !pods.is_empty() {
                    nodes.insert(id, pods);
                }
            }
        }
        nodes.extend(self.dormant.clone());
        nodes
            .extend(self.departed.iter().map(|(id, departed)| (*id, pods_of(*id, &departed.pods))));

        self.files.write(config, nodes)
    }

    /// Makes what has been saved outlast a boot.
    pub(super) fn sync(&mut self, config: &NodeConfig) -> Result<()> {
        self.files.sync(config)
    }

    /// Records the nodes that left between two node maps. Call this before their pods disappear.
    pub(super) fn set_nodes(
        &mut self,
        own: NodeId,
        before: &SubnetMap,
        after: &SubnetMap,
        now: Instant,
    ) {
        let was_active = |id| before.members.get(id).is_some_and(|member| member.state.is_active());
        self.is_unsaved = true;

        // A restart of gossip empties the map.
        let is_active = |id| after.members.get(id).is_some_and(|member| member.state.is_active());
        for id in
            before.members.keys().filter(|id| **id != own && was_active(*id) && !is_active(*id))
        {
            self.has_new_absent |= self.absent.add(*id, pods_of(*id, &self.live), now);
        }

        // Gossip has not repeated the pods of a dormant node.
        for (id, member) in after.members.iter().filter(|(id, _)| !self.dormant.contains_key(id)) {
            let may_forward =
                member.state == MemberState::Dead && PeerCapabilities::of(member).has_fast_path;
            if (member.state == MemberState::Left || may_forward) && was_active(id) {
                let pods = Arc::clone(&self.live);
                self.departed.insert(*id, Departed { pods, until: now + GRACE_PERIOD });
            }
        }
    }

    /// Brings back the pods of the dormant nodes that forward, or may do so while this daemon is starting.
    /// Returns whether there are any.
    pub(super) fn restore(&mut self, plan: &Plan, now: Instant) -> bool {
        if self.dormant.is_empty() {
            return false;
        }

        let forwarding = BTreeSet::from_iter(plan.tunnels.unattended());
        let is_starting = plan.tables().is_incomplete();
        let gone = plan.nodes.map.members.values().filter(|member| !member.state.is_active());

        let before = self.dormant.len();
        for id in gone.map(|member| member.id).filter(|id| is_starting || forwarding.contains(id)) {
            let Some(pods) = self.dormant.remove(&id) else { continue };
            let pods = Arc::new(PodMap::of_saved(id, pods, now));
            self.departed.insert(id, Departed { pods, until: now + GRACE_PERIOD });
        }
        self.dormant.len() < before
    }

    /// Replaces gossip's map. A node that advertises pods again has returned.
    pub(super) fn set_pods(&mut self, live: Arc<PodMap>, nodes: &SubnetMap) {
        self.departed.retain(|id, _| {
            let is_active = nodes.members.get(id).is_some_and(|member| member.state.is_active());
            !is_active || live.of_node(*id).next().is_none()
        });
        self.dormant.retain(|id, _| live.of_node(*id).next().is_none());
        self.live = live;
        self.is_unsaved = true;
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

    /// Renews the grace period of the nodes that forward, and drops the pods of those whose period has ended.
    /// Returns whether the pods have changed.
    pub(super) fn expire(&mut self, plan: &Plan, now: Instant) -> bool {
        for id in plan.tunnels.unattended() {
            self.departed.entry(id).and_modify(|departed| departed.until = now + GRACE_PERIOD);
        }

        let expired = Vec::from_iter(self.departed.extract_if(.., |_, it| it.until <= now));
        self.dormant.extend(expired.iter().map(|(id, it)| (*id, pods_of(*id, &it.pods))));

        let members = &plan.nodes.map.members;
        let is_gone = |id: &NodeId| members.get(id).is_none_or(|it| !it.state.is_active());
        let before = self.dormant.len();
        if !plan.tables().is_incomplete() {
            self.dormant.retain(|id, _| is_gone(id) && plan.tunnels.may_be_kept(*id));
        }
        self.is_unsaved |= self.dormant.len() < before;

        !expired.is_empty()
    }

    /// Returns the containers of the nodes that are out of reach, if those have changed. `nodes` is gossip's map.
    pub(super) fn take_absent(
        &mut self,
        config: &NodeConfig,
        nodes: &SubnetMap,
        now: Instant,
    ) -> Option<Vec<PodView>> {
        let hold = Duration::from_secs(config.lease.hold_s.into());
        let has_expired = self.absent.expire(nodes, &self.live, hold, now);
        self.is_unsaved |= has_expired;

        let has_changed = mem::take(&mut self.has_new_absent) || has_expired;
        has_changed.then(|| self.absent.containers())
    }

    /// Describes a node that forwards for pods that this one does not know.
    pub(super) fn problem(&self, plan: &Plan) -> Option<String> {
        let mut unknown = plan.tunnels.unattended().filter(|id| !self.contains(*id));
        let name = &unknown.find_map(|id| plan.nodes.map.members.get(&id))?.name;

        Some(format!(
            "the pods of {name} are unknown here until its daemon returns, so Services, DNS, policies and \
             container networks miss them. Start weftd there"
        ))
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

fn pods_of(node: NodeId, map: &PodMap) -> Vec<Pod> {
    map.of_node(node).map(|entry| Pod::clone(&entry.pod)).collect()
}
