//! The networks to which the host is attached, and the addresses that mean nothing to other hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cni::link::{Link, LinkError, Netlink, effective_sysctl};
use ipnetwork::IpNetwork;
use overlay::config::overlaps;
use plan::inputs::host::{Subnet, Subnets};
use vswitch::mac::Mac;

/// How the names of the bridges of container runtimes and hypervisors start.
const PRIVATE_BRIDGES: [&str; 9] =
    ["docker", "podman", "nerdctl", "cni", "virbr", "lxcbr", "lxdbr", "incusbr", "mpqemubr"];

/// What the host accepts by `local` routes.
#[derive(Debug, Default)]
pub struct LocalRoutes {
    /// The single addresses, which need not be on any interface.
    pub addresses: BTreeSet<IpAddr>,
    /// The ranges, except the loopback range.
    pub ranges: BTreeSet<IpNetwork>,
}

/// Reads the routes that an address with a prefix on `lo` implies, or that a cloud's agent has added.
pub fn local_routes() -> Result<LocalRoutes, LinkError> {
    let mut all = LocalRoutes::default();
    for destination in Netlink::open()?.local_destinations()? {
        let address = destination.ip();
        if destination == IpNetwork::from(address) {
            all.addresses.insert(address);
        } else if !address.is_loopback() {
            all.ranges.insert(destination);
        }
    }
    Ok(all)
}

/// Returns those of the `subnets` that overlap a route through another interface than `interface`. Default
/// routes do not count, nor do the halves with which VPNs replace them.
pub fn routed_beside(
    interface: &str,
    subnets: &BTreeSet<IpNetwork>,
) -> Result<BTreeSet<IpNetwork>, LinkError> {
    if subnets.is_empty() {
        return Ok(BTreeSet::new());
    }

    let mut netlink = Netlink::open()?;
    let own = netlink.find_link(interface)?.map(|link| link.index);
    let mut routes = netlink.routes_to(&|destination| {
        destination.prefix() > 1 && subnets.iter().any(|subnet| overlaps(*subnet, destination))
    })?;
    routes.retain(|route| Some(route.index) != own);

    let is_routed = |subnet: &IpNetwork| routes.iter().any(|it| overlaps(it.destination, *subnet));
    Ok(subnets.iter().copied().filter(is_routed).collect())
}

/// An address that `was_public` stays so when its link goes down or loses the carrier, which may be brief.
/// The host has the `routed` addresses on no interface.
pub fn read(
    routed: &BTreeSet<IpAddr>,
    was_public: impl Fn(IpAddr) -> bool,
) -> Result<Subnets, LinkError> {
    let mut netlink = Netlink::open()?;
    let links = netlink.links()?;
    let mut all = Subnets::default();
    let mut hidden = Vec::from_iter(routed.iter().copied());
    let up = links.iter().filter(|link| link.is_up && link.has_carrier);
    all.up = up.map(|link| link.name.clone()).collect();
    let macs = links.iter().filter_map(|link| link.mac);
    all.virtual_macs =
        macs.filter(|mac| matches!(mac, [0, 0, 0x5e, 0, 1 | 2, _])).map(Mac).collect();
    for held in netlink.addresses(None)? {
        let address = held.address;
        if matches!(address.ip(), IpAddr::V6(v6) if v6.is_unicast_link_local()) {
            continue;
        }
        let Some(link) = links.iter().find(|link| link.index == held.index) else { continue };
        let is_connected = link.is_up && link.has_carrier;
        let is_unplugged = !is_connected && !was_public(address.ip());
        if held.is_tentative || is_private(link) || is_unplugged {
            all.private.insert(address.ip());
        } else if link.name == "lo" || link.kind == "dummy" {
            hidden.push(address.ip());
        } else if link.is_up && address != IpNetwork::from(address.ip()) {
            let mac = link.mac.map(Mac).filter(|mac| mac.is_unicast());
            all.shared.push(Subnet { interface: link.name.clone(), address, mac });
        }
    }
    // A backend of a load balancer with direct server return has its address, and hides it from ARP.
    all.private.extend(hidden.into_iter().filter(|address| {
        let mut around = all.shared.iter().filter(|subnet| subnet.address.contains(*address));
        // Neighbor discovery never answers for an address of another interface.
        around.any(|subnet| {
            address.is_ipv6() || effective_sysctl(&subnet.interface, "arp_ignore") > 0
        })
    }));
    Ok(all)
}

fn is_private(link: &Link) -> bool {
    is_runtime_bridge(link) || (link.kind == "bridge" && !link.has_carrier)
}

/// Whether a container runtime or a hypervisor has created `link`.
pub(super) fn is_runtime_bridge(link: &Link) -> bool {
    let is_dockers = super::new_bridges::is_named_by_docker(&link.name);
    let is_of_runtime =
        is_dockers || PRIVATE_BRIDGES.iter().any(|prefix| link.name.starts_with(prefix));
    link.kind == "bridge" && is_of_runtime
}
