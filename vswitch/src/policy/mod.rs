//! Network policies: the traffic that each pod may send and receive.
//!
//! ```text
//!   RuleSetSpec … ──► RuleSet ──► Subject … ──► PolicyTableBuilder ──► Arc<PolicyTable> ──► Tables
//!   (one pod, one direction)      (one pod)                                 │
//!                                                                           ▼
//!   Question (from, to, traffic) ─────────────────────────────────────►   judge ──► PolicyVerdict
//! ```
//!
//! This module is independent of Kubernetes objects. The caller parses them, matches labels and
//! resolves named ports. A *selector* is an opaque number for a predicate that a pod may match; the
//! caller assigns the numbers and their meaning. A selector may also stand for
//! [domain names](RuleSet::with_domains).
//!
//! [`evaluate()`] is the only evaluator, shared by the data path, explanations and connectivity
//! matrices. The tiers are those of the Network Policy API (`policy.networking.k8s.io`):
//!
//! | tier | rules | afterwards |
//! |---|---|---|
//! | admin | in order; the first that matches accepts, denies or passes to the next tier | if none matches: the next tier |
//! | namespace (`networking.k8s.io/v1`) | if a policy isolates the pod: any rule that matches accepts | if none matches: denied. A pod that is not isolated: the next tier |
//! | baseline | in order; the first that matches accepts or denies | if none matches: accepted |
//!
//! Traffic from a pod to itself, and from a node to its own pods, is always allowed.

mod bits;
pub mod denial;
mod domains;
mod index;
mod judge;
mod name;
mod openings;
mod rules;
mod table;

use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnetwork::IpNetwork;

pub use bits::{BitSet, SelectorIx};
pub(crate) use judge::judge_side;
pub use judge::{
    DirectionVerdict, Named, PolicyVerdict, Question, Traffic, Why, evaluate, evaluate_egress,
    evaluate_egress_by_name, evaluate_egress_named, evaluate_ingress,
};
pub use name::{Counts, Direction, Policy, PolicyName, RuleName, Tier};
pub use openings::{AddressRange, DNS_PORT};
pub use rules::{Found, Match, RuleSet};
pub use table::{Enforcement, Established, PolicyTable, PolicyTableBuilder, Subject};

use crate::service::Protocol;

/// All rules for one pod in one direction.
#[derive(Debug, Clone, Default)]
pub struct RuleSetSpec {
    /// The admin tier, highest priority first.
    pub admin: Vec<Rule>,
    /// The namespace tier; `None` if no policy isolates the pod in this direction.
    pub namespace: Option<Isolation>,
    /// The baseline tier, highest priority first. `Pass` accepts, because this is the last tier.
    pub baseline: Vec<Rule>,
}

/// The policies that isolate a pod in one direction, and the traffic that they allow.
#[derive(Debug, Clone, Default)]
pub struct Isolation {
    /// The policies that isolate it.
    pub policies: Vec<Arc<PolicyName>>,
    /// Their rules, all of which accept. Unmatched traffic is denied.
    pub rules: Vec<Rule>,
}

/// One rule.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The policy and position that define the rule.
    pub name: Arc<RuleName>,
    /// The action for matching traffic.
    pub action: Action,
    /// The sources of an ingress rule, or the destinations of an egress rule.
    pub peers: Peers,
    /// The destination ports. An empty list matches everything, including protocols without ports.
    pub ports: Vec<PortMatch>,
}

/// The action for traffic that matches a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// Allow the traffic.
    Accept,
    /// Deny the traffic.
    Deny,
    /// The next tier decides.
    Pass,
}

/// The peers that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peers {
    /// All peers, inside and outside the cluster.
    Everybody,
    /// Peers that match any selector or block. If both lists are empty, nothing matches.
    Some {
        /// Pod selectors.
        selectors: Vec<SelectorIx>,
        /// Address blocks, which match pods and other hosts alike.
        blocks: Vec<Block>,
    },
}

/// A block of addresses (`ipBlock`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The block.
    pub cidr: IpNetwork,
    /// Subnets excluded from the block.
    pub except: Vec<IpNetwork>,
}

/// A port range of one protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortMatch {
    /// The protocol.
    pub protocol: Protocol,
    /// The ports; `0..=65535` for all.
    pub ports: RangeInclusive<u16>,
}

#[cfg(test)]
mod tests;
