//! Which way does a packet go, encrypted or not, and from which source?
//!
//! The switch's tables, the eBPF maps and the nftables sets are translations of [`Paths`].

pub mod egress;
mod grace;
pub mod links;
pub mod loss;
pub mod mtu;
pub(crate) mod precautions;
pub mod tunnels;
mod unattended;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::LeasePhase;
use ipnetwork::IpNetwork;
use vswitch::tables::{Awaited, EgressTable, Peer, Precautions};

use self::egress::Egress;
pub use self::grace::GRACE_PERIOD;
use self::links::{LinkRoute, LinkRoutes};
use self::precautions::News;
use self::tunnels::Tunnels;
use crate::addresses::{self, ADVERTISED_MAX, Addresses, GuestPrefix, Nat};
use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::nodes::Nodes;

/// The way to every destination that is not a local port or a Service. Anything else is external.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Paths {
    /// To the host: the further addresses that peers reach through the tunnel.
    pub(crate) local: BTreeSet<IpAddr>,
    /// To the host: those that they reach beside it.
    pub(crate) local_beside: BTreeSet<IpAddr>,
    /// To the host, which stands in for its NAT gateway.
    pub(crate) translated: Option<Nat>,
    /// Whether the peers may not know the host's addresses, so that its packets need SNAT.
    pub(crate) is_behind_nat: bool,

    /// Through the tunnel: the subnets and underlay addresses of these nodes.
    pub(crate) peers: Vec<Peer>,
    /// Through the tunnel: further addresses, each with its node's underlay address.
    pub(crate) tunnelled: BTreeMap<IpAddr, IpAddr>,
    /// The further addresses that serve NodePorts.
    pub(crate) node_ports: BTreeSet<IpAddr>,
    /// Through the tunnel: the prefixes of guests.
    pub(crate) guests: Vec<GuestPrefix>,
    /// The peers that do not run Weft, and those of them that run flannel.
    pub(crate) foreign: BTreeSet<IpAddr>,
    pub(crate) flannel: BTreeSet<IpAddr>,
    /// Whether the pods of flannel nodes reach the host from their own addresses.
    pub(crate) expects_flannel_pods: bool,
    /// The subnets of this host that mean other machines to a peer.
    pub(crate) shared_subnets: Vec<(IpAddr, IpNetwork)>,

    /// Through a gateway.
    pub(crate) linked: Vec<LinkRoute>,
    /// Through the holder of an egress address, for the pods that have one.
    pub(crate) egress: Arc<EgressTable>,

    /// Nowhere, unless one of the above applies.
    pub(crate) blocked: Vec<Blocked>,
    /// The destinations that may return, so that their connections wait instead of being reset.
    pub(crate) absent: Vec<IpNetwork>,
    pub(crate) awaited: Awaited,
    pub(crate) is_rejoining: bool,
    /// Not while the nodes' views may differ.
    pub(crate) precautions: Precautions,
}

/// A destination that must not count as external.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Blocked {
    pub(crate) prefix: IpNetwork,
    pub(crate) cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// It may be a node's that must be reached with encryption.
    Unencrypted,
    /// Its node requires encryption, and this one has none.
    Refused,
    /// It belongs to a linked cluster, or did until recently.
    Linked,
}

