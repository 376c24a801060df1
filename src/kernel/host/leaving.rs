//! The nftables checks of the requests that the host forwards from the switch to another link.
//!
//! Masquerading covers only this node's pods. The packets of other nodes' pods arrive for one of the
//! host's addresses or for an egress address. Once the host has lost that, it would forward them unchanged.
//! It would also forward those of its own pods, which policies have let reach only their node.

use plan::outputs::host::TableHost;

use super::firewall_drops::FORWARD_CHECKS;
use super::neighbor_guard;
use super::nft::{family, list};

/// The chain for all such requests. Egress addresses insert their own check.
pub(super) const LEAVING: &str = "leaving";

/// The chain that drops those of other nodes' pods.
pub(super) const FOREIGN_SOURCES: &str = "foreign_sources";

/// Returns the chains, as part of a table's body.
pub(super) fn rules(host: &TableHost) -> String {
    let interface = &host.interface;
    let tag = neighbor_guard::tag(interface, &host.neighbors.links);

    let mut former = String::new();
    for (ip, is_ipv4) in [("ip", true), ("ip6", false)] {
        let own = list(host.own_addresses.iter().filter(|own| own.is_ipv4() == is_ipv4));
        if !own.is_empty() {
            former += &format!("iifname \"{interface}\" {ip} daddr {{ {own} }} counter drop\n");
        }
    }

    let mut checks = String::new();
    for subnet in &host.subnets {
        checks += &format!("{} saddr {subnet} return\n", family(subnet));
    }

    // A routed client has asked for what a conntrack helper expects.
    checks += "ct status expected return\n";

    // Another CNI plugin may serve a part of the node's subnets.
    checks += &format!("iifname != \"{interface}\" return\nct status dnat return\n");
    for subnet in &host.subnets {
        checks += &format!("{} daddr {subnet} return\n", family(subnet));
    }
    for range in &host.ranges {
        checks += &format!("{} saddr {range} counter drop\n", family(range));
    }

    format!(
        "chain {FOREIGN_SOURCES} {{\n{checks}}}\n\
         chain {LEAVING} {{\ngoto {FOREIGN_SOURCES}\n}}\n\
         chain leaving_requests {{\nct direction reply return\n{former}{tag}goto {LEAVING}\n}}\n\
         chain {FORWARD_CHECKS} {{\noifname != \"{interface}\" jump leaving_requests\n}}\n"
    )
}
