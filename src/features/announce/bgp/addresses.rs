//! The choice of a session's source address and next hops among the host's addresses.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use cni::link::{Address, Netlink, Sysctl, effective_sysctl};
use conf::BgpRouter;
use conf::cluster::names::reachable_address;
use ipnetwork::IpNetwork;
use overlay::underlay::source_towards;

use super::messages::VIA_IPV6;

/// The index of the loopback device, which often holds a routed host's address.
const LOOPBACK: u32 = 1;

fn usable_addresses() -> Result<Vec<Address>> {
    let mut all = Netlink::open()?.addresses(None)?;
    all.retain(|held| !held.is_tentative);
    Ok(all)
}

/// Returns the router's socket address, with the index of its interface if it names one.
pub(super) fn destination(router: &BgpRouter) -> Result<SocketAddr> {
    let mut address = router.address;
    if let (SocketAddr::V6(v6), Some(name)) = (&mut address, router.interface()) {
        v6.set_scope_id(Netlink::open()?.link(name)?.index);
    }
    Ok(address)
}

/// Returns the source addresses to try in turn. The routing table's choice comes first. The router
/// may instead know the node by another address of that interface, or of the loopback device, which is
/// in its subnet or for which `is_candidate` holds.
pub(super) fn sources(
    router: &BgpRouter,
    is_candidate: impl Fn(IpAddr) -> bool,
) -> Result<Vec<IpAddr>> {
    let all = usable_addresses()?;
    if let Some(range) = router.source {
        let mut found = Vec::from_iter(
            all.iter().map(|held| held.address).filter(|address| range.contains(address.ip())),
        );
        ensure!(!found.is_empty(), "this node has no address in {range}");
        found.sort_by_key(|address| *address == IpNetwork::from(address.ip()));
        return Ok(found.iter().map(IpNetwork::ip).collect());
    }
    let routed = source_towards(destination(router)?).context("cannot reach it")?;
    let index = all.iter().find(|held| held.address.ip() == routed).map(|held| held.index);
    let nearby = all.iter().filter(|held| Some(held.index) == index || held.index == LOOPBACK);
    let nearby = nearby.filter(|held| {
        is_candidate(held.address.ip()) || held.address.contains(router.address.ip())
    });
    let others = nearby
        .map(|held| held.address.ip())
        .filter(|ip| *ip != routed && ip.is_ipv4() == routed.is_ipv4() && is_global(*ip));
    // A link-local router expects a link-local peer.
    let others = others.filter(|_| router.interface().is_none());
    let stable = stable_source(&all, routed, router.address.ip());
    let others = others.filter(|ip| Some(*ip) != stable);
    Ok(stable.into_iter().chain([routed]).chain(others).collect())
}

/// Returns an address in the router's subnet to use instead of `routed`, if that has no subnet. It
/// is then often a virtual one, which IPv6 prefers for being newer.
fn stable_source(all: &[Address], routed: IpAddr, router: IpAddr) -> Option<IpAddr> {
    let index = all.iter().find(|held| held.address == IpNetwork::from(routed))?.index;
    let found = all.iter().find(|held| held.index == index && held.address.contains(router));
    Some(found?.address.ip()).filter(|_| index != LOOPBACK)
}

/// Returns the next hop of each family for a session from `local`. Those in `current` stay while
/// they are as good as any other.
pub(super) fn next_hops(local: SocketAddr, current: &[IpAddr]) -> Result<Vec<IpAddr>> {
    let (mut netlink, all) = (Netlink::open()?, usable_addresses()?);
    let mut doubtful = netlink.expiring_addresses()?;
    // A link may have IPv6 prefixes that the router lacks. That of a gateway is the best guess.
    if local.is_ipv4() && current.is_empty() {
        let gateways = Vec::from_iter(netlink.routes()?.iter().filter_map(|route| route.gateway));
        let is_routed = |held: &Address| {
            is_global(held.address.ip())
                && gateways.iter().any(|gateway| held.address.contains(*gateway))
        };
        let ipv6 = || all.iter().filter(|held| held.address.is_ipv6());
        let is_second = |held: &&Address| {
            !is_routed(held) && ipv6().any(|other| other.index == held.index && is_routed(other))
        };
        doubtful.extend(ipv6().filter(is_second).map(|held| held.address.ip()));
    }
    Ok(choose_next_hops(&all, &doubtful, local, current))
}

