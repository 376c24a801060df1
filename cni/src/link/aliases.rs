//! The addresses that a container has in the subnets of its network, besides its pod addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::pod::own_routes;
use super::routes::default_destination;
use super::rules::{Matched, OWN};
use super::{ExistingInterface, LinkError, Netlink, Route};

/// Maximum number of the addresses that programs have added to an interface and that are routed.
pub const ADDED_MAX: usize = 16;

/// Gives an interface `aliases` in place of its former ones in `prefixes`, and makes each the source for
/// its subnet and for the default route. Returns the rules that they need.
pub(super) fn set(
    netlink: &mut Netlink,
    index: u32,
    gateways: &[IpAddr],
    aliases: &[IpAddr],
    prefixes: &[IpNetwork],
) -> Result<BTreeSet<Matched>, LinkError> {
    let table = OWN.saturating_add(index);
    let sources = netlink.routes_in(table)?.into_iter().filter_map(|route| route.source);
    let former = Vec::from_iter(sources.filter(|source| is_in(*source, prefixes)));
    for held in netlink.addresses(Some(index))? {
        if former.contains(&held.address.ip()) && !aliases.contains(&held.address.ip()) {
            // The kernel would delete the route with its source.
            set_default_source(netlink, index, gateways, Some(held.address.ip()), None)?;
            netlink.delete_address(index, held.address)?;
        }
    }

    for alias in aliases {
        let subnets = prefixes.iter().filter(|prefix| prefix.contains(*alias));
        let subnet = subnets.min_by_key(|prefix| prefix.prefix()).copied();
        let subnet = subnet.unwrap_or_else(|| IpNetwork::from(*alias));

        // Servers such as dnsmasq take the prefix for their neighborhood.
        let address = IpNetwork::new(*alias, subnet.prefix()).unwrap_or(subnet);
        netlink.add_address(index, address)?;
        set_default_source(netlink, index, gateways, None, Some(*alias))?;

        if let Some(gateway) = gateways.iter().find(|own| own.is_ipv4() == alias.is_ipv4()) {
            let [_, default] = own_routes(*gateway, index);
            let route = Route { destination: subnet, source: Some(*alias), ..default };
            netlink.set_route_in(table, &route)?;
        }
    }

    // A program such as keepalived may have added further ones.
    let held = netlink.addresses(Some(index))?.into_iter().map(|held| held.address.ip());
    let added = held.filter(|address| is_in(*address, prefixes) && !aliases.contains(address));
    let routed = Vec::from_iter(added.take(ADDED_MAX).chain(aliases.iter().copied()));

    // An alias is routed like the pod address. A rule of its own would lead past the container's VPN gateway.
    let mut wanted = BTreeSet::new();
    for rule in netlink.rules()?.into_iter().filter(|rule| rule.table == table) {
        if !has_source_in(&rule.matched, prefixes) {
            wanted.extend(routed.iter().filter_map(|alias| with_source(&rule.matched, *alias)));
        }
    }
    Ok(wanted)
}

impl ExistingInterface {
    /// Lists the IPv4 `pod_address` last, because many programs take the first address for their own.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn list_aliases_first(
        &mut self,
        pod_address: IpAddr,
        gateway: IpAddr,
    ) -> Result<(), LinkError> {
        let mut listed = self.addresses()?;
        listed.retain(IpAddr::is_ipv4);

        // Configuring the interface again adds a copy without the peer.
        let copies = listed.iter().filter(|held| **held == pod_address).count();
        let is_first = listed.len() > 1 && listed[0] == pod_address;
        if !is_first && copies < 2 {
            return Ok(());
        }
        self.netlink.move_address_to_end(self.link.index, pod_address, gateway)
    }
}

/// Changes the source of the default routes through `gateways`, in the family of `old` or `new`.
fn set_default_source(
    netlink: &mut Netlink,
    index: u32,
    gateways: &[IpAddr],
    old: Option<IpAddr>,
    new: Option<IpAddr>,
) -> Result<(), LinkError> {
    let is_ipv4 = old.or(new).is_some_and(|address| address.is_ipv4());
    let mut defaults = netlink.routes()?;
    defaults.retain(|route| route.destination == default_destination(is_ipv4));

    for route in &defaults {
        let is_own = route.index == index && route.gateway.is_some_and(|it| gateways.contains(&it));
        // A replacement could hit another route of the same metric.
        let is_alone = defaults.iter().filter(|other| other.metric == route.metric).count() == 1;
        if is_own && is_alone && route.source == old {
            netlink.set_route(&Route { source: new, ..*route })?;
        }
    }
    Ok(())
}

/// Whether a rule is for the packets from an address in `prefixes`.
pub(super) fn has_source_in(matched: &Matched, prefixes: &[IpNetwork]) -> bool {
    matches!(matched, Matched::From(source) | Matched::Between(source, _) if is_in(*source, prefixes))
}

/// Returns the same rule for `alias`, if it has a source of that family.
fn with_source(matched: &Matched, alias: IpAddr) -> Option<Matched> {
    let is_alike = |source: &IpAddr| source.is_ipv4() == alias.is_ipv4();
    match matched {
        Matched::From(source) => is_alike(source).then_some(Matched::From(alias)),
        Matched::Between(source, range) => {
            is_alike(source).then_some(Matched::Between(alias, *range))
        }
        Matched::To(_) | Matched::Peer(_) | Matched::Prefix(_) | Matched::Interface { .. } => None,
    }
}

fn is_in(address: IpAddr, prefixes: &[IpNetwork]) -> bool {
    prefixes.iter().any(|prefix| prefix.contains(address))
}
