//! The address space as a cache sees it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;

use super::frontends::{Client, NodePorts};
use crate::pipeline::switch::sender::is_martian;
use crate::service::is_own_address;
use crate::tables::{Route, Tables};

const LINK_LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0));

/// The ranges that are never routed, apart from the host's own addresses in them.
const MARTIANS: [(IpAddr, u8); 7] = [
    (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8),
    (IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
    (LINK_LOCAL, 16),
    (IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 3),
    (IpAddr::V6(Ipv6Addr::UNSPECIFIED), 127),
    (IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
    (IpAddr::V6(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0)), 8),
];

/// What the switch knows of a node's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeAddress {
    /// [`Route::Host`], [`Route::Node`] or [`Route::Outside`].
    pub route: Route,
    /// How Services treat it when its packets come from the host.
    pub client: Client,
    /// The NodePorts that it has.
    pub node_ports: Option<NodePorts>,
    /// Whether policies always allow its connections to the local pods.
    pub is_own: bool,
    /// Whether it is the cluster DNS address.
    pub is_dns: bool,
    /// Whether its connections to the endpoints of other nodes need SNAT.
    pub needs_snat: bool,
}

/// Returns the prefixes that are not ordinary external addresses, with repetitions. Those without a
/// description have pods, or are left to the switch.
pub fn special(tables: &Tables) -> impl Iterator<Item = (IpNetwork, Option<NodeAddress>)> {
    let martians = MARTIANS.into_iter().filter_map(|(first, len)| IpNetwork::new(first, len).ok());
    let martians =
        martians.filter(|range| !tables.routes_all_link_local() || range.ip() != LINK_LOCAL);
    let fixed = martians.map(|prefix| (prefix, None));
    let described = tables.prefixes().chain(tables.services().prefixes()).map(|prefix| {
        let is_single = prefix == prefix.ip().into();
        (prefix, is_single.then(|| describe(tables, prefix.ip())).flatten())
    });
    fixed.chain(described)
}

fn describe(tables: &Tables, address: IpAddr) -> Option<NodeAddress> {
    let (route, services, is_node) =
        (tables.route(address), tables.services(), tables.is_node(address));
    let is_of_node = match route {
        Route::Host => tables.public_address != Some(address),
        Route::Node(_) => is_node,
        Route::Outside => tables.is_host_address(address) || tables.is_own(address),
        Route::Port(_) | Route::Router | Route::Nobody => false,
    };
    let is_of_service = services.is_in_range(address) || (services.owns(address) && !is_node);
    (is_of_node && !is_of_service && is_end(tables, address)).then(|| NodeAddress {
        route,
        client: Client::of_host(tables, address),
        node_ports: if is_own_address(tables, address) {
            Some(NodePorts::Own)
        } else {
            tables.is_node_port_address_of_peer(address).then_some(NodePorts::Peer)
        },
        is_own: tables.is_own(address),
        is_dns: services.answered().contains(&address),
        needs_snat: route != Route::Host || tables.is_unknown_to_peers(address),
    })
}

/// Whether `address` may be the client or the endpoint of a cached connection.
pub fn is_end(tables: &Tables, address: IpAddr) -> bool {
    match tables.route(address) {
        _ if tables.is_linked(address) => false,
        Route::Port(port) => tables.gated_port(port).is_some_and(|port| !port.gate.is_shut()),
        Route::Node(_) => !tables.is_foreign_node(address),
        Route::Host | Route::Outside => !is_martian(tables, address),
        Route::Router | Route::Nobody => false,
    }
}

/// Whether `client` may open a cached connection to `endpoint`. The host may reach its pods from any link-local address.
pub(super) fn is_client(tables: &Tables, client: IpAddr, endpoint: IpAddr) -> bool {
    let is_link_local = matches!(client, IpAddr::V4(v4) if v4.is_link_local());
    is_end(tables, client) || (is_link_local && matches!(tables.route(endpoint), Route::Port(_)))
}

/// Whether a cache may trust the source addresses of the host's packets.
pub fn trusts_host(tables: &Tables) -> bool {
    tables.host_validates_sources()
}
