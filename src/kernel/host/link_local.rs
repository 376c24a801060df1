//! The node's IPv4 link-local addresses, which are the only ones that pods may reach.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// Maximum number of addresses that pods can reach. Further ones stay blocked.
const ASSIGNED_MAX: usize = 1024;

/// Returns the link-local ones of the node's `addresses`.
pub fn assigned(addresses: &BTreeSet<IpAddr>) -> BTreeSet<Ipv4Addr> {
    let link_local = addresses.iter().filter_map(|address| match address {
        IpAddr::V4(v4) => v4.is_link_local().then_some(*v4),
        IpAddr::V6(_) => None,
    });
    link_local.take(ASSIGNED_MAX).collect()
}
