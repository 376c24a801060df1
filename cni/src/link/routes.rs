//! Netlink operations on routes, in the main table unless a table is specified.
// Only a few variants of the netlink enums are relevant here.
#![allow(clippy::wildcard_enum_match_arm)]

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteMetric, RouteProtocol,
    RouteScope as KernelScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};

use super::error::unless;
use super::netlink::family;
use super::{LinkError, Netlink};

/// The scope of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteScope {
    /// Global scope.
    Universe,
    /// Directly reachable on the link.
    Link,
    /// Any other scope. Weft does not create such routes.
    Other,
}

/// A route of the main table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// Destination prefix; length 0 for the default route.
    pub destination: IpNetwork,
    /// The next hop; without one, the destination is on the link.
    pub gateway: Option<IpAddr>,
    /// The interface's index.
    pub index: u32,
    /// Preferred source address for unbound sockets.
    pub source: Option<IpAddr>,
    /// Route scope. Always universe for IPv6, which has no route scopes.
    pub scope: RouteScope,
    /// Whether the next hop is treated as on-link even without a route to it.
    pub onlink: bool,
    /// Route priority, lowest first; 0 selects the family's default.
    pub metric: u32,
    /// Route MTU in bytes, which may exceed the interface's; `None` uses the interface's.
    pub mtu: Option<u32>,
}

impl Route {
    /// Creates a route to a directly reachable destination.
    pub fn on_link(destination: IpNetwork, index: u32) -> Self {
        let scope = if destination.is_ipv4() { RouteScope::Link } else { RouteScope::Universe };
        Self {
            destination,
            gateway: None,
            index,
            source: None,
            scope,
            onlink: false,
            metric: 0,
            mtu: None,
        }
    }

    /// Creates a route through a gateway.
    pub fn via(destination: IpNetwork, gateway: IpAddr, index: u32) -> Self {
        Self {
            destination,
            gateway: Some(gateway),
            index,
            source: None,
            scope: RouteScope::Universe,
            onlink: false,
            metric: 0,
            mtu: None,
        }
    }
}

/// The number of the MTU among a route's metrics (linux/rtnetlink.h).
const RTAX_MTU: u32 = 2;

/// The default destination of a family.
pub(super) fn default_destination(is_ipv4: bool) -> IpNetwork {
    let any: IpAddr =
        if is_ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    IpNetwork::new(any, 0).expect("0 is a prefix length of either family")
}

impl Netlink {
    /// Deletes the path MTUs and redirects that IPv6 has learned.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn flush_ipv6_cache(&mut self) -> Result<(), LinkError> {
        let mut request = RouteMessage::default();
        request.header.address_family = AddressFamily::Inet6;
        request.header.flags = RouteFlags::Cloned;

