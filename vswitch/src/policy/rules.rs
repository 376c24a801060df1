//! The compiled rules for one pod in one direction.

use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::index::Index;
use super::{Action, BitSet, Peers, PolicyName, Rule, RuleSetSpec, Traffic};

/// All rules for one pod in one direction. Pods to which the same policies apply share one.
#[derive(Debug)]
pub struct RuleSet {
    admin: Rules,
    isolating: Option<Box<[Arc<PolicyName>]>>,
    namespace: Rules,
    baseline: Rules,
}

/// The result of a rule lookup.
#[derive(Debug, Clone, Copy)]
pub struct Found<'r> {
    /// The admin rule that passed evaluation to the next tier, if any.
    pub passed: Option<&'r Rule>,
    /// The deciding match.
    pub by: Match<'r>,
}

/// The match that decides a verdict.
#[derive(Debug, Clone, Copy)]
pub enum Match<'r> {
    /// This rule matched.
    Rule(&'r Rule),
    /// The pod is isolated and no rule matched.
    Isolated,
    /// The pod is not isolated and no rule matched.
    Nothing,
}

#[derive(Debug)]
struct Rules {
    rules: Box<[Rule]>,
    index: Index,
}

impl RuleSet {
    /// Compiles the rules.
    pub fn new(spec: RuleSetSpec) -> Self {
        let (isolating, namespace) = match spec.namespace {
            None => (None, Vec::new()),
            Some(isolation) => (Some(isolation.policies.into()), isolation.rules),
        };
        let [admin, namespace, baseline] =
            [spec.admin, namespace, spec.baseline].map(|rules| Rules::new(rules, Index::new));
        Self { admin, isolating, namespace, baseline }
    }

    /// The policies that isolate the pod. There may be none.
    pub fn isolating(&self) -> &[Arc<PolicyName>] {
        self.isolating.as_deref().unwrap_or_default()
    }

    /// Whether missing labels could let traffic through, because a `Deny` or `Pass` rule uses
    /// selectors.
    pub fn needs_labels(&self) -> bool {
        let rules = self.admin.rules.iter().chain(&self.baseline.rules);
        rules.filter(|rule| rule.action != Action::Accept).any(|rule| match &rule.peers {
            Peers::Everybody => false,
            Peers::Some { selectors, .. } => !selectors.is_empty(),
        })
    }

    /// All address ranges that the rules mention.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = &IpNetwork> {
        let rules =
            [&self.admin, &self.namespace, &self.baseline].into_iter().flat_map(|tier| &tier.rules);
        let blocks = rules.flat_map(|rule| match &rule.peers {
            Peers::Everybody => &[][..],
            Peers::Some { blocks, .. } => blocks,
        });
        blocks.flat_map(|block| block.except.iter().chain([&block.cidr]))
    }

    /// Finds the deciding match for `traffic` and a peer with this address and these selectors.
    pub fn find(&self, traffic: Traffic, address: IpAddr, selectors: &BitSet) -> Found<'_> {
        let passed = match self.admin.first(traffic, address, selectors) {
            Some(rule) if rule.action != Action::Pass => {
                return Found { passed: None, by: Match::Rule(rule) };
            }
            passed => passed,
        };
        let by = if self.isolating.is_some() {
            let rule = self.namespace.first(traffic, address, selectors);
            rule.map_or(Match::Isolated, Match::Rule)
        } else {
            self.baseline.first(traffic, address, selectors).map_or(Match::Nothing, Match::Rule)
        };
        Found { passed, by }
    }
}

impl Rules {
    fn new(rules: Vec<Rule>, index: impl Fn(&[Rule]) -> Index) -> Self {
        let index = index(&rules);
        Self { rules: rules.into(), index }
    }

    fn first(&self, traffic: Traffic, address: IpAddr, selectors: &BitSet) -> Option<&Rule> {
        let ix = self.index.first(&self.rules, traffic, address, selectors)?;
        self.rules.get(usize::try_from(ix).ok()?)
    }
}
