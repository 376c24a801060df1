//! Detection of other programs' nftables input chains, which have to apply to published ports too.

use std::io;

use rustix::net::netlink::NETFILTER;

use super::filters;
use super::netlink::{Family, Socket};

const NF_INET_LOCAL_IN: u32 = 1;

/// Whether the host has such a chain for a family.
pub(super) fn has_chain(is_ipv4: bool) -> io::Result<bool> {
    let mut socket = Socket::open(Some(NETFILTER), &[])?;
    let filters = filters::foreign(&mut socket, is_ipv4, |chain| {
        chain.family != Family::Netdev as u8 && chain.hook == NF_INET_LOCAL_IN
    })?;
    Ok(filters.iter().any(|filter| !filter.is_of_iptables))
}