impl Paths {
    pub(crate) fn plan(
        draft: &Draft<'_>,
        nodes: &Nodes,
        addresses: &Addresses,
        tunnels: &Tunnels,
        links: &LinkRoutes,
        egress: &Egress,
        news: &News,
    ) -> Self {
        let node_ports = draft
            .advertising_peers()
            .flat_map(|(_, node)| node.node_port_addresses.iter().take(ADVERTISED_MAX));
        let is_unmasqueraded = |own| addresses::is_unmasqueraded(draft.config, own);
        let absent_nodes = tunnels.grace.absent(draft);
        let encrypts = tunnels::encrypts_any(draft);
        let is_tunnelled = |own: &IpAddr| {
            addresses::needs_tunnel(draft.config, encrypts, *own) || draft.own.guards(*own)
        };
        let (local, local_beside) = draft.own.addresses.iter().copied().partition(is_tunnelled);
        let tunnelled = tunnelled(draft, addresses);

        let precautions = Precautions {
            reused: addresses.reused.clone(),
            absent: precautions::of_absent_nodes(
                draft,
                addresses,
                news,
                &tunnels.peers,
                &tunnelled,
            ),
            new_endpoints: news.endpoints(draft),
            sites: addresses.withheld_sites.clone(),
            plaintext_hosts: precautions::plaintext_hosts(draft, addresses),
            stricter: precautions::stricter_nodes(draft),
        };

        Self {
            local,
            local_beside,
            translated: addresses.translated,
            is_behind_nat: addresses.nat.is_some(),
            peers: tunnels.peers.clone(),
            tunnelled,
            precautions,
            node_ports: node_ports.copied().collect(),
            guests: addresses.guest_prefixes.clone(),
            foreign: nodes.foreign.clone(),
            flannel: nodes.flannel.clone(),
            expects_flannel_pods: !nodes.flannel.is_empty()
                && draft.underlay_address().is_some_and(is_unmasqueraded),
            shared_subnets: addresses.shared_subnets(draft),
            linked: links.routes.values().cloned().collect(),
            egress: Arc::clone(&egress.routes.table),
            blocked: blocked(draft, addresses, tunnels, links, &absent_nodes),
            awaited: tunnels.grace.awaited(draft),
            is_rejoining: tunnels.grace.is_rejoining(draft, addresses),
            absent: absent(draft, addresses, tunnels, links, absent_nodes),
        }
    }

    /// Whether a destination is absent or in its grace period, so that time alone changes the paths.
    pub fn awaits_any(&self) -> bool {
        self.awaited != Awaited::Nobody || !self.absent.is_empty()
    }

    /// Returns why `address` is unreachable if it has no route.
    pub(crate) fn cause(&self, address: IpAddr) -> Option<Cause> {
        let covering = self.blocked.iter().filter(|blocked| blocked.prefix.contains(address));
        covering.max_by_key(|blocked| blocked.prefix.prefix()).map(|blocked| blocked.cause)
    }

    /// The addresses of linked clusters, which the host treats like the cluster's own.
    pub(crate) fn linked_ranges(&self) -> Vec<IpNetwork> {
        let linked = self.blocked.iter().filter(|blocked| blocked.cause == Cause::Linked);
        linked.map(|blocked| blocked.prefix).collect()
    }
}

/// Maps each further address to its node. One that several nodes have, as with anycast, is left to the
/// network unless encryption or policies require the tunnel.
fn tunnelled(draft: &Draft<'_>, addresses: &Addresses) -> BTreeMap<IpAddr, IpAddr> {
    let mut owners = BTreeMap::<IpAddr, Option<IpAddr>>::new();
    for peer in draft.peers() {
        let node = Some(peer.underlay);
        let attributes = draft.attributes_of(peer.id);
        for address in addresses.tunnelled_to(peer.id) {
            let needs_owner =
                draft.requires_encryption() || attributes.is_some_and(|it| it.guards(*address));
            let choose = |owner: &mut Option<IpAddr>| {
                *owner = node.min(*owner).filter(|_| needs_owner);
            };
            owners.entry(*address).and_modify(choose).or_insert(node);
        }
    }

    owners.retain(|address, _| !draft.host.addresses.contains(address));
    owners.into_iter().filter_map(|(address, owner)| Some((address, owner?))).collect()
}

fn blocked(
    draft: &Draft<'_>,
    addresses: &Addresses,
    tunnels: &Tunnels,
    links: &LinkRoutes,
    absent_nodes: &[IpNetwork],
) -> Vec<Blocked> {
    let because = |cause| move |prefix| Blocked { prefix, cause };

    let is_withheld = |prefix: &IpNetwork| {
        draft.requires_encryption()
            && (prefix.prefix() == 0 || !addresses::is_external(draft.config, prefix.ip()))
    };
    let absent = absent_nodes.iter().copied().filter(is_withheld);
    let without_tunnel = tunnels.withheld.iter().copied().map(IpNetwork::from);
    let unencrypted = absent.chain(addresses.withheld.iter().copied()).chain(without_tunnel);

    let refusing = tunnels::refusing(draft);
    let refused = refusing.flat_map(|peer| addresses.further_of(peer.id).chain([peer.underlay]));
    let refused = refused.filter(|address| !draft.host.addresses.contains(address));

    let linked = links.routes.values().flat_map(|route| &route.ranges).chain(&links.quarantined);

    (unencrypted.map(because(Cause::Unencrypted)))
        .chain(refused.map(IpNetwork::from).map(because(Cause::Refused)))
        .chain(linked.copied().map(because(Cause::Linked)))
        .collect()
}

