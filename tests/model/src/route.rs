//! The connections that a driver keeps trying, whether or not they are allowed.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::{Feature, Node, TargetKind};
use crate::objects::{Exposure, PodId, Pool, Protocol, SERVICE_NAMES};
use crate::world::World;

/// Something that sends and answers probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    Pod(PodId),
    Node(Node),
    External,
    /// The pod of the other cluster.
    LinkedPod,
}

/// A [`Host`] without its details.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostKind {
    Pod,
    Node,
    External,
    LinkedPod,
}

impl Host {
    pub fn kind(self) -> HostKind {
        match self {
            Self::Pod(_) => HostKind::Pod,
            Self::Node(_) => HostKind::Node,
            Self::External => HostKind::External,
            Self::LinkedPod => HostKind::LinkedPod,
        }
    }

    /// Returns the node that the host is, or runs on.
    pub fn node(self) -> Option<Node> {
        match self {
            Self::Pod(id) => Some(id.node),
            Self::Node(node) => Some(node),
            Self::External | Self::LinkedPod => None,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pod(id) => write!(formatter, "{id:?}"),
            Self::Node(node) => write!(formatter, "{node}"),
            Self::External => write!(formatter, "the external host"),
            Self::LinkedPod => write!(formatter, "the linked pod"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    V4,
    V6,
}

/// The address and port that a client connects to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Pod(PodId, Family),
    ClusterIp(u8, Family),
    NodePort(u8, Node),
    LoadBalancer(u8, Pool),
    HostPort(PodId),
    /// The node's address on its underlay.
    Underlay(Node),
    /// The first address of the node's subnet.
    Gateway(Node),
    /// The node's address on the second network.
    SecondAddress(Node),
    FloatingAddress,
    External(Family),
    LinkedPod,
    /// The cluster IP under which the other cluster's Service for that pod is imported.
    Import,
}

impl Route {
    /// Whether the server has first sent a datagram to the client's port, as a SIP phone does to register.
    pub fn was_greeted(self) -> bool {
        self.client == Host::External
            && matches!(self.target, Target::HostPort(_))
            && self.transport == Transport::OpenUdp
    }
}

impl Target {
    pub fn kind(self) -> TargetKind {
        match self {
            Self::Pod(..) => TargetKind::Pod,
            Self::ClusterIp(..) => TargetKind::ClusterIp,
            Self::NodePort(..) => TargetKind::NodePort,
            Self::LoadBalancer(..) => TargetKind::LoadBalancer,
            Self::HostPort(_) => TargetKind::HostPort,
            Self::Underlay(_) => TargetKind::Underlay,
            Self::Gateway(_) => TargetKind::Gateway,
            Self::SecondAddress(_) => TargetKind::SecondAddress,
            Self::FloatingAddress => TargetKind::FloatingAddress,
            Self::External(_) => TargetKind::External,
            Self::LinkedPod | Self::Import => TargetKind::LinkedPod,
        }
    }

    /// Returns the Service that the target belongs to.
    pub(crate) fn service(self) -> Option<u8> {
        if let Self::ClusterIp(name, _) | Self::NodePort(name, _) | Self::LoadBalancer(name, _) =
            self
        {
            return Some(name);
        }
        None
    }

    /// Returns the node on whose underlay address the target is a forwarded port.
    pub(crate) fn entry_node(self) -> Option<Node> {
        if let Self::NodePort(_, node) | Self::HostPort(PodId { node, .. }) = self {
            return Some(node);
        }
        None
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Transport {
    /// A new connection for each probe.
    Tcp,
    /// A new socket for each probe.
    Udp,
    /// The same with a datagram, and a reply, of several fragments.
    Fragments,
    /// One connection for as long as it lasts.
    OpenTcp,
    /// One socket for all probes.
    OpenUdp,
}

impl Transport {
    pub fn protocol(self) -> Protocol {
        match self {
            Self::Tcp | Self::OpenTcp => Protocol::Tcp,
            Self::Udp | Self::Fragments | Self::OpenUdp => Protocol::Udp,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub client: Host,
    pub target: Target,
    pub transport: Transport,
}

impl World {
    pub fn routes(&self) -> BTreeSet<Route> {
        let mut clients = vec![Host::External];
        clients.extend(self.cluster.nodes().map(Host::Node));
        clients.extend(self.pods.values().map(|pod| Host::Pod(pod.id)));
        clients.extend(self.was_ever_linked.then_some(Host::LinkedPod));

        let mut routes = BTreeSet::new();
        for target in self.targets() {
            for &client in clients.iter().filter(|client| self.can_address(**client, target)) {
                let transports = self.transports(client, target);
                routes.extend(transports.into_iter().map(|transport| Route {
                    client,
                    target,
                    transport,
                }));
            }
        }
        routes
    }

    fn targets(&self) -> Vec<Target> {
        let mut families = vec![Family::V4];
        families.extend(self.cluster.has(Feature::DualStack).then_some(Family::V6));

        let mut targets = Vec::new();
        for family in families {
            targets.extend(self.pods.values().map(|pod| Target::Pod(pod.id, family)));
            targets.extend((1..=SERVICE_NAMES).map(|name| Target::ClusterIp(name, family)));
            targets.push(Target::External(family));
        }

        for (&name, service) in self.services.iter().chain(&self.former_services) {
            if service.exposure != Exposure::ClusterIp {
                targets.extend(self.cluster.nodes().map(|node| Target::NodePort(name, node)));
            }
            if let Exposure::LoadBalancer(pool) = service.exposure {
                targets.push(Target::LoadBalancer(name, pool));
            }
        }

        let pods = self.pods.values().map(|pod| pod.id);
        targets.extend(pods.filter(|id| id.has_host_port()).map(Target::HostPort));

        for node in self.cluster.nodes() {
            targets.extend([
                Target::Underlay(node),
                Target::Gateway(node),
                Target::SecondAddress(node),
            ]);
        }
        targets.extend(self.floating.map(|_| Target::FloatingAddress));
        targets.extend(self.was_ever_linked.then_some(Target::LinkedPod));
        targets
            .extend((self.was_ever_linked && self.cluster.has_import()).then_some(Target::Import));

        targets.retain(|target| self.cluster.focus.is_none_or(|kind| kind == target.kind()));
        targets
    }

    /// Whether the network offers the client a way to the target, which Weft takes part in.
    fn can_address(&self, client: Host, target: Target) -> bool {
        let cluster = &self.cluster;
        let is_pod = matches!(client, Host::Pod(_));
        let is_in_cluster = client.node().is_some();

        if client == Host::LinkedPod {
            return matches!(target, Target::Pod(_, Family::V4));
        }

        match target {
            Target::Pod(id, _) => is_in_cluster && client != Host::Pod(id),
            Target::ClusterIp(name, _) => {
                let has_existed =
                    self.services.contains_key(&name) || self.former_services.contains_key(&name);
                is_in_cluster && has_existed
            }
            Target::NodePort(_, node) | Target::HostPort(PodId { node, .. }) => {
                cluster.is_public(node)
            }
            // An address is announced only at the site of its node.
            Target::LoadBalancer(..) => is_in_cluster || !cluster.has(Feature::Nat),
            Target::Underlay(node) => is_pod && cluster.is_public(node),
            Target::SecondAddress(node) => {
                let is_near = client.node().is_some_and(|own| cluster.is_on_second_network(own));
                // The last release applies a pod's policies to its own node's further addresses.
                let has_changed = self.has_release && client.node() == Some(node);
                is_pod && is_near && cluster.is_on_second_network(node) && !has_changed
            }
            Target::Gateway(_)
            | Target::FloatingAddress
            | Target::External(_)
            | Target::LinkedPod
            | Target::Import => is_pod,
        }
    }

    /// Each route costs time, so the pods share the rarer transports, and only for the common targets.
    fn transports(&self, client: Host, target: Target) -> Vec<Transport> {
        let rare = [Transport::Tcp, Transport::OpenUdp, Transport::Fragments];
        let common =
            [TargetKind::Pod, TargetKind::ClusterIp, TargetKind::External, TargetKind::LinkedPod];

        let mut transports = vec![Transport::Udp, Transport::OpenTcp];
        match client {
            Host::Pod(id) if common.contains(&target.kind()) => {
                transports.push(rare[usize::from(id.name) % rare.len()]);
            }
            Host::External => transports.extend(rare),
            Host::Pod(_) | Host::Node(_) | Host::LinkedPod => {}
        }

        // The router does not know that a node's link is narrow, so it loses full fragments.
        let crosses_router = client == Host::External || target.kind() == TargetKind::External;
        if crosses_router && !self.narrow.is_empty() {
            transports.retain(|transport| *transport != Transport::Fragments);
        }
        transports
    }
}
