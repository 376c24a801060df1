//! The objects of a test. Performs no I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use conf::cluster::parse::parse;
use conf::cluster::{ClusterState, Object};
use ipnetwork::IpNetwork;
use serde_json::{Value, json};

use super::messages::Endpoint;
use super::pod::OPEN_PORT;

pub(crate) const NAMESPACE: &str = flowlog::TEST_NAMESPACE;

/// The addresses of a node's test Service.
#[derive(Debug, Clone, Default)]
pub(crate) struct Service {
    pub(crate) cluster_ips: Vec<IpAddr>,
    pub(crate) node_port: Option<u16>,
}

impl Service {
    pub(crate) const NAME: &str = "weft-check";

    /// Chooses an unused address in each family of the endpoint, and an unused NodePort.
    pub(crate) fn choose(
        state: &ClusterState,
        ranges: &[IpNetwork],
        endpoint: &Endpoint,
        is_port_free: impl Fn(u16) -> bool,
    ) -> Self {
        let is_free = |address: &IpAddr| {
            state.service_at(*address).is_none() && !state.config().reserved.contains(address)
        };
        let in_family_of = |address: &IpAddr| {
            // Kubernetes allocates the first addresses and ports last.
            let ranges = ranges.iter().filter(|range| range.is_ipv4() == address.is_ipv4());
            ranges.flat_map(|range| range.iter().skip(11)).find(is_free)
        };
        let used = state
            .services()
            .flat_map(|view| view.node_ports.iter().chain([&view.health_check_node_port]));
        let used = BTreeSet::from_iter(used.flatten());
        Self {
            cluster_ips: endpoint.addresses.iter().filter_map(in_family_of).collect(),
            node_port: state
                .config()
                .node_ports
                .clone()
                .find(|port| !used.contains(port) && is_port_free(*port)),
        }
    }

    pub(crate) fn objects(&self, endpoint: &Endpoint) -> Result<Vec<Object>, String> {
        let Some(first) = self.cluster_ips.first() else { return Ok(Vec::new()) };
        let family = |address: &IpAddr| if address.is_ipv4() { "IPv4" } else { "IPv6" };
        let spec = json!({
            "type": if self.node_port.is_some() { "NodePort" } else { "ClusterIP" },
            "ipFamilyPolicy": if self.cluster_ips.len() > 1 { "RequireDualStack" } else { "SingleStack" },
            "ipFamilies": Vec::from_iter(self.cluster_ips.iter().map(family)),
            "clusterIP": first, "clusterIPs": self.cluster_ips,
            "ports": [{"port": OPEN_PORT, "nodePort": self.node_port}],
        });
        let slices = endpoint.addresses.iter().map(|address| {
            let slice = json!({
                "metadata": {"labels": {"kubernetes.io/service-name": Self::NAME}},
                "addressType": family(address), "ports": [{"port": OPEN_PORT}],
                "endpoints": [{"addresses": [address]}],
            });
            object(
                "discovery.k8s.io/v1",
                "EndpointSlice",
                &format!("{}-{}", Self::NAME, family(address).to_lowercase()),
                slice,
            )
        });
        slices.chain([object("v1", "Service", Self::NAME, json!({"spec": spec}))]).collect()
    }
}

/// On Kubernetes, policies deny all traffic of a pod without an object.
pub(crate) fn pod_object(name: &str) -> Result<Object, String> {
    let pod = json!({"metadata": {"labels": {"app": NAMESPACE}}, "spec": {"containers": [{"name": "none", "image": "none"}]}});
    object("v1", "Pod", name, pod)
}

/// Allows only the open port, and any egress, which overrides a baseline policy.
pub(crate) fn policy_object() -> Result<Object, String> {
    let ports = ["TCP", "UDP"].map(|protocol| json!({"protocol": protocol, "port": OPEN_PORT}));
    let spec = json!({"podSelector": {"matchLabels": {"app": NAMESPACE}}, "ingress": [{"ports": ports}], "egress": [{}]});
    object("networking.k8s.io/v1", "NetworkPolicy", NAMESPACE, json!({"spec": spec}))
}

fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Result<Object, String> {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["namespace"] = NAMESPACE.into();
    fields["metadata"]["name"] = name.into();
    let mut parsed = parse(&fields.to_string());
    parsed
        .accepted
        .pop()
        .map(|accepted| accepted.object)
        .ok_or_else(|| format!("the test's {kind} is invalid: {:?}", parsed.refused))
}
