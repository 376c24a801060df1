//! The inputs for LoadBalancer IP announcements and for the health checks of external load
//! balancers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use conf::ObjectSource;
use conf::cluster::{
    Announce, ClusterState, Endpoint, ObjectName, Pools, ServiceView, TrafficPolicy,
};
use overlay::gossip::NAME_LEN_MAX;
use overlay::node_id::NodeId;
use overlay::subnet::SubnetMap;
use tokio::sync::watch;
use vswitch::service::Protocol;
use vswitch::tables::Tables;

use super::announcer::{Announcement, Announcer, live_nodes, node_name};
use super::serving::Serving;
use crate::control::context::Context;
use crate::control::diagnostics::Subject;
use crate::control::node::NodeState;
use announce::health_check::{HealthCheck, HealthChecks, NodeHealth};
use announce::replace;
use api::LeasePhase;
use plan::compile::reserved;
use plan::inputs::peer_capabilities::PeerCapabilities;

/// Node label that disables announcements, whatever its value (Kubernetes, "Well-Known Labels").
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The external addresses and health check of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Balancer {
    /// The LoadBalancer IPs from Weft's pools.
    addresses: Vec<IpAddr>,
    /// The nodes with endpoints under traffic policy `Local`; `None` if every node is eligible.
    nodes: Option<BTreeSet<Arc<str>>>,
    /// The endpoints that can serve a connection, with their nodes.
    endpoints: Vec<(IpAddr, Option<Arc<str>>)>,
    /// The health check node port and the number of ready local endpoints.
    health: Option<(u16, usize)>,
}

