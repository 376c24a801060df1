//! What the host's firewall has to do with containers and their published ports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::containers::PODMAN;
use conf::NodeConfig;
use conf::cluster::{ClusterState, PodView};
use ipam::{Allocation, HostPort, Ipam};
use kernel::host::docker_config::DockerConfig;
use kernel::host::iptables::UserRules;
use plan::inputs::membership::{is_dual_stack, is_internal};
use plan::inputs::ports::ProxiedPort;
use vswitch::service::Protocol;

use super::docker::{DockerState, endpoints};
use super::shortfalls::is_global_ipv6;
use crate::control::pods::device;

/// The label with the name that a container's network gives its bridge.
pub(crate) const BRIDGE_LABEL: &str = "weft.io/bridge";

/// Returns the ports that a bridge would not open in the firewall: podman's, and those that [`is_proxied`].
pub(in crate::control) fn proxied_ports(
    ipam: &Ipam,
    docker: &DockerState,
    rules: &UserRules,
) -> Vec<ProxiedPort> {
    let mut proxied = Vec::new();
    for held in ipam.iter().filter(|held| device::is_docker(held) || held.record.network == PODMAN)
    {
        if open_ports(held).next().is_none() {
            continue;
        }

        for is_ipv4 in held.addresses().map(|address| address.is_ipv4()) {
            let is_forwarded = !is_proxied(held, is_ipv4, docker, rules);
            if is_forwarded && device::is_docker(held) {
                continue;
            }

            let ports = open_ports(held)
                .filter(|port| port.host_ip.is_none_or(|ip| ip.is_ipv4() == is_ipv4));
            proxied.extend(ports.filter_map(|port| {
                let protocol = Protocol::from_number(port.protocol)?;
                Some(ProxiedPort { is_ipv4, protocol, number: port.host_port, is_forwarded })
            }));
        }
    }
    proxied
}

/// Whether a bridge would have no DNAT for the clients of a family: for IPv6 in a network without it, and wherever
/// Docker leaves the firewall alone.
fn is_proxied(held: &Allocation, is_ipv4: bool, docker: &DockerState, rules: &UserRules) -> bool {
    let is_spared = |config: DockerConfig| match is_ipv4 {
        true => config.spares_iptables,
        false => !config.has_ip6tables.unwrap_or(rules.has_docker_ipv6),
    };

    // A file that cannot be read is reported as a problem, and must not open any port.
    (!is_ipv4 && !is_dual_stack(held))
        || (device::is_docker(held) && docker.config().map_or(true, is_spared))
}

/// Returns the addresses of the containers whose networks are all internal.
pub(in crate::control) fn confined(ipam: &Ipam) -> BTreeSet<IpAddr> {
    let has_other_network = |own: &Allocation| {
        ipam.iter().any(|held| held.record.pod == own.record.pod && !is_internal(held))
    };

    let internal = ipam.iter().filter(|held| is_internal(held) && !has_other_network(held));
    internal.flat_map(Allocation::addresses).collect()
}

/// Returns the ports that other machines may be able to use.
fn open_ports(held: &Allocation) -> impl Iterator<Item = &HostPort> {
    let all = held.record.extras.host_ports.iter();
    all.filter(|port| port.host_ip.is_none_or(|ip| !ip.is_loopback()))
}

/// Reports that Docker's published ports are open although the operator's rules are meant to close them.
pub(super) fn problem(
    ipam: &Ipam,
    docker: &DockerState,
    rules: &UserRules,
    config: &NodeConfig,
    of_host: &BTreeSet<IpAddr>,
) -> Option<String> {
    let port = endpoints(ipam).flat_map(open_ports).next()?.host_port;

    let fault = rules
        .fault(&config.host.interface)
        .or_else(|| open_to_ipv6(ipam, docker, rules, of_host))
        .or_else(|| docker.config().err())?;
    Some(format!("the firewall may not protect published ports such as {port}: {fault}"))
}

