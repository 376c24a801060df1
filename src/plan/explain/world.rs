//! The cluster topology, with enough detail to build any node's switch tables. No I/O.
//!
//! It comes from the subnet map in a running cluster, and from Nodes, Pods and EndpointSlices in
//! manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use conf::NodeConfig;
use conf::cluster::{ClusterState, ObjectName, PodView, ServiceView};
use dns::place;
use ipnetwork::IpNetwork;
use overlay::pods::PodMap;
use overlay::subnet::SubnetMap;
use vswitch::mac::Mac;
use vswitch::policy::{Established, PolicyTable};
use vswitch::port::PortIx;
use vswitch::tables::{Awaited, Node, Peer, Tables};

use super::Names;
use crate::compile::endpoints::NodeContext;
use crate::compile::primary_addresses;
use crate::compile::services::ServiceTables;
use crate::compile::{self, Inputs, Pod};
use crate::compile::{ranges, reserved};

#[doc(hidden)]
pub use self::Topology as World;

/// An arbitrary MTU: no query depends on packet size.
const MTU: u16 = 1450;

/// The nodes of a cluster, with their subnets and pods.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    nodes: BTreeMap<Arc<str>, TopologyNode>,
    /// Pod and endpoint addresses whose node is unknown.
    unplaced: BTreeSet<IpAddr>,
    #[doc(hidden)]
    pub domains: Names,
    /// The ranges of the linked clusters.
    pub linked: Vec<IpNetwork>,
    /// The name of the node that holds each egress address. `None` offline.
    pub egress_holders: Option<BTreeMap<IpAddr, String>>,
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
        let gateways = node.leases.iter().filter_map(|lease| gateway(*lease));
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
        let (ranges, _) = ranges::of_services(config, state);
        let names = place::addresses(&config.dns, state);
        let place =
            NodeContext { node: node.into(), zone: None, balancing: config.services.balancing };
        let mut services = ServiceTables::new(place, &ranges, &config.lease.ranges, names)
            .with_reserved(reserved::own_ports(config));
        let addresses = targets.iter().map(|(address, _)| *address).collect();
        let ports = targets.iter().map(|(_, port)| *port).collect();
        let concerned: BTreeSet<ObjectName> = state
            .services()
            .filter(|view| may_match(view, &addresses, &ports))
            .map(|view| view.service.id.clone())
            .collect();
        let node_addresses = primary_addresses(None, state.node_addresses(node));
        let services = services.update(state, &concerned, node_addresses);

        let own = self.nodes.get(node).cloned().unwrap_or_default();
        let (v4, v6) = self.gateways(&own, &config.lease.ranges);
        let pods = (1..).zip(&own.pods).map(|(ix, addresses)| Pod {
            port: PortIx(ix),
            mac: Mac::HOST,
            mtu: MTU,
            addresses: addresses.clone(),
            is_pod: true,
        });
        let peers = self.nodes.iter().filter(|(name, _)| name.as_ref() != node);
        let peer = |name: &str, underlay, leases| Peer {
            name: name.to_owned(),
            underlay: SocketAddr::new(underlay, config.overlay.vxlan_port),
            vtep_mac: Mac::ROUTER,
            mtu: MTU,
            leases,
        };
        let peers = peers.map(|(name, other)| {
            let pods = other.pods.iter().flatten().map(|pod| IpNetwork::from(*pod));
            peer(
                name,
                other.underlay.unwrap_or(UNKNOWN_UNDERLAY),
                other.leases.iter().copied().chain(pods).collect(),
            )
        });
        let unplaced = self.unplaced.iter().map(|address| IpNetwork::from(*address));
        let unplaced = unplaced.chain(self.linked.iter().copied()).collect();
        let inputs = Inputs {
            generation: 1,
            node: Node {
                vtep_mac: Mac::HOST,
                gateway_v4: v4,
                gateway_v6: v6,
                underlay: own.underlay,
                vxlan_port: config.overlay.vxlan_port,
                gossip_port: config.overlay.gossip_port,
            },
            ranges: config.lease.ranges.clone(),
            awaited: Awaited::Nobody,
            host_mtu: Some(MTU),
            pods: pods.collect(),
            peers: peers.chain([peer("", UNKNOWN_UNDERLAY, unplaced)]).collect(),
            services,
            policies: Arc::new(PolicyTable::off()),
            established: Established::default(),
        };
        compile::compile(inputs).0
    }

    /// Returns a node's gateway addresses. A node without a subnet would lease one when it runs, so
    /// an unused address near the end of the range stands in.
    fn gateways(
        &self,
        node: &TopologyNode,
        ranges: &[IpNetwork],
    ) -> (Option<Ipv4Addr>, Option<Ipv6Addr>) {
        let of_family = |is_v4: bool| {
            let mut leases =
                node.leases.iter().chain(ranges.iter()).filter(|lease| lease.is_ipv4() == is_v4);
            let lease = *leases.next()?;
            if node.leases.contains(&lease) { gateway(lease) } else { self.unused(lease) }
        };
        let v4 = of_family(true).and_then(|address| match address {
            IpAddr::V4(v4) => Some(v4),
            IpAddr::V6(_) => None,
        });
        let v6 = of_family(false).and_then(|address| match address {
            IpAddr::V6(v6) => Some(v6),
            IpAddr::V4(_) => None,
        });
        (v4, v6)
    }

    /// Returns the highest address in `range` that is unused and whose predecessor is also unused.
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
            (is_free(address) && is_free(before)).then_some(address)
        })
    }
}

/// Placeholder for an unknown underlay address.
const UNKNOWN_UNDERLAY: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Returns the first address after a subnet's network address.
fn gateway(lease: IpNetwork) -> Option<IpAddr> {
    Some(match lease {
        IpNetwork::V4(v4) => Ipv4Addr::from_bits(v4.network().to_bits().checked_add(1)?).into(),
        IpNetwork::V6(v6) => Ipv6Addr::from_bits(v6.network().to_bits().checked_add(1)?).into(),
    })
}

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
