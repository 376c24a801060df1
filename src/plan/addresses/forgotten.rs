//! The addresses of the nodes that gossip has forgotten, as it does when it restarts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use overlay::node_id::NodeId;
use overlay::subnet::Member;

use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::lingering::Lingering;

/// How long such a node keeps its addresses.
const FORGOTTEN_FOR: Duration = Duration::from_secs(600);

/// The addresses to which a tunnel has led. `None` before the first plan.
#[derive(Debug, Clone, Default)]
pub(super) struct Remembered(Option<Lingering<(NodeId, IpAddr)>>);

impl Remembered {
    /// Notes the `current` addresses of the other nodes, and returns those of the forgotten ones.
    pub(super) fn follow(
        &mut self,
        draft: &Draft<'_>,
        current: impl Iterator<Item = (NodeId, IpAddr)>,
    ) -> BTreeSet<IpAddr> {
        let stored = draft.stored.ledger.tunnelled.iter().copied();
        let known = self.0.get_or_insert_with(|| stored.collect());

        // A node's further addresses arrive after the node.
        let is_described = |member: &Member| {
            !PeerCapabilities::of(member).encrypts
                || draft.attributes.others.contains_key(&member.id)
        };
        known.retain(|(id, _)| !draft.map.members.get(id).is_some_and(is_described));
        known.follow(current, FORGOTTEN_FOR, draft.now);
        known.gone().map(|(_, address)| address).collect()
    }

    pub(super) fn all(&self) -> BTreeSet<(NodeId, IpAddr)> {
        self.0.iter().flat_map(Lingering::iter).collect()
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
        node.stored.ledger.tunnelled.insert((id(2), address));
        node.run.is_restart = true;

        node.wait(59);
        assert!(node.plan().paths().absent.contains(&address.into()));
        node.wait(1);
        assert!(!node.plan().paths().absent.contains(&address.into()));
        assert!(node.plan().addresses.is_official(address));
    }
}
