//! The addresses of the nodes to which `mode = "auto"` encrypts, while their tunnels are missing.
//!
//! Pods would otherwise reach such an address like an external one, in plaintext. Required encryption
//! has the stricter rules of `addresses::withheld`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use conf::{EncryptionMode, ObjectSource};
use overlay::node_id::NodeId;
use overlay::subnet::Member;
use vswitch::tables::Peer;

use super::is_encrypted;
use crate::addresses::{Addresses, is_external};
use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::inputs::stored::Ledger;
use crate::lingering::Lingering;

/// How long a node keeps its addresses once gossip no longer lists it, as after a restart.
const UNLISTED_FOR: Duration = Duration::from_mins(10);

/// How long a daemon may take to restart before that is a problem.
const RESTART_MAX: Duration = Duration::from_secs(10);

/// The addresses that encrypted tunnels lead to, or have led to. `None` before the first plan.
#[derive(Debug, Clone, Default)]
pub(super) struct EncryptedHosts(Option<Lingering<(NodeId, IpAddr)>>);

impl EncryptedHosts {
    /// Notes the addresses of the nodes, and returns those to which none of the `tunnels` leads.
    pub(super) fn follow(
        &mut self,
        draft: &Draft<'_>,
        addresses: &Addresses,
        tunnels: &[Peer],
    ) -> BTreeSet<IpAddr> {
        if draft.config.encryption.mode != EncryptionMode::Auto {
            return BTreeSet::new();
        }

        let stored = || draft.stored.ledger.encrypted.iter().copied().collect();
        let known = self.0.get_or_insert_with(stored);
        let members = &draft.map.members;

        // A node's further addresses arrive after the node.
        let is_described = |member: &Member| {
            member.state.is_active() && draft.attributes.others.contains_key(&member.id)
        };
        let keeps_former = |member: &Member| is_protected(draft, member) && !is_described(member);
        known.retain(|(id, _)| members.get(id).is_none_or(keeps_former));
        known.renew(|(id, _)| members.contains_key(id));

        let protected = members.values().filter(|member| is_protected(draft, member));
        let current = protected.flat_map(|member| {
            let further = addresses.tunnelled_to(member.id).iter().copied();
            further.chain([member.underlay]).map(|address| (member.id, address))
        });
        known.follow(current, UNLISTED_FOR, draft.now);

        let ends = BTreeSet::from_iter(tunnels.iter().map(|peer| peer.underlay.ip()));
        let reached = draft.peers().filter(|peer| ends.contains(&peer.underlay));
        let of_reached = reached.flat_map(|peer| addresses.further_of(peer.id));
        let in_use = BTreeSet::from_iter(of_reached.chain(ends.iter().copied()));

        let is_withheld = |address: &IpAddr| {
            !in_use.contains(address)
                && !draft.host.addresses.contains(address)
                && !is_external(draft.config, *address)
        };
        known.iter().map(|(_, address)| address).filter(is_withheld).collect()
    }

    pub(super) fn save(&self, ledger: &mut Ledger) {
        ledger.encrypted = self.0.iter().flat_map(Lingering::iter).collect();
    }
}

/// Names a node whose address has been `withheld` for longer than a restart takes.
pub(super) fn problem(draft: &Draft<'_>, withheld: &BTreeSet<IpAddr>) -> Option<String> {
    let is_down = |member: &&Member| {
        !member.state.is_active()
            && draft.now >= member.since + RESTART_MAX
            && withheld.contains(&member.underlay)
    };
    let member = draft.map.members.values().find(is_down)?;

    Some(format!(
        "pods cannot reach {}: the tunnel to the node {} has to be encrypted, and its daemon is down. Start \
         weftd there or remove the node. If the machine is gone, list the address in `external` under [encryption]",
        member.underlay, member.name
    ))
}

/// Whether `member` is reached only with encryption. A node that was removed is an external host.
fn is_protected(draft: &Draft<'_>, member: &Member) -> bool {
    let has_node_objects =
        draft.config.objects.source == ObjectSource::Kubernetes && draft.compiled.is_synced();
    let is_deleted =
        has_node_objects && !member.state.is_active() && draft.state.node(&member.name).is_none();
    let is_removed = is_deleted || PeerCapabilities::of(member).is_removed;

    member.id != draft.id() && is_encrypted(draft, member) && !is_removed
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use overlay::subnet::MemberState;
    use vswitch::tables::Route;

    use super::*;
    use crate::draft::Subject;
    use crate::testing::{AUTOMATIC, Node, member};

    const UNDERLAY: [u8; 4] = [192, 0, 2, 2];
    const FURTHER: [u8; 4] = [198, 51, 100, 2];

    fn with_public_peer(settings: &str) -> Node {
        let mut node = Node::new(settings).with_peer(2, AUTOMATIC);
        node.attributes_of(2).addresses = [FURTHER.into()].into();
        node.plan();
        node
    }

    fn routes(node: &mut Node) -> [Route; 2] {
        let tables = node.plan().tables();
        [UNDERLAY, FURTHER].map(|address| tables.route(address.into()))
    }

    #[test]
    fn a_node_without_its_daemon_is_withheld_until_it_is_removed() {
        let mut node = with_public_peer("");
        assert!(matches!(routes(&mut node), [Route::Node(_), Route::Node(_)]));

        node.member(2).state = MemberState::Dead;
        node.attributes.others.clear();
        node.wait(3600);
        assert_eq!(routes(&mut node), [Route::Nobody; 2]);
        assert!(node.plan().problems[&Subject::EncryptedNodes].contains("192.0.2.2"));

        *node.member(2) = member(2, "weft/9+wg.only.removed");
        node.member(2).state = MemberState::Left;
        assert_eq!(routes(&mut node), [Route::Outside; 2]);
    }

    #[test]
    fn a_restarted_daemon_withholds_the_nodes_that_gossip_has_yet_to_list() {
        let mut node = Node::new("");
        node.stored.ledger = with_public_peer("").plan().ledger();
        node.gossip = Arc::default();
        assert_eq!(routes(&mut node), [Route::Nobody; 2]);

        node.wait(UNLISTED_FOR.as_secs());
        assert_eq!(routes(&mut node), [Route::Outside; 2]);
    }

    #[test]
    fn an_external_address_and_a_node_that_was_rolled_back_are_not_withheld() {
        let mut node = with_public_peer("encryption.external = ['192.0.2.2/32']");
        node.member(2).state = MemberState::Dead;
        assert_eq!(routes(&mut node), [Route::Outside, Route::Nobody]);

        *node.member(2) = member(2, "weft/0.1.3");
        node.member(2).state = MemberState::Dead;
        assert_eq!(routes(&mut node), [Route::Outside; 2]);
    }
}