/// Describes a setting of the interface towards `router` that drops the packets of its clients.
pub(super) fn interface_problem(router: IpAddr, interface: Option<&str>) -> Result<Option<String>> {
    let mut netlink = Netlink::open()?;
    let index = match interface {
        Some(name) => Some(netlink.link(name)?.index),
        None => netlink.egress_index(router)?,
    };
    // This documentation address stands for a remote client. Nothing is sent.
    let replies = netlink.egress_index([192, 0, 2, 255].into())?;
    let link = netlink.links()?.into_iter().find(|link| Some(link.index) == index);
    let Some(name) = link.map(|link| link.name) else { return Ok(None) };
    let (why, remedy) = if (Sysctl::Ipv4 { ifname: &name, key: "forwarding" }).get().as_deref()
        == Some("0")
    {
        ("it does not forward", "forwarding=1")
    } else if replies.is_some() && replies != index && effective_sysctl(&name, "rp_filter") == 1 {
        ("the default route uses another interface", "rp_filter=2")
    } else {
        return Ok(None);
    };
    Ok(Some(format!(
        "{name} drops the packets of clients behind the BGP router {router}, because {why}: run \
         `sysctl net/ipv4/conf/{name}/{remedy}`"
    )))
}

fn choose_next_hops(
    all: &[Address],
    doubtful: &[IpAddr],
    local: SocketAddr,
    current: &[IpAddr],
) -> Vec<IpAddr> {
    let (own, scope) = match local {
        SocketAddr::V4(_) => (local.ip(), 0),
        SocketAddr::V6(v6) => (local.ip(), v6.scope_id()),
    };
    let index = all.iter().find(|held| held.address.ip() == own).map(|held| held.index);
    let index = Some(scope).filter(|scope| *scope != 0).or(index);
    let best = |is_ipv4: bool| {
        let beside = all.iter().filter(|held| Some(held.index) == index).map(|held| held.address);
        // An address without a subnet is often a virtual one that moves between hosts.
        let rank = |address: &IpNetwork| {
            (
                *address == IpNetwork::from(address.ip()),
                doubtful.contains(&address.ip()),
                !current.contains(&address.ip()),
            )
        };
        let usable =
            beside.filter(|address| address.is_ipv4() == is_ipv4 && is_global(address.ip()));
        usable.min_by_key(rank).map(|address| address.ip())
    };
    let same_family = if own.is_ipv4() || (scope == 0 && !doubtful.contains(&own)) {
        own
    } else {
        best(false).unwrap_or(own)
    };
    let other_family = best(!own.is_ipv4()).or_else(|| own.is_ipv6().then_some(VIA_IPV6));
    [same_family].into_iter().chain(other_family).collect()
}

fn is_global(address: IpAddr) -> bool {
    reachable_address(&address.to_string()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(addresses: &[&str], local: &str, current: &[&str]) -> Vec<String> {
        let held =
            |text: &&str| Address { index: 2, address: text.parse().unwrap(), is_tentative: false };
        let current = Vec::from_iter(current.iter().map(|text| text.parse().unwrap()));
        let all = Vec::from_iter(addresses.iter().map(held));
        choose_next_hops(&all, &[], local.parse().unwrap(), &current)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn a_virtual_address_is_not_the_first_source() {
        let held =
            |text: &str| Address { index: 2, address: text.parse().unwrap(), is_tentative: false };
        let all = ["fd00::100/128", "fd01::1/64", "fd00::1/64"].map(held);
        let [floating, _, own] = [0, 1, 2].map(|ix| all[ix].address.ip());
        let router = "fd00::254".parse().unwrap();
        assert_eq!(stable_source(&all, floating, router), Some(own));
        assert_eq!(stable_source(&all, own, router), None);
    }

    #[test]
    fn next_hops_are_the_interfaces_stable_addresses() {
        let all = ["10.0.0.1/24", "fe80::1/64", "fd00::100/128", "fd00::2/64", "fd00::1/64"];
        assert_eq!(choose(&all[..2], "10.0.0.1:1", &[]), ["10.0.0.1"]);
        assert_eq!(choose(&all, "10.0.0.1:1", &["fd00::100"]), ["10.0.0.1", "fd00::2"]);
        assert_eq!(choose(&all, "10.0.0.1:1", &["fd00::1"]), ["10.0.0.1", "fd00::1"]);
        assert_eq!(choose(&all, "[fe80::1%2]:1", &[]), ["fd00::2", "10.0.0.1"]);
        assert_eq!(choose(&all[..2], "[fe80::1%2]:1", &[]), ["fe80::1", "10.0.0.1"]);
    }
}
