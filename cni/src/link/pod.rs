//! Configuration and verification of a pod's interface.
//!
//! ```text
//! eth0  MAC, MTU, up   10.244.1.5/32            fd00:10:244:1::5/128
//!       routes         10.244.1.1 dev eth0      fd00:10:244:1::1 dev eth0
//!                      default via 10.244.1.1   default via fd00:10:244:1::1
//! ```
//!
//! The cluster's ranges also get routes of their own there, so that they stay reachable if a later
//! plugin moves the default route.
//!
//! If a pod has several interfaces, the first one that is not on a secondary network gets the
//! default route. Each later interface gets a route to its gateway with a unique metric, and routes
//! to those of its ranges that do not overlap another interface's routes:
//!
//! ```text
//! net1  routes         10.244.1.1 dev net1 metric 4099
//!                      10.50.0.0/16 via 10.244.1.1
//! ```
//!
//! Existing traffic therefore keeps its route. A later interface also has its own routing table
//! ([`super::rules`]) for replies from its address and for sockets bound to its address or to the
//! interface, regardless of the two networks' ranges.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use ipnetwork::IpNetwork;

use super::reattach::Assignment;
use super::routes::default_destination;
use super::rules::{Matched, OWN, Rule};
use super::sysctl::prepare_ipv6;
use super::{Address, Link, LinkError, Netlink, Route};
use crate::netns::Netns;

/// Desired configuration of a pod's interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodInterface {
    /// MAC address.
    pub mac: [u8; 6],
    /// MTU in bytes.
    pub mtu: u32,
    /// Addresses, assigned as /32 or /128 because the gateway is the pod's only neighbour.
    pub addresses: Vec<IpAddr>,
    /// Gateways, at most one per family. All traffic goes through them.
    pub gateways: Vec<IpAddr>,
    /// Ranges routed through the gateways if the interface does not have the default route.
    pub ranges: Vec<IpNetwork>,
    /// If set, the interface never gets the default route, even if no other interface has one.
    pub is_secondary: bool,
}

impl PodInterface {
    /// Returns the routes for the main table. `is_later` selects the gateways for which the
    /// interface gets no default route, and `is_free` the ranges not routed through another
    /// interface.
    fn routes(
        &self,
        index: u32,
        is_later: impl Fn(IpAddr) -> bool,
        is_free: impl Fn(IpNetwork) -> bool,
    ) -> Vec<Route> {
        let mut routes = Vec::new();
        for gateway in self.gateways.iter().copied() {
            if !is_later(gateway) {
                routes.push(Route::on_link(IpNetwork::from(gateway), index));
                routes.push(default_via(gateway, index));
                continue;
            }
            routes.push(later_route(gateway, index));
            let ranges = self.ranges.iter().copied();
            let ranges = ranges.filter(|range| range.is_ipv4() == gateway.is_ipv4());
            routes.extend(
                ranges.filter(|range| is_free(*range)).map(|to| Route::via(to, gateway, index)),
            );
        }
        routes
    }

    /// Returns the rules that select the interface's own table, for the family of `gateway`.
    pub(super) fn rules(&self, ifname: &str, index: u32, gateway: IpAddr) -> Vec<Rule> {
        let addresses = self.addresses.iter().copied();
        let addresses = addresses.filter(|address| address.is_ipv4() == gateway.is_ipv4());
        addresses.flat_map(|address| Rule::both(address, ifname, index)).collect()
    }

    fn has_ipv6(&self) -> bool {
        self.addresses.iter().any(IpAddr::is_ipv6)
    }
}

/// A mismatch between the desired and the actual configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The affected property, such as `MTU`.
    pub what: String,
    /// The desired value.
    pub expected: String,
    /// The actual value.
    pub found: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: expected {}, found {}", self.what, self.expected, self.found)
    }
}