/// Adds what else may return to the subnets and underlay addresses of the `absent` nodes.
fn absent(
    draft: &Draft<'_>,
    addresses: &Addresses,
    tunnels: &Tunnels,
    links: &LinkRoutes,
    mut absent: Vec<IpNetwork>,
) -> Vec<IpNetwork> {
    if tunnels.is_in_grace && !addresses::are_known(draft) {
        absent.extend(addresses::everything());
    }

    // Until the lease is confirmed, no tunnel leads to the nodes that gossip has found.
    if tunnels.is_in_grace && draft.phase != LeasePhase::Held {
        absent.extend(addresses.of_absent_nodes(|_| false).map(IpNetwork::from));
    }

    let inactive = draft.map.members.values().filter(|member| !member.state.is_active());
    for member in inactive {
        let further = addresses.tunnelled_to(member.id);
        if !further.is_empty() && absent.contains(&member.underlay.into()) {
            absent.extend(further.iter().copied().map(IpNetwork::from));
        }
    }

    // Gossip that has restarted may find some peers before the others, and each before its addresses.
    let forgotten = || addresses.forgotten.iter().copied().map(IpNetwork::from);
    let mut peers = draft.peers().filter(|peer| PeerCapabilities::of(peer).runs_weft);
    let awaits_addresses = peers.any(|peer| draft.attributes_of(peer.id).is_none());
    if awaits_addresses || forgotten().any(|address| absent.contains(&address)) {
        absent.extend(forgotten());
    }

    absent.extend(links.routes.values().flat_map(|route| &route.ranges));
    absent.extend(grace::possibly_absent(draft, addresses));
    absent
}

#[cfg(test)]
mod tests {
    use overlay::subnet::MemberState;
    use vswitch::tables::Route;

    use super::*;
    use crate::inputs::attributes::HostPortRange;
    use crate::testing::{DENY_ALL, ENCRYPTING, Node, REQUIRE};

    #[test]
    fn shared_addresses_have_an_owner_only_if_they_must() {
        let [two, three, own, shared] =
            [2, 3, 100, 101].map(|last| IpAddr::from([192, 0, 2, last]));
        for (settings, expected) in [
            ("encryption.mode = 'prefer'", vec![(own, three)]),
            (REQUIRE, vec![(own, three), (shared, two)]),
        ] {
            let mut node = Node::new(settings).with_peer(2, ENCRYPTING).with_peer(3, ENCRYPTING);
            node.attributes_of(2).addresses = [shared].into();
            node.attributes_of(3).addresses = [own, shared].into();
            assert_eq!(node.plan().paths().tunnelled, BTreeMap::from_iter(expected));
        }
    }

    #[test]
    fn policies_move_the_addresses_with_node_ports_into_the_tunnel_once_all_peers_can_follow() {
        let [serving, other] = [1, 129].map(|last| IpAddr::from([198, 51, 100, last]));
        let mut node =
            Node::new("encryption.mode = 'off'\nnode_ports.addresses = ['198.51.100.0/25']")
                .with_peer(2, "weft/9");
        node.host.addresses.extend([serving, other]);
        node.attributes_of(2).guarded_addresses = Some(BTreeSet::new());
        node.apply("");
        assert_eq!(node.plan().attributes.guarded_addresses, Some(BTreeSet::new()));

        node.apply(DENY_ALL);
        assert_eq!(node.plan().attributes.guarded_addresses, Some([serving].into()));
        assert_eq!(node.plan().tables().route(serving), Route::Host);
        assert_eq!(node.plan().tables().route(other), Route::Outside);

        node.attributes_of(2).guarded_addresses = None;
        assert_eq!(node.plan().attributes.guarded_addresses, Some(BTreeSet::new()));
        assert_eq!(node.plan().tables().route(serving), Route::Outside);
    }

