//! Substitutes for the node's loopback addresses.
//!
//! Loopback addresses must not appear outside a host (RFC 1122 §3.2.1.3, RFC 4291 §2.5.3), and the
//! kernel drops them on other interfaces. The host therefore rewrites the destination of packets to
//! a served loopback port before steering them to the switch, and reverses that for replies. Only
//! the node's own packets use these substitutes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A loopback address and its substitutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loopback {
    /// The address itself.
    pub address: IpAddr,
    /// The substitute used when the source is a non-loopback address of the node.
    pub for_others: IpAddr,
    /// The substitute used when the source is also a loopback address. The host rewrites that
    /// source too.
    pub for_itself: IpAddr,
}

/// The loopback address of each family. The substitutes are in the host's steering address ranges.
pub const LOOPBACKS: [Loopback; 2] = [
    Loopback {
        address: IpAddr::V4(Ipv4Addr::LOCALHOST),
        for_others: IpAddr::V4(Ipv4Addr::new(240, 119, 255, 1)),
        for_itself: IpAddr::V4(Ipv4Addr::new(240, 119, 255, 2)),
    },
    Loopback {
        address: IpAddr::V6(Ipv6Addr::LOCALHOST),
        for_others: IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0x7765, 0x6674, 0, 0xff01)),
        for_itself: IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0x7765, 0x6674, 0, 0xff02)),
    },
];

/// Maps a substitute to its loopback address, and any other address to itself.
pub(crate) fn meant_by(address: IpAddr) -> IpAddr {
    let stands = |one: &&Loopback| [one.for_others, one.for_itself].contains(&address);
    LOOPBACKS.iter().find(stands).map_or(address, |one| one.address)
}

/// The destinations with which packets for `address` may reach the switch.
pub(crate) fn seen_as(address: IpAddr) -> impl Iterator<Item = IpAddr> {
    let loopback = LOOPBACKS.iter().find(|one| one.address == address);
    let [first, second] =
        loopback.map_or([Some(address), None], |one| [Some(one.for_others), Some(one.for_itself)]);
    first.into_iter().chain(second)
}