/// Configures the existing interface `ifname` in the namespace at `netns`. Idempotent.
///
/// Returns the routes through its gateways, for the CNI result: the default route, or the ranges of
/// an interface without one.
///
/// # Errors
/// Fails if the namespace or interface does not exist, the kernel rejects a request, or an address
/// does not become usable. There is no rollback, because the interface is deleted with the
/// attachment.
pub fn configure_pod(
    netns: &Path,
    ifname: &str,
    wanted: &PodInterface,
) -> Result<Vec<(IpNetwork, IpAddr)>, LinkError> {
    configure_pod_with(netns, ifname, wanted, &[])
}

/// Like [`configure_pod`]. If the interface gets the default route, it also gets routes to those of
/// the `pinned` ranges that no other interface has. These routes are not returned.
///
/// # Errors
/// See [`configure_pod`].
pub fn configure_pod_with(
    netns: &Path,
    ifname: &str,
    wanted: &PodInterface,
    pinned: &[IpNetwork],
) -> Result<Vec<(IpNetwork, IpAddr)>, LinkError> {
    let netns = Netns::open(netns)?;
    netns.run(|| {
        let mut netlink = Netlink::open()?.with_dump_limit();
        set_up_loopback(&mut netlink)?;
        configure(&mut netlink, ifname, wanted, pinned)
    })?
}

/// Compares the interface `ifname` in the namespace at `netns` with `wanted` and returns the
/// differences. Additional addresses and routes are ignored. So is a default route that a later
/// plugin moved to another interface or routing table.
///
/// # Errors
/// Fails if the namespace does not exist or a netlink query fails.
pub fn check_pod(
    netns: &Path,
    ifname: &str,
    wanted: &PodInterface,
) -> Result<Vec<Difference>, LinkError> {
    let mut netlink = Netlink::open_in(netns)?;
    let Some(link) = netlink.find_link(ifname)? else {
        return Ok(vec![Difference {
            what: format!("interface {ifname}"),
            expected: "present".into(),
            found: "none".into(),
        }]);
    };
    let mut differences = compare_link(&link, wanted.mac, wanted.mtu);
    let addresses = netlink.addresses(Some(link.index))?;
    differences.extend(wanted.addresses.iter().filter_map(|ip| compare_address(*ip, &addresses)));
    let routes = without_mtu(netlink.routes()?);
    let has_later = |gateway| {
        let other = |route: &Route| is_plain_route_to(route, gateway) && route.index != link.index;
        wanted.is_secondary
            || routes.contains(&later_route(gateway, link.index))
            || routes.iter().any(other)
    };
    let all = wanted.routes(link.index, has_later, |_range| true);
    let mut missing: Vec<_> = all.iter().filter(|route| !routes.contains(route)).collect();
    if !missing.is_empty() {
        let anywhere = without_mtu(netlink.routes_of_all_tables()?);
        missing.retain(|wanted| {
            let is_same = |route: &Route| route.destination == wanted.destination;
            let is_on_other_interface =
                wanted.destination.prefix() == 0 && routes.iter().any(is_same);
            let is_in_other_table =
                anywhere.iter().any(|route| is_same(route) && route.index == link.index);
            !is_on_other_interface && !is_in_other_table
        });
    }
    differences.extend(missing.into_iter().filter_map(|route| compare_route(route, &routes)));
    let later: Vec<IpAddr> =
        wanted.gateways.iter().copied().filter(|gateway| has_later(*gateway)).collect();
    if later.is_empty() {
        return Ok(differences);
    }
    let own = without_mtu(netlink.routes_in(own_table(link.index))?);
    let rules = netlink.rules()?;
    for gateway in later {
        let routes = own_routes(gateway, link.index);
        differences.extend(routes.iter().filter_map(|route| compare_route(route, &own)));
        let missing = wanted.rules(ifname, link.index, gateway).into_iter();
        differences.extend(missing.filter(|rule| !rules.contains(rule)).map(|rule| Difference {
            what: "rule".into(),
            expected: rule.to_string(),
            found: "none".into(),
        }));
    }
    Ok(differences)
}

