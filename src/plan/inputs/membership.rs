//! The labels of a container with all its interfaces, besides those of [`objects::membership`]. No I/O.
//!
//! They travel with the pod, so every node derives the same DNS names and isolation from them.
//!
//! | label | value |
//! | --- | --- |
//! | `port.weft.io/PROTOCOL-FIRST-LAST` | these container ports are published: empty, `site`, or the only host whose containers may use them |
//! | `weft.io/host` | a digest that the containers of one host share |
//! | `weft.io/isolation` | a digest of the networks and ports |

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use aws_lc_rs::digest::{SHA256, digest};
use conf::cluster::{Labels, names};
use ipam::Allocation;
use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use objects::membership::{DUAL_STACK, INTERNAL, address_labels, is_membership_label};
pub use objects::membership::{
    IPV6_DISABLED, Membership, NETWORK, OWN_DNS, added, own_server_labels, own_servers, set_added,
    spared, spared_labels,
};
use overlay::alias::is_private;

/// The network that `weft containers setup` creates by default.
pub const DEFAULT_NETWORK: &str = "weft";

/// The label that all containers with the same isolation share.
pub const ISOLATION: &str = "weft.io/isolation";
/// How the names of the policies that isolate networks begin. No declared object can have such a name.
pub(crate) const ISOLATION_PREFIX: &str = "networks:";
/// Only for policies: the network of the address that a connection goes to.
pub(crate) const ADDRESS_IN: &str = "weft.io/address-in";
/// Only for policies: marks the addresses that a container's Services use.
pub(crate) const SERVES: &str = "weft.io/address-serves";
pub(crate) const HOST: &str = "weft.io/host";
const PORT: &str = "port.weft.io/";
/// The value of such a label if the ports are on a private address, which other sites cannot reach.
pub(crate) const FOR_SITE: &str = "site";
/// Only in the node's own records: the order in which a container got its interfaces.
pub const RANK: &str = "weft.io/interface";
/// Likewise: how many of an interface's last [`Membership::fixed`] addresses Weft has chosen.
pub const CHOSEN: &str = "weft.io/chosen-addresses";
/// Likewise: marks an interface that has lost such an address.
pub const MOVED: &str = "weft.io/moved";
/// Likewise: marks a podman container whose `--dns` is not known yet.
pub const UNINSPECTED: &str = "weft.io/uninspected";
/// Likewise: marks an interface that has an IPv6 address although its network does not enable IPv6.
pub const IPV4_ONLY: &str = "weft.io/ipv4-only";
/// Likewise: marks a Docker container without IPv6 whose ports on `127.0.0.1` are also published on `::1`.
pub const ON_IPV6_LOOPBACK: &str = "weft.io/on-ipv6-loopback";
/// Likewise: the beginning of the ID of an interface's Docker network.
pub const DOCKER_NETWORK: &str = "weft.io/docker-network";

/// A runtime's driver adds this to the subnets of a network that the user has defined like a bridge. Those
/// of `weft containers setup` lack it, because they have all of the cluster's families.
pub const LIKE_BRIDGE: IpNetwork = IpNetwork::V4(
    Ipv4Network::new_checked(Ipv4Addr::UNSPECIFIED, 0).expect("it is a prefix length"),
);

/// It also adds this if such a network enables IPv6.
pub const WITH_IPV6: IpNetwork = IpNetwork::V6(
    Ipv6Network::new_checked(Ipv6Addr::UNSPECIFIED, 0).expect("it is a prefix length"),
);

/// The labels that stay in the node's own records.
const PRIVATE: [&str; 7] =
    [CHOSEN, DOCKER_NETWORK, IPV4_ONLY, MOVED, ON_IPV6_LOOPBACK, RANK, UNINSPECTED];

/// Returns the labels that policies see at each address of a container with several networks.
/// Services use the first of its `addresses` in each family.
pub(crate) fn labels_by_address(labels: &Labels, addresses: &[IpAddr]) -> Vec<(IpAddr, Labels)> {
    let mut all = Vec::new();
    for membership in Membership::all(labels) {
        for address in membership.addresses {
            let first = addresses.iter().find(|first| first.is_ipv4() == address.is_ipv4());
            let mut pairs = labels.pairs().to_vec();
            pairs.push((ADDRESS_IN.into(), membership.network.as_str().into()));
            pairs.extend((first == Some(&address)).then(|| (SERVES.into(), "".into())));
            all.push((address, pairs.into_iter().collect()));
        }
    }
    all
}

