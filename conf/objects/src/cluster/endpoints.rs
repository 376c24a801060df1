//! Service endpoints, derived from selected pods and EndpointSlices.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::fact::PodView;
use super::object::{
    EndpointSlice, Hints, IpFamily, ObjectName, Protocol, Service, SliceEndpoint, TargetPort,
    TrafficDistribution,
};
use super::state::one_of_each;
use crate::membership::IPV6_DISABLED;

/// All endpoints of a Service, in every family and condition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceEndpoints {
    /// The endpoints, deduplicated and sorted by address.
    pub endpoints: Box<[Endpoint]>,
    /// The ports, sorted by name and protocol.
    pub ports: Box<[EndpointPort]>,
}

impl ServiceEndpoints {
    /// Looks up a port by name and protocol.
    pub fn port(&self, name: &str, protocol: Protocol) -> Option<&EndpointPort> {
        self.ports.iter().find(|port| port.protocol == protocol && port.name.as_ref() == name)
    }

    /// Returns the endpoints that serve `port`, each with its target port number.
    pub fn of_port(&self, port: &EndpointPort) -> impl Iterator<Item = (&Endpoint, u16)> {
        let at = |(ix, number): &(u32, u16)| Some((self.endpoints.get(*ix as usize)?, *number));
        port.targets.iter().filter_map(at)
    }
}

/// A backend of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The endpoint's address.
    pub address: IpAddr,
    /// Whether it accepts new connections: it is serving and not terminating, or the Service sets
    /// `publishNotReadyAddresses`.
    pub ready: bool,
    /// Whether it can handle traffic, even if it is terminating.
    pub serving: bool,
    /// Whether it is being deleted.
    pub terminating: bool,
    /// The endpoint's DNS label under the Service name.
    pub hostname: Option<Arc<str>>,
    /// The endpoint's node.
    pub node: Option<Arc<str>>,
    /// The endpoint's zone.
    pub zone: Option<Arc<str>>,
    /// Topology hints.
    pub hints: Hints,
    /// The backing pod.
    pub pod: Option<ObjectName>,
}

/// A Service port and its targets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointPort {
    /// The port name, or empty if unnamed.
    pub name: Arc<str>,
    /// Protocol.
    pub protocol: Protocol,
    /// `appProtocol`.
    pub app_protocol: Option<Arc<str>>,
    /// Sorted pairs of an index into [`ServiceEndpoints::endpoints`] and a port number.
    pub targets: Box<[(u32, u16)]>,
}

/// Which traffic a pod can take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Ready,
    /// Only that of its existing flows.
    Paused,
    Failed,
}

/// Collects a Service's endpoints. Each pod comes with its health, and its addresses are limited
/// to `families`. An endpoint in a slice takes precedence over a pod with the same address.
pub(super) fn gather<'a>(
    service: &Service,
    families: &[IpFamily],
    pods: impl IntoIterator<Item = (&'a PodView, Health)>,
    slices: impl IntoIterator<Item = &'a EndpointSlice>,
) -> ServiceEndpoints {
    let mut gathering = Gathering::default();
    for slice in slices {
        for endpoint in &slice.endpoints {
            let ports = slice.ports.iter().filter_map(|port| {
                let key = (Arc::clone(&port.name), port.protocol);
                Some((key, port.app_protocol.clone(), port.port?))
            });
            gathering.add(from_slice(endpoint), ports);
        }
    }
    let from_slices = gathering.endpoints.len();
    for (pod, health) in pods.into_iter().filter(|(pod, _)| !pod.is_finished()) {
        // Additional addresses belong to secondary interfaces.
        let addresses = one_of_each(&pod.addresses);
        let is_served = |address: &&IpAddr| {
            families.contains(&IpFamily::of(**address))
                && (address.is_ipv4() || pod.labels.get(IPV6_DISABLED).is_none())
        };
        for address in addresses.iter().filter(is_served) {
            let ports = service.ports.iter().filter_map(|port| {
                let number = match &port.target {
                    TargetPort::Number(number) => *number,
                    TargetPort::Name(name) => {
                        let mut ports = pod.ports().iter();
                        ports.find(|at| at.name == *name && at.protocol == port.protocol)?.port
                    }
                };
                Some(((Arc::clone(&port.name), port.protocol), port.app_protocol.clone(), number))
            });
            if gathering.is_known(*address, from_slices) {
                continue;
            }
            gathering.add(from_pod(service, pod, health, *address), ports);
        }
    }
    gathering.finish()
}

