//! The node's IPv4 link-local addresses, and the rules that keep link-local traffic on the node.
//!
//! The switch lets pods open connections only to assigned addresses, which needs no nftables. The
//! rules also cover the moment after an address is removed, and link-local sources on other hosts.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::firewall_drops::FORWARD_CHECKS;

/// Maximum number of addresses that pods can reach. Further ones stay blocked.
const ASSIGNED_MAX: usize = 1024;

/// The IPv6 addresses of the metadata services of AWS and Google Cloud, which are not link-local.
const METADATA_V6: &str = "fd00:ec2::254, fd20:ce::254";

/// Returns the link-local ones of the node's `addresses`.
pub fn assigned(addresses: &BTreeSet<IpAddr>) -> BTreeSet<Ipv4Addr> {
    let link_local = addresses.iter().filter_map(|address| match address {
        IpAddr::V4(v4) => v4.is_link_local().then_some(*v4),
        IpAddr::V6(_) => None,
    });
    link_local.take(ASSIGNED_MAX).collect()
}

/// Returns the rules that block forwarding, as part of a table's body.
pub(super) fn rules(interface: &str) -> String {
    format!(
        "chain {FORWARD_CHECKS} {{\n\
         iifname \"{interface}\" ip daddr 169.254.0.0/16 counter drop\n\
         iifname \"{interface}\" ip6 daddr {{ {METADATA_V6} }} counter drop\n\
         oifname \"{interface}\" ip saddr 169.254.0.0/16 counter drop\n}}\n"
    )
}
