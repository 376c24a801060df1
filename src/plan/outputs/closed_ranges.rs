//! The ranges that required encryption keeps from the host's routes.
//!
//! When a Service is deleted, its clients keep sending to its LoadBalancer IP. On one of the host's networks,
//! nothing answers ARP for it. Elsewhere, their packets would leave by the default route. So would those for
//! a range that another node's host accepts as a whole; on a shared network, the neighbor guard stops them.

use conf::cluster::AddressRange;
use ipnetwork::IpNetwork;
use overlay::config::overlaps;

use crate::addresses::Addresses;
use crate::draft::Draft;

/// See the module documentation. Empty unless encryption is required.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClosedRanges {
    /// The ranges of the pools that lie on none of the host's networks.
    pub pools: Vec<IpNetwork>,
    /// The ranges of other nodes' hosts, which are closed only to pods.
    pub of_nodes: Vec<IpNetwork>,
    /// What stays open in them: the addresses of nodes, the host's networks, and what is declared `external`.
    pub exceptions: Vec<IpNetwork>,
}

impl ClosedRanges {
    pub(super) fn plan(draft: &Draft<'_>, addresses: &Addresses) -> Self {
        if !draft.requires_encryption() {
            return Self::default();
        }

        let shared = &draft.host.subnets.shared;
        let pools = routed_pools(draft);
        let of_nodes = Vec::from_iter(addresses.local_ranges.iter().copied());

        let is_inside =
            |open: &IpNetwork| pools.iter().chain(&of_nodes).any(|range| overlaps(*range, *open));
        let networks = shared
            .iter()
            .flat_map(|own| IpNetwork::new(own.address.network(), own.address.prefix()));
        let external = draft.config.encryption.external.iter().copied();
        let open = addresses.all().map(IpNetwork::from).chain(networks).chain(external);
        let exceptions = open.filter(is_inside).collect();

        Self { pools, of_nodes, exceptions }
    }
}

/// Returns the ranges of the pools that lie on none of the host's networks.
pub(super) fn routed_pools(draft: &Draft<'_>) -> Vec<IpNetwork> {
    let shared = &draft.host.subnets.shared;
    let is_routed = |range: &IpNetwork| !shared.iter().any(|own| overlaps(own.address, *range));

    let pools = draft.state.pools().iter().flat_map(|(_, pool)| &pool.addresses);
    pools.flat_map(AddressRange::networks).filter(is_routed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inputs::host::Subnet;
    use crate::testing::{ENCRYPTING, Node, REQUIRE};

    const POOL: &str = "[pools.a]\naddresses = ['192.0.2.0/28', '198.51.100.0/28']\n";

    fn plan(settings: &str) -> ClosedRanges {
        let mut node = Node::new(&format!("{settings}\n{POOL}")).with_peer(2, ENCRYPTING);
        node.attributes_of(2).local_ranges.insert("198.51.0.0/16".parse().unwrap());
        let address = "198.51.100.99/24".parse().unwrap();
        node.host.subnets.shared.push(Subnet { interface: "eth1".to_owned(), address, mac: None });

        node.plan().host.table.clone().unwrap().host.unwrap().closed_ranges
    }

    #[test]
    fn a_routed_pool_is_closed_except_for_the_nodes_in_it() {
        let closed = plan(REQUIRE);
        assert_eq!(closed.pools, ["192.0.2.0/28".parse().unwrap()]);
        assert!(closed.exceptions.contains(&"192.0.2.2/32".parse().unwrap()));

        assert_eq!(plan(""), ClosedRanges::default());
    }

    #[test]
    fn the_range_of_a_node_is_closed_except_for_the_hosts_network_in_it() {
        let closed = plan(REQUIRE);
        assert_eq!(closed.of_nodes, ["198.51.0.0/16".parse().unwrap()]);
        assert!(closed.exceptions.contains(&"198.51.100.0/24".parse().unwrap()));
    }
}
