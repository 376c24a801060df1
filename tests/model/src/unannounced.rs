//! The exemptions for what a sender cannot know: an address or a port that gossip has yet to announce, and
//! anything on a host that has lost both Weft's rules and their guard.

use crate::cluster::Node;
use crate::objects::{Backend, Protocol};
use crate::operation::{Damage, Operation};
use crate::round::Round;
use crate::route::{Host, Route, Target};

/// Whether a pod behind a router may have sent a probe to an address that it could not know.
pub(crate) fn may_be_unannounced(route: Route, rounds: &[Round]) -> bool {
    let Host::Pod(client) = route.client else { return false };

    rounds.iter().any(|round| {
        !round.beliefs[0].cluster.is_public(client.node) && has_new_address(route, round)
    })
}

/// Whether a pod may have taken a new NodePort, host port or LoadBalancer IP for a port of an external host.
pub(crate) fn may_get_snat(route: Route, rounds: &[Round]) -> bool {
    let is_forwarded = matches!(route.client, Host::Pod(_))
        && route.target.entry_node().is_some_and(|node| Some(node) != route.client.node());

    let is_unknown = |round: &Round| {
        let is_new = round.beliefs[0].endpoints(route).is_empty();
        has_new_address(route, round) || (is_new && !round.is_undisturbed())
    };
    let is_new_balancer = |round: &Round| {
        matches!((route.client, route.target), (Host::Pod(_), Target::LoadBalancer(..)))
            && round.beliefs[0].service_at(route.target).is_none()
    };
    rounds.iter().any(|round| (is_forwarded && is_unknown(round)) || is_new_balancer(round))
}

/// Whether a host may have sent its own packet without the rule that encrypts it.
pub(crate) fn may_lack_rules(route: Route, rounds: &[Round]) -> bool {
    rounds.iter().any(|round| {
        let is_server = |node| {
            round.beliefs.iter().any(|world| world.endpoints(route).contains(&Host::Node(node)))
        };
        let is_involved = |node: &Node| route.client == Host::Node(*node) || is_server(*node);
        let mut involved = round.beliefs[0].cluster.nodes().filter(is_involved);

        // The other node accepts no such connection, so only a datagram has a payload.
        let is_datagram =
            matches!(route.client, Host::Node(_)) && route.transport.protocol() == Protocol::Udp;
        involved.any(|node| is_unguarded(node, round))
            || (is_datagram && has_new_address(route, round))
    })
}

/// Whether the node's ruleset is flushed while it may also lack its daemon or its routes.
fn is_unguarded(node: Node, round: &Round) -> bool {
    let has = |damage| round.operations.contains(&Operation::Damage(node, damage));
    let is_restart =
        |operation: &Operation| matches!(*operation, Operation::Daemon(of, _) if of == node);

    let is_flushed = has(Damage::FlushRuleset) || has(Damage::ReloadFirewall);
    let lacks_routes = has(Damage::DeleteInterface) || has(Damage::DeleteRoutes);
    is_flushed && (lacks_routes || round.operations.iter().any(is_restart))
}

fn has_new_address(route: Route, round: &Round) -> bool {
    round.operations.iter().any(|operation| {
        matches!(operation, Operation::Renumber(node) if uses_address_of(route, *node, round))
    })
}

fn uses_address_of(route: Route, node: Node, round: &Round) -> bool {
    let is_backend =
        |service| round.beliefs.iter().any(|world| world.backend(service) == Backend::Host(node));

    route.target == Target::Underlay(node)
        || route.target.entry_node() == Some(node)
        || route.target.service().is_some_and(is_backend)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_manual_states_each_exemption() {
        let limits = include_str!("../../../docs/limits.md");
        for words in [
            "Behind a router, a node's new address counts as external",
            "Until a pod's node has heard of a new",
            "Nothing guards a host's own packets",
            "A node that has not heard of a pod's removal",
        ] {
            assert!(limits.contains(words), "docs/limits.md lacks: {words}");
        }
    }
}
