//! Conversion of a Service into one node's frontends and endpoints. No I/O.

use std::sync::Arc;
use std::time::Duration;

use conf::Balancing;
use conf::cluster::{
    Endpoint, IpFamily, Service, ServicePort, ServiceType, ServiceView, TrafficPolicy,
};
use vswitch::service::{self, Algorithm, EndpointState, Family, Frontend};

use super::protocol::protocol_of;

/// The node context in which Services are compiled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeContext {
    /// Name of the node.
    pub node: Arc<str>,
    /// The node's topology zone.
    pub zone: Option<Arc<str>>,
    /// The load-balancing algorithm.
    pub balancing: Balancing,
}

/// Returns the name of a Service port as used in the switch, counters and output:
/// `namespace/name:port`. An unnamed port is identified by its number.
pub fn port_name(service: &Service, port: &ServicePort) -> String {
    if port.name.is_empty() {
        format!("{}:{}", service.id, port.port)
    } else {
        format!("{}:{}", service.id, port.name)
    }
}

/// Returns one entry per Service port and IP family. Empty if the Service is headless, of type
/// ExternalName, rejected or handled by another proxy.
pub fn service_ports(view: &ServiceView, place: &NodeContext) -> Vec<service::ServicePort> {
    let service = &view.service;
    let is_served = view.refused.is_none()
        && service.proxied
        && !service.is_headless()
        && service.kind != ServiceType::ExternalName;
    if !is_served {
        return Vec::new();
    }
    let of_family = |family| {
        let ports = service.ports.iter().enumerate();
        ports.map(move |(ix, port)| service_port(view, (ix, port), family, place))
    };
    let ports = view.families.iter().flat_map(|family| of_family(*family));
    ports.filter(|port| !port.frontends.is_empty()).collect()
}

fn service_port(
    view: &ServiceView,
    (ix, port): (usize, &ServicePort),
    family: IpFamily,
    place: &NodeContext,
) -> service::ServicePort {
    let service = &view.service;
    service::ServicePort {
        name: port_name(service, port),
        family: match family {
            IpFamily::V4 => Family::V4,
            IpFamily::V6 => Family::V6,
        },
        protocol: protocol_of(port.protocol),
        frontends: frontends(view, (ix, port), family),
        endpoints: endpoints(view, port, family, place),
        internal_policy: policy(service.internal_policy),
        external_policy: policy(service.external_policy),
        algorithm: match place.balancing {
            Balancing::Maglev => Algorithm::Maglev,
            Balancing::Random => Algorithm::Random,
            Balancing::LeastConnections => Algorithm::LeastConnections,
        },
        affinity: service.affinity_s.map(|seconds| Duration::from_secs(u64::from(seconds))),
    }
}

fn policy(policy: TrafficPolicy) -> service::TrafficPolicy {
    match policy {
        TrafficPolicy::Cluster => service::TrafficPolicy::Cluster,
        TrafficPolicy::Local => service::TrafficPolicy::Local,
    }
}

/// Returns the frontends in order of precedence: cluster IPs, LoadBalancer IPs, external IPs and
/// the node port.
fn frontends(
    view: &ServiceView,
    (ix, service_port): (usize, &ServicePort),
    family: IpFamily,
) -> Vec<Frontend> {
    let of_family = |address: &&std::net::IpAddr| IpFamily::of(**address) == family;
    let (port, service) = (service_port.port, &view.service);
    let cluster = view.cluster_ips.iter().filter(of_family);
    let cluster = cluster.map(|address| Frontend::ClusterIp { address: *address, port });
    let ranges = &service.load_balancer.source_ranges;
    let load_balancer = view.load_balancer_ips.iter().filter(of_family);
    let load_balancer = load_balancer.map(|address| Frontend::LoadBalancer {
        address: *address,
        port,
        source_ranges: ranges.to_vec(),
    });
    let taken = &view.load_balancer_ips;
    let external = service.external_ips.iter().filter(of_family);
    let external = external.filter(|address| !taken.contains(address));
    let external = external.map(|address| Frontend::ExternalIp { address: *address, port });
    let node_port = view.node_ports.get(ix).copied().flatten();
    let node_port = node_port.map(|port| Frontend::NodePort { port });
    cluster.chain(load_balancer).chain(external).chain(node_port).collect()
}

