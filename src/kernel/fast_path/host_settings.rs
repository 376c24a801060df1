//! The programs' description of the host.

use std::net::IpAddr;

use plan::outputs::kernel::external;
use plan::outputs::kernel::route::Route;
use plan::outputs::ruleset::local_sockets::DNS_PORT;
use vswitch::tables::Tables;

use super::abi::{self, Host};

/// Describes the host, whose `interface` is `None` if the switch has to see its traffic. `dns_peers`
/// are the nodes that can answer for it.
pub(super) fn of(tables: &Tables, interface: Option<u32>, mut dns_peers: Vec<IpAddr>) -> Host {
    let snat = [tables.masquerade().v4.map(IpAddr::V4), tables.masquerade().v6.map(IpAddr::V6)];
    // The nodes with the next addresses are likely to be near, and differ for each node.
    dns_peers.sort_by_key(|peer| (Some(*peer) < tables.node.underlay, *peer));
    let mut dns_peers = dns_peers.into_iter().map(abi::address).cycle();
    Host {
        route: Route { veth: interface.unwrap_or(0), ..external(tables) },
        snat: snat.map(|address| address.map(abi::address).unwrap_or_default()),
        dns_peers: std::array::from_fn(|_| dns_peers.next().unwrap_or_default()),
        guarded_ports: tables.guarded_ports().map(u16::to_be_bytes),
        dns_port: DNS_PORT.to_be_bytes(),
        ..Host::default()
    }
}
