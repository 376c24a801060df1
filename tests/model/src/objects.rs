//! Pods, Services, policies and egress addresses, reduced to the fields that decide a packet's fate.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::Node;

/// Pods are named 1 to this number.
pub(crate) const POD_NAMES: u8 = 6;

/// Services are named 1 to this number.
pub const SERVICE_NAMES: u8 = 2;

/// The Service that has `sessionAffinity: ClientIP`.
pub const SERVICE_WITH_AFFINITY: u8 = 2;

/// The value of a pod's only label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum App {
    Web,
    Db,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Namespace {
    /// It has all Services and NetworkPolicies.
    Shop,
    Ops,
}

/// One pod among those that have had the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodId {
    pub name: u8,
    pub node: Node,
    /// The number of the operation that added it.
    pub birth: usize,
}

impl PodId {
    pub fn namespace(self) -> Namespace {
        if self.name <= 4 { Namespace::Shop } else { Namespace::Ops }
    }

    pub fn has_host_port(self) -> bool {
        self.name <= 2
    }
}

impl fmt::Debug for PodId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "p{}#{} on {}", self.name, self.birth, self.node)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pod {
    pub id: PodId,
    pub app: App,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Service {
    pub exposure: Exposure,
    /// Whether both traffic policies are `Local`.
    pub is_local: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exposure {
    ClusterIp,
    NodePort,
    LoadBalancer(Pool),
}

/// An address pool. Each has one address for every Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Pool {
    First,
    Second,
}

/// A Service's endpoints. Kubernetes delivers them separately from the Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Backend {
    Pods(App),
    /// A process on the node's host, such as an API server.
    Host(Node),
}

/// The name of a policy, which also determines its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PolicyName {
    /// A ClusterNetworkPolicy of the admin tier.
    Admin,
    /// A NetworkPolicy.
    First,
    /// Another NetworkPolicy.
    Second,
    /// A ClusterNetworkPolicy of the baseline tier.
    Baseline,
}

impl PolicyName {
    pub fn is_cluster_wide(self) -> bool {
        matches!(self, Self::Admin | Self::Baseline)
    }
}

/// A policy with one rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// `None` selects all pods.
    pub subject: Option<App>,
    pub direction: Direction,
    pub action: Action,
    pub peer: Peer,
    /// `None` matches all protocols.
    pub protocol: Option<Protocol>,
}

impl Policy {
    /// Whether the kind of policy can express this rule.
    pub(crate) fn suits(self, name: PolicyName) -> bool {
        let accepts = self.action == Action::Accept;
        if !name.is_cluster_wide() {
            return accepts && !matches!(self.peer, Peer::Nodes | Peer::ExternalName);
        }

        match self.peer {
            Peer::App(_) | Peer::Namespace(_) => true,
            Peer::Nodes | Peer::ExternalNetwork => self.direction == Direction::Egress,
            Peer::ExternalName => accepts && self.direction == Direction::Egress,
            Peer::Any => false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    Ingress,
    Egress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Accept,
    Deny,
    Pass,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    Any,
    /// The pods with this label, in all namespaces.
    App(App),
    Namespace(Namespace),
    Nodes,
    /// The address range of the external host.
    ExternalNetwork,
    /// Its domain name, which every pod looks up at the end of each round.
    ExternalName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    Tcp,
    Udp,
}

/// An EgressAddress with one IPv4 address, for all destinations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Egress {
    pub app: App,
    /// The only node that may hold the address. `None` permits all.
    pub holder: Option<Node>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ObjectName {
    Service(u8),
    Policy(PolicyName),
    Egress,
}
