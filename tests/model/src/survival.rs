//! Which open TCP connections a round may end. All others must survive it.

use crate::cluster::Node;
use crate::operation::{DaemonEvent, Operation};
use crate::round::Round;
use crate::route::{Host, Route, Target};
use crate::world::World;

/// Why a connection may end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The operations asked for it: one end, its frontend or its permission is gone.
    Intended,
    /// An exemption, with the words in which `docs/limits.md` states it.
    Limit(&'static str),
}

const SOURCE_CHANGE: &str = "A connection ends when one of its addresses changes";
const FAILOVER: &str = "Failover of a LoadBalancer IP or an egress address can reset";
const HOST_DAMAGE: &str = "Until Weft has repaired another program's change to the host";

/// An open connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Connection {
    pub(crate) route: Route,
    pub(crate) server: Host,
}

impl Connection {
    /// `has_failed_over` says whether an announced address has moved to another node in this round.
    pub(crate) fn ending(self, round: &Round, has_failed_over: bool) -> Option<Ending> {
        let settled = &round.beliefs[0];
        if round.beliefs.iter().any(|world| !self.is_wanted(world)) {
            return Some(Ending::Intended);
        }

        let has_egress_address = self.has_egress_address(settled);
        let changes_egress = |world: &World| {
            self.has_egress_address(world) != has_egress_address
                || (has_egress_address && world.egress != settled.egress)
        };
        if round.beliefs.iter().any(changes_egress) {
            return Some(Ending::Limit(SOURCE_CHANGE));
        }

        if has_failed_over && self.is_announced(settled) {
            return Some(Ending::Limit(FAILOVER));
        }

        round.operations.iter().find_map(|operation| self.ending_by(*operation, settled))
    }

    fn is_wanted(self, world: &World) -> bool {
        let exists = |host| match host {
            Host::Pod(id) => world.pod(id).is_some(),
            Host::LinkedPod => world.is_linked,
            Host::Node(_) | Host::External => true,
        };
        let target = self.route.target;
        let has_frontend = target.service().is_none() || world.service_at(target).is_some();

        // It may have begun under the traffic policy `Local`, and its packets are then still for that node.
        let entry = target.entry_node().filter(|node| Some(*node) == self.server.node());
        let entry = entry.filter(|node| Some(*node) != self.route.client.node());

        entry.is_none_or(|node| world.allows_egress_to(self.route, Host::Node(node)))
            && exists(self.route.client)
            && exists(self.server)
            && has_frontend
            && world.must_allow(self.route, self.server)
    }

    fn ending_by(self, operation: Operation, settled: &World) -> Option<Ending> {
        let uses = |node| self.uses_host(node, settled);
        let ends = [self.route.client, self.server];
        let has_pod = |name| ends.iter().any(|end| matches!(end, Host::Pod(id) if id.name == name));
        let is_external = self.server == Host::External;
        let is_behind_nat =
            |host: Host| host.node().is_some_and(|node| !settled.cluster.is_public(node));

        #[allow(clippy::wildcard_enum_match_arm, reason = "a new operation ends no connection")]
        match operation {
            Operation::RestartPod(name) if has_pod(name) => Some(Ending::Intended),
            Operation::Reboot(node) if uses(node) => Some(Ending::Intended),
            // The changelog announces this.
            Operation::Daemon(node, DaemonEvent::Upgrade)
                if uses(node) && self.has_dnat_on_host() =>
            {
                Some(Ending::Intended)
            }
            Operation::Damage(node, _) if uses(node) => Some(Ending::Limit(HOST_DAMAGE)),
            Operation::Renumber(node) if uses(node) => Some(Ending::Limit(SOURCE_CHANGE)),
            Operation::MoveAddress(_) if self.route.target == Target::FloatingAddress => {
                Some(Ending::Intended)
            }
            Operation::ResetNat(_) | Operation::RenumberNat(_)
                if is_external && is_behind_nat(self.route.client) =>
            {
                Some(Ending::Limit(SOURCE_CHANGE))
            }
            _ => None,
        }
    }

    /// Whether the connection may pass the node's own IP stack.
    fn uses_host(self, node: Node, world: &World) -> bool {
        let Route { client, target, .. } = self.route;
        let is_end = [client, self.server].contains(&Host::Node(node));
        let leaves_here =
            client.node() == Some(node) && !matches!(self.server, Host::Pod(_) | Host::LinkedPod);

        is_end || leaves_here || target.entry_node() == Some(node) || self.is_announced(world)
    }

    fn has_dnat_on_host(self) -> bool {
        let Route { client, target, .. } = self.route;
        matches!(client, Host::Node(_) | Host::External)
            && matches!(
                target,
                Target::NodePort(..) | Target::LoadBalancer(..) | Target::HostPort(_)
            )
    }

    /// Whether the connection passes the node that announces its address, which may be any.
    fn is_announced(self, world: &World) -> bool {
        let is_balanced = matches!(self.route.target, Target::LoadBalancer(..));
        (is_balanced && self.route.client == Host::External) || self.has_egress_address(world)
    }

    fn has_egress_address(self, world: &World) -> bool {
        self.server == Host::External && world.has_egress_address(self.route.client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_states_each_exemption() {
        let limits = include_str!("../../../docs/limits.md");
        for words in [SOURCE_CHANGE, FAILOVER, HOST_DAMAGE] {
            assert!(limits.contains(words), "docs/limits.md lacks: {words}");
        }
    }
}
