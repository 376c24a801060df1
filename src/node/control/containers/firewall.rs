//! What the host's firewall has to do with the published ports of containers.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::containers::PODMAN;
use conf::Settings;
use ipam::{Allocation, HostPort, Ipam};
use kernel::host::iptables::UserRules;
use plan::inputs::membership::DUAL_STACK;
use plan::inputs::ports::ProxiedPort;
use vswitch::service::Protocol;

use super::docker::endpoints;
use super::docker_config::DockerConfig;
use super::shortfalls::is_global_ipv6;
use crate::control::pods::device;

/// Returns the ports that a bridge would not forward: those of IPv6 clients in a network without IPv6, and
/// all of Docker's if it leaves the firewall alone.
pub(in crate::control) fn proxied_ports(ipam: &Ipam) -> Vec<ProxiedPort> {
    // A file that cannot be read is reported as a problem, and must not open any port.
    let has_docker_ports = endpoints(ipam).any(|held| open_ports(held).next().is_some());
    let spares_iptables =
        has_docker_ports && DockerConfig::read().map_or(true, |docker| docker.spares_iptables);

    let mut proxied = Vec::new();
    for held in ipam.iter().filter(|held| device::is_docker(held) || held.record.network == PODMAN)
    {
        for is_ipv4 in held.addresses().map(|address| address.is_ipv4()) {
            let is_proxied = match is_ipv4 {
                true => spares_iptables && device::is_docker(held),
                false => !held.record.labels.contains_key(DUAL_STACK),
            };

            let ports = open_ports(held)
                .filter(|port| is_proxied && port.host_ip.is_none_or(|ip| ip.is_ipv4() == is_ipv4));
            proxied.extend(ports.filter_map(|port| {
                let protocol = Protocol::from_number(port.protocol)?;
                Some(ProxiedPort { is_ipv4, protocol, number: port.host_port })
            }));
        }
    }
    proxied
}

/// Returns the ports that other machines may be able to use.
fn open_ports(held: &Allocation) -> impl Iterator<Item = &HostPort> {
    let all = held.record.extras.host_ports.iter();
    all.filter(|port| port.host_ip.is_none_or(|ip| !ip.is_loopback()))
}

/// Reports that Docker's published ports are open although the operator's rules are meant to close them.
pub(super) fn problem(
    ipam: &Ipam,
    rules: &UserRules,
    config: &Settings,
    of_host: &BTreeSet<IpAddr>,
) -> Option<String> {
    let port = endpoints(ipam).flat_map(open_ports).next()?.host_port;

    let fault = rules
        .fault(&config.host.interface)
        .or_else(|| open_to_ipv6(ipam, rules, of_host))
        .or_else(|| DockerConfig::read().err().map(|why| format!("{why:#}")))?;
    Some(format!("the firewall may not protect published ports such as {port}: {fault}"))
}

fn open_to_ipv6(ipam: &Ipam, rules: &UserRules, of_host: &BTreeSet<IpAddr>) -> Option<String> {
    let is_left_to_input = |held: &&Allocation| {
        rules.closes_ipv6_ports && !held.record.labels.contains_key(DUAL_STACK)
    };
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
