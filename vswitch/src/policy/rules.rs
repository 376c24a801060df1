//! The compiled rules for one pod in one direction.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use ipnetwork::IpNetwork;

use super::domains::Domains;
use super::index::Index;
use super::{
    Action, AddressRange, BitSet, Peers, PolicyName, Rule, RuleSetSpec, SelectorIx, Traffic,
};

/// All rules for one pod in one direction. Pods to which the same policies apply share one.
#[derive(Debug)]
pub struct RuleSet {
    admin: Rules,
    isolating: Option<Box<[Arc<PolicyName>]>>,
    namespace: Rules,
    baseline: Rules,
    domains: Domains,
    /// The rules that also apply in audit mode.
    unaudited: Option<Box<Self>>,
    /// The rules for traffic to the pod's own node, if they differ.
    own_node: Option<Box<Self>>,
    /// See [`Self::open_ranges`].
    pub(super) open_ranges: OnceLock<Box<[AddressRange]>>,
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
        Self {
            admin,
            isolating,
            namespace,
            baseline,
            domains: Domains::default(),
            unaudited: None,
            own_node: None,
            open_ranges: OnceLock::new(),
        }
    }

    /// Lets selectors match the addresses that the pod has looked up under these patterns. Each is a
    /// name in lower case without a trailing dot, in which a leading `*` stands for one or more
    /// labels. Only rules that accept may use such a selector.
    #[must_use]
    pub fn with_domains<'p>(
        self,
        patterns: impl IntoIterator<Item = (&'p str, SelectorIx)>,
    ) -> Self {
        Self { domains: Domains::new(patterns), ..self }
    }

    /// Sets the rules that decide on the traffic whose denial is only audited.
    #[must_use]
    pub fn with_unaudited(self, rules: Self) -> Self {
        Self { unaudited: Some(Box::new(rules)), ..self }
    }

    /// Sets other rules for the traffic to the pod's own node.
    #[must_use]
    pub fn with_own_node(self, rules: Self) -> Self {
        Self { own_node: Some(Box::new(rules)), ..self }
    }

    pub(super) fn for_own_node(&self) -> &Self {
        self.own_node.as_deref().unwrap_or(self)
    }

    /// Returns the rule that denies traffic in audit mode too.
    #[cold]
    pub(super) fn unaudited_denial(
        &self,
        traffic: Traffic,
        address: IpAddr,
        selectors: &BitSet,
    ) -> Option<&Rule> {
        match self.unaudited.as_ref()?.find(traffic, address, selectors).by {
            Match::Rule(rule) if rule.action == Action::Deny => Some(rule),
            Match::Rule(_) | Match::Isolated | Match::Nothing => None,
        }
    }

    /// Whether any rule has domain names.
    pub fn has_domains(&self) -> bool {
        !self.domains.is_empty()
    }

    /// Whether a domain name of any rule matches `name`.
    pub fn mentions(&self, name: &str) -> bool {
        self.domains.matching(name).next().is_some()
    }

    /// Like [`Self::mentions`], without the baseline rules that a NetworkPolicy overrides.
    pub fn accepts_name(&self, name: &str) -> bool {
        self.domains.matching(name).any(|patterns| {
            self.effective().any(|rule| match &rule.peers {
                Peers::Everybody => false,
                Peers::Some { selectors, .. } => selectors.iter().any(|ix| patterns.contains(*ix)),
            })
        })
    }

    /// Iterates over the rules of the tiers that evaluation can reach.
    pub(super) fn effective(&self) -> impl Iterator<Item = &Rule> {
        let last = if self.isolating.is_some() { &self.namespace } else { &self.baseline };
        self.admin.rules.iter().chain(&last.rules)
    }

    /// The domain names of the rules that have no wildcard.
    pub(crate) fn exact_names(&self) -> impl Iterator<Item = &str> {
        self.domains.exact_names()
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
        self.find_by(|tier| tier.first(traffic, address, selectors))
    }

    /// Like [`Self::find`], for a peer that the pod has looked up under `names`.
    pub(crate) fn find_named<'n>(
        &self,
        traffic: Traffic,
        address: IpAddr,
        selectors: &BitSet,
        names: &(impl Iterator<Item = super::Named<'n>> + Clone),
    ) -> Found<'_> {
        self.find_by(|tier| {
            let by_name = names.clone().flat_map(|named| {
                let patterns = self.domains.matching(named.name);
                patterns.filter_map(move |own| tier.first(named.traffic, named.address, own))
            });
            by_name.chain(tier.first(traffic, address, selectors)).min()
        })
    }

    /// `first` returns the index of a tier's first matching rule.
    #[inline]
    fn find_by(&self, first: impl Fn(&Rules) -> Option<u32>) -> Found<'_> {
        let passed = match self.admin.get(first(&self.admin)) {
            Some(rule) if rule.action != Action::Pass => {
                return Found { passed: None, by: Match::Rule(rule) };
            }
            passed => passed,
        };
        let by = if self.isolating.is_some() {
            let rule = self.namespace.get(first(&self.namespace));
            rule.map_or(Match::Isolated, Match::Rule)
        } else {
            self.baseline.get(first(&self.baseline)).map_or(Match::Nothing, Match::Rule)
        };
        Found { passed, by }
    }
}

impl Rules {
    fn new(rules: Vec<Rule>, index: impl Fn(&[Rule]) -> Index) -> Self {
        let index = index(&rules);
        Self { rules: rules.into(), index }
    }

    fn first(&self, traffic: Traffic, address: IpAddr, selectors: &BitSet) -> Option<u32> {
        self.index.first(&self.rules, traffic, address, selectors)
    }

    fn get(&self, ix: Option<u32>) -> Option<&Rule> {
        self.rules.get(usize::try_from(ix?).ok()?)
    }
}
