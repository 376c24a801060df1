//! Policy types of the admin API: selected pods and rule counters.

use serde::{Deserialize, Serialize};

/// A policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyStatus {
    /// `kind` of its manifest.
    pub kind: String,
    /// Its namespace; empty for a cluster-wide policy.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// `admin`, `namespace` or `baseline`.
    pub tier: String,
    /// Its priority, where its kind has one.
    pub priority: Option<u16>,
    /// The pods it selects, as `namespace/name`.
    pub pods: Vec<String>,
    /// Ingress rules; `None` if the policy does not apply to ingress.
    pub ingress: Option<DirectionStatus>,
    /// Egress rules; `None` if the policy does not apply to egress.
    pub egress: Option<DirectionStatus>,
}

/// The rules of a policy for one direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectionStatus {
    /// Its rules.
    pub rules: Vec<RuleStatus>,
    /// Packets denied because the policy isolates a pod and no rule matched.
    pub denied: u64,
}

/// A rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleStatus {
    /// `name`, where it has one.
    pub name: Option<String>,
    /// `accept`, `deny` or `pass`.
    pub action: String,
    /// Times it decided or passed to the next tier: once per flow, or per packet if untracked.
    pub matched: u64,
    /// Packets that it denied.
    pub denied: u64,
}

impl PolicyStatus {
    /// `namespace/name`, or the name alone.
    pub fn title(&self) -> String {
        if self.namespace.is_empty() {
            return self.name.clone();
        }
        format!("{}/{}", self.namespace, self.name)
    }

    /// Returns the rules that never matched, such as `ingress[0]`.
    pub fn unused(&self) -> Vec<String> {
        let of = |direction: &str, status: &Option<DirectionStatus>| {
            let rules = status.iter().flat_map(|status| status.rules.iter().enumerate());
            let unused = rules.filter(|(_, rule)| rule.matched == 0);
            unused.map(|(ix, _)| format!("{direction}[{ix}]")).collect::<Vec<_>>()
        };
        [of("ingress", &self.ingress), of("egress", &self.egress)].concat()
    }
}
