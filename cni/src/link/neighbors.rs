//! The kernel's neighbour (ARP and NDP) cache.

use std::net::IpAddr;

use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::error::unless;
use super::{LinkError, Netlink};

impl Netlink {
    /// Deletes a neighbour entry, so that the kernel resolves it again on next use. Succeeds if
    /// there is no entry.
    ///
    /// An unresolved entry would otherwise be retried only once per second.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn forget_neighbor(&mut self, index: u32, neighbor: IpAddr) -> Result<(), LinkError> {
        let mut message = NeighbourMessage::default();
        message.header.ifindex = index;
        let (family, address) = match neighbor {
            IpAddr::V4(v4) => (AddressFamily::Inet, NeighbourAddress::Inet(v4)),
            IpAddr::V6(v6) => (AddressFamily::Inet6, NeighbourAddress::Inet6(v6)),
        };
        message.header.family = family;
        message.attributes.push(NeighbourAttribute::Destination(address));
        let done = self.execute(RouteNetlinkMessage::DelNeighbour(message), 0, || {
            format!("delete neighbour {neighbor} of interface {index}")
        });
        unless(done, libc::ENOENT)
    }
}
