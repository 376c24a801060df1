//! The routes of everything that is not a pod.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use vswitch::pipeline::cache::frontends::Client;
use vswitch::pipeline::cache::zones::{self, NodeAddress};
use vswitch::port::PortIx;
use vswitch::tables::{self, Tables};

use super::route::{Route, kind, node_ports, traits};

/// Returns the route of an external address.
pub fn external(tables: &Tables) -> Route {
    Route {
        mac: tables.host_destination().0,
        mtu: tables.port(PortIx::HOST).map_or(0, |port| port.mtu),
        index: PortIx::HOST.0,
        kind: kind::OUTSIDE,
        traits: traits::KNOWN | traits::NEEDS_SNAT,
        client: Client::External as u8,
        ..Route::default()
    }
}

/// Returns the route of a node's address. `peers` are the routes of the nodes, which the programs may not reach.
pub(super) fn of_node(
    tables: &Tables,
    address: IpAddr,
    node: &NodeAddress,
    peers: &[Route],
) -> Option<Route> {
    let route = if let tables::Route::Node(ix) = node.route {
        let peer = peers.get(ix.ix()).filter(|peer| peer.kind == kind::PEER)?;
        Route { kind: kind::NODE, ..*peer }
    } else if node.route == tables::Route::Host {
        Route { kind: kind::HOST, ..external(tables) }
    } else {
        external(tables)
    };
    let all = [
        (traits::KNOWN, true),
        (traits::OWN_NODE, node.is_own),
        (traits::IS_NODE, tables.is_node(address)),
        (traits::NEEDS_SNAT, node.needs_snat),
        (traits::IS_DNS, node.is_dns),
    ];
    let set = all.into_iter().filter_map(|(bit, is_set)| is_set.then_some(bit));
    Some(Route {
        traits: set.chain(node.node_ports.map(node_ports)).sum(),
        client: node.client as u8,
        ..route
    })
}

/// Covers the rest of the address space. After a restart the switch may hold back all addresses, because
/// any may be a node's. That is not necessary if `entries` still `has_all_nodes`.
pub(super) fn complete(
    entries: &mut BTreeMap<IpNetwork, Route>,
    tables: &Tables,
    has_all_nodes: bool,
) {
    for (prefix, _) in
        zones::special(tables).filter(|(prefix, _)| prefix.prefix() > 0 || !has_all_nodes)
    {
        entries.entry(prefix).or_insert_with(|| Route { kind: kind::RESERVED, ..Route::default() });
    }
    for any in [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)] {
        entries
            .entry(IpNetwork::new(any, 0).expect("0 is a prefix length"))
            .or_insert_with(|| external(tables));
    }
}
