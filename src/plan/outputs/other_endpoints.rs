//! The endpoints of the host's frontends that are not pods, so that the routes to the pod ranges miss them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::draft::Draft;
use crate::paths::Paths;

#[derive(Debug, Default)]
pub(super) struct OtherEndpoints {
    /// Those in the prefixes of guests.
    pub(super) of_guests: BTreeSet<IpAddr>,
    /// Those on the hosts of other nodes, which are reached through the tunnel.
    pub(super) of_nodes: BTreeSet<IpAddr>,
    /// Whether any is on another machine.
    pub(super) has_foreign: bool,
}

impl OtherEndpoints {
    pub(super) fn plan(draft: &Draft<'_>, paths: &Paths) -> Self {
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

        let mut others = Self::default();
        for address in endpoints.map(|endpoint| endpoint.address) {
            if draft.is_in_cluster(address) || draft.host.addresses.contains(&address) {
                continue;
            }

            if is_of_guest(address) {
                others.of_guests.insert(address);
            } else if is_of_node(address) {
                others.of_nodes.insert(address);
            } else {
                others.has_foreign = true;
            }
        }
        others
    }

    /// Whether any is on another machine. That may be a node that is absent for now.
    pub(super) fn has_other_machine(&self) -> bool {
        self.has_foreign || !self.of_nodes.is_empty()
    }
}
