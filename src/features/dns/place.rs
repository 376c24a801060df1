//! Selection of the DNS server's listen addresses. No I/O.
//!
//! Kubelets write one address into each pod's `resolv.conf`, and the `kube-system/kube-dns` Service
//! reserves that address. The Service's cluster IPs therefore take precedence, whether or not it
//! has endpoints. The configured address is used for a family that the Service lacks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use conf::DnsConfig;
use conf::cluster::{ClusterState, ObjectName};

/// Namespace and name of the Service that reserves the cluster DNS address.
pub const SERVICE: (&str, &str) = ("kube-system", "kube-dns");

/// Returns the listen addresses: at most one per family, IPv4 first. Empty if DNS is disabled.
pub fn addresses(config: &DnsConfig, state: &ClusterState) -> Vec<IpAddr> {
    match config.enabled {
        true => chosen(&of_service(state), &config.addresses),
        false => Vec::new(),
    }
}

/// Returns the DNS Service's cluster IPs. Empty if the Service is missing or rejected.
pub fn of_service(state: &ClusterState) -> Vec<IpAddr> {
    let (namespace, name) = SERVICE;
    let view = state.service(namespace, name).filter(|view| view.refused.is_none());
    view.map(|view| view.cluster_ips.to_vec()).unwrap_or_default()
}

/// Whether `services` includes the DNS Service.
pub fn is_in(services: &BTreeSet<ObjectName>) -> bool {
    let (namespace, name) = SERVICE;
    services.contains(&ObjectName::new(namespace, name))
}

/// Whether `id` is the DNS Service, which only reserves the address and needs no endpoints.
pub fn keeps(id: &ObjectName) -> bool {
    (&*id.namespace, &*id.name) == SERVICE
}

/// Picks the Service's address for each family, falling back to the configured one.
pub fn chosen(service: &[IpAddr], configured: &[IpAddr]) -> Vec<IpAddr> {
    let of_family = |is_ipv4: bool| {
        service.iter().chain(configured).copied().find(|address| address.is_ipv4() == is_ipv4)
    };
    [true, false].into_iter().filter_map(of_family).collect()
}

#[cfg(test)]
mod tests {
    use conf::cluster::parse::parse;
    use conf::cluster::{Authority, Change, ServiceConfig};

    use super::*;

    fn state(services: &str) -> ClusterState {
        let config = ServiceConfig { authority: Authority::Kubernetes, ..ServiceConfig::default() };
        let mut state = ClusterState::new(config);
        let manifests = parse(services);
        assert!(manifests.refused.is_empty(), "{manifests:?}");
        state.apply(manifests.accepted.into_iter().map(|found| Change::Set(found.object)));
        state
    }

    fn config() -> DnsConfig {
        let addresses = ["10.96.0.10", "fd00:10:96::a"].map(|text| text.parse().unwrap()).to_vec();
        DnsConfig { addresses, ..DnsConfig::default() }
    }

    fn service(namespace: &str, addresses: &str) -> String {
        format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: kube-dns, namespace: {namespace}}}\n\
             spec: {{{addresses}, ports: [{{port: 53, protocol: UDP}}]}}\n"
        )
    }

    fn shown(config: &DnsConfig, services: &str) -> String {
        let addresses = addresses(config, &state(services));
        addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn service_addresses_override_config_per_family() {
        assert_eq!(shown(&config(), ""), "10.96.0.10 fd00:10:96::a");
        let v4 = service("kube-system", "clusterIP: 10.43.0.10");
        assert_eq!(shown(&config(), &v4), "10.43.0.10 fd00:10:96::a");
        let both = service(
            "kube-system",
            "clusterIP: 'fd00:43::a', clusterIPs: ['fd00:43::a', 10.43.0.10], \
             ipFamilies: [IPv6, IPv4], ipFamilyPolicy: RequireDualStack",
        );
        assert_eq!(shown(&config(), &both), "10.43.0.10 fd00:43::a");
    }

    #[test]
    fn other_namespaces_and_headless_services_are_ignored() {
        assert!(shown(&config(), &service("shop", "clusterIP: 10.43.0.10")).starts_with("10.96"));
        let headless = service("kube-system", "clusterIP: None");
        assert!(shown(&config(), &headless).starts_with("10.96.0.10"));
    }

    #[test]
    fn disabled_dns_has_no_addresses() {
        let config = DnsConfig { enabled: false, ..config() };
        assert_eq!(shown(&config, &service("kube-system", "clusterIP: 10.43.0.10")), "");
    }
}
