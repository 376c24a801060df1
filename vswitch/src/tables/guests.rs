//! The table entries of virtual machines: DHCP settings and routed prefixes.

use std::net::IpAddr;

use arrayvec::ArrayVec;
use ipnetwork::IpNetwork;

use super::{PortEntry, Route, Tables, TablesBuilder};
use crate::ix::PortIx;
use crate::verdict::Egress;

/// What DHCP offers a port besides its addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Guest {
    pub(crate) host_name: ArrayVec<u8, 63>,
    /// The first search domain, for clients that take only one.
    pub(crate) domain: ArrayVec<u8, 255>,
    /// The search domains in DNS wire format (RFC 1035 §3.1).
    pub(crate) search: ArrayVec<u8, 255>,
}

impl Guest {
    /// Creates the settings. Names that do not fit their DHCP option are omitted.
    pub fn new(host_name: &str, search: &[String]) -> Self {
        let mut guest = Self {
            host_name: host_name.as_bytes().try_into().unwrap_or_default(),
            ..Self::default()
        };
        for domain in search {
            let labels = domain.split_terminator('.');
            let encoded =
                labels.flat_map(|label| u8::try_from(label.len()).into_iter().chain(label.bytes()));
            let encoded = Vec::from_iter(encoded.chain([0]));
            if guest.search.try_extend_from_slice(&encoded).is_ok() && guest.domain.is_empty() {
                guest.domain.extend(domain.trim_end_matches('.').bytes());
            }
        }
        guest
    }
}

impl TablesBuilder {
    /// Marks ports as virtual machines, which get IPv6 autoconfiguration and a search list.
    pub fn guests(&mut self, guests: Vec<(PortIx, Guest)>) -> &mut Self {
        self.tables.guests = guests;
        self
    }

    /// Routes prefixes outside the cluster's ranges to ports or nodes, which may also send from
    /// them. Of equal prefixes, the first local one wins, or else the last.
    pub fn prefixes(
        &mut self,
        prefixes: impl IntoIterator<Item = (IpNetwork, Egress)>,
    ) -> &mut Self {
        for (prefix, egress) in prefixes {
            let route = match egress {
                Egress::Port(port) => Route::Port(port),
                Egress::Node(node) => Route::Node(node),
            };
            self.add_route(prefix, route);
            self.tables.routed_prefixes.push(prefix);
        }
        self
    }
}

impl Tables {
    /// Whether `address` is in one of the prefixes of [`TablesBuilder::prefixes`].
    pub fn is_in_routed_prefix(&self, address: IpAddr) -> bool {
        self.routed_prefixes.iter().any(|prefix| prefix.contains(address))
    }

    /// Returns the address whose policies govern `address`: that of its local guest, if it is in a routed
    /// prefix, and otherwise itself.
    #[inline]
    pub fn policy_address(&self, address: IpAddr) -> IpAddr {
        if self.routed_prefixes.is_empty() {
            return address;
        }

        let Route::Port(port) = self.route(address) else { return address };
        let own = self.port(port).map_or(&[][..], |port| &port.addresses);
        if own.contains(&address) { address } else { own.first().copied().unwrap_or(address) }
    }

    /// Looks up the settings of a port of these tables.
    pub(crate) fn guest(&self, port: &PortEntry) -> Option<&Guest> {
        self.guests.iter().find(|(ix, _)| self.is_port(*ix, port)).map(|(_, guest)| guest)
    }

    /// Whether `address` is routed to a port of these tables.
    #[cold]
    pub(crate) fn is_behind(&self, port: &PortEntry, address: IpAddr) -> bool {
        matches!(self.route(address), Route::Port(ix) if self.is_port(ix, port))
    }

    pub(super) fn is_port(&self, ix: PortIx, port: &PortEntry) -> bool {
        self.port(ix).is_some_and(|entry| std::ptr::eq(entry, port))
    }
}
