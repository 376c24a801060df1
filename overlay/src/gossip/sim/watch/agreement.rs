//! Check for I3: all nodes agree with each other and with the actual state.

use std::collections::BTreeSet;

use super::super::Network;
use super::Watch;
use super::pods::numbers;
use crate::gossip::{Gossip, LeaseState};
use crate::node_id::NodeId;
use crate::subnet::SubnetMap;

impl Watch {
    /// Why the nodes do not agree yet; `None` if they do.
    pub(in super::super) fn disagreement(&self, network: &Network) -> Option<String> {
        let awake = network.running().filter(|ix| network.nodes[*ix].asleep.is_none());
        let running: BTreeSet<usize> = awake.collect();
        for ix in &running {
            let node = &network.nodes[*ix];
            let name = &node.local.name;
            let gossip = node.gossip.as_ref()?;
            let map = gossip.map();
            let state = gossip.lease_state();
            let settled = match &state {
                LeaseState::Held { .. } => true,
                LeaseState::Exhausted { .. } => self.all_are_held(network),
                LeaseState::Suspended { .. } => {
                    self.by_id.get(&node.local.id).is_some_and(|twins| twins.len() > 1)
                }
                LeaseState::Waiting
                | LeaseState::Claiming { .. }
                | LeaseState::Returning { .. }
                | LeaseState::Blocked { .. }
                | LeaseState::Left => false,
            };
            if !settled {
                return Some(format!("{name} is {state:?}"));
            }
            let is_there = |other: &&usize| *other == ix || self.are_joined(*ix, **other);
            // Equality is transitive, so comparing each map with the first is enough.
            let first = running.iter().find(is_there);
            for other in running.iter().filter(is_there) {
                let theirs = &network.nodes[*other];
                let suspended =
                    matches!(theirs.gossip.as_ref()?.lease_state(), LeaseState::Suspended { .. });
                let Some(member) = map.members.get(&theirs.local.id) else {
                    return Some(format!("{name} does not know {}", theirs.local.name));
                };
                if suspended {
                    continue;
                }
                let shadowed = member.shadowed;
                if !member.state.is_active() && !shadowed {
                    return Some(format!(
                        "to {name}, {} is {}",
                        theirs.local.name,
                        member.state.name()
                    ));
                }
                let mut routes: Vec<_> = member.routes().collect();
                let mut held: Vec<_> =
                    self.nodes[*other].held.iter().map(|(prefix, _)| *prefix).collect();
                routes.sort_unstable();
                held.sort_unstable();
                if routes != held && !shadowed {
                    return Some(format!(
                        "{name} routes {routes:?} to {}, which holds {held:?}",
                        theirs.local.name
                    ));
                }
                let (own, origin) = (gossip.origin.get(), theirs.gossip.as_ref()?.origin.get());
                if own != origin {
                    return Some(format!(
                        "{name} belongs to {own:?}, and {} to {origin:?}",
                        theirs.local.name
                    ));
                }
                let their_map = theirs.gossip.as_ref()?.map();
                if Some(other) == first
                    && let Some(difference) = difference(map, their_map)
                {
                    return Some(format!(
                        "the maps of {name} and {} differ: {difference}",
                        theirs.local.name
                    ));
                }
            }
            for member in map.members.values().filter(|member| member.state.is_active()) {
                let alive = self.by_id.get(&member.id).into_iter().flatten().any(|other| {
                    *other == *ix || (running.contains(other) && self.are_joined(*ix, *other))
                });
                if !alive {
                    return Some(format!("{name} believes that {} is alive", member.name));
                }
            }
            let there = running.iter().filter(is_there).filter(|other| {
                let gossip = network.nodes[**other].gossip.as_ref();
                let state = gossip.map(Gossip::lease_state);
                !matches!(state, Some(LeaseState::Suspended { .. }))
            });
            let real: BTreeSet<u64> = there
                .flat_map(|other| self.nodes[*other].pods.values().map(|pod| pod.number))
                .collect();
            let known = numbers(gossip.pods());
            let shadowed = map.members.values().any(|member| member.shadowed);
            // A pod whose address is routed to another node is excluded from the map and counted.
            let left_out = real.len().checked_sub(known.len());
            let all = known.is_subset(&real) && left_out == Some(gossip.pods().kept_out);
            if !all && !shadowed {
                return Some(format!("{name} knows the pods {known:?}, and there are {real:?}"));
            }
        }
        None
    }

    fn all_are_held(&self, network: &Network) -> bool {
        let config = &network.config.lease;
        let ranges = config.ranges.iter().filter(|range| range.is_ipv4());
        let all: u32 =
            ranges.map(|range| 1 << (config.prefix_len_v4 - range.prefix()).min(20)).sum();
        let held = self.nodes.iter().filter(|seen| seen.is_running);
        let held: BTreeSet<_> =
            held.flat_map(|seen| seen.held.iter().map(|(prefix, _)| *prefix)).collect();
        held.len() >= usize::try_from(all).unwrap_or(usize::MAX)
    }
}

/// Describes the first difference in liveness or leases between two maps.
fn difference(one: &SubnetMap, other: &SubnetMap) -> Option<String> {
    let ids: BTreeSet<&NodeId> = one.members.keys().chain(other.members.keys()).collect();
    ids.into_iter().find_map(|id| {
        let summarize = |map: &SubnetMap| {
            map.members.get(id).map(|member| {
                let leases: Vec<_> = member
                    .leases
                    .iter()
                    .map(|lease| (lease.prefix, lease.claim, lease.epoch))
                    .collect();
                (member.version, member.state.is_active(), leases)
            })
        };
        let (here, there) = (summarize(one), summarize(other));
        // Dead nodes expire at different times on different nodes.
        let is_dead =
            |view: &Option<(u64, bool, _)>| view.as_ref().is_none_or(|(_, lives, _)| !lives);
        let forgotten = (here.is_none() || there.is_none()) && is_dead(&here) && is_dead(&there);
        (here != there && !forgotten).then(|| format!("{}: {here:?} and {there:?}", id.short()))
    })
}
