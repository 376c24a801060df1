//! The nftables chains that keep a node's ports from the nodes for which it is the NAT router.
//!
//! Masquerading keeps a guest's source port if it can, so that NAT would have to change the node's own.
//! Such a packet is dropped, and the guest's next one gets another port.

use plan::outputs::host::Floating;

use super::nft::{family, list};

/// The source ports of guests. The tunnel's own are above them.
const GUEST_PORTS: &str = "10000-60999";

/// Returns the chains, as part of a table's body.
pub(super) fn rules(Floating { interface, underlay, ports }: &Floating) -> String {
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