/// Returns the addresses of all interfaces except `ifname` in the namespace at `netns`.
///
/// # Errors
/// Fails if the namespace does not exist or a netlink query fails.
pub fn addresses_beside(netns: &Path, ifname: &str) -> Result<Vec<IpAddr>, LinkError> {
    let mut netlink = Netlink::open_in(netns)?;
    let own = netlink.find_link(ifname)?.map(|link| link.index);
    let beside = netlink.addresses(None)?.into_iter().filter(|held| Some(held.index) != own);
    Ok(beside.map(|held| held.address.ip()).collect())
}

fn default_via(gateway: IpAddr, index: u32) -> Route {
    Route::via(default_destination(gateway.is_ipv4()), gateway, index)
}

/// Returns the gateway route of a later interface, with a metric unique to that interface.
fn later_route(gateway: IpAddr, index: u32) -> Route {
    let metric = OWN.saturating_add(index);
    Route { metric, ..Route::on_link(IpNetwork::from(gateway), index) }
}

pub(super) fn own_table(index: u32) -> u32 {
    OWN.saturating_add(index)
}

/// Returns the routes of an interface's own table. Without the gateway route, the kernel would
/// resolve the gateway in the main table, possibly through another interface.
pub(super) fn own_routes(gateway: IpAddr, index: u32) -> [Route; 2] {
    [Route::on_link(IpNetwork::from(gateway), index), default_via(gateway, index)]
}

fn is_plain_route_to(route: &Route, gateway: IpAddr) -> bool {
    route.destination == IpNetwork::from(gateway) && route.metric < OWN
}

/// Returns whether two destinations overlap, ignoring default routes.
pub(super) fn overlaps(one: IpNetwork, other: IpNetwork) -> bool {
    let is_somewhere = one.prefix() > 0 && other.prefix() > 0;
    is_somewhere && (one.contains(other.network()) || other.contains(one.network()))
}

/// Sets `lo` up, so that pods need no separate loopback plugin.
fn set_up_loopback(netlink: &mut Netlink) -> Result<(), LinkError> {
    match netlink.find_link("lo")? {
        Some(lo) if !lo.is_up => netlink.set_up(lo.index),
        Some(_) | None => Ok(()),
    }
}

fn configure(
    netlink: &mut Netlink,
    ifname: &str,
    wanted: &PodInterface,
    pinned: &[IpNetwork],
) -> Result<Vec<(IpNetwork, IpAddr)>, LinkError> {
    let link = netlink.link(ifname)?;
    if wanted.has_ipv6() {
        prepare_ipv6(ifname)?;
    }
    if link.mac != Some(wanted.mac) {
        netlink.set_mac(link.index, wanted.mac)?;
    }
    if link.mtu != wanted.mtu {
        netlink.set_mtu(link.index, wanted.mtu)?;
    }
    for address in &wanted.addresses {
        netlink.add_address(link.index, IpNetwork::from(*address))?;
    }
    netlink.set_gso_max(link.index, GSO_SIZE_MAX, gso_max_segments(wanted.mtu))?;
    // Routes need an interface that is up.
    netlink.set_up(link.index)?;
    let routes = add_routes(netlink, &link, wanted, pinned)?;
    // Neighbour resolution may have failed while no daemon was running.
    wanted.gateways.iter().try_for_each(|gateway| netlink.forget_neighbor(link.index, *gateway))?;
    wanted.addresses.iter().try_for_each(|address| netlink.wait_until_local(ifname, *address))?;
    netlink.set_alias(link.index, Assignment::of(wanted).to_string())?;
    Ok(routes.iter().filter_map(|route| Some((route.destination, route.gateway?))).collect())
}

/// Keeps the packets from an interface's addresses on it, although another has the route to `range`.
fn route_own_packets(
    netlink: &mut Netlink,
    index: u32,
    wanted: &PodInterface,
    gateway: IpAddr,
    range: IpNetwork,
) -> Result<(), LinkError> {
    let table = own_table(index);
    for route in own_routes(gateway, index) {
        netlink.set_route_in(table, &route)?;
    }

    for own in wanted.addresses.iter().filter(|own| own.is_ipv4() == range.is_ipv4()) {
        netlink.set_rule(&Rule { matched: Matched::Between(*own, range), table })?;
    }
    Ok(())
}