    #[test]
    fn policies_move_an_external_address_into_the_tunnel_if_it_serves_ports() {
        let [serving, other, of_peer] = [1, 129, 2].map(|last| IpAddr::from([198, 51, 100, last]));
        let settings =
            "encryption.external = ['198.51.100.0/24']\nnode_ports.addresses = ['198.51.100.0/25']";
        let mut node = Node::new(settings).with_peer(2, "weft/9");
        node.host.addresses.extend([serving, other]);
        node.attributes_of(2).guarded_addresses = Some(BTreeSet::new());
        node.apply("");
        assert_eq!(node.plan().attributes.addresses, BTreeSet::new());

        node.apply(DENY_ALL);
        assert_eq!(node.plan().attributes.addresses, [serving].into());
        assert_eq!(node.plan().attributes.guarded_addresses, Some([serving].into()));

        node.attributes_of(2).addresses = [of_peer].into();
        node.attributes_of(2).guarded_addresses = Some([of_peer].into());
        assert!(matches!(node.plan().tables().route(of_peer), Route::Node(_)));
    }

    #[test]
    fn a_guarded_address_leads_through_the_tunnel_or_has_its_ports_closed() {
        let second = IpAddr::from([198, 51, 100, 2]);
        let mut node = Node::new("").with_peer(2, "weft/9").with_peer(3, "weft/9");
        node.apply(DENY_ALL);
        for peer in [2, 3] {
            let attributes = node.attributes_of(peer);
            attributes.addresses = [second].into();
            attributes.host_ports = vec![HostPortRange(second, 6, 80, 80)];
            attributes.guarded_addresses = Some([second].into());
        }
        assert!(matches!(node.plan().tables().route(second), Route::Node(_)));

        // Gossip has restarted, and has yet to repeat the attributes.
        node.attributes.others.clear();
        assert_eq!(node.plan().paths().precautions.absent[&second].len(), 1);
        assert!(node.plan().paths().absent.contains(&second.into()));
    }

    #[test]
    fn the_further_address_of_a_forgotten_node_is_absent_with_it() {
        let second = IpAddr::from([198, 51, 100, 2]);
        let mut node = Node::new("encryption.mode = 'prefer'").with_peer(2, ENCRYPTING);
        node.attributes_of(2).addresses = [second].into();
        node.plan();

        node.gossip = Arc::default();
        node.wait(59);
        assert!(node.plan().paths().absent.contains(&second.into()));
        node.wait(1);
        assert!(!node.plan().paths().absent.contains(&second.into()));
    }

    #[test]
    fn the_further_address_of_a_node_is_absent_until_gossip_has_repeated_it() {
        let second = IpAddr::from([198, 51, 100, 2]);
        let mut node = Node::new("encryption.mode = 'prefer'").with_peer(2, ENCRYPTING);
        node.attributes_of(2).addresses = [second].into();
        node.plan();

        node.attributes.others.clear();
        node.wait(10);
        assert!(node.plan().paths().absent.contains(&second.into()));
        node.attributes_of(2);
        assert!(node.plan().paths().absent.is_empty());
    }

    #[test]
    fn the_host_of_an_uninstalled_node_is_external_at_once() {
        let mut node = Node::new("encryption.mode = 'require'").with_peer(2, ENCRYPTING);
        node.attributes_of(2);
        node.plan();

        *node.member(2) = crate::testing::member(2, &format!("{ENCRYPTING}.removed"));
        node.member(2).state = MemberState::Left;
        node.wait(1);
        assert_eq!(node.plan().tables().route([192, 0, 2, 2].into()), Route::Outside);
    }

    #[test]
    fn only_required_encryption_withholds_an_absent_node() {
        for (settings, expected) in [
            ("mode = 'prefer'", Route::Outside),
            ("mode = 'require'", Route::Nobody),
            ("mode = 'require'\nexternal = ['192.0.2.0/24']", Route::Outside),
        ] {
            let mut node = Node::new(&format!("[encryption]\n{settings}")).with_peer(2, ENCRYPTING);
            node.member(2).state = MemberState::Dead;
            assert_eq!(node.plan().tables().route([192, 0, 2, 2].into()), expected, "{settings}");
        }
    }
}
