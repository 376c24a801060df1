//! Checks for I5 and I6: routes are stable and a node's view of its peers never regresses.

use std::net::SocketAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::super::Network;
use super::{Seen, Violation, Watch};
use crate::config::overlaps;
use crate::gossip::LeaseState;
use crate::node_id::NodeId;

impl Watch {
    pub(super) fn follow_map(&mut self, network: &Network, ix: usize) -> Result<(), Violation> {
        let Some(gossip) = &network.nodes[ix].gossip else { return Ok(()) };
        let map = gossip.map();
        if self.nodes[ix].map.as_ref().is_some_and(|former| Arc::ptr_eq(former, map)) {
            return Ok(());
        }
        let former = self.nodes[ix].map.clone();
        let own = network.nodes[ix].local.id;
        if let Some(former) = &former {
            for member in former.changed_since(map).filter(|member| member.id != own) {
                let now = map.members.get(&member.id);
                if let Some(now) = now.filter(|now| now.version < member.version) {
                    let what = format!(
                        "{} goes back from version {} to {} of the record of {}",
                        network.nodes[ix].local.name, member.version, now.version, member.name
                    );
                    return self.broken(network, "I6", what);
                }
                for prefix in member.routes() {
                    if !now.is_some_and(|now| now.routes().any(|route| route == prefix)) {
                        self.judge_lost_route(network, ix, member.id, prefix)?;
                    }
                }
                if now.is_none() && self.has_stopped(member.id) {
                    self.nodes[ix].forgotten.insert(member.id);
                }
            }
        }
        let ended = network.nodes.iter().zip(&self.nodes).filter(|(_, seen)| !seen.is_running);
        let ended: Vec<_> = ended.map(|(node, _)| node.local.id).collect();
        for member in ended.iter().filter_map(|id| map.members.get(id)) {
            // Another node may now respond at the same address.
            let address = member.underlay;
            let is_replaced = (0..self.nodes.len()).any(|other| {
                self.nodes[other].is_running && network.nodes[other].address.ip() == address
            });
            if !self.has_stopped(member.id) || is_replaced {
                continue;
            }
            let name = &network.nodes[ix].local.name;
            if self.nodes[ix].forgotten.contains(&member.id) {
                let what = format!(
                    "stopped node {} reappeared on {name} after its record expired",
                    member.name
                );
                return self.broken(network, "I6", what);
            }
            // A node whose last incarnation was never seen may still be reported alive.
            let address = SocketAddr::new(member.underlay, member.gossip_port);
            // The map may be a little older than what the failure detector knows.
            let met = gossip.swim.state(member.id, address);
            let met = met.filter(|(_, state)| *state == foca::State::Down);
            let met = met.map_or(0, |(met, _)| met.incarnation);
            let was_met = self.by_id.get(&member.id).is_some_and(|nodes| {
                let is_last = |seen: &Seen| member.version > seen.floor && met >= seen.incarnation;
                nodes.iter().all(|ix| is_last(&self.nodes[*ix]))
            });
            if !member.state.is_active() {
                if was_met {
                    self.nodes[ix].buried.insert(member.id);
                }
            } else if self.nodes[ix].buried.contains(&member.id) {
                let what = format!(
                    "{name} marked stopped node {} alive after marking it dead",
                    member.name
                );
                return self.broken(network, "I6", what);
            }
        }
        self.nodes[ix].map = Some(Arc::clone(map));
        // Other nodes' exception requests may have changed.
        self.nodes[ix].pods_due = Some(network.now);
        Ok(())
    }

    /// Checks that a route was not removed between two healthy, connected nodes.
    fn judge_lost_route(
        &mut self,
        network: &Network,
        ix: usize,
        to: NodeId,
        prefix: IpNetwork,
    ) -> Result<(), Violation> {
        let Some([other]) = self.by_id.get(&to).map(Vec::as_slice) else { return Ok(()) };
        let other = *other;
        let pair = (ix.min(other), ix.max(other));
        let undisturbed =
            self.direct.get(&pair).is_some_and(|since| network.now >= since.at + self.bounds.heal);
        let holds = self.nodes[other].held.iter().any(|(held, _)| *held == prefix);
        let leaving = network.nodes[other]
            .gossip
            .as_ref()
            .is_none_or(|gossip| gossip.lease_state() == LeaseState::Left);
        // A restarted node disputes a subnet even before using it, because the better claim gets
        // the route immediately.
        let disputed = network.nodes.iter().enumerate().any(|(third, node)| {
            let leases = node.gossip.iter().flat_map(|gossip| gossip.claims.records());
            let mut held = leases.filter(|lease| lease.held).filter_map(|lease| lease.prefix());
            third != other && held.any(|held| overlaps(held, prefix))
        });
        if undisturbed && holds && !leaving && !disputed {
            let what = format!(
                "{} removed the route for {prefix} to {} although both are healthy and connected",
                network.nodes[ix].local.name, network.nodes[other].local.name
            );
            return self.broken(network, "I5", what);
        }
        Ok(())
    }

    fn has_stopped(&self, id: NodeId) -> bool {
        self.by_id.get(&id).is_none_or(|nodes| nodes.iter().all(|ix| !self.nodes[*ix].is_running))
    }
}