/// Adds an interface's routes and rules. Returns the routes of the main table, without those to `pinned`.
pub(super) fn add_routes(
    netlink: &mut Netlink,
    link: &Link,
    wanted: &PodInterface,
    pinned: &[IpNetwork],
) -> Result<Vec<Route>, LinkError> {
    let known = netlink.routes()?;
    let is_later = |gateway: IpAddr| {
        if wanted.is_secondary {
            return true;
        }
        let everywhere = default_destination(gateway.is_ipv4());
        let other = |route: &Route| {
            let rival = route.destination == everywhere || is_plain_route_to(route, gateway);
            rival && route.index != link.index
        };
        !known.contains(&default_via(gateway, link.index)) && known.iter().any(other)
    };
    let is_free = |range: IpNetwork| {
        let is_own = |route: &Route| route.destination == range && route.index == link.index;
        let is_rival =
            |route: &Route| overlaps(route.destination, range) && route.index != link.index;
        known.iter().any(is_own) || !known.iter().any(is_rival)
    };
    let routes = wanted.routes(link.index, is_later, is_free);
    routes.iter().try_for_each(|route| netlink.set_route(route))?;
    let (later, first): (Vec<_>, Vec<_>) = wanted.gateways.iter().partition(|one| is_later(**one));
    for gateway in first {
        let of_family = pinned.iter().filter(|range| range.is_ipv4() == IpAddr::is_ipv4(&gateway));
        for range in of_family.copied() {
            if is_free(range) {
                netlink.set_route(&Route::via(range, gateway, link.index))?;
            } else {
                route_own_packets(netlink, link.index, wanted, gateway, range)?;
            }
        }
    }
    if !later.is_empty() {
        netlink.tidy_rules()?;
    }
    for gateway in later {
        let own = own_routes(gateway, link.index);
        own.iter().try_for_each(|route| netlink.set_route_in(own_table(link.index), route))?;
        let rules = wanted.rules(&link.name, link.index, gateway);
        rules.iter().try_for_each(|rule| netlink.set_rule(rule))?;
    }
    Ok(routes)
}

/// Largest GSO frame in bytes that all drivers support (`GSO_LEGACY_MAX_SIZE`, linux/netdevice.h).
pub(super) const GSO_SIZE_MAX: u32 = 65_536;

/// Returns the number of segments that fit in one tunnel send; a larger GSO frame would need a
/// second, short send. Segments are assumed to be encrypted if the MTU leaves room for that on
/// standard Ethernet.
pub(super) fn gso_max_segments(mtu: u32) -> u32 {
    const UDP_PAYLOAD_MAX: u32 = 65_507;
    const ETHERNET_UDP_PAYLOAD_MAX: u32 = 1472;
    const ETHERNET_AND_VXLAN_LEN: u32 = 14 + 8;
    const WIREGUARD_LEN: u32 = 32;
    let plain = mtu + ETHERNET_AND_VXLAN_LEN;
    let encrypted = plain + WIREGUARD_LEN;
    let datagram = if encrypted <= ETHERNET_UDP_PAYLOAD_MAX { encrypted } else { plain };
    (UDP_PAYLOAD_MAX / datagram).max(1)
}

pub(super) fn compare_link(link: &Link, mac: [u8; 6], mtu: u32) -> Vec<Difference> {
    let mut differences = Vec::new();
    let mut compare = |what: &str, expected: String, found: String| {
        if expected != found {
            differences.push(Difference { what: what.to_owned(), expected, found });
        }
    };
    let state = |is_up| String::from(if is_up { "up" } else { "down" });
    compare("state", state(true), state(link.is_up));
    compare("MAC", mac_text(Some(mac)), mac_text(link.mac));
    compare("MTU", mtu.to_string(), link.mtu.to_string());
    differences
}

