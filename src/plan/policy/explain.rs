//! Explanations of policy verdicts.

use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::ObjectName;
use serde::{Deserialize, Serialize};
use vswitch::policy::{
    Direction, DirectionVerdict, Named, PolicyTable, Question, RuleName, Traffic, Why,
    evaluate_egress_named, evaluate_ingress,
};

use super::{Evaluator, is_own_node};
use crate::compile::policies::Miss;

/// The policy results for both directions of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyAnswer {
    /// The result of the source's egress rules.
    pub egress: SideAnswer,
    /// The result of the destination's ingress rules.
    pub ingress: SideAnswer,
}

impl PolicyAnswer {
    /// Whether both directions let the traffic through.
    pub fn passes(&self) -> bool {
        self.egress.verdict.passes() && self.ingress.verdict.passes()
    }
}

/// The policy result for one direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SideAnswer {
    /// The verdict for this direction.
    pub verdict: Verdict,
    /// The NetworkPolicies that isolate the pod in this direction, as `namespace/name`.
    pub isolating: Vec<String>,
    /// The admin-tier `Pass` rule that deferred to the next tier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passed: Option<RuleAnswer>,
    /// The rule that decided.
    pub rule: Option<RuleAnswer>,
    /// A human-readable reason for the verdict.
    pub reason: String,
    /// If no rule of the isolating policies matches, why each one failed to match.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub misses: Vec<Miss>,
}

/// A policy verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The traffic is allowed.
    Allow,
    /// The traffic is denied.
    Deny,
    /// The traffic would be denied, but audit mode only counts it.
    Audit,
}

impl Verdict {
    /// Whether the traffic is let through.
    pub fn passes(self) -> bool {
        self != Self::Deny
    }

    /// Returns the name used in output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
            Self::Audit => "audit",
        }
    }
}

/// A rule that matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleAnswer {
    /// `admin`, `namespace` or `baseline`.
    pub tier: String,
    /// The policy as `namespace/name`, or just the name if it is cluster-scoped.
    pub policy: String,
    /// `egress` or `ingress`.
    pub direction: String,
    /// Zero-based index among the policy's rules for this direction.
    pub rule: u32,
}

impl From<&RuleName> for RuleAnswer {
    fn from(name: &RuleName) -> Self {
        Self {
            tier: name.policy.tier().to_string(),
            policy: name.policy.to_string(),
            direction: name.direction.to_string(),
            rule: name.rule,
        }
    }
}

impl Evaluator {
    /// Explains whether `from` may reach `to`.
    pub fn explain(&self, from: IpAddr, to: IpAddr, traffic: Traffic) -> PolicyAnswer {
        self.explain_at(from, to, traffic, is_own_node(&self.state, from, to))
    }

    /// Like [`Self::explain`], but the caller determines whether the ends are a pod and its node.
    pub fn explain_at(
        &self,
        from: IpAddr,
        to: IpAddr,
        traffic: Traffic,
        is_own_node: bool,
    ) -> PolicyAnswer {
        self.explain_by_name(Question { from, to, traffic, is_own_node }, &[])
    }

    /// Like [`Self::explain_at`], for a destination that the source has looked up under `names`.
    pub(crate) fn explain_by_name(&self, question: Question, names: &[Named<'_>]) -> PolicyAnswer {
        let (table, Question { from, to, traffic, .. }) = (self.tables.table(), question);
        let side = |direction, ruling: &DirectionVerdict<'_>, own: IpAddr, peer: IpAddr| {
            let mut answer = SideAnswer::of(table, direction, ruling, own);
            if ruling.why == Why::NoMatch {
                answer.misses = self.misses(direction, own, peer, traffic);
            }
            answer
        };
        PolicyAnswer {
            egress: side(
                Direction::Egress,
                &evaluate_egress_named(table, &question, names),
                from,
                to,
            ),
            ingress: side(Direction::Ingress, &evaluate_ingress(table, &question), to, from),
        }
    }

    /// Lists why each rule of the policies isolating the pod at `own` fails to match.
    fn misses(
        &self,
        direction: Direction,
        own: IpAddr,
        peer: IpAddr,
        traffic: Traffic,
    ) -> Vec<Miss> {
        let Some(id) = self.pod_at(own) else { return Vec::new() };
        self.tables.misses(&id, direction, peer, traffic)
    }

    fn pod_at(&self, address: IpAddr) -> Option<ObjectName> {
        let subject = self.tables.table().subject(address)?;
        let (namespace, name) = subject.name.split_once('/')?;
        Some(ObjectName::new(namespace, name))
    }
}

impl SideAnswer {
    /// Describes the ruling for the address `own`, which need not be a pod's.
    pub fn of(
        table: &PolicyTable,
        direction: Direction,
        ruling: &DirectionVerdict<'_>,
        own: IpAddr,
    ) -> Self {
        let target = match table.subject(own) {
            Some(subject) => format!("pod {}", subject.name),
            None => own.to_string(),
        };
        let reason = match ruling.why {
            Why::NoRules if table.subject(own).is_none() => {
                format!("{target} is not a pod address, so no policy applies")
            }
            Why::NoRules => format!("no policy applies to {target} in this direction"),
            Why::Itself => "a pod always reaches itself".to_owned(),
            Why::OwnNode => "a node always reaches its own pods".to_owned(),
            Why::Rule(rule) => {
                let what = if ruling.is_denied { "denies" } else { "allows" };
                format!("{} {what} it", describe(rule))
            }
            Why::NoMatch => {
                let policies: Vec<&str> =
                    ruling.isolating.iter().map(|policy| policy.as_str()).collect();
                format!(
                    "{target} is isolated for {direction} by {}, and no rule matches",
                    policies.join(", ")
                )
            }
            Why::NotIsolated => {
                format!(
                    "no NetworkPolicy isolates {target} for {direction}, and no other rule matches"
                )
            }
        };
        let reason = match ruling.passed {
            Some(rule) => format!("{} defers to the next tier; {reason}", describe(rule)),
            None => reason,
        };
        Self {
            verdict: match (ruling.is_denied, ruling.is_audited) {
                (false, _) => Verdict::Allow,
                (true, false) => Verdict::Deny,
                (true, true) => Verdict::Audit,
            },
            isolating: ruling.isolating.iter().map(ToString::to_string).collect(),
            passed: ruling.passed.map(|rule| RuleAnswer::from(&**rule)),
            rule: match ruling.why {
                Why::Rule(rule) => Some(RuleAnswer::from(&**rule)),
                Why::NoRules | Why::Itself | Why::OwnNode | Why::NoMatch | Why::NotIsolated => None,
            },
            reason,
            misses: Vec::new(),
        }
    }
}

/// Formats a rule, such as `ingress rule 0 of policy default/web (namespace tier)`.
fn describe(rule: &Arc<RuleName>) -> String {
    format!(
        "{} rule {} of policy {} ({} tier)",
        rule.direction,
        rule.rule,
        rule.policy,
        rule.policy.tier()
    )
}
