//! The node's host interface: its addresses, and routes to the cluster through the switch.
//!
//! ```text
//! weft0  10.244.1.1/32   169.254.1.1       dev weft0 scope link
//!                        10.244.0.0/16     via 169.254.1.1 dev weft0 onlink src 10.244.1.1
//!        fd00:…:1::1/128 fd00:10:244::/56  via fe80::1     dev weft0 onlink src fd00:10:244:1::1
//! ```
//!
//! The route to the IPv4 router lets the router's ICMP errors pass `rp_filter`, which requires a
//! reverse path to the source. IPv6 link-local addresses have one on every interface.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

use ipnetwork::IpNetwork;

use super::pod::{compare_address, compare_link, compare_route};
use super::routes::RouteScope;
use super::sysctl::prepare_ipv6;
use super::{Difference, LinkError, Netlink, Route};
use crate::netns::Netns;

/// Maximum route MTU (`ip_metrics_convert` in linux/net/ipv4/metrics.c).
const ROUTE_MTU_MAX: u32 = 65_520;

/// Assigned if the interface has no IPv6 link-local address, as after `ip address flush`. Without one,
/// the kernel sends no neighbor solicitation for a packet that it forwards.
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 2);

/// Desired configuration of the host interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostInterface {
    /// MAC address.
    pub mac: [u8; 6],
    /// MTU in bytes.
    pub mtu: u32,
    /// Assigned addresses. The first of each family is the node's source address.
    pub addresses: Vec<IpAddr>,
    /// Ranges routed to the switch.
    pub ranges: Vec<IpNetwork>,
    /// Ranges of addresses that replace the real destination during routing. Oversized
    /// packets go to the switch too, because an ICMP error from the kernel would quote an address
    /// that the sender does not know.
    pub ways: Vec<IpNetwork>,
    /// The switch's own addresses, at most one per family: the next hop to the ranges.
    pub routers: Vec<IpAddr>,
}

impl HostInterface {
    fn lacks_link_local(&self, mut held: impl Iterator<Item = IpAddr>) -> bool {
        self.addresses.iter().any(IpAddr::is_ipv6)
            && !held.any(|ip| ip.is_ipv6() && is_link_local(ip))
    }

    fn routes(&self, index: u32) -> impl Iterator<Item = Route> + '_ {
        let of_family = |list: &[IpAddr], range: &IpNetwork| {
            list.iter().copied().find(|address| address.is_ipv4() == range.is_ipv4())
        };
        let routers = self.routers.iter().filter(|router| router.is_ipv4());
        let on_link = routers.map(move |router| Route::on_link(IpNetwork::from(*router), index));
        let ranges = self.ranges.iter().map(|range| (range, None));
        let ways = self.ways.iter().map(|range| (range, Some(ROUTE_MTU_MAX)));
        on_link.chain(ranges.chain(ways).filter_map(move |(range, mtu)| {
            Some(Route {
                destination: IpNetwork::new(range.network(), range.prefix()).ok()?,
                gateway: Some(of_family(&self.routers, range)?),
                index,
                source: of_family(&self.addresses, range),
                scope: RouteScope::Universe,
                onlink: true,
                metric: 0,
                mtu,
            })
        }))
    }
}

