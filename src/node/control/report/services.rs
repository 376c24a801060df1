//! Listings of Services, endpoints and flows. They can be large, so they avoid the control lock.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::services::{
    EndpointStatus, FlowStatus, FlowsQuery, FlowsReport, ServicePortStatus, ServiceStatus,
};
use conf::cluster::{ClusterState, Protocol, ServiceView};
use kernel::host::conntrack;
use plan::compile::endpoints::port_name;
use plan::compile::policies::protocol_of;
use plan::explain::why_no_endpoints;
use plan::explain::world::pod_at;
use vswitch::flows::{FlowTable, FlowView};
use vswitch::service;
use vswitch::tables::Tables;

use super::View;
use crate::control::cluster::SharedCluster;

/// Maximum number of flows per response, about ten megabytes.
const FLOWS_MAX: usize = 50_000;

/// A handle for listing Services, endpoints and flows without the control lock.
#[derive(Debug, Clone)]
pub struct ServiceViews {
    cluster: SharedCluster,
    flows: Arc<FlowTable>,
    tables: Arc<Tables>,
    /// Whether the network has frontends on the host.
    is_primary: bool,
}

impl View<'_> {
    /// Returns a handle for the listings.
    pub(in crate::control) fn service_views(&self) -> ServiceViews {
        ServiceViews {
            cluster: self.cluster.shared().clone(),
            flows: Arc::clone(self.engine.flows()),
            tables: self.engine.tables(),
            is_primary: !self.cx.config.secondary,
        }
    }
}

impl ServiceViews {
    /// Returns all Services, sorted by namespace and name.
    pub fn services(&self) -> Vec<ServiceStatus> {
        let state = self.cluster.read();
        state.services().map(|view| service_status(&state, view)).collect()
    }

    /// Returns the endpoints of all Services, in Service order.
    pub fn endpoints(&self) -> Vec<EndpointStatus> {
        let mut flows: HashMap<(service::Protocol, (IpAddr, u16)), u32> = HashMap::new();
        for flow in self.view(usize::MAX, is_translated) {
            if let Some(protocol) = flow.protocol.service() {
                *flows.entry((protocol, flow.endpoint)).or_default() += 1;
            }
        }
        let count = |protocol: Protocol, endpoint: (IpAddr, u16)| {
            flows.get(&(protocol_of(protocol), endpoint)).copied().unwrap_or(0)
        };
        let state = self.cluster.read();
        state.services().flat_map(|view| endpoint_statuses(view, &count)).collect()
    }

    /// Returns the flows to Services and those of pods to which policies apply.
    ///
    /// # Errors
    /// Fails if the requested client is unknown.
    pub fn flows(&self, query: &FlowsQuery) -> Result<FlowsReport, String> {
        let FlowsQuery { max, service, client } = query;
        let state = self.cluster.read();
        let clients = client.as_deref().map(|client| clients(&state, client)).transpose()?;
        let services = self.tables.services();
        let is_wanted = |flow: &FlowView| {
            let is_client = clients.as_ref().is_none_or(|clients| clients.contains(&flow.client.0));
            is_client
                && service.as_ref().is_none_or(|wanted| {
                    let name = flow.service_name(services);
                    name.is_some_and(|name| is_of(name, wanted))
                })
        };
        let max = max.unwrap_or(FLOWS_MAX).min(FLOWS_MAX);
        let mut found = self.view(max + 1, is_wanted);
        let more = found.len() > max;
        found.truncate(max);
        let pod = |address: IpAddr| pod_at(&state, address).map(|pod| pod.id.to_string());
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let flows = found.into_iter().map(|flow| FlowStatus {
            protocol: flow.protocol.to_string(),
            client: SocketAddr::from(flow.client),
            client_pod: pod(flow.client.0),
            service: flow.service_name(services).map(str::to_owned),
            frontend: SocketAddr::from(flow.frontend),
            endpoint: SocketAddr::from(flow.endpoint),
            endpoint_pod: pod(flow.endpoint.0),
            seen_as: SocketAddr::from(flow.seen_as),
            state: flow.state.to_owned(),
            age_ms: millis(flow.age),
            idle_ms: millis(flow.idle),
            expires_ms: millis(flow.expires),
            packets_sent: flow.packets_original,
            bytes_sent: flow.bytes_original,
            packets_received: flow.packets_reply,
            bytes_received: flow.bytes_reply,
        });
        Ok(FlowsReport {
            flows: flows.collect(),
            more,
            used: self.flows.len(),
            capacity: self.flows.capacity(),
        })
    }

