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

/// What Weft needs from the host's routing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Claim {
    /// The interface to the switch.
    pub(super) index: u32,
    /// The node's addresses on it.
    pub(super) gateways: Vec<IpAddr>,
    /// What has to be routed to it.
    pub(super) ranges: Vec<IpNetwork>,
    /// The parts of the ranges in which other CNI plugins that use Weft's IPAM have routes.
    pub(super) shared: Vec<IpNetwork>,
}

impl Claim {
    /// Returns the range of which a route to `destination` would hide a part.
    fn hidden_by(&self, destination: IpNetwork) -> Option<IpNetwork> {
        let start = destination.network();
        if self.shared.iter().any(|subnet| subnet.contains(start)) {
            return None;
        }

        let mut ranges = self.ranges.iter().copied();
        ranges.find(|range| destination.prefix() > range.prefix() && range.contains(start))
    }
}

/// The search for conflicts.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// The claim with which no route of another program conflicts, as long as none of those changes.
    unopposed: Option<Claim>,
}

impl Conflicts {
    /// Makes the next search read the routes of other programs again.
    pub(super) fn forget_routes(&mut self) {
        self.unopposed = None;
    }

    /// Describes what keeps parts of the ranges from the interface, which has the `routes`.
    pub(super) fn describe(
        &mut self,
        netlink: &mut Netlink,
        claim: &Claim,
        routes: &[Route],
    ) -> Result<Option<String>, LinkError> {
        if self.unopposed.as_ref() != Some(claim) {
            if let Some(conflict) = of_foreign_routes(netlink, claim)? {
                return Ok(Some(conflict));
            }
            self.unopposed = Some(claim.clone());
        }

        of_own_routes(netlink, claim, routes)
    }
}

fn of_foreign_routes(netlink: &mut Netlink, claim: &Claim) -> Result<Option<String>, LinkError> {
    // The kernel has a route for each IPv6 address of that device.
    let of_dns = netlink.find_link(dns_device::NAME)?.map(|link| link.index);
    let inside = netlink.routes_to(&|destination| claim.hidden_by(destination).is_some())?;
    let foreign =
        inside.iter().filter(|route| route.index != claim.index && Some(route.index) != of_dns);

    let overlaps = foreign.filter_map(|route| Some((route, claim.hidden_by(route.destination)?)));
    let overlaps: Vec<_> = overlaps.take(ROUTES_NAMED).collect();
    if !overlaps.is_empty() {
        let links = netlink.links()?;
        let text = |(route, range): &(&Route, IpNetwork)| {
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

    let hides_a_part = |part: &IpNetwork| claim.hidden_by(*part).is_some();
    if let Some(part) = netlink.rejected_destinations()?.into_iter().find(hides_a_part) {
        return Ok(Some(format!(
            "a blackhole, unreachable or prohibit route keeps this host from the pods or Services in {part}. \
             Remove it with `ip route del {part}`, and from the program that has added it"
        )));
    }

    Ok(None)
}

/// Describes a useless route of the interface, or a rule that keeps packets from its `routes`.
fn of_own_routes(
    netlink: &mut Netlink,
    claim: &Claim,
    routes: &[Route],
) -> Result<Option<String>, LinkError> {
    let Claim { gateways, ranges, shared, .. } = claim;
    let index = claim.index;

    let in_ranges = |address: IpAddr| ranges.iter().any(|range| range.contains(address));
    let via_pod = routes.iter().find_map(|route| {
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
            diverted.push(range.to_string());
        }
    }
    Ok((!diverted.is_empty()).then(|| {
        format!(
            "a policy routing rule or blackhole route diverts the traffic for {} away from Weft, so pods, Services or \
             NodePorts are unreachable. Check `ip rule` and `ip route`. Weft precedes the rules for other tables only if \
             their priority is above 0",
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
