//! The guard for addresses that a node has, but has not announced yet.
//!
//! The switch takes such an address for an external one. On a shared network, the MAC address that
//! answers for it gives it away before the first packet leaves.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use vswitch::mac::Mac;

use crate::addresses::{Addresses, ethernet_subnets};
use crate::draft::Draft;
use crate::paths::egress::Egress;

/// Maximum number of guarded interfaces.
const LINKS_MAX: usize = 64;

/// The requests of pods that the host must not send. The default drops none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NeighborGuard {
    /// The interfaces to watch.
    pub links: BTreeSet<String>,
    /// Their networks. A node may be the router for any other destination.
    pub networks: BTreeSet<IpNetwork>,
    /// The MAC addresses of the other nodes.
    pub macs: BTreeSet<Mac>,
    /// The addresses that the switch treats as other nodes'.
    pub known: BTreeSet<IpAddr>,
    /// Those that the operator has declared external.
    pub external: Vec<IpNetwork>,
    /// The host's own addresses in the `networks`, if a policy names nodes. That policy misses any newer one.
    pub own: Option<BTreeSet<IpAddr>>,
}

impl NeighborGuard {
    pub(super) fn plan(draft: &Draft<'_>, addresses: &Addresses, egress: &Egress) -> Self {
        let names_nodes = draft.compiled.policy_tables().names_nodes();
        let treats_nodes_apart =
            draft.requires_encryption() || !egress.addresses.is_empty() || names_nodes;
        if !treats_nodes_apart {
            return Self::default();
        }

        let links = BTreeSet::from_iter(ethernet_subnets(draft).map(|subnet| &subnet.interface));
        let networks = ethernet_subnets(draft)
            .flat_map(|subnet| IpNetwork::new(subnet.address.network(), subnet.address.prefix()));

        // This host may lose an address to another node at any time.
        let of_others = addresses.all().filter(|address| !draft.host.addresses.contains(address));

        let mut guard = Self {
            links: links.into_iter().take(LINKS_MAX).cloned().collect(),
            networks: networks.collect(),
            macs: addresses.macs.clone(),
            known: BTreeSet::new(),
            external: draft.config.encryption.external.clone(),
            own: None,
        };
        guard.known = of_others.filter(|address| guard.is_on_link(*address)).collect();

        let own = draft.host.addresses.iter().copied().filter(|address| guard.is_on_link(*address));
        guard.own = names_nodes.then(|| own.collect());
        guard
    }

    /// Whether a local pod's request is dropped if the host itself has `address`.
    pub fn drops_own(&self, address: IpAddr) -> bool {
        self.is_on_link(address) && self.own.as_ref().is_some_and(|own| !own.contains(&address))
    }

    fn is_on_link(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(address))
    }

    /// Whether a pod's request for `address` is dropped if `mac` answers for it.
    pub fn drops(&self, address: IpAddr, mac: Mac) -> bool {
        self.macs.contains(&mac)
            && self.is_on_link(address)
            && !self.known.contains(&address)
            && !self.external.iter().any(|range| range.contains(address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inputs::host::Subnet;
    use crate::testing::{ENCRYPTING, Node, REQUIRE};

    const PEER: Mac = Mac([2; 6]);

    fn node(settings: &str) -> Node {
        let mut node = Node::new(settings).with_peer(2, ENCRYPTING);
        let address = "192.0.2.1/24".parse().unwrap();
        let subnet = Subnet { interface: "eth0".to_owned(), address, mac: Some(Mac([4; 6])) };
        node.host.subnets.shared.push(subnet);
        node.attributes_of(2).macs = [PEER].into();
        node
    }

    fn drops(node: &mut Node, address: [u8; 4], mac: Mac) -> bool {
        node.plan().host.neighbor_guard.as_ref().unwrap().drops(address.into(), mac)
    }

    #[test]
    fn only_an_unannounced_address_at_a_nodes_mac_address_is_dropped() {
        let mut node = node(&format!("{REQUIRE}\nencryption.external = ['192.0.2.128/25']"));
        assert!(drops(&mut node, [192, 0, 2, 100], PEER));
        assert!(drops(&mut node, [192, 0, 2, 1], PEER), "this host's address may move");

        assert!(!drops(&mut node, [192, 0, 2, 100], Mac([6; 6])), "another machine");
        assert!(!drops(&mut node, [203, 0, 113, 1], PEER), "the node is a router");
        assert!(!drops(&mut node, [192, 0, 2, 200], PEER), "declared external");

        node.attributes_of(2).addresses = [[192, 0, 2, 100].into()].into();
        assert!(!drops(&mut node, [192, 0, 2, 100], PEER));
    }

    #[test]
    fn the_guard_begins_with_a_rule_for_nodes_and_outlasts_a_restart() {
        let policy = "{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: a}, \
                      spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, egress: [{action: Deny, to: [{nodes: {}}]}]}}";
        let mut first = node("");
        assert!(!drops(&mut first, [192, 0, 2, 100], PEER));
        first.apply(policy);
        assert!(drops(&mut first, [192, 0, 2, 100], PEER));

        let guard = first.plan().host.neighbor_guard.clone().unwrap();
        assert!(guard.drops_own([192, 0, 2, 100].into()), "the host may have just got it");
        assert!(!guard.drops_own([192, 0, 2, 1].into()));

        let mut restarted = Node::new("");
        restarted.host = first.host.clone();
        restarted.stored.ledger = first.plan().ledger();
        restarted.apply(policy);
        assert!(drops(&mut restarted, [192, 0, 2, 100], PEER));
    }
}
