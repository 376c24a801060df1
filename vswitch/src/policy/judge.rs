//! Policy evaluation.

use std::net::IpAddr;
use std::sync::Arc;

use super::{
    Action, BitSet, Direction, Enforcement, Found, Match, PolicyName, PolicyTable, RuleName,
    RuleSet, Subject,
};
use crate::service::Protocol;

/// The protocol and port of the traffic to evaluate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Traffic {
    /// Traffic to a port.
    Port {
        /// The protocol.
        protocol: Protocol,
        /// The destination port after DNAT.
        port: u16,
    },
    /// A protocol without ports, such as ICMP. Only rules without a port list match it.
    Portless,
}

/// Input to policy evaluation: the first packet of an untracked flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Question {
    /// The source before SNAT.
    pub from: IpAddr,
    /// The destination after DNAT, in the same family.
    pub to: IpAddr,
    /// The protocol and port.
    pub traffic: Traffic,
    /// Whether the traffic is between a pod and its own node.
    pub is_own_node: bool,
}

/// A name that the sender has looked up, and the connection as the rules for that name see it.
#[derive(Debug, Clone, Copy)]
pub struct Named<'n> {
    /// The queried name.
    pub name: &'n str,
    /// The endpoint, or the external address of its Service.
    pub address: IpAddr,
    /// The protocol, and the port at that address.
    pub traffic: Traffic,
}

/// The policy verdict for both directions.
#[derive(Debug, Clone, Copy)]
pub struct PolicyVerdict<'t> {
    /// The verdict of the sender's egress rules.
    pub egress: DirectionVerdict<'t>,
    /// The verdict of the receiver's ingress rules.
    pub ingress: DirectionVerdict<'t>,
}

impl PolicyVerdict<'_> {
    /// Whether the traffic is forwarded: each direction allows it or is in audit mode.
    pub fn passes(&self) -> bool {
        self.egress.passes() && self.ingress.passes()
    }
}

/// The policy verdict for one direction.
#[derive(Debug, Clone, Copy)]
pub struct DirectionVerdict<'t> {
    /// Whether the rules deny the traffic.
    pub is_denied: bool,
    /// Whether the denial is only counted, in audit mode.
    pub is_audited: bool,
    /// The policies of the namespace tier that isolate the pod in this direction.
    pub isolating: &'t [Arc<PolicyName>],
    /// The admin rule that passed evaluation to the next tier, if any.
    pub passed: Option<&'t Arc<RuleName>>,
    /// The reason for the verdict.
    pub why: Why<'t>,
}

/// The reason for a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why<'t> {
    /// The address is not a pod, or the pod has no rules in this direction.
    NoRules,
    /// A pod may always reach itself.
    Itself,
    /// A node may always reach its own pods, and they may reach its DNS server.
    OwnNode,
    /// This rule matches.
    Rule(&'t Arc<RuleName>),
    /// No rule of the policies that isolate the pod matches.
    NoMatch,
    /// No rule matches, and no policy isolates the pod.
    NotIsolated,
}

impl DirectionVerdict<'_> {
    /// Whether the traffic is forwarded.
    pub fn passes(&self) -> bool {
        !self.is_denied || self.is_audited
    }

    pub(crate) const fn accepted(why: Why<'_>) -> DirectionVerdict<'_> {
        DirectionVerdict { is_denied: false, is_audited: false, isolating: &[], passed: None, why }
    }

    /// Updates the rule and policy counters. `packets` is added to them on a denial.
    pub fn count(&self, direction: Direction, packets: u64) {
        if let Some(rule) = self.passed {
            rule.count_matched();
        }
        match self.why {
            Why::Rule(rule) => {
                rule.count_matched();
                if self.is_denied {
                    rule.count_denied(packets);
                }
            }
            Why::NoMatch => {
                for policy in self.isolating {
                    policy.count_denied(direction, packets);
                }
            }
            Why::NoRules | Why::Itself | Why::OwnNode | Why::NotIsolated => {}
        }
    }
}

