//! The nftables chain that keeps the containers of internal networks from following the host's DNAT.
//!
//! The switch lets them reach the host's addresses, which may lead on to a bridge or to another machine.

use std::net::IpAddr;

use super::container_subnets::chain;
use super::firewall_drops::BEFORE_COUNTERS;
use super::nft::{family, list};

/// Returns the chain for the containers' `addresses`, as part of a table's body.
pub(super) fn rules(addresses: &[IpAddr]) -> String {
    let mut rules = String::new();
    for own in addresses.chunk_by(|one, next| one.is_ipv4() == next.is_ipv4()) {
        let ip = family(&own[0].into());
        let sources = list(own);
        rules += &format!("ct status dnat ct original {ip} saddr {{ {sources} }} counter drop\n");
    }
    if rules.is_empty() {
        return rules;
    }

    chain("confined", &format!("filter hook forward priority {BEFORE_COUNTERS}"), &rules)
}
