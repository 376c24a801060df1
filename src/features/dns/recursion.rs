//! The clients that may resolve external names. No I/O.

use std::collections::HashSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

/// An allowlist of client addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Clients {
    pub ranges: Vec<IpNetwork>,
    pub hosts: HashSet<IpAddr>,
}

impl Clients {
    pub(crate) fn contains(&self, client: IpAddr) -> bool {
        client.is_loopback()
            || self.ranges.iter().any(|range| range.contains(client))
            || self.hosts.contains(&client)
    }
}
