//! The label selectors of workloads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use crate::model::{Kind, Party};
use crate::workload::{JOB_LABEL, LABELS_MAX, is_identifying};

type Labels = BTreeMap<Arc<str>, Arc<str>>;

/// Returns what the versions of a workload share by definition.
pub(super) fn identity(party: &Party) -> Party {
    let mut identity = party.clone();
    identity.labels.retain(|key, value| match &**key {
        // Operators such as Patroni set it after the pod has started.
        "role" => false,
        // Helm's release is part of its workloads' names. Elsewhere, this is a version.
        "release" => party.name.contains(&**value),
        key => is_identifying(key),
    });
    identity
}

/// The known versions of each workload, by namespace and [`identity`].
pub(super) struct Workloads<'a>(BTreeMap<&'a str, BTreeMap<Party, BTreeSet<&'a Labels>>>);

#[derive(Debug, Clone, Default)]
pub(super) struct Selector {
    labels: Labels,
    absent: BTreeSet<Arc<str>>,
    /// The other workloads that it cannot exclude.
    pub(super) also: BTreeSet<String>,
}

impl<'a> Workloads<'a> {
    pub(super) fn new(parties: impl Iterator<Item = &'a Party>) -> Self {
        let mut all = Self(BTreeMap::new());
        for party in parties.filter(|party| party.kind == Kind::Workload) {
            all.0
                .entry(&party.namespace)
                .or_default()
                .entry(identity(party))
                .or_default()
                .insert(&party.labels);
        }
        all
    }

    /// Returns the labels that have several values among the pods of a workload.
    pub(super) fn varying_labels(&self, workload: &Party) -> BTreeSet<&'a str> {
        let mut values = BTreeMap::new();
        let pairs = self.0[workload.namespace.as_str()][workload].iter().copied().flatten();
        let varying = pairs.filter(|(key, value)| *values.entry(*key).or_insert(*value) != *value);
        varying.map(|(key, _)| &**key).collect()
    }

    /// Takes the identifying labels, and further ones only to exclude another workload: the next release may change them.
    pub(super) fn selector(&self, workload: &Party) -> Selector {
        let neighbors = &self.0[workload.namespace.as_str()];
        let versions = &neighbors[workload];
        let is_common =
            |key: &str, value| versions.iter().all(|labels| labels.get(key) == Some(value));
        let is_absent = |key: &str| {
            versions.iter().all(|labels| labels.len() < LABELS_MAX && !labels.contains_key(key))
        };
        let common = Vec::from_iter(
            versions
                .iter()
                .take(1)
                .copied()
                .flatten()
                .filter(|(key, value)| is_common(key, *value)),
        );
        let mut selector = Selector { labels: workload.labels.clone(), ..Selector::default() };
        if selector.labels.is_empty() {
            let has_role = common.iter().any(|(key, _)| &***key == "role");
            let chosen = common.iter().filter(|(key, _)| !has_role || &***key == "role");
            selector.labels.extend(chosen.map(|(key, value)| (Arc::clone(key), Arc::clone(value))));
        }
        for (other, versions) in neighbors.iter().filter(|(other, _)| *other != workload) {
            for labels in versions {
                if !selector.selects(labels) {
                    continue;
                }
                let differences =
                    common.iter().filter(|(key, value)| labels.get(*key) != Some(*value));
                // IDs and versions have digits.
                if let Some((key, value)) = differences.min_by_key(|(key, value)| {
                    (value.contains(char::is_numeric), !is_identifying(key))
                }) {
                    selector.labels.insert(Arc::clone(key), Arc::clone(value));
                } else if let Some(key) = labels
                    .keys()
                    .filter(|key| is_absent(key))
                    .min_by_key(|key| !is_identifying(key))
                {
                    selector.absent.insert(Arc::clone(key));
                } else {
                    selector.also.insert(other.to_string());
                }
            }
        }
        selector
    }
}

impl Selector {
    fn selects(&self, labels: &Labels) -> bool {
        self.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && !self.absent.iter().any(|key| labels.contains_key(key))
    }

    /// Returns the labels that it needs beyond those that name `workload`.
    pub(super) fn guesses(&self, workload: &Party) -> Vec<String> {
        let is_guess = |key: &str| key != JOB_LABEL && !workload.labels.contains_key(key);
        let guesses = self.labels.iter().filter(|(key, _)| is_guess(key));
        guesses.map(|(key, value)| format!("{key}={value}")).collect()
    }

    pub(super) fn has_labels(&self) -> bool {
        self.labels.keys().any(|key| &**key != JOB_LABEL)
    }

    pub(super) fn to_json(&self) -> Value {
        let (mut selector, mut labels) = (json!({}), self.labels.clone());
        let job = labels.remove(JOB_LABEL).map(|_| (JOB_LABEL, "Exists"));
        let expressions =
            job.into_iter().chain(self.absent.iter().map(|key| (&**key, "DoesNotExist")));
        let expressions = Vec::from_iter(
            expressions.map(|(key, operator)| json!({"key": key, "operator": operator})),
        );
        if !labels.is_empty() {
            selector["matchLabels"] = json!(labels);
        }
        if !expressions.is_empty() {
            selector["matchExpressions"] = expressions.into();
        }
        selector
    }
}
