//! The cluster topology, with enough detail to build any node's switch tables. No I/O.
//!
//! It comes from the subnet map in a running cluster, and from Nodes, Pods and EndpointSlices in
//! manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use conf::NodeConfig;
use conf::cluster::{ClusterState, PodView, ServiceView};
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::pods::PodMap;
use overlay::subnet::{Member, SubnetMap};
use vswitch::flows::FlowTable;
use vswitch::tables::Tables;

use super::viewpoint::{MTU, Shared, Viewpoint};
use crate::Plan;
use crate::addresses::Addresses;
use crate::inputs::flannel::Endpoint;
use crate::inputs::{HeldLease, gateway};

/// The nodes of a cluster, with their subnets and pods.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    nodes: BTreeMap<Arc<str>, TopologyNode>,
    /// Pod and endpoint addresses whose node is unknown.
    unplaced: BTreeSet<IpAddr>,
    /// The lookups on which policies with domain names depend.
    pub domains: Names,
    /// What the daemon knows. `None` offline.
    pub live: Option<Live>,
    /// The addresses that the nodes would plan with, if there is no daemon.
    planned: OnceLock<Arc<Addresses>>,
}

/// The cluster data that a query is evaluated against.
#[derive(Debug, Clone, Copy)]
pub struct Known<'k> {
    /// The node configuration. The settings used here are the same on all nodes.
    pub config: &'k NodeConfig,
    /// The cluster's objects.
    pub state: &'k ClusterState,
    /// The cluster's topology.
    pub world: &'k Topology,
    /// The local node and its active tables, when called from a daemon.
    pub own: Option<(&'k str, &'k Tables)>,
}

impl Known<'_> {
    pub(super) fn addresses(&self) -> &Addresses {
        let offline = || self.world.plan("", self.state, self.config, &BTreeSet::new()).addresses;
        match &self.world.live {
            Some(live) => &live.plan.addresses,
            None => self.world.planned.get_or_init(offline),
        }
    }
}

/// The state of the daemon that answers a query.
#[derive(Debug, Clone)]
pub struct Live {
    /// The inputs for the plans of other nodes.
    pub shared: Shared,
    /// Its own plan.
    pub plan: Arc<Plan>,
}

/// What the cluster's DNS returns for a name.
#[derive(Debug, Clone, Default)]
pub struct Resolved {
    /// The addresses in the response.
    pub addresses: Vec<IpAddr>,
    /// Whether no upstream resolver contributed.
    pub is_local: bool,
}

/// What a daemon knows about names. It is empty offline.
#[derive(Debug, Clone, Default)]
pub struct Names {
    /// The result for the query's destination, if that is a domain name.
    pub resolved: Option<Resolved>,
    /// The table with the lookups of the daemon's own pods.
    pub flows: Option<Arc<FlowTable>>,
}

/// A node as seen by other nodes' switches.
#[derive(Debug, Clone, Default)]
struct TopologyNode {
    underlay: Option<IpAddr>,
    leases: Vec<IpNetwork>,
    /// The addresses of each pod that is not on the host network.
    pods: Vec<Vec<IpAddr>>,
}

impl Topology {
    /// Builds the topology from a running node's subnet map.
    pub fn of_map(map: &SubnetMap, state: &ClusterState) -> Self {
        let mut topology = Self::default();
        for member in map.members.values().filter(|member| member.state.is_active()) {
            let node = TopologyNode {
                underlay: Some(member.underlay),
                leases: member.prefixes().collect(),
                pods: Vec::new(),
            };
            topology.nodes.insert(member.name.as_str().into(), node);
        }
        for pod in state.pods().filter(|pod| pod.attached && !pod.host_network) {
            let node = pod.node.as_ref().and_then(|node| topology.nodes.get_mut(node));
            node.into_iter().for_each(|node| node.pods.push(pod.addresses.to_vec()));
        }
        topology
    }

    /// Adds the attachments without a Kubernetes name, which the cluster state does not contain.
    pub fn add_unnamed(&mut self, pods: &PodMap) {
        for pod in pods.iter().map(|entry| &entry.pod).filter(|pod| pod.namespace.is_empty()) {
            let name = pod.addresses.first().and_then(|address| self.node_at(*address)).cloned();
            if let Some(node) = name.and_then(|name| self.nodes.get_mut(&name)) {
                node.pods.push(pod.addresses.clone());
            }
        }
    }