impl Balancer {
    /// Evaluates `view` for `node`. Returns `None` if it has neither a pool address nor a health
    /// check.
    pub(super) fn of(view: &ServiceView, pools: &Pools, node: &str) -> Option<Self> {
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

/// The externally exposed Services, and the channel to the health check server.
#[derive(Debug, Default)]
pub(in crate::control) struct Balancers {
    /// The Services that have a pool address or a health check.
    services: BTreeMap<ObjectName, Balancer>,
    /// The nodes that are marked for deletion, or were until they were deleted.
    leaving: BTreeSet<NodeId>,
    health_checks: watch::Sender<HealthChecks>,
}

impl Balancers {
    pub(in crate::control) fn health_checks(&self) -> watch::Receiver<HealthChecks> {
        self.health_checks.subscribe()
    }

    /// Re-reads the external addresses and health checks of `services`.
    pub(super) fn update(
        &mut self,
        cx: &Context,
        state: &ClusterState,
        services: &BTreeSet<ObjectName>,
    ) {
        for id in services {
            let view = state.service(&id.namespace, &id.name);
            match view.and_then(|view| Balancer::of(view, state.pools(), &cx.identity.name)) {
                Some(balancer) => self.services.insert(id.clone(), balancer),
                None => self.services.remove(id),
            };
        }
    }

    /// Returns the LoadBalancer IPs with their nodes, and reports those that no node can announce.
    pub(super) fn announcements(
        &mut self,
        cx: &mut Context,
        node: &NodeState,
        (state, tables): (&ClusterState, &Tables),
    ) -> Vec<Announcement> {
        let nodes = Nodes::new(cx, node, state);
        let serving = Serving::new(cx, node, state, tables, &self.leaving);
        let mut by_address = BTreeMap::<IpAddr, Vec<(&ObjectName, &Balancer)>>::new();
        for (id, balancer) in &self.services {
            for address in &balancer.addresses {
                by_address.entry(*address).or_default().push((id, balancer));
            }
        }
        let (mut list, mut problem) = (Vec::new(), None);
        for (address, sharers) in by_address {
            let Some((_, pool)) = state.pools().of(address) else { continue };
            let each = || sharers.iter().map(|(_, balancer)| balancer);
            let eligible = in_common(each().map(|balancer| nodes.eligible(balancer)));
            let mut can_serve =
                in_common(each().map(|balancer| nodes.serving(balancer, address, &serving)));
            can_serve.retain(|id| eligible.contains(id));
            if eligible.is_empty() && each().any(|balancer| !nodes.eligible(balancer).is_empty()) {
                let names = Vec::from_iter(sharers.iter().take(4).map(|(id, _)| id.to_string()));
                problem.get_or_insert_with(|| {
                    format!(
                        "{address} is not announced: no node has endpoints of all the Services that \
                         share it ({}). Run their pods together, or set externalTrafficPolicy to Cluster",
                        names.join(", ")
                    )
                });
            }
            list.push(Announcement {
                address,
                eligible,
                serving: can_serve,
                interfaces: pool.interfaces.clone(),
                layer2: pool.announce != Announce::Bgp,
                bgp: pool.announce != Announce::Layer2,
            });
        }
        self.leaving = serving.leaving;
        cx.diagnostics.set_problem(Subject::SharedAddress, problem);
        cx.diagnostics
            .set_problem(Subject::ForeignEndpoints, self.served_only_by_foreign_nodes(node.map()));
        list
    }

    /// Sends the health check server its input, if that has changed.
    pub(super) fn publish_health_checks(
        &self,
        cx: &Context,
        node: &NodeState,
        state: &ClusterState,
        has_host: bool,
    ) {
        let own_ports = reserved::own_ports(&cx.config);
        let is_free = |port| reserved::purpose(&own_ports, Protocol::Tcp, port).is_none();
        let checks = self.services.iter().filter_map(|(id, balancer)| {
            let (port, local_endpoints) = balancer.health.filter(|(port, _)| is_free(*port))?;
            Some((port, HealthCheck { service: id.clone(), local_endpoints }))
        });
        let checks = HealthChecks {
            ports: checks.collect(),
            is_healthy: has_host && node.phase() == LeasePhase::Held,
            // Only Kubernetes clusters probe kube-proxy's health endpoint.
            node: (cx.config.objects.source == ObjectSource::Kubernetes).then(|| {
                let node = state.node(&cx.identity.name);
                NodeHealth { is_eligible: node.is_none_or(|node| !node.leaving) }
            }),
        };
        self.health_checks.send_if_modified(|old| replace(old, checks));
    }

    /// Describes a Service with the policy `Local` whose endpoints are all on nodes that cannot announce.
    fn served_only_by_foreign_nodes(&self, map: &SubnetMap) -> Option<String> {
        let foreign = map.members.values().filter(|member| !PeerCapabilities::of(member).runs_weft);
        let foreign = BTreeSet::from_iter(foreign.map(|member| &*member.name));
        self.services.iter().find_map(|(id, balancer)| {
            let (address, nodes) = (balancer.addresses.first()?, balancer.nodes.as_ref()?);
            (!nodes.is_empty() && nodes.iter().all(|name| foreign.contains(&**name))).then(|| {
                format!(
                    "{address} of the Service {id} is not announced: its externalTrafficPolicy is Local, \
                     and no node with an endpoint runs Weft"
                )
            })
        })
    }

    /// Describes which node announces each LoadBalancer IP of a Service.
    pub(super) fn describe(
        &self,
        cx: &Context,
        map: &SubnetMap,
        announcer: &Announcer,
        id: &ObjectName,
    ) -> Vec<String> {
        let Some(balancer) = self.services.get(id) else { return Vec::new() };
        let describe = |address: &IpAddr| {
            let Some(wanted) = announcer.find(*address) else {
                return format!("{address} is not announced yet");
            };
            let why = match (announcer.holder(*address), &balancer.nodes) {
                (Some(Some(holder)), _) => {
                    return format!("{address} is announced by {}", node_name(cx, map, holder));
                }
                (None, _) if wanted.layer2 => return format!("{address} is not announced yet"),
                _ if !wanted.layer2 && !wanted.serving.is_empty() => {
                    return format!("{address} is announced over BGP");
                }
                _ if !wanted.eligible.is_empty() && wanted.layer2 => {
                    "no eligible node has the pool's interface".to_owned()
                }
                _ if !wanted.eligible.is_empty() => "no node can reach an endpoint".to_owned(),
                (_, Some(nodes)) if nodes.is_empty() => {
                    "externalTrafficPolicy is Local and no node has a ready endpoint".to_owned()
                }
                _ => format!(
                    "every node lacks an endpoint that it needs, or has the label {EXCLUDED}"
                ),
            };
            format!("{address} is not announced: {why}")
        };
        balancer.addresses.iter().map(describe).collect()
    }
}

/// The nodes that may announce LoadBalancer IPs.
struct Nodes<'a> {
    all: BTreeSet<NodeId>,
    by_name: BTreeMap<&'a str, BTreeSet<NodeId>>,
    has_old_peer: bool,
}

impl<'a> Nodes<'a> {
    fn new(cx: &'a Context, node: &'a NodeState, state: &ClusterState) -> Self {
        let mut peers = node.map().reachable(cx.identity.id);
        let has_old_peer = peers.any(|member| PeerCapabilities::of(member).lacks_long_names);
        let is_excluded = |name: &str| {
            is_known_to_all(name, has_old_peer)
                && state.node(name).is_some_and(|node| node.labels.get(EXCLUDED).is_some())
        };
        let mut nodes = Self { all: BTreeSet::new(), by_name: BTreeMap::new(), has_old_peer };
        for (id, name, _) in live_nodes(cx, node).filter(|(_, name, _)| !is_excluded(name)) {
            nodes.all.insert(id);
            nodes.by_name.entry(name).or_default().insert(id);
        }
        nodes
    }

