//! The private subnets that this node's site shares with those of other nodes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;

use super::{Route, Tables, TablesBuilder};

/// Addresses that no site uses (RFC 1112 §4, RFC 6666).
const NOWHERE_V4: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 0);
const NOWHERE_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0);

impl TablesBuilder {
    /// Sets the subnets of this host that mean other machines to a peer. Each comes with that peer's underlay address.
    /// Add the peers first.
    pub fn shared_subnets(&mut self, subnets: &[(IpAddr, IpNetwork)]) -> &mut Self {
        let known = subnets
            .iter()
            .filter_map(|(peer, subnet)| Some((self.tables.peer_by_underlay(*peer)?, *subnet)));
        self.tables.shared_subnets = known.collect();
        self
    }
}

impl Tables {
    /// Returns an address that stands for `client` in the rules of `pod`, if its own would mean another machine there.
    pub(crate) fn stand_in(&self, client: IpAddr, pod: IpAddr) -> Option<IpAddr> {
        let mut shared = self.shared_subnets.iter();
        shared
            .any(|(peer, subnet)| subnet.contains(client) && self.route(pod) == Route::Node(*peer))
            .then(|| if client.is_ipv4() { NOWHERE_V4.into() } else { NOWHERE_V6.into() })
    }
}
