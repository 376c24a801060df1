//! The addresses that lead to a node although its host does not have them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use conf::cluster::Node;
use overlay::subnet::Member;

use super::own::{Nat, guards_ports};
use super::{Addresses, are_known, is_external, needs_tunnel};
use crate::draft::Draft;
use crate::inputs::SiteOwner;
use crate::inputs::peer_capabilities::PeerCapabilities;

/// Returns the address that a NAT gateway translates to this node's underlay address, and to no other.
/// Pods reach it through the tunnel, and the host stands in for the gateway.
pub(super) fn translated(
    draft: &Draft<'_>,
    advertised: Option<Nat>,
    takes_site: bool,
) -> Option<Nat> {
    // An alias must not reach the host, or it would bypass the rules for its real addresses.
    if advertised.is_some() && !draft.has_alias() {
        return advertised;
    }

    let private = draft.underlay_address()?;
    let is_tunnelled = |public: IpAddr| {
        (draft.encrypts() && needs_tunnel(draft.config, true, public))
            || (guards_ports(draft) && !is_external(draft.config, public))
    };
    let is_suitable = |public: &IpAddr| {
        public.is_ipv4() == private.is_ipv4()
            && !draft.host.addresses.contains(public)
            && !draft.is_in_cluster(*public)
            && is_tunnelled(*public)
    };

    // A router's NAT loopback shows its address on the LAN, which is no node's.
    let site = draft.own.site.filter(|site| takes_site && !draft.host.subnets.is_on_link(*site));

    let mut candidates = external_ips(draft, private).chain(site);
    candidates.find(is_suitable).map(|public| Nat { public, private })
}

/// Returns the addresses that only this node's Node object has. They stand for the `private` address
/// only if the object has that too.
fn external_ips<'a>(draft: &'a Draft<'_>, private: IpAddr) -> impl Iterator<Item = IpAddr> + 'a {
    let own = draft.state.node(&draft.identity.name).filter(|own| own.addresses.contains(&private));
    let is_unique = move |address: &IpAddr| {
        *address != private
            && draft.state.nodes().filter(|node| node.addresses.contains(address)).count() == 1
    };
    own.into_iter().flat_map(|own| own.addresses.iter().copied()).filter(is_unique)
}

/// Whether the address of this node's site may be its own. While that is tested, it stays as it was, here or
/// in the previous run.
pub(super) fn owns_site(draft: &Draft<'_>, advertised: &BTreeSet<IpAddr>) -> bool {
    match draft.probes.site_owner {
        SiteOwner::Node => true,
        SiteOwner::Router => false,
        SiteOwner::Undecided => draft.own.site.is_some_and(|site| {
            advertised.contains(&site) || draft.stored.ledger.own.contains(&site)
        }),
    }
}

/// Returns whether no other node has the address of this node's site, or `None` until that is known. The
/// neighbors of a relay do not count, because they may have only assumed that they share its address.
pub(super) fn is_alone(draft: &Draft<'_>) -> Option<bool> {
    let site = draft.own.site?;
    let shares_it = |member: &Member| {
        let attributes = draft.attributes.others.get(&member.id);
        let is_neighbor = attributes.is_some_and(|it| it.site == Some(site));
        let advertises_it = attributes.is_some_and(|it| it.addresses.contains(&site));

        let is_rival = match (is_neighbor, draft.probes.sites.is_relay) {
            (true, true) => advertises_it && member.id < draft.id(),
            (true, false) => true,
            (false, _) => advertises_it,
        };
        is_rival || member.underlay == site
    };

    // A node that is down still counts, unless it is this machine before a reinstallation.
    let mut others = draft.map.members.values().filter(|member| {
        member.name != draft.identity.name && !PeerCapabilities::of(member).is_removed
    });
    (draft.peers().next().is_some() && are_known(draft)).then(|| !others.any(shares_it))
}

/// An address in a Node object that its node does not advertise, so that no tunnel leads there.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unclaimed<'a> {
    pub(super) address: IpAddr,
    pub(super) node: &'a Node,
}

