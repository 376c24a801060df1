//! The nftables chains that let nodes join a server at a floating or second address, and that keep its ports
//! from the nodes for which it is the NAT router.
//!
//! Gossip and the tunnel listen only at the underlay address. With DNAT, the server looks to such a
//! node like one behind 1:1 NAT. Private sources are left out, because neighbors try all of a node's
//! addresses and would then report a wrong public one.

use plan::outputs::host::Floating;

use super::features::Features;
use super::nft::{family, list};

/// The source ports of guests. The tunnel's own are above them.
const GUEST_PORTS: &str = "10000-60999";

/// Returns the chains, as part of a table's body.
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
    ) + &guest_rules(floating)
}

/// Masquerading keeps a guest's source port if it can, so that NAT would have to change the node's own.
/// Such a packet is dropped, and the guest's next one gets another port.
fn guest_rules(Floating { interface, underlay, ports }: &Floating) -> String {
    let ip = family(&(*underlay).into());
    let kind = if underlay.is_ipv4() { "ipv4_addr" } else { "ipv6_addr" };
    let ports = list(ports);
    let between_nodes =
        format!("oifname \"{interface}\" udp sport {{ {ports} }} udp dport {{ {ports} }}");
    let source = if underlay.is_ipv4() { underlay.to_string() } else { format!("[{underlay}]") };

    format!(
        "set nat_guests {{ type {kind}; flags dynamic,timeout; timeout 1m; }}\n\
         chain guest_ports {{\ntype nat hook postrouting priority srcnat - 15; policy accept;\n\
         {between_nodes} {ip} saddr @nat_guests snat {ip} to {source}:{GUEST_PORTS}\n}}\n\
         chain own_ports {{\ntype filter hook postrouting priority srcnat + 5; policy accept;\n\
         {between_nodes} {ip} saddr {underlay} ct state new ct original {ip} saddr != {underlay} \
         update @nat_guests {{ ct original {ip} saddr }} counter drop\n}}\n"
    )
}
