//! The nodes of a cluster and the features that it uses.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A node, by its number from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Node(pub u8);

impl Node {
    /// The seed of the others. It keeps its address, and is never behind NAT.
    pub const FIRST: Self = Self(1);
}

impl fmt::Display for Node {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "n{}", self.0)
    }
}

/// A difference from the plainest cluster: IPv4, a manifest directory, userspace and no encryption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Feature {
    DualStack,
    /// Objects come from `weft apply`.
    Applied,
    /// Objects come from an API server.
    Kubernetes,
    FastPath,
    PreferEncryption,
    RequireEncryption,
    /// All nodes but the first are behind NAT routers.
    Nat,
    /// The nodes also share a network that is not their underlay.
    SecondNetwork,
    /// There is another cluster to link, with one node and one pod.
    Link,
    /// Operations may create an EgressAddress.
    Egress,
    /// A pod gets the addresses of its predecessor on the same node.
    StickyAddresses,
    FlowLog,
}

impl Feature {
    pub const ALL: [Self; 12] = [
        Self::DualStack,
        Self::Applied,
        Self::Kubernetes,
        Self::FastPath,
        Self::PreferEncryption,
        Self::RequireEncryption,
        Self::Nat,
        Self::SecondNetwork,
        Self::Link,
        Self::Egress,
        Self::StickyAddresses,
        Self::FlowLog,
    ];

    fn excludes(self, other: Self) -> bool {
        let exclusive = [
            [Self::Applied, Self::Kubernetes],
            [Self::PreferEncryption, Self::RequireEncryption],
            [Self::PreferEncryption, Self::Nat],
        ];
        exclusive.contains(&[self, other]) || exclusive.contains(&[other, self])
    }
}

/// A private network behind a NAT router.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Site {
    /// Its router keeps a socket's port for all destinations.
    Home,
    /// Its router takes a new port for each destination.
    Mobile,
}

/// A [`Target`](crate::route::Target) without its details.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetKind {
    Pod,
    ClusterIp,
    NodePort,
    LoadBalancer,
    HostPort,
    Underlay,
    Gateway,
    SecondAddress,
    FloatingAddress,
    External,
    LinkedPod,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    pub nodes: u8,
    pub features: BTreeSet<Feature>,
    /// The only kind of target that gets probes. Fewer routes take less time, and hit a race more often.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub focus: Option<TargetKind>,
}

impl Cluster {
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub fn nodes(&self) -> impl Iterator<Item = Node> + use<> {
        (1..=self.nodes).map(Node)
    }

    pub(crate) fn is_supported(&self) -> bool {
        let has_conflict = self.pairs().any(|[one, other]| one.excludes(other));
        let lacks_encryption = self.has(Feature::Nat) && !self.has(Feature::RequireEncryption);
        (2..=5).contains(&self.nodes) && !has_conflict && !lacks_encryption
    }

    pub fn site_of(&self, node: Node) -> Option<Site> {
        if !self.has(Feature::Nat) || node == Node::FIRST {
            return None;
        }

        // Both sites use the same private addresses, which Kubernetes does not permit.
        let is_home = node.0.is_multiple_of(2) || self.has(Feature::Kubernetes);
        Some(if is_home { Site::Home } else { Site::Mobile })
    }

    /// Whether external hosts can reach the node.
    pub fn is_public(&self, node: Node) -> bool {
        self.site_of(node).is_none()
    }

    /// Whether the other cluster exports a Service. An API server would need the CRDs for it.
    pub fn has_import(&self) -> bool {
        self.has(Feature::Link) && !self.has(Feature::Kubernetes)
    }

    /// With NAT, the second network joins only the private nodes, like the host-only network of two VMs.
    pub fn is_on_second_network(&self, node: Node) -> bool {
        self.has(Feature::SecondNetwork) && !(self.has(Feature::Nat) && self.is_public(node))
    }

    fn pairs(&self) -> impl Iterator<Item = [Feature; 2]> {
        all_pairs().filter(|pair| pair.iter().all(|feature| self.has(*feature)))
    }
}

/// Returns the supported pairs of features that none of `clusters` has.
pub fn untested_pairs(clusters: &[Cluster]) -> Vec<[Feature; 2]> {
    let tested = BTreeSet::from_iter(clusters.iter().flat_map(Cluster::pairs));
    let supported = all_pairs().filter(|[one, other]| !one.excludes(*other));
    supported.filter(|pair| !tested.contains(pair)).collect()
}

fn all_pairs() -> impl Iterator<Item = [Feature; 2]> {
    let pairs = Feature::ALL.into_iter().flat_map(|one| Feature::ALL.map(|other| [one, other]));
    pairs.filter(|[one, other]| one < other)
}
