//! The addresses of the nodes that gossip has forgotten, as it does when it restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay::node_id::NodeId;
use vswitch::mac::Mac;

use super::{MACS_MAX, NodeAddresses};
use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::inputs::stored::Ledger;
use crate::lingering::Lingering;

/// How long such a node keeps its addresses.
pub(super) const FORGOTTEN_FOR: Duration = Duration::from_secs(600);

/// The addresses that the other nodes have had. `None` before the first plan.
#[derive(Debug, Clone, Default)]
pub(super) struct Remembered(Option<Known>);

#[derive(Debug, Clone)]
struct Known {
    all: Lingering<(NodeId, IpAddr)>,
    /// Those of them to which a tunnel has led.
    tunnelled: Lingering<(NodeId, IpAddr)>,
    names: BTreeMap<NodeId, Arc<str>>,
    macs: Lingering<(NodeId, Mac)>,
}

/// The addresses that gossip does not have at the moment.
#[derive(Debug)]
pub(super) struct Forgotten {
    pub(super) by_name: BTreeMap<Arc<str>, BTreeSet<IpAddr>>,
    /// Those to which a tunnel has led.
    pub(super) tunnelled: BTreeSet<IpAddr>,
}

impl Remembered {
    /// Notes the addresses of the `nodes` in gossip.
    pub(super) fn follow(
        &mut self,
        draft: &Draft<'_>,
        nodes: &BTreeMap<NodeId, NodeAddresses>,
    ) -> Forgotten {
        let ledger = &draft.stored.ledger;
        let Known { all, tunnelled, names, macs } = self.0.get_or_insert_with(|| Known {
            all: ledger.addresses.iter().copied().collect(),
            tunnelled: ledger.tunnelled.iter().copied().collect(),
            names: ledger.names.iter().cloned().collect(),
            macs: ledger.macs.iter().copied().collect(),
        });
        let others = || nodes.iter().filter(|(id, _)| **id != draft.id());

        // A node's further addresses arrive after the node.
        let is_described =
            |id: &NodeId| nodes.contains_key(id) && draft.attributes.others.contains_key(id);
        let lacks = |id: &NodeId, has: fn(PeerCapabilities) -> bool| {
            draft.map.members.get(id).is_some_and(|member| !has(PeerCapabilities::of(member)))
        };

        all.retain(|(id, _)| !is_described(id) && !lacks(id, |peer| peer.runs_weft));
        let current = others().flat_map(|(id, node)| node.all().map(|address| (*id, address)));
        all.follow(current, FORGOTTEN_FOR, draft.now);

        // Without encryption, only policies lead further addresses through the tunnel.
        let may_have_any = |id: &NodeId| match draft.has_policies() {
            true => !lacks(id, |peer| peer.runs_weft),
            false => !lacks(id, |peer| peer.encrypts),
        };
        tunnelled.retain(|(id, _)| !is_described(id) && may_have_any(id));
        let current = others().flat_map(|(id, node)| {
            node.tunnelled.iter().chain([&node.underlay]).map(|address| (*id, *address))
        });
        tunnelled.follow(current, FORGOTTEN_FOR, draft.now);

        let is_removed = |id: &NodeId| nodes.get(id).is_some_and(|node| node.is_removed);
        macs.retain(|(id, _)| !is_described(id) && !is_removed(id));
        let current = others().filter(|(id, _)| !is_removed(id)).flat_map(|(id, _)| {
            let advertised =
                draft.attributes.others.get(id).into_iter().flat_map(|node| &node.macs);
            advertised.take(MACS_MAX).map(|mac| (*id, *mac))
        });
        macs.follow(current, FORGOTTEN_FOR, draft.now);

        names.extend(others().map(|(id, node)| (*id, Arc::clone(&node.name))));
        let in_use = BTreeSet::from_iter(all.iter().map(|(id, _)| id));
        names.retain(|id, _| in_use.contains(id));

        let mut by_name = BTreeMap::<_, BTreeSet<_>>::new();
        for (name, address) in
            all.gone().filter_map(|(id, address)| Some((names.get(&id)?, address)))
        {
            by_name.entry(Arc::clone(name)).or_default().insert(address);
        }
        Forgotten { by_name, tunnelled: tunnelled.gone().map(|(_, address)| address).collect() }
    }

    /// Whether a node may still have addresses here.
    pub(super) fn has(&self, id: NodeId) -> bool {
        self.0.as_ref().is_none_or(|known| known.names.contains_key(&id))
    }

    pub(super) fn macs(&self) -> BTreeSet<Mac> {
        self.0.iter().flat_map(|known| known.macs.iter()).map(|(_, mac)| mac).collect()
    }

    pub(super) fn save(&self, ledger: &mut Ledger) {
        if let Some(Known { all, tunnelled, names, macs }) = &self.0 {
            ledger.addresses = all.iter().collect();
            ledger.tunnelled = tunnelled.iter().collect();
            ledger.macs = macs.iter().collect();
            ledger.names = names.clone().into_iter().collect();
        }
    }
}

#[cfg(test)]
mod tests {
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
    fn a_node_keeps_all_its_addresses_while_it_is_down_and_across_a_restart() {
        let [underlay, second] = [2, 102].map(|last| IpAddr::from([192, 0, 2, last]));
        let mut node = Node::new("").with_peer(2, "weft/9");
        node.attributes_of(2).addresses = [second].into();
        node.member(2).state = overlay::subnet::MemberState::Dead;
        assert_eq!(node.plan().addresses.further()["n2"], [underlay, second].into());

        let mut restarted = Node::new("");
        restarted.stored.ledger = node.plan().ledger();
        assert_eq!(restarted.plan().addresses.further()["n2"], [underlay, second].into());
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
