//! Lists of routes, and the notifications about them.
//!
//! A router may have a million routes. The kernel therefore filters each list by table, type and interface. It
//! cannot filter by destination, so a list for certain destinations takes as long as one of all routes.
// Only a few variants of the netlink enums are relevant here.
#![allow(clippy::wildcard_enum_match_arm)]

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteMetric,
    RouteScope as KernelScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NetlinkDeserializable as _, NetlinkHeader};

use super::routes::default_destination;
use super::{LinkError, Netlink, Route, RouteScope};

/// The tables of linux/rtnetlink.h. In a request, the first stands for all.
const ANY_TABLE: u32 = RouteHeader::RT_TABLE_UNSPEC as u32;
const MAIN_TABLE: u32 = RouteHeader::RT_TABLE_MAIN as u32;
const LOCAL_TABLE: u32 = 255;

/// Default metric of IPv6 routes (linux/ipv6_route.h, `IP6_RT_PRIO_USER`).
const IPV6_METRIC: u32 = 1024;

/// The routes that a list has.
#[derive(Clone, Copy)]
struct Selection<'a> {
    table: u32,
    kind: RouteType,
    index: Option<u32>,
    destinations: &'a dyn Fn(IpNetwork) -> bool,
}

const MAIN: Selection<'static> =
    Selection { table: MAIN_TABLE, kind: RouteType::Unicast, index: None, destinations: &|_| true };

/// A route of any table and type that has been added, replaced or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteChange {
    /// Its destination.
    pub destination: IpNetwork,
    /// Its interface, if it has exactly one.
    pub index: Option<u32>,
    /// Whether it is in the table of the host's own addresses.
    pub is_local: bool,
}

impl RouteChange {
    /// Reads a notification. Returns `None` for any other kind of object, and if it is malformed.
    pub fn read(message_type: u16, payload: &[u8]) -> Option<Self> {
        if ![libc::RTM_NEWROUTE, libc::RTM_DELROUTE].contains(&message_type) {
            return None;
        }

        let mut header = NetlinkHeader::default();
        header.message_type = message_type;
        let message = RouteNetlinkMessage::deserialize(&header, payload).ok()?;
        let route = route_of(&message)?;

        Some(Self {
            destination: destination(route)?,
            index: interface(route),
            is_local: u32::from(route.header.table) == LOCAL_TABLE,
        })
    }
}

impl Netlink {
    /// Lists the unicast routes of the main table, except multipath routes.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn routes(&mut self) -> Result<Vec<Route>, LinkError> {
        self.list_routes(MAIN)
    }

    /// Like [`Self::routes`], for the interface `index`.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn routes_on(&mut self, index: u32) -> Result<Vec<Route>, LinkError> {
        self.list_routes(Selection { index: Some(index), ..MAIN })
    }

    /// Like [`Self::routes`], for certain `destinations`.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn routes_to(
        &mut self,
        destinations: &dyn Fn(IpNetwork) -> bool,
    ) -> Result<Vec<Route>, LinkError> {
        self.list_routes(Selection { destinations, ..MAIN })
    }

    /// Like [`Self::routes`], for the given table.
    pub(super) fn routes_in(&mut self, table: u32) -> Result<Vec<Route>, LinkError> {
        self.list_routes(Selection { table, ..MAIN })
    }

    /// Like [`Self::routes`], for all tables.
    pub(super) fn routes_of_all_tables(&mut self) -> Result<Vec<Route>, LinkError> {
        self.routes_in(ANY_TABLE)
    }

    /// Lists the destinations of the `local` routes in the table `local`.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn local_destinations(&mut self) -> Result<Vec<IpNetwork>, LinkError> {
        let local = Selection { table: LOCAL_TABLE, kind: RouteType::Local, ..MAIN };
        Ok(self.dump_routes(local)?.iter().filter_map(destination).collect())
    }

    /// Lists the destinations of the main table's `blackhole`, `unreachable` and `prohibit` routes.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn rejected_destinations(&mut self) -> Result<Vec<IpNetwork>, LinkError> {
        let mut rejected = Vec::new();
        for kind in [RouteType::BlackHole, RouteType::Unreachable, RouteType::Prohibit] {
            let routes = self.dump_routes(Selection { kind, ..MAIN })?;
            rejected.extend(routes.iter().filter_map(destination));
        }
        Ok(rejected)
    }

    fn list_routes(&mut self, selection: Selection<'_>) -> Result<Vec<Route>, LinkError> {
        Ok(self.dump_routes(selection)?.iter().filter_map(read_route).collect())
    }

    fn dump_routes(&mut self, selection: Selection<'_>) -> Result<Vec<RouteMessage>, LinkError> {
        let mut routes = Vec::new();

        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut request = RouteMessage::default();
            request.header.address_family = family;
            request.header.kind = selection.kind;
            request.attributes.push(RouteAttribute::Table(selection.table));
            request.attributes.extend(selection.index.map(RouteAttribute::Oif));

            // Without IPv6, the kernel answers with the routes of all families.
            let is_wanted = |message: &RouteNetlinkMessage| {
                let route = route_of(message).filter(|it| it.header.address_family == family);
                route.and_then(destination).is_some_and(selection.destinations)
            };

            let request = RouteNetlinkMessage::GetRoute(request);
            match self.dump_matching(&request, "list the routes", &is_wanted) {
                Ok(list) => routes.extend(list.iter().filter_map(route_of).cloned()),
                // A table exists only once it has had a route of the family.
                Err(error) if error.refusal() == Some(libc::ENOENT) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(routes)
    }
}

fn route_of(message: &RouteNetlinkMessage) -> Option<&RouteMessage> {
    match message {
        RouteNetlinkMessage::NewRoute(route) | RouteNetlinkMessage::DelRoute(route) => Some(route),
        _ => None,
    }
}

fn destination(message: &RouteMessage) -> Option<IpNetwork> {
    let address = message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(address) => read_ip(address),
        _ => None,
    });
    let any = default_destination(message.header.address_family == AddressFamily::Inet);

    let address = address.unwrap_or_else(|| any.ip());
    IpNetwork::new(address, message.header.destination_prefix_length).ok()
}

fn interface(message: &RouteMessage) -> Option<u32> {
    message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}

fn read_route(message: &RouteMessage) -> Option<Route> {
    let header = &message.header;
    let mut route = Route {
        scope: match header.scope {
            KernelScope::Universe => RouteScope::Universe,
            KernelScope::Link => RouteScope::Link,
            _ => RouteScope::Other,
        },
        onlink: header.flags.contains(RouteFlags::Onlink),
        ..Route::on_link(destination(message)?, interface(message)?)
    };

    let is_ipv4 = route.destination.is_ipv4();
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Gateway(address) => route.gateway = read_ip(address),
            RouteAttribute::PrefSource(address) => route.source = read_ip(address),
            RouteAttribute::Priority(priority) if is_ipv4 || *priority != IPV6_METRIC => {
                route.metric = *priority;
            }
            RouteAttribute::Metrics(metrics) => {
                route.mtu = metrics.iter().find_map(|metric| match metric {
                    RouteMetric::Mtu(mtu) => Some(*mtu),
                    _ => None,
                });
            }
            // Skip expiring routes, which come from neighbour discovery and not from configuration.
            RouteAttribute::Expires(_) => return None,
            _ => {}
        }
    }
    Some(route)
}

fn read_ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(v4) => Some((*v4).into()),
        RouteAddress::Inet6(v6) => Some((*v6).into()),
        _ => None,
    }
}
