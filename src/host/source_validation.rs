//! nftables rules that accept the cluster's source addresses only from where they belong.
//!
//! Policies trust pod, SNAT and node addresses. The switch validates them on pod ports and on the
//! tunnel, but it cannot see on which link the host received a packet. The rules are strict reverse
//! path filtering (RFC 3704 §2.2) for the cluster's ranges, independent of `rp_filter`. A more
//! specific route, such as that of another plugin's bridge, makes its interface a valid source.

use std::fmt::Write as _;

use ipnetwork::IpNetwork;

/// Returns the chains, as part of a table's body. They need the kernel's `fib` expression.
pub(super) fn rules<'a>(interface: &str, ranges: impl Iterator<Item = &'a IpNetwork>) -> String {
    let mut checks = String::new();
    for range in ranges {
        let ip = if range.is_ipv4() { "ip" } else { "ip6" };
        // Writing to a string cannot fail.
        let _ = writeln!(
            checks,
            "{ip} saddr {range} iifname != {{ \"lo\", \"{interface}\" }} \
             fib saddr . iif oif missing counter drop"
        );
    }
    format!(
        "chain sources_in {{\ntype filter hook prerouting priority raw; policy accept;\n{checks}}}\n\
         chain sources_forward {{\ntype filter hook forward priority raw; policy accept;\n\
         oifname \"{interface}\" iifname != \"{interface}\" fib saddr type local counter drop\n}}\n"
    )
}