    fn eligible(&self, balancer: &Balancer) -> BTreeSet<NodeId> {
        match &balancer.nodes {
            None => self.all.clone(),
            Some(names) => local_candidates(names, &self.by_name, self.has_old_peer),
        }
    }

    /// Returns the nodes that can serve a Service's traffic to `address`.
    fn serving(
        &self,
        balancer: &Balancer,
        address: IpAddr,
        serving: &Serving<'_>,
    ) -> BTreeSet<NodeId> {
        let endpoints = balancer.endpoints.iter();
        let endpoints = endpoints.filter(|(endpoint, _)| endpoint.is_ipv4() == address.is_ipv4());
        if balancer.nodes.is_some() {
            // With the policy `Local`, an eligible node's endpoints may all be of the other family.
            let hosts = endpoints.filter_map(|(_, node)| self.by_name.get(node.as_deref()?));
            return hosts.flatten().copied().collect();
        }
        let places = serving.places(endpoints.map(|(endpoint, _)| endpoint));
        self.all.iter().copied().filter(|id| serving.can_serve(*id, &places)).collect()
    }
}

/// Returns the nodes that suit all Services on an address. A Service that no node suits is down
/// anyway, and does not take the others with it.
fn in_common<Id: Ord + Copy>(sets: impl Iterator<Item = BTreeSet<Id>>) -> BTreeSet<Id> {
    sets.filter(|set| !set.is_empty()).reduce(|all, set| &all & &set).unwrap_or_default()
}

/// Whether every node can match this name with a gossip member. All nodes must elect an announcer
/// from the same candidates.
fn is_known_to_all(name: &str, has_old_peer: bool) -> bool {
    !has_old_peer || name.len() <= NAME_LEN_MAX
}

/// Returns the members named in `names`. Those that old peers cannot match are candidates only if
/// there are no others, in which case no old peer announces the address.
fn local_candidates<Id: Ord + Copy>(
    names: &BTreeSet<Arc<str>>,
    by_name: &BTreeMap<&str, BTreeSet<Id>>,
    has_old_peer: bool,
) -> BTreeSet<Id> {
    let members = |is_known: bool| -> BTreeSet<Id> {
        let names = names.iter().filter(|name| is_known_to_all(name, has_old_peer) == is_known);
        names.filter_map(|name| by_name.get(name.as_ref())).flatten().copied().collect()
    };
    let known = members(true);
    if known.is_empty() { members(false) } else { known }
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn candidates_agree_with_peers_that_cannot_match_long_names() {
        let long = "n".repeat(64);
        let by_name = BTreeMap::from([("n1", [1].into()), (long.as_str(), [2].into())]);
        let of = |list: &[&str], old| local_candidates(&names(list).unwrap(), &by_name, old);
        assert_eq!(of(&["n1", &long], false), [1, 2].into());
        assert_eq!(of(&["n1", &long], true), [1].into());
        assert_eq!(of(&[&long], true), [2].into());
    }

    #[test]
    fn a_shared_address_needs_a_node_for_every_service_that_is_up() {
        let common =
            |sets: &[&[u8]]| in_common(sets.iter().map(|set| set.iter().copied().collect()));
        assert_eq!(common(&[&[1, 2], &[2, 3]]), [2].into());
        assert_eq!(common(&[&[1, 2], &[]]), [1, 2].into());
        assert_eq!(common(&[&[1], &[2], &[2]]), BTreeSet::<u8>::new());
    }
}
