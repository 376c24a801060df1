//! A cluster with its operations, and the YAML form in which it is saved and replayed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Node};
use crate::operation::{DaemonEvent, Operation};
use crate::world::World;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    pub cluster: Cluster,
    /// The operations before the cluster settles for the first time. Only their result is judged.
    #[serde(default)]
    pub setup: Vec<Operation>,
    /// The operations under traffic. A last [`Operation::Settle`] is implied.
    #[serde(default)]
    pub steps: Vec<Operation>,
}

impl Scenario {
    /// Returns the operations of each round, beginning with the set-up.
    pub fn rounds(&self) -> impl Iterator<Item = &[Operation]> {
        let rounds = self.steps.split(|operation| *operation == Operation::Settle);
        [&self.setup[..]].into_iter().chain(rounds.filter(|round| !round.is_empty()))
    }

    /// Returns the scenario up to the end of the round with this index.
    pub fn until_round(&self, last: usize) -> Self {
        let rounds = Vec::from_iter(self.rounds().skip(1).take(last));
        Self { steps: rounds.join(&Operation::Settle), ..self.clone() }
    }

    /// Returns the nodes that begin with the last release.
    pub fn released_nodes(&self) -> BTreeSet<Node> {
        let is_upgraded = |node: &Node| {
            let upgrade = Operation::Daemon(*node, DaemonEvent::Upgrade);
            self.setup.contains(&upgrade) || self.steps.contains(&upgrade)
        };
        self.cluster.nodes().filter(is_upgraded).collect()
    }

    /// Removes the operations that are impossible at their place, and empty rounds.
    pub(crate) fn normalized(mut self) -> Self {
        let mut world = World::new(self.cluster.clone());
        let mut is_possible = |operation: &Operation| {
            let is_permitted = world.permits(*operation);
            if is_permitted {
                world.apply(*operation, 0);
            }
            is_permitted
        };

        self.setup.retain(&mut is_possible);
        is_possible(&Operation::Settle);
        self.steps.retain(is_possible);
        self.until_round(usize::MAX)
    }

    pub(crate) fn validate(&self) -> Result<(), ParseError> {
        if !self.cluster.is_supported() {
            return Err(ParseError::Unsupported(self.cluster.clone()));
        }

        let normalized = self.clone().normalized();
        if normalized != *self {
            return Err(ParseError::Impossible(Box::new(normalized)));
        }
        Ok(())
    }
}

/// Reads the shrunk scenarios of faults that have been fixed, by name.
///
/// # Errors
/// Fails if an entry is invalid.
pub fn regressions() -> Result<BTreeMap<String, Scenario>, ParseError> {
    let text = include_str!("../regressions.yaml");
    let scenarios: BTreeMap<String, Scenario> = serde_saphyr::from_str(text).map_err(Box::new)?;
    scenarios.values().try_for_each(Scenario::validate)?;
    Ok(scenarios)
}

#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("invalid scenario: {0}")]
    Syntax(#[from] Box<serde_saphyr::Error>),
    #[error("Weft does not support this cluster: {0:?}")]
    Unsupported(Cluster),
    #[error("some operations are impossible at their place; without them, the scenario is\n{0}")]
    Impossible(Box<Scenario>),
}

impl FromStr for Scenario {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let scenario: Self = serde_saphyr::from_str(text).map_err(Box::new)?;
        scenario.validate()?;
        Ok(scenario)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "cluster: {}", one_line(&self.cluster)?)?;

        for (key, operations) in [("setup", &self.setup), ("steps", &self.steps)] {
            if !operations.is_empty() {
                writeln!(formatter, "{key}:")?;
            }
            for operation in operations {
                writeln!(formatter, "- {}", one_line(operation)?)?;
            }
        }
        Ok(())
    }
}

/// Returns YAML's flow style. No name in the model needs quotes.
fn one_line(value: &impl Serialize) -> Result<String, fmt::Error> {
    let json = serde_json::to_string(value).map_err(|_| fmt::Error)?;
    Ok(json.replace('"', "").replace(':', ": ").replace(',', ", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate;

    #[test]
    fn a_printed_scenario_parses() {
        for seed in 0..50 {
            let scenario = generate::scenario(seed, 6);
            assert_eq!(scenario.to_string().parse::<Scenario>().unwrap(), scenario);
        }
    }

    #[test]
    fn an_impossible_operation_is_refused() {
        let parsed = "{cluster: {nodes: 2, features: []}, steps: [Unlink]}".parse::<Scenario>();
        assert!(matches!(parsed, Err(ParseError::Impossible(_))), "{parsed:?}");
    }

    #[test]
    fn an_unsupported_cluster_is_refused() {
        let parsed = "cluster: {nodes: 3, features: [Nat]}".parse::<Scenario>();
        assert!(matches!(parsed, Err(ParseError::Unsupported(_))), "{parsed:?}");
    }
}