fn open_to_ipv6(
    ipam: &Ipam,
    docker: &DockerState,
    rules: &UserRules,
    of_host: &BTreeSet<IpAddr>,
) -> Option<String> {
    let is_left_to_input =
        |held: &&Allocation| rules.closes_ipv6_ports && is_proxied(held, false, docker, rules);
    let of_ipv6 = endpoints(ipam).filter(|held| held.v6.is_some() && !is_left_to_input(held));
    let mut ports = of_ipv6.flat_map(open_ports);
    let is_open =
        ports.any(|port| port.host_ip.is_none()) && of_host.iter().any(|ip| is_global_ipv6(*ip));

    (is_open && rules.restricts_only_ipv4()).then(|| {
        "DOCKER-USER restricts only IPv4 clients. Repeat its rules with `ip6tables`, or publish \
         the ports on 0.0.0.0"
            .to_owned()
    })
}

/// Reports a rule that closes a published port to another host but not to its containers, unless the
/// port's container has a policy.
pub(super) fn missed_containers(
    ipam: &Ipam,
    rules: &UserRules,
    state: &ClusterState,
    of_host: &BTreeSet<IpAddr>,
) -> Option<String> {
    if !rules.names_published_ports() {
        return None;
    }

    let hosts = BTreeSet::from_iter(state.pods().filter_map(|pod| pod.node.as_deref()));
    let clients = hosts.into_iter().filter_map(|name| state.node_addresses(name).first());
    let clients = Vec::from_iter(clients.filter(|client| !of_host.contains(client)));

    endpoints(ipam).find_map(|held| {
        let rule = open_ports(held).find_map(|port| {
            clients.iter().find_map(|client| rules.closing(port.host_port, **client))
        })?;
        let pod = state.pods().find(|pod| held.addresses().any(|ip| pod.addresses.contains(&ip)))?;

        (!has_ingress_policy(state, pod)).then(|| {
            format!(
                "the firewall rule `{rule}` does not stop the containers of other hosts, which arrive \
                 through the tunnel. Give {} a NetworkPolicy for ingress",
                pod.id
            )
        })
    })
}

fn has_ingress_policy(state: &ClusterState, pod: &PodView) -> bool {
    state.network_policies().any(|policy| {
        policy.ingress.is_some()
            && policy.id.namespace == pod.id.namespace
            && policy.pods.selects(&pod.labels)
    })
}

/// Reports banned clients that reach a published port.
pub(super) fn missed_ban(rules: &UserRules) -> Option<String> {
    let set = rules.missed_set.as_ref()?;
    Some(format!(
        "the clients in the ipset {set} reach published ports, because only `INPUT` drops them. Add \
         that rule to `FORWARD` too"
    ))
}

/// Reports a rule that is meant for a published port, but sees only the container's.
pub(super) fn missed_port(ipam: &Ipam, rules: &UserRules, interface: &str) -> Option<String> {
    let mut ports = endpoints(ipam).flat_map(open_ports);
    let rule = ports.find_map(|it| rules.missing(interface, it.host_port, it.container_port))?;

    Some(format!(
        "the firewall rule `{rule}` sees the container's port instead of the published one. Use \
         `-m conntrack --ctorigdstport` in it"
    ))
}

/// Reports a NAT rule that leads to a published port. The kernel translates a connection only once.
pub(super) fn missed_redirect(
    ipam: &Ipam,
    rules: &UserRules,
    of_host: &BTreeSet<IpAddr>,
) -> Option<String> {
    let is_published = |port| ipam.iter().flat_map(open_ports).any(|it| it.host_port == port);
    let mut to_host =
        rules.redirects.iter().filter(|it| it.address.is_none_or(|to| of_host.contains(&to)));
    let redirect = to_host.find(|it| is_published(it.port))?;

    Some(format!(
        "the rule `{}` cannot lead to the published port {}. Publish the rule's own port too, and remove it",
        redirect.rule, redirect.port
    ))
}

/// Reports a rule for the name that a running container's network would have as a bridge.
pub(super) fn missed_bridge(ipam: &Ipam, rules: &UserRules) -> Option<String> {
    let mut names = ipam.iter().filter_map(|held| held.record.labels.get(BRIDGE_LABEL));
    names.find_map(|name| missed_rule(name, rules))
}

/// Describes a rule that would restrict a bridge with this `name`.
pub(in crate::control) fn missed_rule(name: &str, rules: &UserRules) -> Option<String> {
    let rule = rules.by_interface.get(name)?;
    Some(format!(
        "the firewall rule `{rule}` does not apply to a Weft network, because there is no bridge {name}. \
         Match the network's `subnet` instead, or use a NetworkPolicy"
    ))
}
