//! The nftables chains that keep pods from the host's new addresses.
//!
//! This node's policies for `nodes` miss such an address until the daemon has seen it.
//!
//! Other nodes take it for an external one, skip those policies, and send its packets to the holder of an
//! egress address. That holder may not know yet, or any more, which pods have the address.

use plan::outputs::host::TableHost;

use super::firewall_drops::BEFORE_COUNTERS;
use super::nft::{family, list};

/// Returns the chains, as part of a table's body.
pub(super) fn rules(host: &TableHost) -> String {
    for_local_pods(host) + &for_remote_pods(host)
}

fn for_local_pods(host: &TableHost) -> String {
    let Some(own) = &host.neighbors.own else { return String::new() };

    let mut rules =
        format!("iifname != \"{}\" accept\nct direction reply accept\n", host.interface);
    for address in own {
        rules += &format!("{} daddr {address} accept\n", family(&(*address).into()));
    }
    for subnet in &host.subnets {
        let ip = family(subnet);
        for network in host.neighbors.networks.iter().filter(|network| family(network) == ip) {
            rules += &format!("{ip} saddr {subnet} {ip} daddr {network} counter drop\n");
        }
    }

    format!(
        "chain unknown_addresses {{\ntype filter hook input priority {BEFORE_COUNTERS}; policy accept;\n{rules}}}\n"
    )
}

fn for_remote_pods(host: &TableHost) -> String {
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