    /// Returns up to `max` flows of the switch and of the host's frontends. A connection that both track appears once.
    fn view(&self, max: usize, is_wanted: impl Fn(&FlowView) -> bool) -> Vec<FlowView> {
        let of_host = self.flows_of_host().into_iter();
        let mut of_host: HashMap<_, _> =
            of_host.map(|flow| ((flow.protocol, flow.seen_as, flow.endpoint), flow)).collect();

        let key = |flow: &FlowView| (flow.protocol, flow.client, flow.frontend);
        let is_listed = |flow: &FlowView| is_wanted(of_host.get(&key(flow)).unwrap_or(flow));
        let mut flows = self.flows.view(Instant::now(), max, is_listed);

        for flow in &mut flows {
            if let Some(FlowView { client, frontend, service, .. }) = of_host.remove(&key(flow)) {
                *flow = FlowView { client, frontend, service, ..*flow };
            }
        }

        flows.extend(of_host.into_values().filter(is_wanted));
        flows.truncate(max);
        flows
    }

    fn flows_of_host(&self) -> Vec<FlowView> {
        let services = self.tables.services();
        if !self.is_primary || !services.services().any(service::Service::is_exposed) {
            return Vec::new();
        }

        conntrack::frontends::flows(services).unwrap_or_else(|error| {
            tracing::warn!("cannot list the connections to this host's frontends: {error}");
            Vec::new()
        })
    }
}

/// Returns whether a flow uses NAT, as all Service flows do. Other flows are tracked for policies.
fn is_translated(flow: &FlowView) -> bool {
    !flow.is_plain()
}

/// Returns whether `namespace/name:port` matches the Service or Service port `wanted`.
fn is_of(name: &str, wanted: &str) -> bool {
    name.strip_prefix(wanted).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
}

fn clients(state: &ClusterState, text: &str) -> Result<Vec<IpAddr>, String> {
    if let Ok(address) = text.parse() {
        return Ok(vec![address]);
    }
    let pod = text.split_once('/').and_then(|(namespace, name)| state.pod(namespace, name));
    let pod =
        pod.ok_or_else(|| format!("{text} is neither an address nor a known pod NAMESPACE/POD"))?;
    Ok(pod.addresses.to_vec())
}

fn service_status(state: &ClusterState, view: &ServiceView) -> ServiceStatus {
    let service = &view.service;
    let node_port = |ix: usize| view.node_ports.get(ix).copied().flatten();
    let port = |(ix, port): (usize, &conf::cluster::ServicePort)| ServicePortStatus {
        name: port.name.to_string(),
        protocol: port.protocol,
        port: port.port,
        node_port: node_port(ix),
    };
    let balancers = view.load_balancer_ips.iter();
    let own = service.external_ips.iter().filter(|own| !view.load_balancer_ips.contains(own));
    let describe =
        |problem: &conf::cluster::ServiceProblem| format!("{}: {}", problem.field, problem.reason);
    let endpoints = &view.endpoints.endpoints;
    ServiceStatus {
        namespace: service.id.namespace.to_string(),
        name: service.id.name.to_string(),
        kind: service.kind,
        headless: service.is_headless(),
        cluster_ips: view.cluster_ips.to_vec(),
        external_ips: balancers.chain(own).copied().collect(),
        external_name: service.external_name.as_ref().map(ToString::to_string),
        ports: service.ports.iter().enumerate().map(port).collect(),
        ready: endpoints.iter().filter(|endpoint| endpoint.ready).count(),
        endpoints: endpoints.len(),
        refused: view.refused.as_ref().map(describe),
        problems: view.problems.iter().map(describe).chain(why_no_endpoints(state, view)).collect(),
    }
}

