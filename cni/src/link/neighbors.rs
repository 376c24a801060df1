//! The kernel's neighbour (ARP and NDP) cache.

use std::collections::BTreeMap;
use std::net::IpAddr;

use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_REPLACE};

use super::error::unless;
use super::{LinkError, Netlink};

impl Netlink {
    /// Returns the MAC address of each resolved neighbour.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn neighbors(&mut self) -> Result<BTreeMap<IpAddr, [u8; 6]>, LinkError> {
        let request = RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default());
        Ok(self.dump(&request, "list the neighbours")?.into_iter().filter_map(resolved).collect())
    }

    /// Returns whether an interface has an entry that never expires.
    pub(super) fn has_pinned_neighbor(&mut self, index: u32) -> Result<bool, LinkError> {
        let request = RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default());
        let is_pinned = |reply: &RouteNetlinkMessage| {
            let RouteNetlinkMessage::NewNeighbour(entry) = reply else { return false };
            entry.header.ifindex == index && entry.header.state == NeighbourState::Permanent
        };
        Ok(self.dump(&request, "list the neighbours")?.iter().any(is_pinned))
    }

    /// Returns the source addresses that `bridge` has seen on its ports, apart from the port `except`.
    pub(super) fn learned_macs(
        &mut self,
        bridge: u32,
        except: u32,
    ) -> Result<Vec<[u8; 6]>, LinkError> {
        let mut request = NeighbourMessage::default();
        request.header.family = AddressFamily::Bridge;
        let request = RouteNetlinkMessage::GetNeighbour(request);

        let mut macs = Vec::new();
        for reply in self.dump(&request, "list the forwarding database")? {
            let RouteNetlinkMessage::NewNeighbour(entry) = reply else { continue };
            let is_learned = entry.attributes.contains(&NeighbourAttribute::Controller(bridge))
                && entry.header.state != NeighbourState::Permanent;
            if is_learned && entry.header.ifindex != except {
                macs.extend(entry.attributes.iter().find_map(mac_of));
            }
        }
        Ok(macs)
    }

    /// Deletes a neighbour entry, so that the kernel resolves it again on next use. Succeeds if
    /// there is no entry.
    ///
    /// An unresolved entry would otherwise be retried only once per second.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn forget_neighbor(&mut self, index: u32, neighbor: IpAddr) -> Result<(), LinkError> {
        let message = neighbor_message(index, neighbor);
        let done = self.execute(RouteNetlinkMessage::DelNeighbour(message), 0, || {
            format!("delete neighbour {neighbor} of interface {index}")
        });
        unless(done, libc::ENOENT)
    }

    /// Adds or replaces a neighbour entry that never expires.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn pin_neighbor(
        &mut self,
        index: u32,
        neighbor: IpAddr,
        mac: [u8; 6],
    ) -> Result<(), LinkError> {
        let mut message = neighbor_message(index, neighbor);
        message.header.state = NeighbourState::Permanent;
        message.attributes.push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
        self.execute(
            RouteNetlinkMessage::NewNeighbour(message),
            NLM_F_CREATE | NLM_F_REPLACE,
            || format!("add neighbour {neighbor} to interface {index}"),
        )
    }
}

fn mac_of(attribute: &NeighbourAttribute) -> Option<[u8; 6]> {
    let NeighbourAttribute::LinkLayerAddress(bytes) = attribute else { return None };
    bytes.as_slice().try_into().ok()
}

fn resolved(reply: RouteNetlinkMessage) -> Option<(IpAddr, [u8; 6])> {
    let RouteNetlinkMessage::NewNeighbour(message) = reply else { return None };
    let (mut address, mut mac) = (None, None);
    for attribute in message.attributes {
        if let NeighbourAttribute::Destination(NeighbourAddress::Inet(v4)) = attribute {
            address = Some(v4.into());
        } else if let NeighbourAttribute::Destination(NeighbourAddress::Inet6(v6)) = attribute {
            address = Some(v6.into());
        } else if let NeighbourAttribute::LinkLayerAddress(bytes) = attribute {
            mac = bytes.try_into().ok();
        }
    }
    address.zip(mac)
}

fn neighbor_message(index: u32, neighbor: IpAddr) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.ifindex = index;
    let (family, address) = match neighbor {
        IpAddr::V4(v4) => (AddressFamily::Inet, NeighbourAddress::Inet(v4)),
        IpAddr::V6(v6) => (AddressFamily::Inet6, NeighbourAddress::Inet6(v6)),
    };
    message.header.family = family;
    message.attributes.push(NeighbourAttribute::Destination(address));
    message
}
