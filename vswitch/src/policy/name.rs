//! Names and counters of policies and rules.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A traffic direction, relative to the pod that a rule applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Direction {
    /// Traffic from the pod.
    Egress,
    /// Traffic to the pod.
    Ingress,
}

impl Direction {
    /// The Kubernetes name, in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Egress => "egress",
            Self::Ingress => "ingress",
        }
    }
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A tier of policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Tier {
    /// Cluster administrator policies, evaluated first.
    Admin,
    /// Namespaced NetworkPolicies (`networking.k8s.io/v1`).
    Namespace,
    /// Cluster administrator defaults, used when no other tier decides.
    Baseline,
}

impl Tier {
    /// The Network Policy API name, in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Namespace => "namespace",
            Self::Baseline => "baseline",
        }
    }
}

impl fmt::Display for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A policy's name and counters. Reuse it across tables while the policy is unchanged, to preserve
/// the counters.
#[derive(Debug)]
pub struct PolicyName {
    tier: Tier,
    name: Box<str>,
    egress: Counter,
    ingress: Counter,
}

impl PolicyName {
    /// Creates a name in `tier`: `namespace/name`, or just the name for a cluster-scoped policy.
    pub fn new(tier: Tier, name: &str) -> Arc<Self> {
        let (egress, ingress) = (Counter::default(), Counter::default());
        Arc::new(Self { tier, name: name.into(), egress, ingress })
    }

    /// `namespace/name`, or just the name for a cluster-scoped policy.
    pub fn as_str(&self) -> &str {
        &self.name
    }

    /// The tier.
    pub fn tier(&self) -> Tier {
        self.tier
    }

    /// Packets denied because this policy isolates the pod and no rule allows them. Includes
    /// packets that were only audited.
    pub fn denied(&self, direction: Direction) -> u64 {
        self.of(direction).get()
    }

    pub(crate) fn count_denied(&self, direction: Direction, packets: u64) {
        self.of(direction).add(packets);
    }

    fn of(&self, direction: Direction) -> &Counter {
        match direction {
            Direction::Egress => &self.egress,
            Direction::Ingress => &self.ingress,
        }
    }
}

impl PartialEq for PolicyName {
    fn eq(&self, other: &Self) -> bool {
        (self.tier, &self.name) == (other.tier, &other.name)
    }
}

impl Eq for PolicyName {}

impl fmt::Display for PolicyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// A rule's name and counters. Reuse it across tables while the rule is unchanged, to preserve the
/// counters.
#[derive(Debug)]
pub struct RuleName {
    /// The policy that contains the rule.
    pub policy: Arc<PolicyName>,
    /// The rule's direction.
    pub direction: Direction,
    /// Zero-based index in the policy's rules for this direction.
    pub rule: u32,
    matched: Counter,
    denied: Counter,
}

impl RuleName {
    /// The `rule`th rule of `policy` for `direction`.
    pub fn new(policy: Arc<PolicyName>, direction: Direction, rule: u32) -> Arc<Self> {
        Arc::new(Self {
            policy,
            direction,
            rule,
            matched: Counter::default(),
            denied: Counter::default(),
        })
    }

    /// The counters since the rule last changed.
    pub fn counts(&self) -> Counts {
        Counts { matched: self.matched.get(), denied: self.denied.get() }
    }

    pub(crate) fn count_matched(&self) {
        self.matched.add(1);
    }

    pub(crate) fn count_denied(&self, packets: u64) {
        self.denied.add(packets);
    }
}

impl PartialEq for RuleName {
    fn eq(&self, other: &Self) -> bool {
        (&self.policy, self.direction, self.rule) == (&other.policy, other.direction, other.rule)
    }
}

impl Eq for RuleName {}

impl fmt::Display for RuleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}[{}]", self.policy, self.direction, self.rule)
    }
}

/// A rule's counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Number of times that the rule decided or passed to the next tier: once per flow, or once per
    /// untracked packet.
    pub matched: u64,
    /// Packets denied by the rule, including those that were only audited.
    pub denied: u64,
}

/// A policy with all its rules, for reading their counters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// Its name.
    pub name: Arc<PolicyName>,
    /// Its rules in both directions.
    pub rules: Vec<Arc<RuleName>>,
}

/// A counter for rare events, shared by all workers.
#[derive(Debug, Default)]
struct Counter(AtomicU64);

impl Counter {
    fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