    /// Builds the topology from manifests, assuming that everything they declare exists.
    pub fn declared(state: &ClusterState) -> Self {
        let mut topology = Self::default();
        for node in state.nodes() {
            let entry = topology.nodes.entry(Arc::clone(&node.name)).or_default();
            entry.underlay = node.addresses.first().copied();
            entry.leases = node.pod_cidrs.to_vec();
        }
        let mut placed = BTreeSet::new();
        let pods = state.pods().filter(|pod| !pod.host_network && !pod.is_finished());
        for pod in pods.filter(|pod| !pod.addresses.is_empty()) {
            placed.extend(pod.addresses.iter().copied());
            match &pod.node {
                Some(node) => {
                    let entry = topology.nodes.entry(Arc::clone(node)).or_default();
                    entry.pods.push(pod.addresses.to_vec());
                }
                None => topology.unplaced.extend(pod.addresses.iter().copied()),
            }
        }
        let of_nodes: BTreeSet<IpAddr> =
            state.nodes().flat_map(|node| node.addresses.iter().copied()).collect();
        for endpoint in state.services().flat_map(|view| view.endpoints.endpoints.iter()) {
            let address = endpoint.address;
            if of_nodes.contains(&address) || !placed.insert(address) {
                continue;
            }
            match &endpoint.node {
                Some(node) => {
                    topology.nodes.entry(Arc::clone(node)).or_default().pods.push(vec![address]);
                }
                None => drop(topology.unplaced.insert(address)),
            }
        }
        topology.nodes.retain(|name, _| !name.is_empty());
        topology
    }

