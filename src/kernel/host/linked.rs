//! The nftables chain that closes the host's UDP ports to linked clusters.
//!
//! A gateway keeps no state, so it recognizes a UDP reply only by its port.

use ipnetwork::IpNetwork;

use super::nft::family;

/// Returns the chain, as part of a table's body.
pub(super) fn rules(ranges: &[IpNetwork]) -> String {
    if ranges.is_empty() {
        return String::new();
    }
    let closed = ranges.iter().map(|range| {
        format!("{} saddr {range} meta l4proto udp ct state new counter drop\n", family(range))
    });
    format!(
        "chain linked {{\ntype filter hook input priority filter; policy accept;\n{}}}\n",
        String::from_iter(closed)
    )
}