/// Configures an existing host interface in the namespace at `netns`, or in the calling thread's.
/// Idempotent. Removes the addresses and routes of a previous lease, except the routes of
/// [`set_single_routes`].
///
/// # Errors
/// Fails if the interface does not exist, the kernel rejects a request, or another interface (such
/// as another CNI plugin's) has a route to one of the ranges.
pub fn configure_host(
    netns: Option<&Path>,
    ifname: &str,
    wanted: &HostInterface,
) -> Result<(), LinkError> {
    in_netns(netns, || {
        let mut netlink = Netlink::open()?;
        let link = netlink.link(ifname)?;
        // First, because an interface with an MTU below 1280 has no IPv6 settings.
        if link.mtu != wanted.mtu {
            netlink.set_mtu(link.index, wanted.mtu)?;
        }
        if wanted.addresses.iter().any(IpAddr::is_ipv6) {
            prepare_ipv6(ifname)?;
        }
        if link.mac != Some(wanted.mac) {
            netlink.set_mac(link.index, wanted.mac)?;
        }
        if link.master.is_some() {
            netlink.set_master(link.index, None)?;
        }
        netlink.set_arp(link.index)?;
        for held in netlink.addresses(Some(link.index))? {
            // The same IPv6 address with another prefix length would make the addition a no-op.
            let ip = held.address.ip();
            if wanted.addresses.contains(&ip) && held.address != IpNetwork::from(ip) {
                netlink.delete_address(link.index, held.address)?;
            }
        }
        for address in &wanted.addresses {
            netlink.add_address(link.index, IpNetwork::from(*address))?;
        }
        netlink.set_up(link.index)?;
        let held = netlink.addresses(Some(link.index))?;
        if wanted.lacks_link_local(held.iter().map(|held| held.address.ip())) {
            netlink.add_address(link.index, IpAddr::V6(LINK_LOCAL).into())?;
        }
        let destinations = Vec::from_iter(wanted.routes(link.index).map(|route| route.destination));
        let known = netlink.routes_to(&|destination| destinations.contains(&destination))?;
        check_route_conflicts(&mut netlink, link.index, wanted, &known)?;
        for route in wanted.routes(link.index).filter(|route| !known.contains(route)) {
            netlink.set_route(&route)?;
        }
        // Neighbour resolution may have failed while no daemon was running.
        for router in &wanted.routers {
            netlink.forget_neighbor(link.index, *router)?;
        }
        remove_others(&mut netlink, link.index, wanted)
    })
}

/// Compares the interface `ifname` with what [`configure_host`] sets up. `routes` are its routes in the
/// main table.
///
/// # Errors
/// Fails if the interface does not exist or cannot be read.
pub fn check_host(
    netlink: &mut Netlink,
    ifname: &str,
    wanted: &HostInterface,
    routes: &[Route],
) -> Result<Vec<Difference>, LinkError> {
    let link = netlink.link(ifname)?;
    let mut differences = compare_link(&link, wanted.mac, wanted.mtu);
    let mut unexpected = |what: &str, found: String| {
        differences.push(Difference { what: what.into(), expected: "none".into(), found });
    };
    if let Some(master) = link.master {
        unexpected("master", format!("interface {master}"));
    }
    if netlink.has_no_arp(ifname)? {
        unexpected("flag", "NOARP".into());
    }
    let addresses = netlink.addresses(Some(link.index))?;
    for address in addresses.iter().map(|address| address.address) {
        if !wanted.addresses.contains(&address.ip()) && !is_link_local(address.ip()) {
            unexpected("address", address.to_string());
        }
    }
    if wanted.lacks_link_local(addresses.iter().map(|held| held.address.ip())) {
        differences.extend(compare_address(LINK_LOCAL.into(), &addresses));
    }
    differences.extend(wanted.addresses.iter().filter_map(|ip| compare_address(*ip, &addresses)));
    differences.extend(wanted.routes(link.index).filter_map(|route| compare_route(&route, routes)));
    Ok(differences)
}

/// How host routes rank among other routes to the same address. The value is their metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Precedence {
    /// Before all others.
    First = 0,
    /// After those of a routing daemon. FRR reads the high byte as the administrative distance, and
    /// announces an imported route only if it is the best one.
    Last = 250 << 24,
}

/// Parameters of the host routes (/32 or /128) to the switch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SingleRoutes {
    /// The node's source addresses on the interface, at most one per family.
    pub sources: Vec<IpAddr>,
    /// The switch's own addresses, at most one per family.
    pub routers: Vec<IpAddr>,
}

impl SingleRoutes {
    /// Returns whether `routes` sends exactly `addresses` to the interface `index`, with this precedence.
    pub fn are_installed_as(
        &self,
        precedence: Precedence,
        addresses: &[IpAddr],
        index: u32,
        routes: &[Route],
    ) -> bool {
        let wanted = addresses.iter().filter_map(|address| self.route(*address, index, precedence));
        let found = routes.iter().copied().filter(|route| is_single(route, index));
        wanted.collect::<BTreeSet<_>>() == found.collect()
    }

    fn route(&self, address: IpAddr, index: u32, precedence: Precedence) -> Option<Route> {
        let of_family = |list: &[IpAddr]| {
            list.iter().copied().find(|other| other.is_ipv4() == address.is_ipv4())
        };
        Some(Route {
            gateway: Some(of_family(&self.routers)?),
            // The node cannot reach the address without a source address of its family.
            source: Some(of_family(&self.sources)?),
            onlink: true,
            metric: precedence as u32,
            ..Route::via(address.into(), address, index)
        })
    }
}

