//! Reattachment of a pod's interface without undoing the pod's own changes.
//!
//! After ADD, the interface belongs to the pod: gVisor removes its addresses, and KubeVirt renames
//! it. The interface's alias records what Weft assigned. That identifies the interface under any
//! name, and distinguishes a change by the pod from a change of the node's MTU or gateways.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use ipnetwork::IpNetwork;

use super::aliases;
use super::pod::{
    GSO_SIZE_MAX, add_routes, gso_max_segments, mac_text, overlaps, own_routes, own_table,
};
use super::rules::{Matched, PEER, Rule, TO};
use super::{Link, LinkError, Netlink, PodInterface, Route};

/// The contents of the alias, for example `weft 0a:58:0a:f4:01:05 1450 10.244.1.1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Assignment {
    mac: String,
    mtu: u32,
    gateways: Vec<IpAddr>,
}

impl Assignment {
    pub(super) fn of(wanted: &PodInterface) -> Self {
        Self { mac: mac_text(Some(wanted.mac)), mtu: wanted.mtu, gateways: wanted.gateways.clone() }
    }

    fn parse(alias: &str) -> Option<Self> {
        let mut words = alias.strip_prefix("weft ")?.split(' ');
        let (mac, mtu) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
        Some(Self { mac, mtu, gateways: words.map(str::parse).collect::<Result<_, _>>().ok()? })
    }
}

impl fmt::Display for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "weft {} {}", self.mac, self.mtu)?;
        self.gateways.iter().try_for_each(|gateway| write!(f, " {gateway}"))
    }
}

impl PodInterface {
    /// Marks an interface, so that [`ExistingInterface::find`] finds it after a change of its MAC address.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn mark(&self, netlink: &mut Netlink, index: u32) -> Result<(), LinkError> {
        netlink.set_alias(index, Assignment::of(self).to_string())
    }
}

/// A pod's interface that was configured earlier.
#[derive(Debug)]
pub struct ExistingInterface {
    pub(super) netlink: Netlink,
    pub(super) link: Link,
    /// `None` if the interface has no alias, as with release 0.1.0.
    assignment: Option<Assignment>,
}

impl ExistingInterface {
    /// Finds the interface that was assigned `mac` in the namespace at `netns`, under any name.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered or its interfaces cannot be listed.
    pub fn find(netns: &Path, mac: [u8; 6]) -> Result<Option<Self>, LinkError> {
        let mut netlink = Netlink::open_in(netns)?;
        let found = Self::search(&mut netlink, mac)?;
        Ok(found.map(|(link, assignment)| Self { netlink, link, assignment }))
    }

    /// Deletes the interface that was assigned `mac` in the namespace of `netlink`, if it exists.
    ///
    /// # Errors
    /// Fails if a netlink request fails.
    pub fn delete(netlink: &mut Netlink, mac: [u8; 6]) -> Result<(), LinkError> {
        if let Some((link, _)) = Self::search(netlink, mac)? {
            netlink.delete_link(link.index)?;
        }
        Ok(())
    }

    fn search(
        netlink: &mut Netlink,
        mac: [u8; 6],
    ) -> Result<Option<(Link, Option<Assignment>)>, LinkError> {
        let (mut marked, mut unmarked) = (None, None);
        for (link, alias) in netlink.links_with_aliases()? {
            match alias.as_deref().and_then(Assignment::parse) {
                _ if !matches!(link.kind.as_str(), "tun" | "veth") => {}
                Some(found) if found.mac == mac_text(Some(mac)) => {
                    marked = Some((link, Some(found)));
                }
                None if link.mac == Some(mac) && unmarked.is_none() => {
                    unmarked = Some((link, None));
                }
                Some(_) | None => {}
            }
        }
        Ok(marked.or(unmarked))
    }

