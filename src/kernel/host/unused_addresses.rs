//! The nftables rules that keep the unused addresses of a routed pool from circling between host and router.
//!
//! An address that is in use has a route to the switch. For any other, the host has only its default route.

use plan::outputs::host::TableHost;

use super::firewall_drops::FORWARD_CHECKS;
use super::nft::{family, list};

/// Returns the rules, as part of a table's body.
///
/// With `br_netfilter`, the frames that a bridge only switches pass this hook too. Their next hop is their
/// destination, as it is for the packets that the host routes to a guest.
pub(super) fn rules(host: &TableHost) -> String {
    let mut drops = String::new();
    for ip in ["ip", "ip6"] {
        let pools = list(host.routed_pools.iter().filter(|pool| family(pool) == ip));
        if !pools.is_empty() {
            drops += &format!(
                "{ip} daddr {{ {pools} }} meta oiftype ether rt {ip} nexthop {{ {pools} }} return\n\
                 {ip} daddr {{ {pools} }} counter drop\n"
            );
        }
    }
    if drops.is_empty() {
        return drops;
    }

    let interface = &host.interface;
    format!(
        "chain unused_addresses {{\nct direction reply return\n{drops}}}\n\
         chain {FORWARD_CHECKS} {{\n\
         iifname != \"{interface}\" oifname != \"{interface}\" jump unused_addresses\n}}\n"
    )
}
