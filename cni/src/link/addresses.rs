//! Addresses of interfaces: list, add, delete.
// Only a few variants of the netlink enums are relevant here.
#![allow(clippy::wildcard_enum_match_arm)]

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage,
};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL};

use super::error::unless;
use super::netlink::family;
use super::{LinkError, Netlink};

/// Timeout for the kernel to install an address's local route, which takes a few milliseconds on a
/// busy host.
const LOCAL_LIMIT: Duration = Duration::from_secs(1);

/// Polling interval while waiting for the local route.
const LOCAL_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// An address of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// The interface's index.
    pub index: u32,
    /// The address with its prefix length.
    pub address: IpNetwork,
    /// Not usable yet: duplicate address detection has not finished.
    pub is_tentative: bool,
}

impl Netlink {
    /// Lists the addresses of one interface, or of all interfaces if `index` is `None`.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn addresses(&mut self, index: Option<u32>) -> Result<Vec<Address>, LinkError> {
        let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let list = self.dump(&request, "list the addresses")?;
        Ok(list
            .into_iter()
            .filter_map(|message| match message {
                RouteNetlinkMessage::NewAddress(address) => read_address(&address),
                _ => None,
            })
            .filter(|address| index.is_none_or(|index| address.index == index))
            .collect())
    }

    /// Lists the addresses that will not last: deprecated ones, and temporary ones (RFC 8981).
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn expiring_addresses(&mut self) -> Result<Vec<IpAddr>, LinkError> {
        let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let expiring = |message| {
            let RouteNetlinkMessage::NewAddress(message) = message else { return None };
            let (address, flags) = (read_address(&message)?.address.ip(), message.header.flags);
            // In IPv6, this bit is IFA_F_TEMPORARY.
            let is_temporary = address.is_ipv6() && flags.contains(AddressHeaderFlags::Secondary);
            (is_temporary || flags.contains(AddressHeaderFlags::Deprecated)).then_some(address)
        };
        Ok(self.dump(&request, "list the addresses")?.into_iter().filter_map(expiring).collect())
    }

    /// Adds an address to an interface. Succeeds if the address is already assigned.
    ///
    /// Sockets can bind to it immediately, but packets to an IPv6 address are accepted only after a
    /// short delay: see [`Self::wait_until_local`].
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn add_address(&mut self, index: u32, address: IpNetwork) -> Result<(), LinkError> {
        let message = RouteNetlinkMessage::NewAddress(address_message(index, address));
        let done = self.execute(message, NLM_F_CREATE | NLM_F_EXCL, || {
            format!("add address {address} to interface {index}")
        });
        unless(done, libc::EEXIST)
    }

    /// Waits until `ifname` accepts packets for `address`. The kernel installs the local route of
    /// an IPv6 address asynchronously once the address is added and the link is up
    /// (`addrconf_dad_work`, net/ipv6/addrconf.c). Packets that arrive earlier are lost.
    ///
    /// # Errors
    /// Fails after one second, or if the route lookup fails.
    pub fn wait_until_local(&mut self, ifname: &str, address: IpAddr) -> Result<(), LinkError> {
        let start = Instant::now();
        while !self.is_local(address)? {
            let waited = start.elapsed();
            if waited >= LOCAL_LIMIT {
                return Err(LinkError::NotLocal { ifname: ifname.to_owned(), address, waited });
            }
            // Polling is simpler than a netlink subscription, which can lose messages.
            #[allow(clippy::disallowed_methods)]
            std::thread::sleep(LOCAL_CHECK_INTERVAL);
        }
        Ok(())
    }

    /// Removes an address from an interface. Succeeds if the address is not assigned.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn delete_address(&mut self, index: u32, address: IpNetwork) -> Result<(), LinkError> {
        let message = RouteNetlinkMessage::DelAddress(address_message(index, address));
        let done =
            self.execute(message, 0, || format!("remove address {address} from interface {index}"));
        unless(done, libc::EADDRNOTAVAIL)
    }

    /// Moves an IPv4 host address to the end of its interface's list, and gives it `peer`. The kernel then
    /// still selects it for packets through that gateway. The interface never lacks it.
    pub(super) fn move_address_to_end(
        &mut self,
        index: u32,
        address: IpAddr,
        peer: IpAddr,
    ) -> Result<(), LinkError> {
        let plain = IpNetwork::from(address);
        let mut with_peer = address_message(index, plain);
        with_peer.attributes = vec![
            AddressAttribute::Address(peer),
            AddressAttribute::Local(address),
            AddressAttribute::Flags(AddressFlags::Noprefixroute),
        ];
        let action = || format!("move address {address} of interface {index}");

        self.add_address(index, plain)?;
        let deleted = self.execute(RouteNetlinkMessage::DelAddress(with_peer.clone()), 0, action);
        unless(deleted, libc::EADDRNOTAVAIL)?;

        self.execute(RouteNetlinkMessage::NewAddress(with_peer), NLM_F_CREATE, action)?;
        self.delete_address(index, plain)
    }
}

fn read_address(message: &AddressMessage) -> Option<Address> {
    let (mut local, mut remote) = (None, None);
    let mut flags = AddressFlags::from_bits_retain(message.header.flags.bits().into());
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(address) => local = Some(*address),
            AddressAttribute::Address(address) => remote = Some(*address),
            AddressAttribute::Flags(all) => flags = *all,
            _ => {}
        }
    }
    // IFA_LOCAL, if present (IPv4), is the local address; IFA_ADDRESS is then the peer's.
    let address = IpNetwork::new(local.or(remote)?, message.header.prefix_len).ok()?;
    Some(Address {
        index: message.header.index,
        address,
        is_tentative: flags.contains(AddressFlags::Tentative)
            && !flags.contains(AddressFlags::Optimistic),
    })
}

fn address_message(index: u32, address: IpNetwork) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.index = index;
    message.header.prefix_len = address.prefix();
    message.header.family = family(address.is_ipv4());
    message.attributes =
        vec![AddressAttribute::Address(address.ip()), AddressAttribute::Local(address.ip())];
    if let IpNetwork::V4(v4) = address
        && v4.prefix() < 31
    {
        message.attributes.push(AddressAttribute::Broadcast(v4.broadcast()));
    }
    if address.is_ipv6() {
        message.header.flags = AddressHeaderFlags::Nodad;
        message.attributes.push(AddressAttribute::Flags(AddressFlags::Nodad));
    }
    message
}