fn endpoints(
    view: &ServiceView,
    port: &ServicePort,
    family: IpFamily,
    place: &NodeContext,
) -> Vec<service::Endpoint> {
    let Some(port) = view.endpoints.port(&port.name, port.protocol) else { return Vec::new() };
    let found: Vec<(&Endpoint, u16)> = (view.endpoints.of_port(port))
        .filter(|(endpoint, _)| IpFamily::of(endpoint.address) == family)
        .collect();
    let near = Near::of(&found, place);
    let has_ready = found.iter().any(|(endpoint, _)| endpoint.ready);
    let is_local = |endpoint: &Endpoint| endpoint.node.as_ref() == Some(&place.node);
    let endpoint = |(endpoint, port): (&Endpoint, u16)| service::Endpoint {
        address: endpoint.address,
        port,
        is_local: is_local(endpoint),
        is_near: near.holds(endpoint, place),
        state: match endpoint {
            Endpoint { ready: true, .. } => EndpointState::Ready,
            Endpoint { serving: true, terminating: true, .. } => EndpointState::Draining,
            // Its node's daemon may be restarting. The ready ones get all new flows.
            Endpoint { serving: true, .. } if has_ready && !is_local(endpoint) => {
                EndpointState::Draining
            }
            Endpoint { .. } => EndpointState::Unavailable,
        },
    };
    found.into_iter().map(endpoint).collect()
}

/// The scope of preferred endpoints, following kube-proxy's `topologyModeFromHints`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Near {
    /// Endpoints hinted for this node. Requires node hints on all ready endpoints, including one
    /// for this node.
    Node,
    /// Endpoints hinted for this zone, with the same requirement for zone hints.
    Zone,
    /// All endpoints.
    All,
}

impl Near {
    fn of(endpoints: &[(&Endpoint, u16)], place: &NodeContext) -> Self {
        let ready = endpoints.iter().filter(|(endpoint, _)| endpoint.ready);
        let mut hints = ready.map(|(endpoint, _)| &endpoint.hints);
        if hints.clone().all(|hints| !hints.nodes.is_empty())
            && hints.clone().any(|hints| hints.nodes.contains(&place.node))
        {
            return Self::Node;
        }
        let Some(zone) = &place.zone else { return Self::All };
        if hints.clone().all(|hints| !hints.zones.is_empty())
            && hints.any(|hints| hints.zones.contains(zone))
        {
            return Self::Zone;
        }
        Self::All
    }

    fn holds(self, endpoint: &Endpoint, place: &NodeContext) -> bool {
        match self {
            Self::Node => endpoint.hints.nodes.contains(&place.node),
            Self::Zone => {
                place.zone.as_ref().is_some_and(|zone| endpoint.hints.zones.contains(zone))
            }
            Self::All => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use conf::cluster::parse::parse;
    use conf::cluster::{Change, ClusterState};

    use super::*;

    #[test]
    fn algorithm_follows_configuration() {
        let web = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\n\
                   spec: {clusterIP: 10.96.0.7, ports: [{port: 80}]}\n";
        let mut state = ClusterState::default();
        state.apply(parse(web).accepted.into_iter().map(|found| Change::Set(found.object)));
        let view = state.service("default", "web").unwrap();
        for (balancing, algorithm) in [
            ("maglev", Algorithm::Maglev),
            ("random", Algorithm::Random),
            ("least-connections", Algorithm::LeastConnections),
        ] {
            let configured = serde_json::from_value(balancing.into()).unwrap();
            let place = NodeContext { balancing: configured, ..NodeContext::default() };
            let ports = service_ports(view, &place);
            let algorithms: Vec<_> = ports.iter().map(|port| port.algorithm).collect();
            assert_eq!(algorithms, [algorithm], "{balancing}");
        }
    }
}
