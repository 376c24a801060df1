//! The nftables chains for containers that exchange datagrams through their published ports.
//!
//! Behind bridges, each of two such peers sees the other at the address that it sends to, and programs such
//! as Corosync accept no other. Weft keeps a client's own address, so the container replaces it with that
//! of the client's host, for the ports to which it has itself sent datagrams there.

use std::collections::BTreeSet;

use plan::compile::container_view::InterfaceView;
use plan::outputs::ruleset::Ip;

use super::container_subnets::chain;
use super::nft::list;

/// A peer is remembered as long as conntrack keeps a stream. The kernel allows 65,535 per host.
const REMEMBERED: &str = "flags dynamic,timeout; timeout 180s;";

/// Returns the sets and chains, as part of a table's body. It is empty if the container needs none.
pub(super) fn rules(interfaces: &[InterfaceView]) -> String {
    let Some(view) = interfaces.iter().find(|view| !view.udp_peers.is_empty()) else {
        return String::new();
    };
    let ports = list(BTreeSet::from_iter(interfaces.iter().flat_map(InterfaceView::udp_ports)));

    let mut sets = String::new();
    // Conntrack also reassembles the fragments, which have no ports.
    let mut sending = format!("ct state invalid return\nudp sport != {{ {ports} }} return\n");
    let mut arriving = format!("udp dport != {{ {ports} }} return\n");
    for (host, containers) in &view.udp_peers {
        let ip = Ip::of(*host);
        let set = format!("peers_{}", host.to_string().replace(['.', ':'], "_"));
        let containers = list(containers);

        sets += &format!("set {set} {{ type inet_service . inet_service; {REMEMBERED} }}\n");
        sending += &format!("{ip} daddr {host} update @{set} {{ udp dport . udp sport }}\n");
        arriving += &format!(
            "{ip} saddr {{ {containers} }} udp sport . udp dport @{set} {ip} saddr set {host}\n"
        );
    }

    sets + &chain("to_udp_peers", "filter hook output priority -198", &sending)
        + &chain("from_udp_peers", "filter hook prerouting priority -390", &arriving)
}