        for reply in self.dump(&RouteNetlinkMessage::GetRoute(request), "list the cached routes")? {
            let RouteNetlinkMessage::NewRoute(mut route) = reply else { continue };
            let is_ipv6 = route.header.address_family == AddressFamily::Inet6;
            if !is_ipv6 || !route.header.flags.contains(RouteFlags::Cloned) {
                continue;
            }

            route.attributes.retain(|attribute| {
                matches!(
                    attribute,
                    RouteAttribute::Destination(_)
                        | RouteAttribute::Oif(_)
                        | RouteAttribute::Table(_)
                )
            });
            let message = RouteNetlinkMessage::DelRoute(route);
            unless(self.execute(message, 0, || "delete a cached route".to_owned()), libc::ESRCH)?;
        }
        Ok(())
    }

    /// Returns whether `address` is routed locally in this namespace.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn is_local(&mut self, address: IpAddr) -> Result<bool, LinkError> {
        Ok(self.look_up(address)?.is_some_and(|route| route.header.kind == RouteType::Local))
    }

    /// Returns the index of the interface that a packet to `address` leaves by, after policy
    /// routing rules, or `None` if it is unroutable.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn egress_index(&mut self, address: IpAddr) -> Result<Option<u32>, LinkError> {
        self.egress_index_from(None, address)
    }

    /// Like [`Netlink::egress_index`], for a socket that is bound to the host's address `source`.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn egress_index_from(
        &mut self,
        source: Option<IpAddr>,
        address: IpAddr,
    ) -> Result<Option<u32>, LinkError> {
        let found = self.look_up_from(source, address)?;
        let mut attributes = found.into_iter().flat_map(|route| route.attributes);
        Ok(attributes.find_map(|attribute| match attribute {
            RouteAttribute::Oif(index) => Some(index),
            _ => None,
        }))
    }

    fn look_up(&mut self, address: IpAddr) -> Result<Option<RouteMessage>, LinkError> {
        self.look_up_from(None, address)
    }

    fn look_up_from(
        &mut self,
        source: Option<IpAddr>,
        address: IpAddr,
    ) -> Result<Option<RouteMessage>, LinkError> {
        let mut request = RouteMessage::default();
        request.header.address_family = family(address.is_ipv4());
        request.header.destination_prefix_length = IpNetwork::from(address).prefix();
        if let Some(source) = source {
            request.header.source_prefix_length = IpNetwork::from(source).prefix();
            request.attributes.push(RouteAttribute::Source(source.into()));
        }
        request.attributes.push(RouteAttribute::Destination(address.into()));
        let what = || format!("look up the route to {address}");
        match self.ask(RouteNetlinkMessage::GetRoute(request), what) {
            Ok(Some(RouteNetlinkMessage::NewRoute(route))) => Ok(Some(route)),
            Ok(_) => Ok(None),
            Err(error) if error.refusal().is_some_and(is_no_route) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Adds a route, replacing one with the same destination and metric on the same interface. The
    /// routing table can be large, so it is dumped only on a conflict.
    ///
    /// # Errors
    /// Returns [`LinkError::RouteTaken`] if another interface has the route. Also fails if the
    /// kernel rejects a request.
    pub fn set_route(&mut self, route: &Route) -> Result<(), LinkError> {
        let message = RouteNetlinkMessage::NewRoute(route_message(route));
        let made =
            self.execute(message.clone(), NLM_F_CREATE | NLM_F_EXCL, || describe("add", route));
        match made {
            Err(error) if error.refusal() == Some(libc::EEXIST) => {}
            other => return other,
        }
        let routes = self.routes_to(&|destination| destination == route.destination)?;
        if routes.contains(route) {
            return Ok(());
        }
        let rival = |known: &&Route| {
            known.destination == route.destination
                && known.metric == route.metric
                && known.index != route.index
        };
        if let Some(other) = routes.iter().find(rival) {
            return Err(self.taken(other)?);
        }
        self.execute(message, NLM_F_CREATE | NLM_F_REPLACE, || describe("add", route))
    }

    /// Adds or replaces a route in `table`, which Weft must own exclusively.
    pub(super) fn set_route_in(&mut self, table: u32, route: &Route) -> Result<(), LinkError> {
        let message = RouteNetlinkMessage::NewRoute(route_message_in(table, route));
        self.execute(message, NLM_F_CREATE | NLM_F_REPLACE, || describe("add", route))
    }

    /// Makes `wanted` the only routes of the interface `index` in `table`.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn replace_routes(
        &mut self,
        table: u32,
        index: u32,
        wanted: &BTreeSet<Route>,
    ) -> Result<(), LinkError> {
        let found = BTreeSet::from_iter(
            self.routes_in(table)?.into_iter().filter(|route| route.index == index),
        );
        for route in found.difference(wanted) {
            let message = RouteNetlinkMessage::DelRoute(route_message_in(table, route));
            unless(self.execute(message, 0, || describe("delete", route)), libc::ESRCH)?;
        }
        wanted.difference(&found).try_for_each(|route| self.set_route_in(table, route))
    }

    /// Builds the error for a conflict with the route `other`.
    pub(super) fn taken(&mut self, other: &Route) -> Result<LinkError, LinkError> {
        let device = self.links()?.into_iter().find(|link| link.index == other.index);
        Ok(LinkError::RouteTaken {
            destination: other.destination,
            device: device.map_or_else(|| other.index.to_string(), |link| link.name),
        })
    }

    /// Deletes the main table's blackhole route to `destination`. Succeeds if there is none.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn delete_blackhole(&mut self, destination: IpNetwork) -> Result<(), LinkError> {
        let mut route = RouteMessage::default();
        route.header.address_family = family(destination.is_ipv4());
        route.header.destination_prefix_length = destination.prefix();
        (route.header.table, route.header.kind) =
            (RouteHeader::RT_TABLE_MAIN, RouteType::BlackHole);
        route.header.scope = KernelScope::NoWhere;
        route.attributes.push(RouteAttribute::Destination(destination.network().into()));
        let what = || format!("delete the blackhole route to {destination}");
        unless(self.execute(RouteNetlinkMessage::DelRoute(route), 0, what), libc::ESRCH)
    }

    /// Deletes a route. Succeeds if it does not exist.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn delete_route(&mut self, route: &Route) -> Result<(), LinkError> {
        let message = RouteNetlinkMessage::DelRoute(route_message(route));
        unless(self.execute(message, 0, || describe("delete", route)), libc::ESRCH)
    }
}

