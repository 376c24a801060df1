//! The nodes with the fast path that gossip has listed, also before this daemon started.
//!
//! Gossip starts empty, and only another daemon can tell it about a node that is down.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay::node_id::NodeId;
use overlay::seal::KeyId;
use overlay::subnet::{Member, MemberState};

use super::{peer, replaces};
use crate::draft::Draft;
use crate::inputs::flannel::Endpoint;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::inputs::stored::{FastNode, Ledger};
use crate::paths::GRACE_PERIOD;

/// `None` before the first plan.
#[derive(Debug, Clone, Default)]
pub(super) struct Known(Option<BTreeMap<NodeId, FastNode>>);

impl Known {
    /// Notes the nodes in gossip that `is_trusted`, and drops those that cannot return.
    pub(super) fn follow(&mut self, draft: &Draft<'_>, is_trusted: impl Fn(&Member) -> bool) {
        let stored = &draft.stored.ledger.fast_nodes;
        let nodes = self.0.get_or_insert_with(|| stored.iter().cloned().collect());
        let members = &draft.gossip.members;
        let Some(own) = members.get(&draft.id()) else { return };

        for member in members.values().filter(|member| member.id != own.id) {
            let former = nodes.remove(&member.id);
            let capabilities = PeerCapabilities::of(member);

            if capabilities.has_fast_path && !capabilities.is_removed && is_trusted(member) {
                let gone_s = former.and_then(|former| former.gone_s).unwrap_or(draft.unix_s);
                let gone_s = (!member.state.is_active()).then_some(gone_s);
                nodes.insert(member.id, record(member, &own.keys, gone_s));
            }
        }

        nodes.retain(|id, node| members.contains_key(id) || may_return(draft, own, *id, node));
    }

    /// Returns the nodes that gossip has missed for a grace period, as dead members.
    pub(super) fn forgotten(&self, draft: &Draft<'_>) -> BTreeMap<NodeId, Member> {
        let is_overdue = |gone_s: u64| draft.unix_s.abs_diff(gone_s) >= GRACE_PERIOD.as_secs();
        let forgotten = self.0.iter().flatten().filter(|(id, node)| {
            !draft.gossip.members.contains_key(id) && node.gone_s.is_some_and(is_overdue)
        });

        let has_own_record = draft.gossip.members.contains_key(&draft.id());
        let checked = forgotten.filter(|_| has_own_record);
        checked.map(|(id, node)| (*id, dead_member(draft, *id, node))).collect()
    }

    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.0.as_ref().is_some_and(|nodes| nodes.contains_key(&id))
    }

    pub(super) fn save(&self, ledger: &mut Ledger) {
        ledger.fast_nodes = self.0.iter().flatten().map(|(id, node)| (*id, node.clone())).collect();
    }
}

/// Counts a node that gossip does not list as gone, and applies the rules that gossip has for a dead one.
fn may_return(draft: &Draft<'_>, own: &Member, id: NodeId, node: &mut FastNode) -> bool {
    let gone_s = *node.gone_s.get_or_insert(draft.unix_s);
    let is_reserved = draft.unix_s.saturating_sub(gone_s) < draft.config.lease.hold_s.into();
    let has_all_keys = node.keys.iter().all(|key| own.keys.contains(key));

    let member = dead_member(draft, id, node);
    let is_replaced = draft.gossip.members.values().any(|other| replaces(other, &member));

    is_reserved && has_all_keys && !is_replaced
}

fn record(member: &Member, keys: &[KeyId], gone_s: Option<u64>) -> FastNode {
    let peer = peer(member);
    FastNode {
        name: peer.name,
        tunnel: peer.underlay,
        vtep_mac: peer.vtep_mac,
        subnets: peer.leases,
        underlay_mtu: member.underlay_mtu,
        software: member.software.clone(),
        keys: keys.to_vec(),
        gone_s,
    }
}

fn dead_member(draft: &Draft<'_>, id: NodeId, node: &FastNode) -> Member {
    let endpoint = Endpoint::new(&node.name, node.tunnel, node.vtep_mac, node.subnets.clone());
    let mut member = endpoint.into_member(id, draft.config, node.underlay_mtu, draft.run.started);

    let profile = Arc::make_mut(&mut member.profile);
    profile.software.clone_from(&node.software);
    profile.keys.clone_from(&node.keys);

    Member { state: MemberState::Dead, ..member }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Node, id};

    const FAST: &str = "weft/9+ebpf";
    const OLD: KeyId = KeyId([1; 8]);
    const NEW: KeyId = KeyId([2; 8]);

    fn with_keys(keys: &[KeyId]) -> Node {
        let mut node = Node::new("lease.hold_s = 600");
        node.host.has_fast_path = true;
        Arc::make_mut(&mut node.member(1).profile).keys = keys.to_vec();
        node
    }

    /// Returns a restarted node with these keys, whose predecessor had both and knew the node 2.
    fn restarted(keys: &[KeyId]) -> Node {
        let mut former = with_keys(&[OLD, NEW]).with_peer(2, FAST);
        let text = serde_json::to_string(&former.plan().ledger()).unwrap();

        let mut node = with_keys(keys);
        node.stored.ledger = serde_json::from_str(&text).unwrap();
        node.plan();
        node
    }

    fn is_probed_at(node: &mut Node, unix_s: u64) -> bool {
        node.unix_s = unix_s;
        node.plan();
        !node.plan().kernel.as_ref().unwrap().gone_nodes.is_empty()
    }

    #[test]
    fn a_stored_node_is_probed_while_its_subnet_is_reserved() {
        let mut node = restarted(&[OLD, NEW]);

        assert!(!is_probed_at(&mut node, 4), "gossip may yet find it");
        assert!(is_probed_at(&mut node, 5));
        assert!(is_probed_at(&mut node, 599));
        assert!(!is_probed_at(&mut node, 600));
        assert!(node.plan().ledger().fast_nodes.is_empty());
    }

    #[test]
    fn it_is_a_member_while_its_kernel_answers() {
        let mut node = restarted(&[OLD, NEW]);
        let state = |node: &mut Node| {
            node.plan();
            node.plan().nodes.map.members.get(&id(2)).map(|member| member.state)
        };
        node.unix_s = 5;
        assert_eq!(state(&mut node), None);

        node.probes.answering.insert(id(2).vtep_mac(), 1450);
        assert_eq!(state(&mut node), Some(MemberState::Dead));
        assert_eq!(node.plan().tables().peers().len(), 1);

        node.probes.answering.clear();
        assert_eq!(state(&mut node), None);

        assert_eq!(state(&mut node.with_peer(2, FAST)), Some(MemberState::Alive));
    }

    #[test]
    fn no_node_is_kept_across_the_removal_of_a_key() {
        assert!(!is_probed_at(&mut restarted(&[NEW]), 5));

        let mut node = with_keys(&[OLD, NEW]).with_peer(2, FAST);
        node.plan();
        Arc::make_mut(&mut node.member(1).profile).keys = vec![NEW];
        node.wait(59);
        assert!(node.plan().ledger().fast_nodes.is_empty(), "it may only seem to be alive");
        node.wait(1);
        assert_eq!(node.plan().ledger().fast_nodes.len(), 1);
    }

    #[test]
    fn a_node_is_dropped_once_another_has_its_address() {
        let mut node = restarted(&[OLD, NEW]).with_peer(3, "weft/9");
        Arc::make_mut(&mut node.member(3).profile).underlay = [192, 0, 2, 2].into();

        assert!(!is_probed_at(&mut node, 5));
        assert!(node.plan().ledger().fast_nodes.is_empty());
    }
}
