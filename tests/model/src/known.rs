//! The list of faults that Weft is known to have.
//!
//! The model does not excuse them. The list only keeps a search from reporting them again.

use std::collections::BTreeSet;
use std::fmt;

use serde::Deserialize;

use crate::cluster::TargetKind;
use crate::route::{HostKind, Transport};
use crate::scenario::{ParseError, Scenario};
use crate::violation::{Symptom, Violation};

const LIST: &str = include_str!("../known-failures.yaml");

/// A fault, and the violations that count as it. Keep those as few as the fault allows, because they
/// also hide new faults. An empty list does not restrict them.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownFailure {
    pub name: String,
    pub description: String,

    /// The scenario must show the first of these.
    symptoms: Vec<Symptom>,
    #[serde(default)]
    clients: Vec<HostKind>,
    #[serde(default)]
    targets: Vec<TargetKind>,
    #[serde(default)]
    transports: Vec<Transport>,

    /// Words, such as `FastPath` or `Deny`, that must all occur in a scenario up to the violation.
    #[serde(default)]
    needs: BTreeSet<String>,
    /// Words, such as `Reboot`, of which one must occur in the round of the violation.
    #[serde(default)]
    during: BTreeSet<String>,
    /// Whether its effect can first show in a later round than that.
    #[serde(default)]
    lasts: bool,

    /// Whether its scenario often misses the race, so that only the soak has the time to replay it.
    #[serde(default)]
    pub is_rare: bool,
    /// A shrunk scenario.
    pub scenario: Scenario,
}

/// Reads the list.
///
/// # Errors
/// Fails if an entry is invalid.
pub fn failures() -> Result<Vec<KnownFailure>, ParseError> {
    let failures: Vec<KnownFailure> = serde_saphyr::from_str(LIST).map_err(Box::new)?;
    failures.iter().try_for_each(|failure| failure.scenario.validate())?;
    Ok(failures)
}

impl KnownFailure {
    /// Whether this fault accounts for a violation in a round that [provokes](Self::is_provoked_by) it.
    pub fn explains(&self, violation: &Violation) -> bool {
        self.symptoms.contains(&violation.symptom) && self.affects(violation)
    }

    /// Whether a violation shows that this fault still exists.
    pub fn is_shown_by(&self, violation: &Violation) -> bool {
        self.symptoms.first() == Some(&violation.symptom) && self.affects(violation)
    }

    /// Whether the fault needs only a configuration, and no operation under traffic.
    pub fn is_permanent(&self) -> bool {
        self.scenario.steps.is_empty()
    }

    fn affects(&self, violation: &Violation) -> bool {
        violation.route.is_none_or(|route| {
            admits(&self.clients, &route.client.kind())
                && admits(&self.targets, &route.target.kind())
                && admits(&self.transports, &route.transport)
        })
    }

    /// Whether this fault can occur in that round.
    pub fn is_provoked_by(&self, round: &LastRound) -> bool {
        let causes = if self.lasts { &round.step_words } else { &round.words };

        self.needs.is_subset(&round.scenario_words)
            && (self.during.is_empty() || !self.during.is_disjoint(causes))
    }
}

/// What the entries ask about a scenario's last round.
#[derive(Debug)]
pub struct LastRound {
    words: BTreeSet<String>,
    step_words: BTreeSet<String>,
    scenario_words: BTreeSet<String>,
}

impl LastRound {
    pub fn of(scenario: &Scenario) -> Self {
        let round = scenario.rounds().skip(1).last().unwrap_or_default();
        Self {
            words: words(&round),
            step_words: words(&scenario.steps),
            scenario_words: words(scenario),
        }
    }
}

fn admits<T: PartialEq>(list: &[T], value: &T) -> bool {
    list.is_empty() || list.contains(value)
}

fn words(value: &impl fmt::Debug) -> BTreeSet<String> {
    let text = format!("{value:?}");
    text.split(|letter: char| !letter.is_alphanumeric()).map(str::to_owned).collect()
}

impl fmt::Display for KnownFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let note = if self.is_rare { " (rare: only the soak replays it)" } else { "" };
        write!(formatter, "{}{note}: {}", self.name, self.description)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_entry_matches_its_own_scenario() {
        for failure in failures().unwrap() {
            assert!(failure.is_provoked_by(&LastRound::of(&failure.scenario)), "{}", failure.name);
        }
    }
}
