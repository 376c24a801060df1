//! The IPv6 peers to which the host's route has a smaller MTU than the path.
//!
//! The vxlan device drops what exceeds that MTU, and for IPv6 the programs' route lookup does not
//! report it. The switch's sockets ignore it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay::path::kernel::path_mtu;
use overlay::subnet::inner_mtu;
use vswitch::mac::Mac;
use vswitch::tables::Tables;

/// Maximum number of routes that are looked up per round.
const LOOKUPS_MAX: usize = 200;

#[derive(Debug, Default)]
pub(super) struct RouteMtus {
    pub(super) too_small: BTreeSet<Mac>,
    /// The peers that have yet to be checked.
    due: BTreeSet<Mac>,
}

impl RouteMtus {
    /// Checks the `active` peers, and those that the programs therefore no longer send to.
    pub(super) fn round(&mut self, tables: &Tables, active: &BTreeSet<Mac>) {
        let Some(own) = tables.node.underlay.filter(IpAddr::is_ipv6) else {
            return self.too_small.clear();
        };
        if self.due.is_empty() {
            self.due = active | &self.too_small;
        }
        let turn =
            BTreeSet::from_iter(std::iter::from_fn(|| self.due.pop_first()).take(LOOKUPS_MAX));
        self.too_small.retain(|peer| !turn.contains(peer));
        for peer in tables.peers().iter().filter(|peer| turn.contains(&peer.vtep_mac)) {
            // The probes report a peer without any route.
            if path_mtu(own, peer.underlay).is_ok_and(|mtu| inner_mtu(mtu, own) < peer.mtu) {
                self.too_small.insert(peer.vtep_mac);
            }
        }
    }
}
