//! The nodes' underlay addresses. Gossip forgets them when it restarts, alone or with the daemon.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use overlay::node_id::NodeId;

use crate::draft::Draft;
use crate::lingering::Lingering;

/// How long a node keeps its address after gossip has forgotten it.
const FORGOTTEN_FOR: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Default)]
pub(super) struct Underlays {
    /// `None` before the first plan.
    known: Option<Lingering<(NodeId, IpAddr)>>,
    /// Those for the next daemon. It needs them only to exempt them from egress addresses.
    pub(super) lasting: BTreeSet<(NodeId, IpAddr)>,
}

impl Underlays {
    /// Returns the addresses of the current and the just forgotten nodes, and this host's.
    pub(super) fn follow(&mut self, draft: &Draft<'_>) -> BTreeSet<IpAddr> {
        let stored = &draft.stored.ledger.underlays;
        let known = self.known.get_or_insert_with(|| stored.iter().copied().collect());

        let members = &draft.map.members;
        known.follow(members.values().map(|it| (it.id, it.underlay)), FORGOTTEN_FOR, draft.now);
        known.retain(|(id, address)| members.get(id).is_none_or(|it| it.underlay == *address));

        self.lasting = match draft.compiled.is_synced() {
            true if draft.state.egress_addresses().is_empty() => BTreeSet::new(),
            true => known.iter().collect(),
            false => stored.clone(),
        };
        known.iter().map(|(_, address)| address).chain(draft.underlay_address()).collect()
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
    fn a_stored_address_counts_and_is_not_stored_again_without_a_need() {
        let address = IpAddr::from([192, 0, 2, 2]);
        let mut node = Node::new("");
        node.stored.ledger.underlays.insert((id(2), address));

        let plan = node.plan();
        assert!(plan.addresses.is_official(address));
        assert!(plan.address_memory.ledger().underlays.is_empty());
    }
}
