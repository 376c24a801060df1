//! What announcements and health checks need to know about a Service.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{Endpoint, Pools, ServiceView, TrafficPolicy};

/// The external addresses and health check of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Balancer {
    /// The LoadBalancer IPs from Weft's pools.
    pub(crate) addresses: Vec<IpAddr>,
    /// The nodes with endpoints under traffic policy `Local`; `None` if every node is eligible.
    pub(crate) nodes: Option<BTreeSet<Arc<str>>>,
    /// The endpoints that can serve a connection, with their nodes.
    pub(crate) endpoints: Vec<(IpAddr, Option<Arc<str>>)>,
    /// The health check node port and the number of ready local endpoints.
    pub(crate) health: Option<(u16, usize)>,
}

impl Balancer {
    /// Evaluates `view` for `node`. Returns `None` if it has neither a pool address nor a health
    /// check.
    pub(crate) fn of(view: &ServiceView, pools: &Pools, node: &str) -> Option<Self> {
        let service = &view.service;
        if view.refused.is_some() || !service.proxied {
            return None;
        }
        let is_ours = |address: &&IpAddr| pools.of(**address).is_some();
        let addresses = if pools.serve(service) {
            view.load_balancer_ips.iter().filter(is_ours).copied().collect()
        } else {
            Vec::new()
        };
        let ports = service.ports.iter();
        let ports = ports.filter_map(|port| view.endpoints.port(&port.name, port.protocol));
        let endpoints: Vec<&Endpoint> = ports
            .flat_map(|port| view.endpoints.of_port(port))
            .map(|(endpoint, _)| endpoint)
            .collect();
        let nodes_with = |serves: fn(&Endpoint) -> bool| -> BTreeSet<Arc<str>> {
            endpoints.iter().filter(|end| serves(end)).filter_map(|end| end.node.clone()).collect()
        };
        let nodes = (service.external_policy == TrafficPolicy::Local).then(|| {
            let ready = nodes_with(|end| end.ready);
            if ready.is_empty() { nodes_with(|end| end.serving && end.terminating) } else { ready }
        });
        let health = view.health_check_node_port.map(|port| {
            let here = endpoints.iter().filter(|end| end.node.as_deref() == Some(node));
            let ready: BTreeSet<IpAddr> =
                here.filter(|end| end.ready).map(|end| end.address).collect();
            (port, ready.len())
        });
        let serving = endpoints.iter().filter(|end| end.ready || (end.serving && end.terminating));
        let endpoints = serving.map(|end| (end.address, end.node.clone())).collect();
        (!addresses.is_empty() || health.is_some()).then_some(Self {
            addresses,
            nodes,
            endpoints,
            health,
        })
    }
}

#[cfg(test)]
mod tests {
    use conf::cluster::ClusterState;
    use conf::cluster::parse::parse;
    use conf::source::Directory;

    use super::*;

    const SERVICE: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, externalTrafficPolicy: POLICY, healthCheckNodePort: CHECK, ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{port: 8080}]
endpoints:
- {addresses: [10.244.1.2], nodeName: n1, conditions: {ready: N1}}
- {addresses: [10.244.1.3], nodeName: n1, conditions: {ready: N1}}
- {addresses: [10.244.2.2], nodeName: n2, conditions: {ready: N2, serving: true, terminating: true}}
";

    fn balancer(policy: &str, n1: bool, n2: bool) -> Option<Balancer> {
        let mut state = ClusterState::new(conf::cluster::ServiceConfig {
            load_balancer_pool: vec!["192.0.2.240/28".parse().unwrap()],
            ..Default::default()
        });
        let check = if policy == "Local" { "32000" } else { "0" };
        let text = SERVICE
            .replace("POLICY", policy)
            .replace("CHECK", check)
            .replace("N1", &n1.to_string())
            .replace("N2", &n2.to_string());
        let mut directory = Directory::new();
        let changes = directory.set_file("a.yaml", parse(&text));
        state.apply(changes);
        let refused = directory.refused(&state);
        assert!(refused.is_empty(), "{}", refused[0]);
        Balancer::of(state.service("default", "web").unwrap(), state.pools(), "n1")
    }

    fn names(list: &[&str]) -> Option<BTreeSet<Arc<str>>> {
        Some(list.iter().map(|name| Arc::from(*name)).collect())
    }

    #[test]
    fn local_policy_announces_only_from_nodes_with_endpoints() {
        let of = |n1, n2| balancer("Local", n1, n2).unwrap();
        assert_eq!(of(true, true).nodes, names(&["n1", "n2"]));
        assert_eq!(of(true, false).nodes, names(&["n1"]));
        assert_eq!(of(false, false).nodes, names(&["n2"]), "terminating but still serving");
        assert_eq!(balancer("Cluster", false, false).unwrap().nodes, None);
        assert_eq!(of(true, true).addresses.len(), 1);
    }

    #[test]
    fn health_counts_the_ready_endpoints_of_this_node() {
        assert_eq!(balancer("Local", true, true).unwrap().health, Some((32000, 2)));
        assert_eq!(balancer("Local", false, true).unwrap().health, Some((32000, 0)));
        assert_eq!(balancer("Cluster", true, true).unwrap().health, None);
    }
}
