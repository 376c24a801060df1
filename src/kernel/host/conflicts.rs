//! Detection of host routes and routing rules that conflict with the cluster's ranges.

use std::net::IpAddr;

use cni::link::{LinkError, Netlink, Route};
use conf::cluster::names::reachable_address;
use ipnetwork::IpNetwork;

use super::dns_device;

/// Maximum number of routes that a report names.
const ROUTES_NAMED: usize = 4;

/// Maximum number of the host's addresses whose routing is checked.
const SOURCES_MAX: usize = 256;

/// Describes what keeps parts of `ranges` from the interface `index`. `routes` is the main table;
/// those inside `shared` belong to other CNI plugins that use Weft's IPAM.
pub(super) fn describe(
    netlink: &mut Netlink,
    index: u32,
    (ranges, gateways): (&[IpNetwork], &[IpAddr]),
    routes: &[Route],
    shared: &[IpNetwork],
) -> Result<Option<String>, LinkError> {
    let is_inside = |route: &Route, range: &IpNetwork| {
        route.destination.prefix() > range.prefix() && range.contains(route.destination.network())
    };
    // The kernel has a route for each IPv6 address of that device.
    let of_dns = netlink.find_link(dns_device::NAME)?.map(|link| link.index);
    let foreign = routes.iter().filter(|route| {
        route.index != index
            && Some(route.index) != of_dns
            && !shared.iter().any(|subnet| subnet.contains(route.destination.network()))
    });
    let overlaps = foreign
        .filter_map(|route| Some((route, ranges.iter().find(|range| is_inside(route, range))?)));
    let overlaps: Vec<_> = overlaps.take(ROUTES_NAMED).collect();
    if !overlaps.is_empty() {
        let links = netlink.links()?;
        let text = |(route, range): &(&Route, &IpNetwork)| {
            let device = links.iter().find(|link| link.index == route.index);
            let device = device.map_or("a removed interface", |link| &link.name);
            format!(
                "the host route to {} on {device} overlaps the cluster range {range}",
                route.destination
            )
        };
        return Ok(Some(format!(
            "{}: pods cannot reach that network, its hosts may reach no NodePort, and this node cannot reach pods or Services in it. \
             Change `ranges` under [lease] or [services], or remove the route. A linked cluster's range needs a new link with `--alias`",
            overlaps.iter().map(text).collect::<Vec<_>>().join("; ")
        )));
    }

    let hides_a_part = |part: &IpNetwork| {
        ranges.iter().any(|range| part.prefix() > range.prefix() && range.contains(part.ip()))
            && !shared.iter().any(|subnet| subnet.contains(part.ip()))
    };
    if let Some(part) = netlink.rejected_destinations()?.into_iter().find(hides_a_part) {
        return Ok(Some(format!(
            "a blackhole, unreachable or prohibit route keeps this host from the pods or Services in {part}. \
             Remove it with `ip route del {part}`, and from the program that has added it"
        )));
    }

    let in_ranges = |address: IpAddr| ranges.iter().any(|range| range.contains(address));
    let mut own = routes.iter().filter(|route| route.index == index);
    let via_pod = own.find_map(|route| {
        let pod = route.gateway.filter(|gateway| in_ranges(*gateway))?;
        (!in_ranges(route.destination.ip())).then(|| format!("{} via {pod}", route.destination))
    });
    if let Some(route) = via_pod {
        return Ok(Some(format!(
            "the host route to {route} carries no traffic, because a pod cannot be a next hop. Let that pod \
             masquerade, or attach it as a guest with routed prefixes, and run `ip route del {route}`"
        )));
    }

    let mut diverted = Vec::new();
    let sources = sources_with_rules(netlink)?;
    for range in ranges {
        // The last address of a range is never one of this node's own.
        let local_pods = gateways
            .iter()
            .map(|gateway| next(*gateway))
            .filter(|address| range.contains(*address));
        let mut is_diverted = false;
        for probe in local_pods.chain([range.broadcast()]) {
            is_diverted |= !shared.iter().any(|subnet| subnet.contains(probe))
                && netlink.egress_index(probe)? != Some(index);
        }
        // A rule for a source address diverts the replies of servers on it.
        for source in sources.iter().filter(|source| source.is_ipv4() == range.is_ipv4()) {
            is_diverted |= !shared.iter().any(|subnet| subnet.contains(range.broadcast()))
                && netlink.egress_index_from(Some(*source), range.broadcast())? != Some(index);
        }
        if is_diverted {
            let family = if range.is_ipv4() { "" } else { " -6" };
            diverted.push(format!("`ip{family} rule add to {range} lookup main priority 1`"));
        }
    }
    Ok((!diverted.is_empty()).then(|| {
        format!(
            "a policy routing rule or blackhole route diverts traffic for pods, Services or NodePorts away from \
             Weft. Check `ip rule` and `ip route`, and exempt Weft's ranges: {}",
            diverted.join(", ")
        )
    }))
}

/// Returns the host's addresses of the families that have routing rules.
fn sources_with_rules(netlink: &mut Netlink) -> Result<Vec<IpAddr>, LinkError> {
    let mut sources = Vec::new();
    for is_ipv4 in [true, false] {
        if netlink.first_diverting_rule(is_ipv4)?.is_some() {
            let held = netlink.addresses(None)?.into_iter().filter(|held| !held.is_tentative);
            let addresses =
                held.map(|held| held.address.ip()).filter(|address| address.is_ipv4() == is_ipv4);
            let routable =
                addresses.filter(|address| reachable_address(&address.to_string()).is_ok());
            sources.extend(routable.take(SOURCES_MAX));
        }
    }
    Ok(sources)
}

fn next(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(v4) => IpAddr::V4(v4.to_bits().wrapping_add(1).into()),
        IpAddr::V6(v6) => IpAddr::V6(v6.to_bits().wrapping_add(1).into()),
    }
}
