//! The default route of a container with several interfaces. They share their gateways, so the route would
//! lead through the first one, whichever network the runtime prefers.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::num::NonZeroU32;

use ipnetwork::IpNetwork;

use super::pod::{own_routes, own_table};
use super::routes::default_destination;
use super::rules::{Matched, OWN, PEER, Rule};
use super::{ExistingInterface, LinkError, Netlink, Route};

/// `RT_TABLE_MAIN` from `linux/rtnetlink.h`.
const MAIN: u32 = 254;

impl ExistingInterface {
    /// Returns whether a default route through `gateways` leads through this interface.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn has_default_route(&mut self, gateways: &[IpAddr]) -> Result<bool, LinkError> {
        let routes = self.netlink.routes()?;
        let mut own = routes.iter().filter(|route| route.index == self.link.index);
        Ok(own.any(|route| gateways.iter().any(|gateway| leads_through(route, *gateway))))
    }

    /// Gives this interface the default route of each family that has none. Its metric lets the runtime add
    /// its own later.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn inherit_default_route(&mut self, gateways: &[IpAddr]) -> Result<(), LinkError> {
        let routes = self.netlink.routes()?;
        for gateway in self.usable(gateways)? {
            let everywhere = default_destination(gateway.is_ipv4());
            if routes.iter().all(|route| route.destination != everywhere) {
                self.add_fallback_route(gateway)?;
                self.follow_main_table()?;
            }
        }
        Ok(())
    }

    /// Deletes such a route once the runtime has added its own, so that `ip route del default` leaves none.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn drop_spare_default_route(&mut self) -> Result<(), LinkError> {
        let mut defaults = self.netlink.routes()?;
        defaults.retain(|route| route.destination.prefix() == 0);

        let index = self.link.index;
        for own in defaults.iter().filter(|it| it.index == index && it.metric == own_table(index)) {
            let precedes =
                |other: &Route| other.destination == own.destination && other.metric < OWN;
            if defaults.iter().any(precedes) {
                self.netlink.delete_route(own)?;
            }
        }
        Ok(())
    }

    /// Moves the runtime's routes to and through `gateways` to this interface. Its packets then follow the
    /// container's own routes, such as a VPN's. Returns whether any has moved.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn take_default_route(&mut self, gateways: &[IpAddr]) -> Result<bool, LinkError> {
        let index = self.link.index;
        let routes = self.netlink.routes()?;

        let mut has_moved = false;
        for gateway in self.usable(gateways)? {
            let default = routes.iter().find(|route| is_default(route, gateway));
            let Some(default) = default.filter(|route| route.index != index) else { continue };

            // Docker finds its default route by the route to the gateway, which the rules for the
            // pod ranges would take from the first interface's table.
            if gateway.is_ipv6() {
                self.netlink.limit_ipv6_rules(PEER)?;
            }
            self.netlink.set_rule(&Rule { matched: Matched::Peer(gateway.into()), table: MAIN })?;
            self.netlink.set_route_in(MAIN, &Route::on_link(IpNetwork::from(gateway), index))?;
            self.netlink.set_route_in(MAIN, &Route { index, source: None, ..*default })?;
            has_moved = true;
        }

        if has_moved {
            self.follow_main_table()?;
        }
        Ok(has_moved)
    }

    /// Deletes the rules that select the interface for all packets from its addresses.
    fn follow_main_table(&mut self) -> Result<(), LinkError> {
        let table = own_table(self.link.index);
        for rule in self.netlink.rules()?.iter().filter(|rule| rule.table == table) {
            if matches!(rule.matched, Matched::From(_)) {
                self.netlink.delete_rule(rule)?;
            }
        }
        Ok(())
    }
}

impl Netlink {
    /// Gives an interface a default route with its `metric`. A route without one, whether this or an
    /// earlier, gets the `usual` metric. Nothing changes while none has a metric.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn rank_default_route(
        &mut self,
        index: u32,
        gateway: IpAddr,
        metric: Option<NonZeroU32>,
        usual: u32,
    ) -> Result<(), LinkError> {
        let everywhere = default_destination(gateway.is_ipv4());
        let mut known = self.routes()?;
        known.retain(|route| route.destination == everywhere && route.metric < OWN);

        let is_ranked = |route: &Route| route.gateway == Some(gateway) && route.metric > 0;
        if metric.is_none() && !known.iter().any(is_ranked) {
            return Ok(());
        }

        let own = Route::via(everywhere, gateway, index);
        let mut wanted = vec![Route { metric: metric.map_or(usual, NonZeroU32::get), ..own }];
        if let Some(first) = known.iter().find(|it| is_default(it, gateway) && it.metric == 0) {
            self.keep_replies_on(first.index, gateway)?;
            self.delete_route(first)?;
            if first.index != index {
                wanted.insert(0, Route { metric: usual, ..*first });
            }
        }

        // Among equals, the earlier route comes first. A bridge's must not be replaced.
        let mut taken = BTreeSet::from_iter(known.iter().map(|route| route.metric));
        for mut route in wanted {
            while !taken.insert(route.metric) {
                route.metric = route.metric.wrapping_add(1);
            }
            self.set_route(&route)?;
        }
        Ok(())
    }

    /// Selects an interface for the packets from its addresses, whatever the default route.
    fn keep_replies_on(&mut self, index: u32, gateway: IpAddr) -> Result<(), LinkError> {
        let table = own_table(index);
        for route in own_routes(gateway, index) {
            self.set_route_in(table, &route)?;
        }

        let addresses = self.addresses(Some(index))?.into_iter().map(|held| held.address.ip());
        for address in addresses.filter(|address| address.is_ipv4() == gateway.is_ipv4()) {
            self.set_rule(&Rule { matched: Matched::From(address), table })?;
        }
        Ok(())
    }
}

/// Weft's routes of last resort have higher metrics.
fn is_default(route: &Route, gateway: IpAddr) -> bool {
    leads_through(route, gateway) && route.metric < OWN
}

fn leads_through(route: &Route, gateway: IpAddr) -> bool {
    route.destination == default_destination(gateway.is_ipv4()) && route.gateway == Some(gateway)
}
