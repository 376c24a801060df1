//! Network policies: `networking.k8s.io/v1` NetworkPolicy and the cluster-scoped kinds of
//! `policy.networking.k8s.io`.
//!
//! All kinds share one rule type. They differ in the pods they apply to, their tier, and the
//! default when no rule matches.

use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::labels::{LabelSelector, Labels, Operator, Requirement};
use super::object::{Object, ObjectKind, ObjectName, Protocol};

/// networking.k8s.io/v1 NetworkPolicy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkPolicy {
    /// Namespace and name.
    pub id: ObjectName,
    /// `spec.podSelector`: the pods in the namespace that the policy applies to.
    pub pods: LabelSelector,
    /// `spec.ingress`. `None` if `policyTypes` excludes ingress. An empty list isolates the pods
    /// and allows nothing.
    pub ingress: Option<Box<[PolicyRule]>>,
    /// `spec.egress`, with the same semantics as `ingress`.
    pub egress: Option<Box<[PolicyRule]>>,
    /// Whether this is a fail-closed substitute for a rejected policy. Missing from snapshots
    /// written by earlier versions.
    #[serde(default)]
    pub is_closed: bool,
}

/// A cluster-scoped policy of `policy.networking.k8s.io`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterPolicy {
    /// ClusterNetworkPolicy, AdminNetworkPolicy or BaselineAdminNetworkPolicy.
    pub kind: ObjectKind,
    /// The name.
    pub name: Arc<str>,
    /// `spec.tier`, or the tier implied by the kind.
    pub tier: PolicyTier,
    /// `spec.priority`, from 0 to 1000. Lower values are evaluated first. 0 if the kind has none.
    pub priority: u16,
    /// `spec.subject`: the pods that the policy applies to. Excludes host-network pods.
    pub subject: PodSelection,
    /// `spec.ingress`. The first matching rule wins.
    pub ingress: Box<[PolicyRule]>,
    /// `spec.egress`. The first matching rule wins.
    pub egress: Box<[PolicyRule]>,
    /// Whether this is a fail-closed substitute for a rejected policy.
    #[serde(default)]
    pub is_closed: bool,
}

impl NetworkPolicy {
    /// Describes the effect of this policy as a fail-closed substitute.
    fn shuts(&self) -> String {
        let pods = if self.pods == LabelSelector::default() { "all" } else { "the selected" };
        let directions = match (&self.ingress, &self.egress) {
            (Some(_), Some(_)) => "ingress and egress",
            (Some(_), None) => "ingress",
            (None, _) => "egress",
        };
        let namespace = &self.id.namespace;
        format!("it denies all {directions} traffic for {pods} pods in namespace {namespace}")
    }
}

/// Whether a cluster-scoped policy is evaluated before or after NetworkPolicies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PolicyTier {
    /// Evaluated before NetworkPolicies.
    Admin,
    /// Evaluated after NetworkPolicies, and only for pods that none of them isolates.
    Baseline,
}

impl ClusterPolicy {
    /// Whether the first rule of each direction denies all traffic of all pods.
    fn denies_all(&self) -> bool {
        let denies = |rules: &[PolicyRule]| {
            rules.first().is_some_and(|rule| {
                rule.action == PolicyAction::Deny && rule.peers.is_none() && rule.ports.is_empty()
            })
        };
        self.subject.namespaces == NamespaceSelection::Selected(LabelSelector::default())
            && self.subject.pods == LabelSelector::default()
            && denies(&self.ingress)
            && denies(&self.egress)
    }
}

/// How the name of the substitute for a NetworkPolicy with an unreadable namespace ends.
pub(crate) const UNKNOWN_NAMESPACE: &str = " (unknown namespace)";

impl Object {
    /// Whether this is a fail-closed substitute for a rejected object.
    pub fn is_closed(&self) -> bool {
        matches!(self, Self::NetworkPolicy(policy) if policy.is_closed)
            || matches!(self, Self::ClusterPolicy(policy) if policy.is_closed)
            || matches!(self, Self::EgressAddress(egress) if egress.is_substitute())
    }

