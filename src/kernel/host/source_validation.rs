//! nftables rules that accept the cluster's source addresses only from where they belong.
//!
//! Policies trust pod, SNAT and node addresses. The switch validates them on pod ports and on the
//! tunnel, but it cannot see on which link the host received a packet. The rules are strict reverse
//! path filtering (RFC 3704 §2.2) for the cluster's ranges, independent of `rp_filter`. A more
//! specific route, such as that of another plugin's bridge, makes its interface a valid source.

use std::fmt::Write as _;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::firewall_drops::{FORWARD_CHECKS, LAST};
use super::nft::family;
use super::refused_clients::FOREIGN;

/// The packet priority that signals to the fast path that these rules are in place.
pub(crate) const VALIDATED: u32 = 0x7765 << 16;

/// Returns the chain that sets that priority, as part of a table's body. It is the last one, because
/// the host's traffic classification sets priorities too.
pub(super) fn tag(interface: &str) -> String {
    format!(
        "chain validated {{\ntype filter hook postrouting priority {LAST}; policy accept;\n\
         oifname \"{interface}\" meta priority set {:x}:0\n}}\n",
        VALIDATED >> 16
    )
}

/// Returns the rules, as part of a table's body. They need the kernel's `fib` expression. The sources
/// in `beside_tunnel` may reach the host itself at the given address, but no pod or Service.
pub(super) fn rules<'a>(
    interface: &str,
    ranges: impl Iterator<Item = &'a IpNetwork>,
    beside_tunnel: &[(IpNetwork, IpAddr)],
) -> String {
    let mut checks = String::new();
    for range in ranges {
        let ip = family(range);
        // Writing to a string cannot fail.
        let _ = writeln!(
            checks,
            "{ip} saddr {range} iifname != {{ \"lo\", \"{interface}\" }} \
             fib saddr . iif oif missing counter drop"
        );
    }
    let exempt = beside_tunnel.iter().filter(|(from, to)| from.is_ipv4() == to.is_ipv4());
    let exempt = String::from_iter(
        exempt.map(|(from, to)| format!("{0} saddr {from} {0} daddr {to} accept\n", family(from))),
    );
    let repeated = if exempt.is_empty() {
        String::new()
    } else {
        checks.replace("counter drop", &format!("counter name {FOREIGN} drop"))
    };
    format!(
        "chain untracked_in {{\n{exempt}{checks}}}\n\
         chain {FORWARD_CHECKS} {{\n{repeated}\
         oifname \"{interface}\" iifname != \"{interface}\" fib saddr type local counter drop\n}}\n"
    )
}

/// Returns the chain that keeps the source address of what the host forwards to its pods and to
/// Services. Another program's masquerading, such as Docker's, would give it the node's address, which
/// all policies admit. Only the pods of other nodes need that address for their replies.
pub(super) fn keep_sources(interface: &str, own: &[IpNetwork], ranges: &[IpNetwork]) -> String {
    let to_own = String::from_iter(
        own.iter().map(|subnet| format!("{} daddr {subnet} goto keep_source\n", family(subnet))),
    );
    let to_others = String::from_iter(
        ranges.iter().map(|range| format!("{} daddr {range} return\n", family(range))),
    );
    format!(
        "chain keep_source {{\nmeta nfproto ipv4 snat ip to ip saddr\nmeta nfproto ipv6 snat ip6 to ip6 saddr\n}}\n\
         chain forwarded {{\ntype nat hook postrouting priority srcnat - 10; policy accept;\n\
         oifname != \"{interface}\" return\n\
         fib saddr type local return\n{to_own}{to_others}goto keep_source\n}}\n"
    )
}