/// Returns a declared subnet for [`Membership::subnets`]. Its host bits name an unusual gateway.
pub fn declared_subnet(subnet: &str, gateway: Option<&str>) -> Option<IpNetwork> {
    let subnet: IpNetwork = subnet.parse().ok()?;
    let plain = IpNetwork::new(subnet.network(), subnet.prefix()).ok()?;

    let gateway = gateway.and_then(|text| text.parse().ok());
    match gateway.filter(|ip| plain.contains(*ip) && gateway_of(&plain) != Some(*ip)) {
        Some(gateway) => IpNetwork::new(gateway, plain.prefix()).ok(),
        None => Some(plain),
    }
}

/// Returns a network's subnets without the ranges that follow them in [`Membership::subnets`].
pub fn subnets_of(own: &Membership) -> impl Iterator<Item = &IpNetwork> {
    let is_range = |ix: usize| own.subnets[..ix].iter().any(|it| it.contains(own.subnets[ix].ip()));
    own.subnets.iter().enumerate().filter(move |(ix, _)| !is_range(*ix)).map(|(_, subnet)| subnet)
}

/// Returns the part of a subnet that is for the containers without a fixed address: its `ip_range`.
pub(crate) fn range_of(own: &Membership, subnet: &IpNetwork) -> IpNetwork {
    let mut inside = own.subnets.iter().filter(|range| subnet.contains(range.ip()));
    *inside.next_back().unwrap_or(subnet)
}

/// Returns the host's address in such a subnet. As on a bridge, the default is the first.
pub fn gateway_of(subnet: &IpNetwork) -> Option<IpAddr> {
    if subnet.ip() == subnet.network() { subnet.iter().nth(1) } else { Some(subnet.ip()) }
}

/// Returns an interface's place in its network.
pub fn of_interface(interface: &Allocation) -> Option<Membership> {
    network_of(interface)?;
    Membership::all(&Labels::from_iter(interface.record.labels.clone())).pop()
}

/// Returns the addresses that a program in the container has added to an interface.
pub fn added_to(interface: &Allocation) -> Vec<IpAddr> {
    let Some(network) = network_of(interface) else { return Vec::new() };
    added(&Labels::from_iter(interface.record.labels.clone()), network)
}

/// Returns the name of an interface's network, as it is used in labels.
pub fn network_of(interface: &Allocation) -> Option<&str> {
    interface.record.labels.keys().find_map(|key| key.strip_prefix(NETWORK))
}

/// Whether only Weft may set this label. An image must not be able to join a network.
pub fn is_reserved(key: &str) -> bool {
    [ADDRESS_IN, HOST, ISOLATION, SERVES].contains(&key)
        || PRIVATE.contains(&key)
        || is_membership_label(key)
        || key.starts_with(PORT)
}

/// Whether the network of this interface has no external access.
pub fn is_internal(interface: &Allocation) -> bool {
    interface.record.labels.iter().any(|(key, kind)| key.starts_with(NETWORK) && kind == INTERNAL)
}

/// Whether the network of this interface enables IPv6.
pub fn is_dual_stack(interface: &Allocation) -> bool {
    interface.record.labels.keys().any(|key| key.starts_with(DUAL_STACK))
}

/// Returns the label for the families of a network in a cluster with these pod `ranges`.
pub fn family_label(own: &Membership, ranges: &[IpNetwork]) -> Option<String> {
    if own.subnets.iter().any(IpNetwork::is_ipv6) {
        return Some(format!("{DUAL_STACK}{}", own.network));
    }

    let has_both = ranges.iter().any(IpNetwork::is_ipv4) && ranges.iter().any(IpNetwork::is_ipv6);
    (has_both && own.subnets.contains(&LIKE_BRIDGE)).then(|| IPV4_ONLY.to_owned())
}

/// Returns an interface's [`RANK`]. The first has a container's Services.
pub fn rank(interface: &Allocation) -> u32 {
    interface.record.labels.get(RANK).and_then(|rank| rank.parse().ok()).unwrap_or(0)
}

/// Returns the label of an interface that follows the `earlier` ones, if there are any.
pub fn rank_after<'a>(earlier: impl Iterator<Item = &'a Allocation>) -> Option<(String, String)> {
    Some((RANK.to_owned(), earlier.map(rank).max()?.saturating_add(1).to_string()))
}