    /// Returns the node names in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.nodes.keys()
    }

    /// Whether the node exists.
    pub fn has(&self, node: &str) -> bool {
        self.nodes.contains_key(node)
    }

    /// Adds a node known only by name.
    pub fn add(&mut self, node: &str) {
        self.nodes.entry(node.into()).or_default();
    }

    /// Returns the node that has `address` as its underlay address, on a pod or in a subnet.
    pub fn node_at(&self, address: IpAddr) -> Option<&Arc<str>> {
        let is_own = |node: &TopologyNode| node.underlay == Some(address);
        let holds = |node: &TopologyNode| {
            node.pods.iter().flatten().any(|pod| *pod == address)
                || node.leases.iter().any(|lease| lease.contains(address))
        };
        let find =
            |is: &dyn Fn(&TopologyNode) -> bool| self.nodes.iter().find(|(_, node)| is(node));
        find(&is_own).or_else(|| find(&holds)).map(|(name, _)| name)
    }

    /// Returns one of the node's own addresses in the given family.
    pub fn address_of(&self, node: &str, is_v4: bool) -> Option<IpAddr> {
        let node = self.nodes.get(node)?;
        let gateways = node.leases.iter().copied().map(gateway);
        node.underlay.into_iter().chain(gateways).find(|address| address.is_ipv4() == is_v4)
    }

    /// Builds a node's switch tables, including only the Services that may match `targets`.
    pub fn tables(
        &self,
        node: &str,
        state: &ClusterState,
        config: &NodeConfig,
        targets: &BTreeSet<(IpAddr, u16)>,
    ) -> Tables {
        Tables::clone(self.plan(node, state, config, targets).tables())
    }

    /// Returns the plan that those tables are part of.
    pub(super) fn plan(
        &self,
        node: &str,
        state: &ClusterState,
        config: &NodeConfig,
        targets: &BTreeSet<(IpAddr, u16)>,
    ) -> Plan {
        let addresses = targets.iter().map(|(address, _)| *address).collect();
        let ports = targets.iter().map(|(_, port)| *port).collect();
        let concerned = state.services().filter(|view| may_match(view, &addresses, &ports));
        let concerned = concerned.map(|view| view.service.id.clone()).collect();

        let own = self.nodes.get(node).cloned().unwrap_or_default();
        let mut viewpoint = Viewpoint {
            id: NodeId([0xff; 16]),
            name: node,
            underlay: own.underlay.unwrap_or(UNKNOWN_UNDERLAY),
            lease: self.lease(&own, &config.lease.ranges),
            pods: &own.pods,
        };

        if let Some(Live { shared, .. }) = &self.live
            && let Some(member) = (shared.gossip.members.values())
                .rfind(|member| member.name == node && member.state.is_active())
        {
            viewpoint.id = member.id;
            return viewpoint.plan(shared, state, concerned);
        }
        viewpoint.plan(&self.without_daemon(node, config), state, concerned)
    }

    /// Returns what gossip would tell `node` if all other nodes were running.
    fn without_daemon(&self, node: &str, config: &NodeConfig) -> Shared {
        #[expect(clippy::disallowed_methods, reason = "a first plan is the same at any time")]
        let now = Instant::now();

        let unplaced = TopologyNode {
            pods: vec![self.unplaced.iter().copied().collect()],
            ..Default::default()
        };
        let others = self.nodes.iter().filter(|(name, _)| name.as_ref() != node);
        let others = others.map(|(name, other)| (name.as_ref(), other)).chain([("", &unplaced)]);

        let mut map = SubnetMap::default();
        for (number, (name, other)) in (0_u128..).zip(others) {
            let id = NodeId(number.to_be_bytes());
            let address = other.underlay.unwrap_or(UNKNOWN_UNDERLAY);
            let endpoint = Endpoint::new(
                name,
                (address, config.overlay.vxlan_port).into(),
                id.vtep_mac(),
                other.leases.clone(),
            );
            let member = Member {
                exceptions: other.pods.concat(),
                ..endpoint.into_member(id, config, MTU, now)
            };
            map.members.insert(id, member);
        }

        Shared {
            config: Arc::new(config.clone()),
            gossip: Arc::new(map),
            attributes: BTreeMap::new(),
            flannel: Vec::new(),
            links: BTreeMap::new(),
            removed_links: Vec::new(),
            now,
        }
    }

    /// Returns a node's subnets. A node without one would lease it when it runs, so two unused addresses
    /// near the end of the range stand in.
    fn lease(&self, node: &TopologyNode, ranges: &[IpNetwork]) -> HeldLease {
        let of_family = |is_v4: bool| {
            let find = |all: &[IpNetwork]| all.iter().copied().find(|net| net.is_ipv4() == is_v4);
            find(&node.leases).or_else(|| Some(self.unused(find(ranges)?)?.into()))
        };
        HeldLease::new(&Vec::from_iter([true, false].into_iter().filter_map(of_family)))
    }

    /// Returns the highest address in `range` that is unused and whose successor is also unused.
    fn unused(&self, range: IpNetwork) -> Option<IpAddr> {
        let is_free = |address: IpAddr| {
            range.contains(address)
                && !self.unplaced.contains(&address)
                && self.node_at(address).is_none()
        };
        let below = |count: u32| -> Option<IpAddr> {
            Some(match range {
                IpNetwork::V4(v4) => {
                    Ipv4Addr::from_bits(v4.broadcast().to_bits().checked_sub(count)?).into()
                }
                IpNetwork::V6(v6) => {
                    Ipv6Addr::from_bits(v6.broadcast().to_bits().checked_sub(count.into())?).into()
                }
            })
        };
        const TRIES: u32 = 1000;
        (0..TRIES).find_map(|count| {
            let (address, before) = (below(count)?, below(count + 1)?);
            (is_free(address) && is_free(before)).then_some(before)
        })
    }
}

/// Placeholder for an unknown underlay address.
const UNKNOWN_UNDERLAY: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Whether the Service has one of `addresses`, or a node port in `ports`.
fn may_match(view: &ServiceView, addresses: &BTreeSet<IpAddr>, ports: &BTreeSet<u16>) -> bool {
    let all = view.cluster_ips.iter().chain(&view.load_balancer_ips);
    let mut all = all.chain(&view.service.external_ips);
    all.any(|address| addresses.contains(address))
        || view.node_ports.iter().flatten().any(|port| ports.contains(port))
}

/// Returns the pod that owns `address`, ignoring host-network and finished pods.
pub fn pod_at(state: &ClusterState, address: IpAddr) -> Option<&Arc<PodView>> {
    let mut pods = state.pods_at(address).filter(|pod| !pod.host_network && !pod.is_finished());
    pods.next()
}
