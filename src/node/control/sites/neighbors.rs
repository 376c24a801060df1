//! The private networks on which two nodes behind NAT may reach each other.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use overlay::alias::{is_alias, is_private};
use overlay::sites::Neighbor;
use overlay::subnet::Member;
use overlay::underlay::route_towards;

use super::Sites;

/// The interval between searches, each of which looks up a route for every candidate.
const INTERVAL: Duration = Duration::from_secs(3);

/// Maximum number of a peer's addresses that are tried.
const CANDIDATES_MAX: usize = 8;

impl Sites<'_> {
    /// Passes the peers' private addresses to the mesh. It remembers them, so neighbors meet after a restart
    /// without a relay. A node that is alone or on the move keeps those that it has.
    pub(super) fn find_neighbors(&mut self, now: Instant) {
        let is_due = self.state.searched.is_none_or(|at| now >= at + INTERVAL);
        let may_roam = self.alias().is_some() && self.node.tunnel_device().is_none();
        let members = self.node.map().members.values();
        let peers =
            members.filter(|peer| is_alias(peer.underlay) && peer.id != self.cx.identity.id);
        let has_company =
            self.cx.attributes.peers(self.node.map(), self.cx.identity.id).next().is_some();
        let is_settled =
            self.node.underlay().is_some_and(|it| self.host.addresses().contains(&it.address));
        let may_search = is_due && may_roam && has_company && is_settled;
        if let Some(sites) = self.node.sites().filter(|_| may_search) {
            sites.set_neighbors(
                peers.filter_map(|peer| self.neighbors_of(peer)).flatten().collect(),
            );
            self.state.searched = Some(now);
        }
    }

    fn neighbors_of(&self, peer: &Member) -> Option<Vec<Neighbor>> {
        let attributes = self.cx.attributes.others.get(&peer.id)?;
        let underlay = self.node.underlay()?;
        let own = &self.cx.attributes.own.addresses;
        let is_candidate = |address: &&IpAddr| {
            is_private(**address)
                && address.is_ipv4() == underlay.address.is_ipv4()
                && !self.host.addresses().contains(address)
        };
        let neighbor = |address: &IpAddr| {
            let endpoint = SocketAddr::new(*address, peer.vxlan_port);
            // A host between two networks has no route, and may next arrive in this peer's LAN.
            let Ok((source, mtu)) = route_towards(endpoint) else {
                return Some(Neighbor::new(peer.underlay, endpoint, None));
            };

            // The pods' MTU must hold on every path, and the route must not lead into the tunnel.
            if mtu < underlay.mtu.into() || !(source == underlay.address || own.contains(&source)) {
                return None;
            }

            let mut subnets = self.host.subnets().iter().map(|subnet| subnet.address);
            let is_beside_underlay = source == underlay.address
                || subnets
                    .any(|subnet| subnet.contains(source) && subnet.contains(underlay.address));
            Some(Neighbor::new(peer.underlay, endpoint, (!is_beside_underlay).then_some(source)))
        };
        let candidates = attributes.addresses.iter().filter(is_candidate);
        Some(candidates.take(CANDIDATES_MAX).filter_map(neighbor).collect())
    }
}