/// Returns the labels of a container with these interfaces. Other hosts reach its host only at the
/// `reachable` addresses, so a port on any other, such as that of Docker's bridge, is closed to them.
pub fn merged_labels(
    interfaces: &[&Allocation],
    reachable: &BTreeSet<IpAddr>,
) -> BTreeMap<String, String> {
    let mut labels =
        BTreeMap::from_iter(interfaces.iter().flat_map(|held| held.record.labels.clone()));
    labels.retain(|key, _| !PRIVATE.contains(&key.as_str()));
    if !labels.keys().any(|key| key.starts_with(NETWORK)) {
        return labels;
    }
    if interfaces.len() > 1 {
        for interface in interfaces {
            let Some(network) = network_of(interface) else { continue };
            labels.extend(address_labels(network, interface.addresses()));
        }
    }

    let host =
        interfaces.first().map(|held| short_digest(&held.record.boot_id)).unwrap_or_default();
    let is_forwarded = |ip: Option<IpAddr>| ip.is_none_or(|ip| !ip.is_loopback());
    let is_shared =
        |ip: Option<IpAddr>| ip.is_none_or(|ip| ip.is_unspecified() || reachable.contains(&ip));
    let is_in_lan = |ip: Option<IpAddr>| ip.is_some_and(is_private);
    labels.extend(port_labels(interfaces, |ip| is_forwarded(ip) && !is_shared(ip), &host));
    labels.extend(port_labels(interfaces, |ip| is_shared(ip) && is_in_lan(ip), FOR_SITE));
    labels.extend(port_labels(interfaces, |ip| is_shared(ip) && !is_in_lan(ip), ""));
    labels.insert(HOST.to_owned(), host);

    let isolating =
        labels.iter().filter(|(key, _)| key.starts_with(NETWORK) || key.starts_with(PORT));
    let text = String::from_iter(isolating.map(|(key, value)| format!("{key}={value},")));
    labels.insert(ISOLATION.to_owned(), short_digest(&text));
    labels
}

/// Returns the labels with `value` for the ports whose host address `is_wanted`.
fn port_labels(
    interfaces: &[&Allocation],
    is_wanted: impl Fn(Option<IpAddr>) -> bool,
    value: &str,
) -> Vec<(String, String)> {
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    struct Port {
        protocol: u8,
        number: u16,
    }

    let all = interfaces.iter().flat_map(|held| &held.record.extras.host_ports);
    let wanted = all.filter(|port| is_wanted(port.host_ip));
    let ports = wanted.map(|port| Port { protocol: port.protocol, number: port.container_port });
    let ports = Vec::from_iter(BTreeSet::from_iter(ports));

    let runs =
        ports.chunk_by(|one, next| one.protocol == next.protocol && next.number - one.number == 1);
    let label = |run: &[Port]| {
        let Port { protocol, number: first } = run[0];
        let last = run[run.len() - 1].number;
        (format!("{PORT}{protocol}-{first}-{last}"), value.to_owned())
    };
    runs.map(label).collect()
}

/// Returns the container ports in a pod's labels that are published for `host`, which may also be [`FOR_SITE`]
/// or empty for all, with their IP protocol numbers.
pub(crate) fn published_ports(
    labels: &Labels,
    host: &str,
) -> impl Iterator<Item = (u8, RangeInclusive<u16>)> {
    labels.iter().filter(move |(_, value)| &***value == host).filter_map(|(key, _)| {
        let (protocol, ports) = key.strip_prefix(PORT)?.split_once('-')?;
        let (first, last) = ports.split_once('-')?;
        let ports = first.parse().ok()?..=last.parse().ok()?;
        (!ports.is_empty()).then_some((protocol.parse().ok()?, ports))
    })
}

pub(crate) fn short_digest(text: &str) -> String {
    format!("{:016x}", hash(text))
}

pub(crate) fn hash(text: &str) -> u64 {
    let hash = digest(&SHA256, text.as_bytes());
    hash.as_ref()[..8].iter().fold(0, |all, byte| all << 8 | u64::from(*byte))
}

/// Returns a network's name as it is used in label keys. Different networks stay different.
pub fn label_name(network: &str) -> String {
    if !network.is_empty() && names::label_value(network).is_ok() {
        return network.to_owned();
    }
    let readable = String::from_iter(network.chars().filter(char::is_ascii_alphanumeric).take(40));
    readable + &short_digest(network)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_network_name_gives_valid_and_distinct_labels() {
        let long = "x".repeat(70);
        let networks = ["a b", "a/b", "ab", "ab_", "", &long, &long[1..]];
        let all = networks.map(|network| {
            Membership { network: label_name(network), ..Membership::default() }.labels("c")
        });
        for (key, value) in all.iter().flatten() {
            assert_eq!(overlay::pods::label_fault(key, value), None);
        }
        assert_eq!(BTreeSet::from(all).len(), networks.len());
    }

    #[test]
    fn a_subnet_has_its_declared_gateway_or_the_first_address() {
        for (declared, expected) in [
            (None, "172.22.1.1"),
            (Some("172.22.1.0"), "172.22.1.1"),
            (Some("192.0.2.1"), "172.22.1.1"),
            (Some("172.22.1.254"), "172.22.1.254"),
        ] {
            let subnet = declared_subnet("172.22.1.0/24", declared).unwrap();
            assert_eq!(gateway_of(&subnet), expected.parse().ok());
        }
    }
}