pub(super) fn compare_address(ip: IpAddr, addresses: &[Address]) -> Option<Difference> {
    let wanted = IpNetwork::from(ip);
    let found = match addresses.iter().find(|address| address.address.ip() == ip) {
        Some(address) if address.address != wanted => address.address.to_string(),
        Some(address) if address.is_tentative => "not usable yet (tentative)".into(),
        Some(_) => return None,
        None => "none".into(),
    };
    Some(Difference { what: "address".into(), expected: wanted.to_string(), found })
}

/// Clears route MTUs, which are not part of the CNI result and may be set by a chained plugin.
fn without_mtu(routes: Vec<Route>) -> Vec<Route> {
    routes.into_iter().map(|route| Route { mtu: None, ..route }).collect()
}

pub(super) fn compare_route(wanted: &Route, routes: &[Route]) -> Option<Difference> {
    if routes.contains(wanted) {
        return None;
    }
    let found = routes.iter().find(|route| route.destination == wanted.destination);
    let text = |route: &Route| match route.gateway {
        Some(gateway) => format!("via {gateway} on interface {}", route.index),
        None => format!("on the link of interface {}", route.index),
    };
    Some(Difference {
        what: format!("route to {}", wanted.destination),
        expected: text(wanted),
        found: found.map_or_else(|| "none".into(), text),
    })
}

pub(super) fn mac_text(mac: Option<[u8; 6]>) -> String {
    match mac {
        Some(mac) => mac.map(|byte| format!("{byte:02x}")).join(":"),
        None => "none".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted() -> PodInterface {
        PodInterface {
            mac: [2, 0, 0, 0, 0, 1],
            mtu: 1450,
            addresses: vec!["10.244.1.5".parse().unwrap()],
            gateways: vec!["10.244.1.1".parse().unwrap()],
            ..PodInterface::default()
        }
    }

    #[test]
    fn a_gso_frame_fills_one_send_with_and_without_encryption() {
        // The pod MTUs of IPv4 and IPv6 underlays with 1500 bytes, and of one with 9000.
        assert_eq!([1450, 1430, 8950].map(gso_max_segments), [44, 45, 7]);
        assert_eq!([1418, 1398, 8918].map(gso_max_segments), [44, 45, 7]);
    }

    #[test]
    fn link_differences_are_reported() {
        let link = Link {
            index: 2,
            name: "eth0".into(),
            mac: Some([2, 0, 0, 0, 0, 2]),
            mtu: 1500,
            is_up: false,
            has_carrier: false,
            master: None,
            kind: "tun".into(),
        };
        let text: Vec<_> = compare_link(&link, wanted().mac, wanted().mtu)
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            text,
            [
                "state: expected up, found down",
                "MAC: expected 02:00:00:00:00:01, found 02:00:00:00:00:02",
                "MTU: expected 1450, found 1500",
            ]
        );
    }

    #[test]
    fn address_differences_are_reported() {
        let ip = "fd00::5".parse().unwrap();
        let address = |text: &str, is_tentative| {
            vec![Address { index: 2, address: text.parse().unwrap(), is_tentative }]
        };
        let found = |addresses: &[Address]| compare_address(ip, addresses).map(|one| one.found);
        assert_eq!(found(&address("fd00::5/128", false)), None);
        assert_eq!(found(&address("fd00::5/128", true)).unwrap(), "not usable yet (tentative)");
        assert_eq!(found(&address("fd00::5/64", false)).unwrap(), "fd00::5/64");
        assert_eq!(found(&address("fd00::6/128", false)).unwrap(), "none");
    }

    #[test]
    fn route_differences_are_reported() {
        let routes = wanted().routes(2, |_| false, |_| true);
        assert_eq!(routes.len(), 2);
        assert_eq!(compare_route(&routes[1], &routes), None);
        let other = Route { gateway: Some("10.9.9.9".parse().unwrap()), ..routes[1] };
        assert_eq!(
            compare_route(&routes[1], &[other]).unwrap().to_string(),
            "route to 0.0.0.0/0: expected via 10.244.1.1 on interface 2, \
             found via 10.9.9.9 on interface 2"
        );
        assert_eq!(compare_route(&routes[0], &[]).unwrap().found, "none");
    }
}
