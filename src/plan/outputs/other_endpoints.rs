//! The endpoints of the host's frontends that are not pods, so that the routes to the pod ranges miss them.
//!
//! An open connection outlives its endpoint's removal, and needs its routes and rules until it ends. Former
//! endpoints therefore count until the daemon stops, and its successor finds those in use in conntrack.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use crate::draft::Draft;
use crate::paths::Paths;

/// Maximum number of former endpoints that are remembered. The oldest are forgotten.
const FORMER_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct OtherEndpoints {
    /// When each address was last an endpoint.
    last_seen: BTreeMap<IpAddr, Instant>,
    /// Those in the prefixes of guests.
    pub(super) of_guests: BTreeSet<IpAddr>,
    /// Those on the hosts of other nodes, which are reached through the tunnel.
    pub(super) of_nodes: BTreeSet<IpAddr>,
    /// Whether any is on another machine.
    pub(super) has_foreign: bool,
}

impl OtherEndpoints {
    pub(crate) fn plan(draft: &Draft<'_>, paths: &Paths, previous: &Self) -> Self {
        let is_of_node = |address: IpAddr| {
            let is_peer = paths.peers.iter().any(|peer| peer.underlay.ip() == address);
            let is_withheld = paths.blocked.iter().any(|blocked| blocked.prefix.contains(address));
            (is_peer && !paths.foreign.contains(&address))
                || paths.tunnelled.contains_key(&address)
                || is_withheld
        };
        let is_of_guest = |address: IpAddr| {
            let local = draft.ports.guests.iter().flat_map(|guest| &guest.prefixes);
            let remote = paths.guests.iter().map(|guest| &guest.prefix);
            local.chain(remote).any(|prefix| prefix.contains(address))
        };

        let exposed = draft.compiled.services.services().filter(|service| service.is_exposed());
        let endpoints = exposed.flat_map(|service| &service.spec().endpoints);

        let is_other = |address: &IpAddr| {
            !draft.is_in_cluster(*address) && !draft.host.addresses.contains(address)
        };
        let inherited = draft.host.inherited_endpoints.iter().copied();
        let current = endpoints.map(|endpoint| endpoint.address).chain(inherited);
        let last_seen = remember(current.filter(is_other), &previous.last_seen, draft.now);

        let mut others = Self::default();
        for address in last_seen.keys().copied().filter(is_other) {
            if is_of_guest(address) {
                others.of_guests.insert(address);
            } else if is_of_node(address) {
                others.of_nodes.insert(address);
            } else {
                others.has_foreign = true;
            }
        }
        Self { last_seen, ..others }
    }

    /// Whether any is on another machine. That may be a node that is absent for now.
    pub(super) fn has_other_machine(&self) -> bool {
        self.has_foreign || !self.of_nodes.is_empty()
    }
}

/// Returns the `current` addresses and the latest of the others, with the time at which each was last current.
fn remember(
    current: impl Iterator<Item = IpAddr>,
    before: &BTreeMap<IpAddr, Instant>,
    now: Instant,
) -> BTreeMap<IpAddr, Instant> {
    let mut last_seen = BTreeMap::from_iter(current.map(|address| (address, now)));

    let former = before.iter().filter(|(address, _)| !last_seen.contains_key(address));
    let mut former = Vec::from_iter(former);
    former.sort_by_key(|(_, time)| **time);

    last_seen.extend(former.into_iter().rev().take(FORMER_MAX));
    last_seen
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use super::*;
    use crate::testing::epoch;

    #[test]
    fn only_the_oldest_former_endpoints_are_forgotten() {
        let addresses = (0..).map(|number| IpAddr::from(Ipv4Addr::from_bits(number)));
        let many = addresses.take(2 * FORMER_MAX);
        let latest = IpAddr::from([192, 0, 2, 1]);
        let first = epoch();
        let [second, third] = [1, 2].map(|seconds| first + Duration::from_secs(seconds));

        let all = remember(many, &BTreeMap::new(), first);
        assert_eq!(all.len(), 2 * FORMER_MAX);

        let replaced = remember([latest].into_iter(), &all, second);
        let removed = remember([].into_iter(), &replaced, third);
        assert_eq!(removed.len(), FORMER_MAX);
        assert_eq!(removed[&latest], second);
    }
}