    /// Returns the interface as it is now.
    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Returns the interface's MAC address if the pod's kernel sends from it, which is the case
    /// while the interface has one of the pod's `addresses`. A sandbox or virtual machine removes
    /// them.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn mac_in_use(&mut self, addresses: &[IpAddr]) -> Result<Option<[u8; 6]>, LinkError> {
        let found = self.netlink.addresses(Some(self.link.index))?;
        let is_used = found.iter().any(|held| addresses.contains(&held.address.ip()));
        Ok(self.link.mac.filter(|_| is_used))
    }

    /// If the interface is a bridge's port, returns the MAC addresses that have recently sent from
    /// its other ports, as a virtual machine does.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn bridged_macs(&mut self) -> Result<Option<Vec<[u8; 6]>>, LinkError> {
        let Link { master, index, .. } = self.link;
        master.map(|bridge| self.netlink.learned_macs(bridge, index)).transpose()
    }

    /// Returns those of `ranges` that have a route through another interface and none through this
    /// one.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn shadowed(&mut self, ranges: &[IpNetwork]) -> Result<Vec<IpNetwork>, LinkError> {
        let routes = self.netlink.routes()?;
        let is_shadowed = |range: &IpNetwork| {
            let is_own =
                |route: &Route| (route.destination, route.index) == (*range, self.link.index);
            !routes.iter().any(is_own)
                && routes.iter().any(|route| overlaps(route.destination, *range))
        };
        Ok(ranges.iter().copied().filter(is_shadowed).collect())
    }

    /// Returns whether the interface was configured for other gateways than `wanted` has.
    pub fn has_stale_gateways(&self, wanted: &PodInterface) -> bool {
        self.assignment.as_ref().is_some_and(|old| old.gateways != wanted.gateways)
    }

    /// Gives the gateways permanent neighbour entries with `mac`, so that the pod can send while no
    /// daemon answers ARP and neighbor discovery.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn pin_gateways(&mut self, wanted: &PodInterface, mac: [u8; 6]) -> Result<(), LinkError> {
        // The kernel refuses an IPv6 neighbour where a container has disabled IPv6.
        let usable = self.usable(&wanted.gateways)?;
        let mut gateways = wanted.gateways.iter().filter(|it| it.is_ipv4() || usable.contains(it));

        let index = self.link.index;
        gateways.try_for_each(|gateway| self.netlink.pin_neighbor(index, *gateway, mac))
    }

    /// Returns whether the entries of [`ExistingInterface::pin_gateways`] exist. The kernel deletes them
    /// when the interface goes down, loses its addresses or changes its MAC address.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn has_pinned_gateways(&mut self) -> Result<bool, LinkError> {
        self.netlink.has_pinned_neighbor(self.link.index)
    }

    /// If the interface `ifname` has gone down and up, restores the routes and IPv6 addresses that the
    /// kernel has deleted. A pod that has deleted them itself, or has added other routes, keeps that state.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn restore_after_down(
        &mut self,
        ifname: &str,
        wanted: &PodInterface,
        pinned: &[IpNetwork],
    ) -> Result<(), LinkError> {
        let is_plain = self.link.name == ifname && self.link.master.is_none();
        if !is_plain || !self.link.is_up || self.has_pinned_gateways()? || !self.is_bare(wanted)? {
            return Ok(());
        }

        for address in &wanted.addresses {
            self.netlink.add_address(self.link.index, IpNetwork::from(*address))?;
        }
        add_routes(&mut self.netlink, &self.link, wanted, pinned).map(drop)
    }

    /// Returns whether the interface has only what survives going down: its IPv4 address, and no route.
    fn is_bare(&mut self, wanted: &PodInterface) -> Result<bool, LinkError> {
        let held = self.netlink.addresses(Some(self.link.index))?;
        let is_held = |address: &IpAddr| held.iter().any(|held| held.address.ip() == *address);
        let has_ipv4 = wanted.addresses.iter().filter(|address| address.is_ipv4()).all(is_held);

        let routes = self.netlink.routes_of_all_tables()?;
        let is_routed = |route: &Route| route.index == self.link.index && route.gateway.is_some();
        Ok(has_ipv4 && !routes.iter().any(is_routed))
    }

    /// Returns the interface's addresses.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn addresses(&mut self) -> Result<Vec<IpAddr>, LinkError> {
        let found = self.netlink.addresses(Some(self.link.index))?;
        Ok(found.iter().map(|held| held.address.ip()).collect())
    }

    /// Returns the gateways of the interface's routes in all tables.
    ///
    /// # Errors
    /// Fails if a netlink query fails.
    pub fn next_hops(&mut self) -> Result<BTreeSet<IpAddr>, LinkError> {
        let routes = self.netlink.routes_of_all_tables()?;
        let own = routes.iter().filter(|route| route.index == self.link.index);
        Ok(own.filter_map(|route| route.gateway).collect())
    }

    /// Gives one of those a permanent neighbour entry.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn pin_next_hop(&mut self, address: IpAddr, mac: [u8; 6]) -> Result<(), LinkError> {
        self.netlink.pin_neighbor(self.link.index, address, mac)
    }

    /// Adds a default route of last resort through `gateway`, for when another interface loses its own.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn add_fallback_route(&mut self, gateway: IpAddr) -> Result<(), LinkError> {
        let metric = own_table(self.link.index);
        let routes = own_routes(gateway, self.link.index);
        routes.into_iter().try_for_each(|route| self.netlink.set_route(&Route { metric, ..route }))
    }

    /// Returns the `gateways` of the families that the interface has. A container may have IPv6 disabled.
    pub(super) fn usable(&mut self, gateways: &[IpAddr]) -> Result<Vec<IpAddr>, LinkError> {
        let present = self.addresses()?;
        let is_usable =
            |gateway: &IpAddr| present.iter().any(|own| own.is_ipv4() == gateway.is_ipv4());
        Ok(gateways.iter().copied().filter(is_usable).collect())
    }

    /// Routes `ranges` through the interface, in a namespace whose main table belongs to Docker. Docker
    /// refuses to add an interface whose address lies in a route of that table, so this uses rules.
    ///
    /// If the interface `keeps_replies`, it also gets all packets from its addresses. Otherwise those
    /// follow the container's own routes, such as a VPN's.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn route_by_rules(
        &mut self,
        wanted: &PodInterface,
        ranges: &[IpNetwork],
        keeps_replies: bool,
    ) -> Result<(), LinkError> {
        let gateways = self.usable(&wanted.gateways)?;
        let Self { netlink, link, .. } = self;
        let (index, table) = (link.index, own_table(link.index));
        netlink.set_gso_max(index, GSO_SIZE_MAX, gso_max_segments(link.mtu))?;
        for gateway in gateways {
            for route in own_routes(gateway, index) {
                if route.gateway.is_none() {
                    netlink.set_route(&Route { metric: table, ..route })?;
                }
                netlink.set_route_in(table, &route)?;
            }
            allow_next_hops(netlink, gateway, index)?;
            if gateway.is_ipv6() {
                netlink.limit_ipv6_rules(TO)?;
            }

            let mut rules =
                if keeps_replies { wanted.rules(&link.name, index, gateway) } else { Vec::new() };
            for range in ranges.iter().copied().filter(|range| range.is_ipv4() == gateway.is_ipv4())
            {
                // All interfaces have a route to the gateway there.
                if !range.contains(gateway) {
                    netlink.prefer_routes_within(range)?;
                }

                let own = wanted.addresses.iter().filter(|own| own.is_ipv4() == range.is_ipv4());
                let selectors =
                    own.map(|own| Matched::Between(*own, range)).chain([Matched::To(range)]);
                rules.extend(selectors.map(|matched| Rule { matched, table }));
            }
            rules.iter().try_for_each(|rule| netlink.set_rule(rule))?;
        }
        Ok(())
    }

    /// Makes this the interface for new connections to `peers` and for all packets to `prefixes`,
    /// in place of earlier such lists. Likewise, it gets the addresses `aliases` within those prefixes.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn route_network(
        &mut self,
        gateways: &[IpAddr],
        aliases: &[IpAddr],
        peers: &BTreeSet<IpAddr>,
        prefixes: &[IpNetwork],
    ) -> Result<(), LinkError> {
        let (netlink, index) = (&mut self.netlink, self.link.index);
        let (table, present) = (own_table(index), netlink.addresses(Some(index))?);
        // A container may have IPv6 disabled.
        let is_usable =
            |address: &IpAddr| present.iter().any(|own| own.address.is_ipv4() == address.is_ipv4());
        for gateway in gateways.iter().copied().filter(is_usable) {
            own_routes(gateway, index)
                .iter()
                .try_for_each(|route| netlink.set_route_in(table, route))?;
            allow_next_hops(netlink, gateway, index)?;
        }
        let aliases = Vec::from_iter(aliases.iter().copied().filter(is_usable));
        let mut wanted = aliases::set(netlink, index, gateways, &aliases, prefixes)?;
        let peers = Vec::from_iter(peers.iter().copied().filter(is_usable));
        if peers.iter().any(IpAddr::is_ipv6) {
            netlink.limit_ipv6_rules(PEER)?;
        }
        wanted.extend(peers.into_iter().map(|peer| Matched::Peer(peer.into())));
        wanted.extend(
            prefixes.iter().copied().filter(|prefix| is_usable(&prefix.ip())).map(Matched::Prefix),
        );
        for rule in netlink.rules()?.iter().filter(|rule| rule.table == table) {
            let is_of_network = matches!(rule.matched, Matched::Peer(_) | Matched::Prefix(_))
                || aliases::has_source_in(&rule.matched, prefixes);
            if !wanted.remove(&rule.matched) && is_of_network {
                netlink.delete_rule(rule)?;
            }
        }
        wanted.into_iter().try_for_each(|matched| netlink.set_rule(&Rule { matched, table }))
    }

    /// Selects the table of [`ExistingInterface::route_by_rules`] for all packets from `address`.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn route_from(&mut self, address: IpAddr) -> Result<(), LinkError> {
        let rules = Rule::both(address, &self.link.name, self.link.index);
        rules.iter().try_for_each(|rule| self.netlink.set_rule(rule))
    }

    /// Applies a change of the node's MTU, unless the pod has set an MTU of its own.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn update_mtu(&mut self, wanted: &PodInterface) -> Result<(), LinkError> {
        let follows = match &self.assignment {
            Some(old) if old.mtu == wanted.mtu => return Ok(()),
            Some(old) => old.mtu == self.link.mtu,
            // Without a record, only an MTU that is too large is known to be wrong.
            None => self.link.mtu > wanted.mtu,
        };
        let index = self.link.index;
        if follows {
            self.netlink.set_mtu(index, wanted.mtu)?;
            self.netlink.set_gso_max(index, GSO_SIZE_MAX, gso_max_segments(wanted.mtu))?;
        }
        self.netlink.set_alias(index, Assignment::of(wanted).to_string())
    }
}

/// Makes the kernel accept any address that the interface's own table serves as the gateway of a route. It
/// requires a route without a gateway, even one that no packet takes. IPv6 considers only the best route.
fn allow_next_hops(netlink: &mut Netlink, gateway: IpAddr, index: u32) -> Result<(), LinkError> {
    if !gateway.is_ipv4() {
        return Ok(());
    }

    let table = own_table(index);
    let on_link = Route::on_link(super::routes::default_destination(true), index);
    netlink.set_route_in(table, &Route { metric: table, ..on_link })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_round_trips_and_foreign_aliases_are_ignored() {
        let gateways = vec!["10.244.1.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        let wanted = PodInterface {
            mac: [10, 0, 0, 0, 0, 5],
            mtu: 1450,
            gateways,
            ..PodInterface::default()
        };
        let alias = Assignment::of(&wanted).to_string();
        assert_eq!(alias, "weft 0a:00:00:00:00:05 1450 10.244.1.1 fd00::1");
        assert_eq!(Assignment::parse(&alias), Some(Assignment::of(&wanted)));
        for foreign in ["", "uplink", "weft ", "weft mac", "weft mac 1450 gateway"] {
            assert_eq!(Assignment::parse(foreign), None, "{foreign}");
        }
    }
}
