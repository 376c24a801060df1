//! What a container would have on a bridge, but lacks here.

use std::collections::BTreeSet;
use std::net::IpAddr;

use conf::cluster::names;
use ipam::Allocation;
use ipnetwork::IpNetwork;
use plan::inputs::membership::{self, Membership};

use crate::control::pods::{LocalPods, device};

/// The label that records a shortfall, which the other labels no longer show.
pub(super) const LABEL: &str = "weft.io/lacks";
const IPV6: &str = "ipv6";
const NAME: &str = "name";

const ADD_RANGE: &str = "Add an IPv6 range to `ranges` under [lease] on all hosts";

/// Returns the value of [`LABEL`] for a container in a cluster with these pod `ranges`.
pub(super) fn of(own: &Membership, ranges: &[IpNetwork]) -> Option<&'static str> {
    let has_ipv6 = |all: &[IpNetwork]| all.iter().any(IpNetwork::is_ipv6);
    if has_ipv6(&own.subnets) && !has_ipv6(ranges) {
        return Some(IPV6);
    }
    let is_lost = |alias: &String| {
        names::label_value(alias).is_err() && names::label_value(&format!("x{alias}x")).is_err()
    };
    own.aliases.iter().any(is_lost).then_some(NAME)
}

/// Describes the first shortfall of a local container.
pub(super) fn problem(pods: &LocalPods, of_host: &BTreeSet<IpAddr>) -> Option<String> {
    let of_container = |held| {
        recorded(held).or_else(|| link_local(pods, held)).or_else(|| ipv6_port(pods, held, of_host))
    };
    pods.ipam().iter().find_map(of_container)
}

fn recorded(held: &Allocation) -> Option<String> {
    let kind = held.record.labels.get(LABEL)?;
    let name = &held.record.pod.as_ref()?.name;
    let network = membership::network_of(held)?;
    Some(if kind == IPV6 {
        format!(
            "the container {name} has only IPv4, although its network {network} enables IPv6. \
             {ADD_RANGE}, or remove `enable_ipv6`"
        )
    } else {
        format!(
            "other hosts cannot resolve one of the names of the container {name}. Use at most 63 \
             letters, digits, `-`, `_` and `.`"
        )
    })
}

/// Docker does not tell a driver about such an address, so it cannot be refused.
fn link_local(pods: &LocalPods, held: &Allocation) -> Option<String> {
    let address = pods.link_local_address(&held.attachment)?;
    let name = &held.record.pod.as_ref()?.name;
    let network = membership::network_of(held)?;
    Some(format!(
        "no other container reaches the link-local address {address} of the container {name}. Give \
         the network {network} a `subnet` that contains it, and use it as a fixed address"
    ))
}

/// Docker serves such a port through a proxy, which would hide the client from policies and firewalls.
fn ipv6_port(pods: &LocalPods, held: &Allocation, of_host: &BTreeSet<IpAddr>) -> Option<String> {
    let port;
    let cause;
    if held.v6.is_none() && device::is_docker(held) {
        port = *held.record.extras.host_ports.iter().find(|port| port.host_ip.is_none())?;
        cause = format!("its container has only IPv4. {ADD_RANGE}");
    } else {
        port = pods.ipv4_only_port(&held.attachment)?;
        cause =
            "its server listens only on IPv4. Make it listen on [::] and remove any `disable_ipv6`"
                .to_owned();
    }

    let global = of_host.iter().copied().find(|address| is_global_ipv6(*address));
    let address = port.host_ip.filter(|own| !own.is_unspecified()).or(global)?;
    Some(format!(
        "the published port {0} is closed at this host's address {address}, because {cause}, or \
         publish it as 0.0.0.0:{0}:{1}",
        port.host_port, port.container_port
    ))
}

/// Whether `address` is in 2000::/3 (RFC 3587).
pub(super) fn is_global_ipv6(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.segments()[0] >> 13 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_family_and_an_overlong_name_are_shortfalls() {
        let ranges = ["10.244.0.0/16".parse().unwrap(), "fd00::/56".parse().unwrap()];
        let dual =
            Membership { subnets: vec!["fd01::/64".parse().unwrap()], ..Membership::default() };
        assert_eq!(of(&dual, &ranges[..1]), Some(IPV6));
        assert_eq!(of(&dual, &ranges), None);

        let named = |len| Membership { aliases: vec!["a".repeat(len)], ..Membership::default() };
        assert_eq!(of(&named(63), &ranges), None);
        assert_eq!(of(&named(64), &ranges), Some(NAME));
    }
}