fn endpoint_statuses(
    view: &ServiceView,
    flows: &impl Fn(Protocol, (IpAddr, u16)) -> u32,
) -> Vec<EndpointStatus> {
    let service = &view.service;
    let status = |endpoint: &conf::cluster::Endpoint| EndpointStatus {
        service: service.id.to_string(),
        protocol: None,
        address: endpoint.address,
        port: None,
        pod: endpoint.pod.as_ref().map(ToString::to_string),
        node: endpoint.node.as_ref().map(ToString::to_string),
        zone: endpoint.zone.as_ref().map(ToString::to_string),
        ready: endpoint.ready,
        serving: endpoint.serving,
        terminating: endpoint.terminating,
        flows: 0,
    };
    if service.ports.is_empty() {
        return view.endpoints.endpoints.iter().map(status).collect();
    }
    let ports = service.ports.iter().filter_map(|port| {
        let of_port = view.endpoints.port(&port.name, port.protocol)?;
        Some(view.endpoints.of_port(of_port).map(move |(endpoint, number)| EndpointStatus {
            service: port_name(service, port),
            protocol: Some(port.protocol),
            port: Some(number),
            flows: flows(port.protocol, (endpoint.address, number)),
            ..status(endpoint)
        }))
    });
    ports.flatten().collect()
}

#[cfg(test)]
mod tests {
    use conf::cluster::parse::parse;
    use conf::source::Directory;

    use super::*;

    #[test]
    fn statuses_reflect_the_manifests() {
        let text = "\
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec:
  type: NodePort
  clusterIP: 10.96.0.7
  externalIPs: [198.51.100.9]
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080, nodePort: 30080}]
---
apiVersion: v1
kind: Pod
metadata: {name: web-0, namespace: default, labels: {app: web}}
spec: {nodeName: n1, containers: [{name: c}]}
status: {podIP: 10.244.1.5}
---
apiVersion: v1
kind: Pod
metadata: {name: web-1, namespace: default, labels: {app: web}}
spec: {nodeName: n2, containers: [{name: c}]}
status: {podIP: 10.244.2.5, conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: all, namespace: default}
spec: {clusterIP: None, selector: {app: web}}
---
apiVersion: v1
kind: Service
metadata: {name: web-again, namespace: default}
spec: {clusterIP: 10.96.0.7, ports: [{port: 80}]}
";
        let mut state = ClusterState::default();
        state.apply(Directory::new().set_file("all.yaml", parse(text)));
        let services: Vec<_> = state.services().map(|view| service_status(&state, view)).collect();
        let [all, web, again] = services.as_slice() else { panic!("{services:?}") };
        assert!(all.headless && all.cluster_ips.is_empty());
        assert!(again.refused.as_ref().unwrap().contains("default/web"), "{again:?}");
        assert_eq!((web.ready, web.endpoints), (1, 2));
        assert_eq!(web.cluster_ips, [IpAddr::from([10, 96, 0, 7])]);
        assert_eq!(web.external_ips, [IpAddr::from([198, 51, 100, 9])]);
        assert_eq!(web.ports[0].node_port, Some(30080));

        let busy = |_: Protocol, endpoint: (IpAddr, u16)| u32::from(endpoint.1 == 8080) * 3;
        let view = state.service("default", "web").unwrap();
        let endpoints = endpoint_statuses(view, &busy);
        let seen: Vec<_> = endpoints
            .iter()
            .map(|end| (&*end.service, end.pod.as_deref().unwrap(), end.port, end.ready, end.flows))
            .collect();
        assert_eq!(
            seen,
            [
                ("default/web:http", "default/web-0", Some(8080), true, 3),
                ("default/web:http", "default/web-1", Some(8080), false, 3),
            ]
        );
        let view = state.service("default", "all").unwrap();
        let endpoints = endpoint_statuses(view, &busy);
        assert_eq!(endpoints.len(), 2);
        assert!(endpoints.iter().all(|end| end.port.is_none() && end.service == "default/all"));
        assert_eq!(clients(&state, "default/web-0").unwrap(), [IpAddr::from([10, 244, 1, 5])]);
        assert!(clients(&state, "default/nobody").is_err());
    }

    #[test]
    fn service_filter_matches_with_or_without_port() {
        for (name, wanted, is) in [
            ("default/web:http", "default/web", true),
            ("default/web:http", "default/web:http", true),
            ("default/web:http", "default/we", false),
            ("default/web-2:http", "default/web", false),
        ] {
            assert_eq!(is_of(name, wanted), is, "{name} {wanted}");
        }
    }
}
