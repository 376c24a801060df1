//! The further networks that this node shares with peers, such as the host-only network of two VMs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// Maximum number of the host's addresses at which the tunnel listens, besides the underlay's.
const LANS_MAX: usize = 4;

/// An address of a peer that this host may reach without NAT. It may also be that of a machine at another site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Neighbor {
    /// Its alias.
    pub(super) peer: IpAddr,
    /// Its tunnel port at that address.
    pub(super) endpoint: SocketAddr,
    /// This host's source address for it, unless that is the underlay's.
    pub(super) own: Option<IpAddr>,
}

impl Neighbor {
    /// `own` is this host's source address for `endpoint`, unless that is the underlay's.
    pub fn new(alias: IpAddr, endpoint: SocketAddr, own: Option<IpAddr>) -> Self {
        Self { peer: alias, endpoint, own }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Lans {
    /// Sorted by endpoint.
    neighbors: Vec<Neighbor>,
    addresses: BTreeSet<IpAddr>,
}

impl Lans {
    pub(super) fn new(mut neighbors: Vec<Neighbor>) -> Self {
        let all = BTreeSet::from_iter(neighbors.iter().filter_map(|neighbor| neighbor.own));
        let addresses = BTreeSet::from_iter(all.into_iter().take(LANS_MAX));
        neighbors.retain(|neighbor| neighbor.own.is_none_or(|own| addresses.contains(&own)));
        neighbors.sort_unstable_by_key(|neighbor| neighbor.endpoint);
        Self { neighbors, addresses }
    }

    pub(super) fn neighbors(&self) -> &[Neighbor] {
        &self.neighbors
    }

    /// The host's addresses at which the tunnel has to listen too.
    pub(super) fn addresses(&self) -> &BTreeSet<IpAddr> {
        &self.addresses
    }

    /// Returns the source address for a datagram, unless it is the underlay's.
    pub(super) fn source_for(&self, to: SocketAddr) -> Option<IpAddr> {
        let found = self.neighbors.binary_search_by_key(&to, |neighbor| neighbor.endpoint);
        self.neighbors[found.ok()?].own
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tunnel_listens_on_at_most_four_further_addresses() {
        let neighbor = |subnet: u8| {
            let (endpoint, own) = (([192, 168, subnet, 2], 4789), [192, 168, subnet, 1]);
            Neighbor::new([248, 0, 0, subnet].into(), endpoint.into(), Some(own.into()))
        };
        let lans = Lans::new((1..=5).rev().map(neighbor).collect());
        assert_eq!(lans.neighbors(), [1, 2, 3, 4].map(neighbor));
        assert_eq!(lans.source_for(neighbor(3).endpoint), neighbor(3).own);
        assert_eq!(lans.source_for(neighbor(5).endpoint), None);
    }
}
