//! The nodes' underlay addresses. Gossip forgets them when it restarts, alone or with the daemon.

use std::net::IpAddr;
use std::time::Duration;

use overlay::node_id::NodeId;

use crate::draft::Draft;
use crate::lingering::Lingering;

/// How long a node keeps its address after gossip has forgotten it.
const FORGOTTEN_FOR: Duration = Duration::from_secs(600);

/// `None` before the first plan.
#[derive(Debug, Clone, Default)]
pub(super) struct Underlays(Option<Lingering<(NodeId, IpAddr)>>);

impl Underlays {
    pub(super) fn follow(&mut self, draft: &Draft<'_>) {
        let stored = draft.stored.ledger.underlays.iter().copied();
        let known = self.0.get_or_insert_with(|| stored.collect());

        let members = &draft.map.members;
        let others = members.values().filter(|member| member.id != draft.id());
        known.follow(others.map(|it| (it.id, it.underlay)), FORGOTTEN_FOR, draft.now);
        known.retain(|(id, address)| members.get(id).is_none_or(|it| it.underlay == *address));
    }

    /// Iterates over the other nodes, including the just forgotten ones.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, IpAddr)> {
        self.0.iter().flat_map(Lingering::iter)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::{Node, id};

    #[test]
    fn an_address_outlasts_a_restart_of_gossip_but_not_a_move_of_its_node() {
        let [first, second] = [2, 102].map(|last| IpAddr::from([192, 0, 2, last]));
        let mut node = Node::new("").with_peer(2, "weft/9");
        node.plan();
        Arc::make_mut(&mut node.member(2).profile).underlay = second;
        assert!(!node.plan().addresses.is_official(first));

        node.gossip = Arc::default();
        node.wait(599);
        assert!(node.plan().addresses.is_official(second));
        node.wait(1);
        assert!(!node.plan().addresses.is_official(second));
    }

    #[test]
    fn a_stored_node_is_awaited_for_a_minute_after_a_restart() {
        let address = IpAddr::from([192, 0, 2, 2]);
        let mut node = Node::new("");
        node.stored.ledger.underlays.insert((id(2), address));
        node.run.is_restart = true;

        node.wait(59);
        assert!(node.plan().paths().absent.contains(&address.into()));
        node.wait(1);
        assert!(!node.plan().paths().absent.contains(&address.into()));
        assert!(node.plan().addresses.is_official(address));
    }
}