/// Evaluates both the sender's egress rules and the receiver's ingress rules.
pub fn evaluate<'t>(table: &'t PolicyTable, question: &Question) -> PolicyVerdict<'t> {
    PolicyVerdict {
        egress: evaluate_egress(table, question),
        ingress: evaluate_ingress(table, question),
    }
}

/// Evaluates only the sender's egress rules, as its node does.
pub fn evaluate_egress<'t>(table: &'t PolicyTable, question: &Question) -> DirectionVerdict<'t> {
    judge_side(table, Direction::Egress, question, |rules, selectors| {
        rules.find(question.traffic, question.to, selectors)
    })
}

/// Like [`evaluate_egress`], for a destination that the sender has looked up under `names`.
pub fn evaluate_egress_by_name<'t>(
    table: &'t PolicyTable,
    question: &Question,
    names: &[String],
) -> DirectionVerdict<'t> {
    let Question { to: address, traffic, .. } = *question;
    let named = Vec::from_iter(names.iter().map(|name| Named { name, address, traffic }));
    evaluate_egress_named(table, question, &named)
}

/// Like [`evaluate_egress_by_name`], with names that may stand for a Service's external address.
pub fn evaluate_egress_named<'t>(
    table: &'t PolicyTable,
    question: &Question,
    named: &[Named<'_>],
) -> DirectionVerdict<'t> {
    judge_side(table, Direction::Egress, question, |rules, selectors| {
        rules.find_named(question.traffic, question.to, selectors, &named.iter().copied())
    })
}

/// Evaluates only the receiver's ingress rules, as its node does.
pub fn evaluate_ingress<'t>(table: &'t PolicyTable, question: &Question) -> DirectionVerdict<'t> {
    judge_side(table, Direction::Ingress, question, |rules, selectors| {
        rules.find(question.traffic, question.from, selectors)
    })
}

/// Evaluates one direction. `find` looks up the deciding rule, given the peer's selectors.
#[inline]
pub(crate) fn judge_side<'t>(
    table: &'t PolicyTable,
    direction: Direction,
    question: &Question,
    find: impl FnOnce(&'t RuleSet, &BitSet) -> Found<'t>,
) -> DirectionVerdict<'t> {
    let (own, peer) = match direction {
        Direction::Egress => (question.from, question.to),
        Direction::Ingress => (question.to, question.from),
    };
    let subject = table.subject(own);
    let rules = subject.and_then(|subject| Some((subject, subject.rules(direction)?)));
    let Some((subject, rules)) = rules else { return DirectionVerdict::accepted(Why::NoRules) };
    let isolating = rules.isolating();
    let other: Option<&Arc<Subject>> = table.subject(peer);
    if own == peer || other.is_some_and(|other| Arc::ptr_eq(subject, other)) {
        return DirectionVerdict { isolating, ..DirectionVerdict::accepted(Why::Itself) };
    }
    if question.is_own_node && direction == Direction::Ingress {
        return DirectionVerdict { isolating, ..DirectionVerdict::accepted(Why::OwnNode) };
    }

    let rules = if question.is_own_node { rules.for_own_node() } else { rules };
    let nothing = BitSet::default();
    let selectors = other.map_or(&nothing, |other| &*other.selectors);
    let found = find(rules, selectors);
    let (is_denied, why) = match found.by {
        Match::Rule(rule) => (rule.action == Action::Deny, Why::Rule(&rule.name)),
        Match::Isolated => (true, Why::NoMatch),
        Match::Nothing => (false, Why::NotIsolated),
    };
    let is_audited = is_denied && (subject.audit || table.enforcement() == Enforcement::Audit);
    if is_audited && let Some(rule) = rules.unaudited_denial(question.traffic, peer, selectors) {
        let why = Why::Rule(&rule.name);
        return DirectionVerdict { is_denied, is_audited: false, isolating, passed: None, why };
    }

    let passed = found.passed.map(|rule| &rule.name);
    DirectionVerdict { is_denied, is_audited, isolating, passed, why }
}