/// Returns whether a lookup found no route, or an `unreachable`, `prohibit` or `blackhole` one.
fn is_no_route(errno: i32) -> bool {
    [libc::ENETUNREACH, libc::EHOSTUNREACH, libc::EACCES, libc::EINVAL].contains(&errno)
}

fn describe(action: &str, route: &Route) -> String {
    let via = route.gateway.map(|gateway| format!(" via {gateway}")).unwrap_or_default();
    format!("{action} the route to {}{via} on interface {}", route.destination, route.index)
}

fn route_message_in(table: u32, route: &Route) -> RouteMessage {
    let mut message = route_message(route);
    // The table number does not fit the 8-bit header field.
    message.header.table = RouteHeader::RT_TABLE_UNSPEC;
    message.attributes.push(RouteAttribute::Table(table));
    message
}

fn route_message(route: &Route) -> RouteMessage {
    let mut message = RouteMessage::default();
    let header = &mut message.header;
    header.address_family = family(route.destination.is_ipv4());
    header.destination_prefix_length = route.destination.prefix();
    header.table = RouteHeader::RT_TABLE_MAIN;
    header.protocol = RouteProtocol::Static;
    header.kind = RouteType::Unicast;
    header.scope = match route.scope {
        RouteScope::Link => KernelScope::Link,
        RouteScope::Universe | RouteScope::Other => KernelScope::Universe,
    };
    if route.onlink {
        header.flags.insert(RouteFlags::Onlink);
    }
    message.attributes.push(RouteAttribute::Oif(route.index));
    if route.destination.prefix() > 0 {
        message.attributes.push(RouteAttribute::Destination(route.destination.network().into()));
    }
    if let Some(gateway) = route.gateway {
        message.attributes.push(RouteAttribute::Gateway(gateway.into()));
    }
    if route.metric > 0 {
        message.attributes.push(RouteAttribute::Priority(route.metric));
    }
    if let Some(source) = route.source {
        message.attributes.push(RouteAttribute::PrefSource(source.into()));
    }
    if let Some(mtu) = route.mtu {
        let mut metrics = vec![RouteMetric::Mtu(mtu)];
        // Without the lock, IPv6 forwarding uses the interface MTU if that is lower. With it, IPv4
        // would fragment locally generated packets.
        if !route.destination.is_ipv4() {
            metrics.push(RouteMetric::Lock(1 << RTAX_MTU));
        }
        message.attributes.push(RouteAttribute::Metrics(metrics));
    }
    message
}