fn from_slice(endpoint: &SliceEndpoint) -> Endpoint {
    let SliceEndpoint { address, ready, serving, terminating, .. } = *endpoint;
    Endpoint {
        address,
        ready,
        serving,
        terminating,
        hostname: endpoint.hostname.clone(),
        node: endpoint.node.clone(),
        zone: endpoint.zone.clone(),
        hints: endpoint.hints.clone(),
        pod: endpoint.pod.clone(),
    }
}

/// Builds the endpoint that the Kubernetes EndpointSlice controller would write for a pod.
fn from_pod(service: &Service, pod: &PodView, health: Health, address: IpAddr) -> Endpoint {
    let terminating = pod.is_terminating();
    let one = |name: &Option<Arc<str>>| name.iter().cloned().collect::<Box<[_]>>();
    let hints = match service.distribution {
        None => Hints::default(),
        Some(TrafficDistribution::PreferSameZone) => {
            Hints { zones: one(&pod.zone), nodes: Box::default() }
        }
        Some(TrafficDistribution::PreferSameNode) => {
            Hints { zones: one(&pod.zone), nodes: one(&pod.node) }
        }
    };
    let in_subdomain = pod.subdomain() == Some(&service.id.name);
    Endpoint {
        address,
        ready: service.publish_not_ready || (health == Health::Ready && !terminating),
        serving: health != Health::Failed,
        terminating,
        hostname: pod.hostname().filter(|_| in_subdomain).cloned(),
        node: pod.node.clone(),
        zone: pod.zone.clone(),
        hints,
        pod: Some(pod.id.clone()),
    }
}

type PortKey = (Arc<str>, Protocol);

#[derive(Default)]
struct Gathering {
    endpoints: Vec<Endpoint>,
    by_address: BTreeMap<IpAddr, usize>,
    ports: BTreeMap<PortKey, GatheredPort>,
}

#[derive(Default)]
struct GatheredPort {
    app_protocol: Option<Arc<str>>,
    /// Pairs of an endpoint index (in insertion order) and a port number.
    targets: BTreeSet<(usize, u16)>,
}

impl Gathering {
    /// Whether one of the first `count` endpoints has this address.
    fn is_known(&self, address: IpAddr, count: usize) -> bool {
        self.by_address.get(&address).is_some_and(|ix| *ix < count)
    }

    /// Adds an endpoint. If an address appears twice, as it does while moving between slices, the
    /// entry in the best condition wins.
    fn add(
        &mut self,
        endpoint: Endpoint,
        ports: impl Iterator<Item = (PortKey, Option<Arc<str>>, u16)>,
    ) {
        let ix = match self.by_address.get(&endpoint.address) {
            Some(ix) => {
                let known = &mut self.endpoints[*ix];
                let condition = |of: &Endpoint| (of.ready, of.serving, !of.terminating);
                if condition(&endpoint) > condition(known) {
                    *known = endpoint;
                }
                *ix
            }
            None => {
                let ix = self.endpoints.len();
                self.by_address.insert(endpoint.address, ix);
                self.endpoints.push(endpoint);
                ix
            }
        };
        for (key, app_protocol, number) in ports {
            let port = self.ports.entry(key).or_default();
            if port.app_protocol.is_none() {
                port.app_protocol = app_protocol;
            }
            port.targets.insert((ix, number));
        }
    }

    fn finish(self) -> ServiceEndpoints {
        // Sort by address so that the result does not depend on insertion order.
        let places: BTreeMap<usize, u32> = self.by_address.values().copied().zip(0_u32..).collect();
        let mut endpoints: Vec<_> = self.endpoints.into_iter().map(Some).collect();
        let ports = self.ports.into_iter().map(|((name, protocol), port)| {
            let target = |(ix, number): (usize, u16)| Some((*places.get(&ix)?, number));
            let mut targets: Vec<_> = port.targets.into_iter().filter_map(target).collect();
            targets.sort_unstable();
            let app_protocol = port.app_protocol;
            EndpointPort { name, protocol, app_protocol, targets: targets.into() }
        });
        ServiceEndpoints {
            ports: ports.collect(),
            endpoints: (self.by_address.into_values())
                .filter_map(|ix| endpoints.get_mut(ix)?.take())
                .collect(),
        }
    }
}
