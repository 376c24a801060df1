//! The contents of one table.

use std::collections::{BTreeMap, BTreeSet};

use super::stage::Stage;
use super::{Rule, Set};

/// The contents of an nftables table. It has only what a packet can reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ruleset {
    /// The base chains in the order in which packets pass them. Each is followed by the chains that it is the first to use.
    pub chains: Vec<Chain>,
    /// The sets and maps.
    pub sets: Vec<Set>,
    pub(super) counters: BTreeSet<String>,
    /// The interfaces to which a `netdev` table is attached, as an anonymous set.
    pub(super) devices: Option<String>,
}

/// A chain with its rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// Its name.
    pub name: String,
    /// Where packets enter it, if it is a base chain.
    pub stage: Option<Stage>,
    /// Its rules.
    pub rules: Vec<Rule>,
}

/// Collects the rules of all features. A chain has them in the order in which they were added.
#[derive(Debug, Default)]
pub(super) struct Builder {
    stages: BTreeSet<Stage>,
    chains: BTreeMap<String, Vec<Rule>>,
    /// The chains that the elements of verdict maps lead to.
    mapped: BTreeSet<String>,
    sets: BTreeMap<String, Set>,
}

impl Builder {
    /// Returns the rules of a base chain.
    pub(super) fn stage(&mut self, stage: Stage) -> &mut Vec<Rule> {
        self.stages.insert(stage);
        self.chain(stage.name)
    }

    /// Returns the rules of a chain that others lead to.
    pub(super) fn chain(&mut self, name: impl Into<String>) -> &mut Vec<Rule> {
        self.chains.entry(name.into()).or_default()
    }

    /// Returns the rules of a chain that a verdict map leads to.
    pub(super) fn mapped_chain(&mut self, name: String) -> &mut Vec<Rule> {
        self.mapped.insert(name.clone());
        self.chain(name)
    }

    pub(super) fn declare(&mut self, set: Set) {
        self.sets.insert(set.name.clone(), set);
    }

    pub(super) fn remove_rewrites(&mut self) {
        for rules in self.chains.values_mut() {
            rules.retain(|rule| !rule.rewrites());
        }
    }

    /// Leaves out the jumps to empty chains, the empty stages, and all that no rule uses.
    pub(super) fn build(mut self) -> Ruleset {
        while self.remove_empty_jumps() {}

        let mut chains = Vec::new();
        for stage in std::mem::take(&mut self.stages) {
            if !self.chain(stage.name).is_empty() {
                self.take_reachable(stage.name, Some(stage), &mut chains);
            }
        }

        for name in std::mem::take(&mut self.mapped) {
            self.take_reachable(&name, None, &mut chains);
        }

        let rules = || chains.iter().flat_map(|chain| &chain.rules);
        let used = BTreeSet::from_iter(rules().flat_map(Rule::sets));
        let sets = self.sets.into_values().filter(|set| used.contains(&*set.name)).collect();
        let counters = rules().flat_map(Rule::counters).map(str::to_owned).collect();

        Ruleset { chains, sets, counters, devices: None }
    }

    /// Returns whether there were any. A jump to an undeclared chain stays, so that nft refuses it.
    fn remove_empty_jumps(&mut self) -> bool {
        let empty = self.chains.iter().filter(|(_, rules)| rules.is_empty());
        let empty = BTreeSet::from_iter(empty.map(|(name, _)| name.clone()));
        let is_idle = |rule: &mut Rule| rule.plain_jump().is_some_and(|to| empty.contains(to));

        let removed = self.chains.values_mut().map(|rules| rules.extract_if(.., is_idle).count());
        removed.sum::<usize>() > 0
    }

    fn take_reachable(&mut self, name: &str, stage: Option<Stage>, taken: &mut Vec<Chain>) {
        let Some((name, rules)) = self.chains.remove_entry(name) else { return };
        let targets = Vec::from_iter(rules.iter().flat_map(Rule::targets).map(str::to_owned));

        taken.push(Chain { name, stage, rules });
        for target in targets {
            self.take_reachable(&target, None, taken);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outputs::ruleset::{stage, when};

    #[test]
    fn only_what_a_packet_can_reach_is_kept() {
        let mut rules = Builder::default();
        rules.stage(stage::FIRST_OUT).push(when!("tcp dport 1").jump("outer"));
        rules.chain("outer").push(when!("ip daddr @idle").jump("inner"));
        rules.chain("inner");
        rules.chain("orphan").push(when!("ip daddr @idle").drop_as("orphaned"));
        rules
            .stage(stage::FORWARD_SEEN)
            .push(when!("ip daddr @used").count_as("seen").jump("inner"));
        for name in ["idle", "used"] {
            rules.declare(Set::new(name, "ipv4_addr"));
        }

        let ruleset = rules.build();
        let chains = Vec::from_iter(ruleset.chains.iter().map(|chain| &*chain.name));
        assert_eq!(chains, ["forward_seen", "inner"]);
        assert_eq!(ruleset.sets, [Set::new("used", "ipv4_addr")]);
        assert_eq!(ruleset.counters, ["seen".to_owned()].into());
    }
}
