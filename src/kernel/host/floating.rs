//! The nftables chain that lets nodes join a server at a floating or second address.
//!
//! Gossip and the tunnel listen only at the underlay address. With DNAT, the server looks to such a
//! node like one behind 1:1 NAT. Private sources are left out, because neighbors try all of a node's
//! addresses and would then report a wrong public one.

use plan::outputs::host::Floating;

use super::features::Features;
use super::nft::{family, list};

/// Returns the chain, as part of a table's body.
pub(super) fn rules(floating: &Floating, features: Features) -> String {
    let Floating { interface, underlay, ports } = floating;
    let ip = family(&(*underlay).into());
    let private = match underlay.is_ipv4() {
        true => "10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16",
        false => "fc00::/7, fe80::/10",
    };
    let ports = list(ports);
    // Another network's daemon may listen there.
    let unless_bound = if features.socket_lookups { "socket wildcard 0 return\n" } else { "" };

    format!(
        "chain to_underlay {{\n{unless_bound}dnat {ip} to {underlay}\n}}\n\
         chain floating {{\ntype nat hook prerouting priority dstnat + 2; policy accept;\n\
         udp dport {{ {ports} }} iifname \"{interface}\" {ip} daddr != {underlay} \
         {ip} saddr != {{ {private} }} fib daddr type local goto to_underlay\n}}\n"
    )
}
