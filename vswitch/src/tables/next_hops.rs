//! The table entries of containers that route through another container, such as a VPN client.

use std::net::IpAddr;

use super::{PortEntry, Tables, TablesBuilder};
use crate::ix::PortIx;
use crate::mac::Mac;

/// A port that has another port of this node as a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextHop {
    /// The port with the route.
    pub client: PortIx,
    /// The gateway's address in that route.
    pub address: IpAddr,
    /// The gateway's port.
    pub gateway: PortIx,
}

impl NextHop {
    /// Returns the destination of a client's frames for the gateway at `address`. It does not depend on the
    /// gateway's own MAC address, which a restart changes.
    pub fn mac_of(address: IpAddr) -> Mac {
        let [.., a, b, c, d] = match address {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
            IpAddr::V6(v6) => v6.octets(),
        };
        let version = if address.is_ipv4() { 4 } else { 6 };
        Mac([0x06, version, a, b, c, d])
    }
}

impl TablesBuilder {
    /// Lets each client send to any address through its gateway, which may answer from those addresses.
    pub fn next_hops(&mut self, next_hops: Vec<NextHop>) -> &mut Self {
        self.tables.next_hops = next_hops;
        self
    }
}

impl Tables {
    /// Returns the gateway that `client` means by the MAC address `destination`.
    pub(crate) fn gateway_of(&self, client: &PortEntry, destination: Mac) -> Option<PortIx> {
        let mut own = self.next_hops.iter().filter(|hop| self.is_port(hop.client, client));
        own.find(|hop| NextHop::mac_of(hop.address) == destination).map(|hop| hop.gateway)
    }

    /// Whether `client` routes through `gateway`.
    pub(crate) fn has_next_hop(&self, client: PortIx, gateway: &PortEntry) -> bool {
        self.next_hops.iter().any(|hop| hop.client == client && self.is_port(hop.gateway, gateway))
    }
}