    /// Describes what the substitute for a policy denies. Returns `None` for other objects.
    pub fn shuts(&self) -> Option<String> {
        if !self.is_closed() || !self.key().kind.is_policy() {
            return None;
        }
        let what = if let Self::NetworkPolicy(policy) = self {
            policy.shuts()
        } else if matches!(self, Self::ClusterPolicy(policy) if policy.denies_all()) {
            "it denies all ingress and egress traffic for all pods in the cluster".to_owned()
        } else if self.key().id.name.ends_with(UNKNOWN_NAMESPACE) {
            "it isolates the pods that it selects in any namespace".to_owned()
        } else {
            "invalid peers match everything in Deny rules, and other invalid parts get the strictest choice"
                .to_owned()
        };
        Some(format!("this policy has no earlier valid version; until it is fixed, {what}"))
    }
}

/// One rule of a policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyRule {
    /// `name`. Only cluster-scoped policies have rule names.
    pub name: Option<Arc<str>>,
    /// `action`; [`PolicyAction::Accept`] in a NetworkPolicy.
    pub action: PolicyAction,
    /// `from` or `to`. `None` matches every peer, inside or outside the cluster.
    pub peers: Option<Box<[PolicyPeer]>>,
    /// `ports`. Empty matches all traffic, including protocols without ports.
    pub ports: Box<[PolicyPort]>,
}

/// The action for traffic that matches a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PolicyAction {
    /// Allow the traffic.
    Accept,
    /// Deny the traffic.
    Deny,
    /// Defer to the next tier.
    Pass,
}

/// A source or destination that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyPeer {
    /// Pods, excluding host-network pods. Also carries [domain names](Self::domain_names).
    Pods(PodSelection),
    /// An IP block, regardless of what owns the addresses.
    Block(IpBlock),
    /// The addresses of nodes.
    Nodes(LabelSelector),
}

/// The label key under which a peer carries its domain names. No real label key has a space.
const DOMAIN_NAMES: &str = "domain names";

impl PolicyPeer {
    /// Creates a `domainNames` peer.
    ///
    /// The snapshot of the API server's objects stores it as a selection of pods in the empty
    /// namespace, which matches nothing for a reader that does not know it.
    pub(super) fn of_domain_names(names: Box<[Arc<str>]>) -> Self {
        let requirement = Requirement { key: DOMAIN_NAMES.into(), operator: Operator::In(names) };
        let pods = LabelSelector { labels: Labels::default(), expressions: [requirement].into() };
        Self::Pods(PodSelection { namespaces: NamespaceSelection::Own("".into()), pods })
    }

    /// Returns `domainNames` in lower case and without trailing dots, if the peer is of that type.
    pub fn domain_names(&self) -> Option<&[Arc<str>]> {
        let Self::Pods(PodSelection { namespaces, pods }) = self else { return None };
        match (namespaces, &*pods.expressions) {
            (
                NamespaceSelection::Own(namespace),
                [Requirement { key, operator: Operator::In(names) }],
            ) if namespace.is_empty() && **key == *DOMAIN_NAMES => Some(names),
            _ => None,
        }
    }
}

/// A set of pods, selected by namespace and labels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PodSelection {
    /// The namespaces to select from.
    pub namespaces: NamespaceSelection,
    /// The selector for pods in those namespaces.
    pub pods: LabelSelector,
}

/// A set of namespaces.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NamespaceSelection {
    /// The policy's own namespace, used when a peer has only a `podSelector`.
    Own(Arc<str>),
    /// The namespaces that match a selector.
    Selected(LabelSelector),
}

/// `ipBlock`, or one of `networks`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IpBlock {
    /// `cidr`.
    pub cidr: IpNetwork,
    /// `except`. Each entry is a strict subset of `cidr`.
    pub except: Box<[IpNetwork]>,
}

/// The destination ports that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PolicyPort {
    /// A port range, or all ports of a protocol.
    Numbers {
        /// The protocol.
        protocol: Protocol,
        /// The range. It starts at 0 when it matches all ports.
        ports: PortRange,
    },
    /// A named container port of the destination pod.
    Named {
        /// The protocol, or `None` to use the protocol of the container port.
        protocol: Option<Protocol>,
        /// The name.
        name: Arc<str>,
    },
}

/// An inclusive port range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PortRange {
    /// The first port.
    pub first: u16,
    /// The last port, which is at least `first`.
    pub last: u16,
}

impl PortRange {
    /// All ports.
    pub const ALL: Self = Self { first: 0, last: u16::MAX };

    /// Converts to a [`RangeInclusive`].
    pub fn range(self) -> RangeInclusive<u16> {
        self.first..=self.last
    }
}