/// Returns those of the other nodes.
pub(super) fn unclaimed<'a>(
    draft: &Draft<'a>,
    addresses: &Addresses,
) -> impl Iterator<Item = Unclaimed<'a>> {
    let others = draft.state.nodes().filter(|node| *node.name != draft.identity.name);
    let all = others.flat_map(|node| {
        node.addresses.iter().map(move |address| Unclaimed { address: *address, node })
    });

    let claimed = addresses.claimed();
    all.filter(move |unclaimed| !claimed.contains(&unclaimed.address))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use overlay::subnet::MemberState;
    use vswitch::tables::Route;

    use super::*;
    use crate::Subject;
    use crate::inputs::host::Subnet;
    use crate::testing::{ENCRYPTING, Node, REQUIRE};

    const PUBLIC: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(203, 0, 113, 7));

    fn declare(node: &mut Node, number: u8) {
        node.apply(&format!(
            "{{apiVersion: v1, kind: Node, metadata: {{name: n{number}}}, status: {{addresses: [\
             {{type: InternalIP, address: 192.0.2.{number}}}, {{type: ExternalIP, address: {PUBLIC}}}]}}}}"
        ));
    }

    fn is_own(node: &mut Node) -> bool {
        let plan = node.plan();
        let is_advertised = plan.attributes.addresses.contains(&PUBLIC);
        assert_eq!(plan.tables().route(PUBLIC) == Route::Host, is_advertised);
        is_advertised
    }

    #[test]
    fn a_node_does_not_take_an_address_on_its_own_network() {
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        Arc::make_mut(&mut node.member(1).profile).underlay = [248, 0, 0, 1].into();
        Arc::make_mut(&mut node.probes.sites).public = Some(PUBLIC);
        node.attributes_of(2).tunnel_key = "key".to_owned();
        node.probes.site_owner = SiteOwner::Node;
        assert!(is_own(&mut node));

        let address = "203.0.113.11/24".parse().unwrap();
        node.host.subnets.shared.push(Subnet { interface: "eth0".to_owned(), address, mac: None });
        assert!(!node.plan().attributes.addresses.contains(&PUBLIC));
    }

    #[test]
    fn a_node_with_policies_takes_its_external_ip() {
        let mut node = Node::new("encryption.mode = 'off'");
        declare(&mut node, 1);
        node.apply(crate::testing::DENY_ALL);

        assert!(is_own(&mut node));
        let attributes = &node.plan().attributes;
        assert_eq!(attributes.guarded_addresses.as_ref(), Some(&attributes.addresses));
    }

    #[test]
    fn a_node_that_encrypts_takes_its_external_ip_unless_that_is_shared_or_external() {
        for (settings, expected) in [
            ("encryption.mode = 'off'", false),
            ("encryption.mode = 'prefer'", true),
            (REQUIRE, true),
            ("[encryption]\nmode = 'require'\nexternal = ['203.0.113.0/24']", false),
        ] {
            let mut node = Node::new(settings);
            declare(&mut node, 1);
            assert_eq!(is_own(&mut node), expected, "{settings}");
            assert!(!node.plan().paths().is_behind_nat);

            declare(&mut node, 2);
            assert!(!is_own(&mut node), "{settings}");
        }
    }

    #[test]
    fn an_external_ip_is_withheld_and_reported_until_its_node_advertises_it() {
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        node.attributes_of(2).tunnel_key = "key".to_owned();
        declare(&mut node, 2);
        assert_eq!(node.plan().tables().route(PUBLIC), Route::Nobody);
        assert!(node.plan().problems[&Subject::EncryptedNodes].contains("203.0.113.7"));

        node.attributes_of(2).addresses.insert(PUBLIC);
        assert!(matches!(node.plan().tables().route(PUBLIC), Route::Node(_)));
        assert!(!node.plan().problems.contains_key(&Subject::EncryptedNodes));
    }

    /// Returns a node with an alias, whose site has the address [`PUBLIC`].
    fn behind_nat() -> Node {
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        Arc::make_mut(&mut node.member(1).profile).underlay = [248, 0, 0, 1].into();
        Arc::make_mut(&mut node.probes.sites).public = Some(PUBLIC);
        node
    }

    #[test]
    fn a_node_takes_the_address_of_its_site_while_it_is_known_to_be_alone() {
        let mut node = behind_nat();
        assert!(!is_own(&mut node), "the peer may be a neighbor");
        node.attributes_of(2);
        assert!(is_own(&mut node));

        let mut node = node.with_peer(3, ENCRYPTING);
        assert!(is_own(&mut node), "a new node changes nothing until its attributes arrive");
        node.attributes_of(3).site = Some(PUBLIC);
        assert!(!is_own(&mut node));

        node.member(3).state = MemberState::Left;
        assert!(!is_own(&mut node), "the neighbor may be restarting");
        Arc::make_mut(&mut node.member(3).profile).name = "n1".to_owned();
        assert!(is_own(&mut node));
    }

    #[test]
    fn a_relay_keeps_the_address_of_its_site_beside_a_neighbor_unless_that_is_a_routers() {
        let mut node = behind_nat();
        Arc::make_mut(&mut node.probes.sites).is_relay = true;
        node.attributes_of(2).site = Some(PUBLIC);
        assert!(is_own(&mut node));

        node.probes.site_owner = SiteOwner::Router;
        assert!(!is_own(&mut node));
    }

    #[test]
    fn a_node_keeps_its_decision_while_the_address_of_its_site_is_tested() {
        let mut node = behind_nat();
        node.attributes_of(2);
        for (owner, expected) in [
            (SiteOwner::Undecided, false),
            (SiteOwner::Node, true),
            (SiteOwner::Undecided, true),
            (SiteOwner::Router, false),
        ] {
            node.probes.site_owner = owner;
            assert_eq!(is_own(&mut node), expected, "{owner:?}");
        }
    }

    #[test]
    fn a_node_leaves_the_address_of_its_site_to_a_router_that_is_a_node() {
        let mut node = behind_nat();
        node.attributes_of(2).addresses.insert(PUBLIC);
        assert!(!is_own(&mut node));

        node.attributes_of(2).addresses.clear();
        Arc::make_mut(&mut node.member(2).profile).underlay = PUBLIC;
        assert!(!is_own(&mut node));
    }
}
