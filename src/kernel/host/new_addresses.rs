//! The nftables chain that keeps the pods of other nodes from the host's new addresses.
//!
//! Their nodes take such an address for an external one, skip the policies for `nodes`, and send its packets to
//! the holder of an egress address. That holder may not know yet, or any more, which pods have the address.

use plan::outputs::host::TableHost;

use super::firewall_drops::BEFORE_COUNTERS;
use super::nft::{family, list};

/// Returns the chain, as part of a table's body.
pub(super) fn rules(host: &TableHost) -> String {
    let Some(announced) = &host.announced else { return String::new() };

    let mut rules =
        format!("iifname != \"{}\" accept\nct direction reply accept\n", host.interface);
    for subnet in &host.subnets {
        rules += &format!("{} saddr {subnet} accept\n", family(subnet));
    }
    for ip in ["ip", "ip6"] {
        let own = list(announced.iter().filter(|own| family(&(**own).into()) == ip));
        if !own.is_empty() {
            rules += &format!("{ip} daddr {{ {own} }} accept\n");
        }
    }
    for range in &host.ranges {
        rules += &format!("{} saddr {range} counter drop\n", family(range));
    }

    format!(
        "chain new_addresses {{\ntype filter hook input priority {BEFORE_COUNTERS}; policy accept;\n{rules}}}\n"
    )
}
