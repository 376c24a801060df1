//! The nftables chain that closes the unpublished ports of containers to other machines.
//!
//! Such a machine needs only a route to reach a pod's own address. Published ports and Services have
//! other destinations at this point.

use ipnetwork::IpNetwork;
use plan::outputs::unpublished::Unpublished;

use super::firewall_drops::BEFORE_COUNTERS;
use super::nft::family;

/// Returns the chain, as part of a table's body. Connections from the pod `ranges` are exempt.
pub(super) fn rules(interface: &str, ranges: &[IpNetwork], unpublished: &Unpublished) -> String {
    let Unpublished { subnets, routable } = unpublished;
    if subnets.is_empty() {
        return String::new();
    }

    let of_pods = ranges.iter().map(|range| format!("{} saddr {range} return\n", family(range)));
    let open = routable.iter().map(|ip| format!("{} daddr {ip} return\n", family(&(*ip).into())));
    let closed =
        subnets.iter().map(|subnet| format!("{} daddr {subnet} counter drop\n", family(subnet)));
    format!(
        "chain unpublished {{\ntype filter hook forward priority {BEFORE_COUNTERS}; policy accept;\n\
         oifname != \"{interface}\" return\nct state established,related return\nct status dnat return\n{}}}\n",
        String::from_iter(of_pods.chain(open).chain(closed))
    )
}
