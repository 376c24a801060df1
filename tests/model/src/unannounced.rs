//! The exemption for a node's new address, as other networks see it.
//!
//! Until gossip has announced it, nothing distinguishes it there from an external host's.

use crate::cluster::Node;
use crate::objects::Backend;
use crate::operation::Operation;
use crate::round::Round;
use crate::route::{Host, Route, Target};

/// Whether a pod behind a router may have sent a probe to an address that it could not know.
pub(crate) fn may_be_unannounced(route: Route, rounds: &[Round]) -> bool {
    let Host::Pod(client) = route.client else { return false };

    rounds.iter().any(|round| {
        let is_renumbered = |operation: &Operation| {
            matches!(operation, Operation::Renumber(node) if uses_address_of(route, *node, round))
        };
        !round.beliefs[0].cluster.is_public(client.node) && round.operations.iter().any(is_renumbered)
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
    fn the_manual_states_the_exemption() {
        let limits = include_str!("../../../docs/limits.md");
        assert!(limits.contains("Behind a router, a node's new address counts as external"));
    }
}