/// Adds host routes for `added` through `ifname` in the calling thread's namespace, and deletes
/// those for `removed`. `None` deletes all other host routes on the interface. Skips addresses of a
/// family that the node does not use. Continues after errors and returns all of them.
pub fn set_single_routes(
    ifname: &str,
    routes: &SingleRoutes,
    added: &[IpAddr],
    removed: Option<&[IpAddr]>,
) -> Vec<LinkError> {
    set_single_routes_as(Precedence::First, ifname, routes, added, removed)
}

/// Like [`set_single_routes`], for routes of this precedence.
pub fn set_single_routes_as(
    precedence: Precedence,
    ifname: &str,
    routes: &SingleRoutes,
    added: &[IpAddr],
    removed: Option<&[IpAddr]>,
) -> Vec<LinkError> {
    let opened = Netlink::open().and_then(|mut netlink| {
        let link = netlink.link(ifname)?;
        let known = if removed.is_none() { netlink.routes_on(link.index)? } else { Vec::new() };
        Ok((netlink, link.index, BTreeSet::from_iter(known)))
    });
    let (mut netlink, index, known) = match opened {
        Ok(opened) => opened,
        Err(error) => return vec![error],
    };
    let wanted: BTreeSet<Route> =
        added.iter().filter_map(|address| routes.route(*address, index, precedence)).collect();
    let gone: Vec<Route> = match removed {
        Some(removed) => {
            removed.iter().filter_map(|address| routes.route(*address, index, precedence)).collect()
        }
        None => known
            .iter()
            .filter(|route| is_single(route, index) && !wanted.contains(route))
            .copied()
            .collect(),
    };
    let deleted = gone.iter().map(|route| netlink.delete_route(route)).collect::<Vec<_>>();
    let mut errors: Vec<LinkError> = deleted.into_iter().filter_map(Result::err).collect();
    for route in wanted.iter().filter(|route| !known.contains(route)) {
        // With duplicate routes, it would be unclear which one the kernel uses.
        let done = netlink.set_route(route);
        errors.extend(done.err());
    }
    errors
}

/// Returns whether [`set_single_routes`] created this route.
fn is_single(route: &Route, index: u32) -> bool {
    let destination = route.destination;
    let is_own = [Precedence::First, Precedence::Last]
        .iter()
        .any(|precedence| *precedence as u32 == route.metric);
    is_own
        && route.index == index
        && route.onlink
        && destination == IpNetwork::from(destination.ip())
}

/// Deletes the interface with its addresses and routes. Succeeds if it does not exist.
///
/// # Errors
/// Fails if the kernel rejects the request.
pub fn unconfigure_host(netns: Option<&Path>, ifname: &str) -> Result<(), LinkError> {
    in_netns(netns, || {
        let mut netlink = Netlink::open()?;
        match netlink.find_link(ifname)? {
            Some(link) => netlink.delete_link(link.index),
            None => Ok(()),
        }
    })
}

/// Fails if another interface has a route to one of the destinations, regardless of metric.
fn check_route_conflicts(
    netlink: &mut Netlink,
    index: u32,
    wanted: &HostInterface,
    known: &[Route],
) -> Result<(), LinkError> {
    let rival = |route: &Route| {
        let same =
            |known: &&Route| known.destination == route.destination && known.index != route.index;
        known.iter().find(same)
    };
    match wanted.routes(index).find_map(|route| rival(&route)) {
        Some(other) => Err(netlink.taken(other)?),
        None => Ok(()),
    }
}

/// Removes addresses and routes of a previous lease. Link-local ones belong to the kernel.
fn remove_others(
    netlink: &mut Netlink,
    index: u32,
    wanted: &HostInterface,
) -> Result<(), LinkError> {
    let routes: Vec<Route> = wanted.routes(index).collect();
    for route in netlink.routes_on(index)? {
        let ours = route.onlink && !is_single(&route, index);
        if ours && !routes.contains(&route) {
            netlink.delete_route(&route)?;
        }
    }
    for address in netlink.addresses(Some(index))? {
        let ip = address.address.ip();
        if !wanted.addresses.contains(&ip) && !is_link_local(ip) {
            netlink.delete_address(index, address.address)?;
        }
    }
    Ok(())
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}

fn in_netns<T: Send>(
    netns: Option<&Path>,
    work: impl FnOnce() -> Result<T, LinkError> + Send,
) -> Result<T, LinkError> {
    match netns {
        Some(path) => Netns::open(path)?.run(work)?,
        None => work(),
    }
}
