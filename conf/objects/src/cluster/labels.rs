//! Labels and label selectors.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// An object's labels, sorted by key. Label sets are small, so a slice is more compact and faster
/// than a map. Clones share the slice.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Vec<(Arc<str>, Arc<str>)>")]
pub struct Labels(Arc<[(Arc<str>, Arc<str>)]>);

impl Labels {
    /// The label that marks a podman or Docker container.
    pub const CONTAINER: &str = "weft.io/container";

    /// Returns the labels of a pod whose manifest has these. They replace the labels from the
    /// runtime, except that they add to those of a [container](Self::CONTAINER).
    #[must_use]
    pub fn over(&self, runtime: &Self) -> Self {
        if runtime.get(Self::CONTAINER).is_none() {
            return self.clone();
        }
        let kept = runtime.iter().filter(|(key, _)| self.get(key).is_none());
        kept.chain(self.iter()).map(|(key, value)| (&**key, &**value)).collect()
    }

    /// Returns the value of a label.
    pub fn get(&self, key: &str) -> Option<&Arc<str>> {
        let ix = self.0.binary_search_by(|(known, _)| known.as_ref().cmp(key)).ok()?;
        self.0.get(ix).map(|(_, value)| value)
    }

    /// Iterates over keys and values in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    /// Returns the key-value pairs as a sorted slice.
    pub fn pairs(&self) -> &[(Arc<str>, Arc<str>)] {
        &self.0
    }

    /// Returns the number of labels.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no labels.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether every label in `wanted` is present with the same value. True if `wanted` is empty.
    pub fn contains_all(&self, wanted: &Self) -> bool {
        wanted.iter().all(|(key, value)| self.get(key) == Some(value))
    }
}

impl From<Vec<(Arc<str>, Arc<str>)>> for Labels {
    fn from(labels: Vec<(Arc<str>, Arc<str>)>) -> Self {
        labels.into_iter().collect()
    }
}

impl<K: Into<Arc<str>>, V: Into<Arc<str>>> FromIterator<(K, V)> for Labels {
    /// If a key is repeated, the last value wins.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(labels: I) -> Self {
        let labels = labels.into_iter().map(|(key, value)| (key.into(), value.into()));
        Self(labels.collect::<BTreeMap<_, _>>().into_iter().collect())
    }
}

/// A Kubernetes `LabelSelector`. It matches labels that meet all of its requirements, so an empty
/// selector matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LabelSelector {
    /// `matchLabels`.
    pub labels: Labels,
    /// `matchExpressions`.
    pub expressions: Box<[Requirement]>,
}

impl LabelSelector {
    /// Whether the selector matches `labels`.
    pub fn selects(&self, labels: &Labels) -> bool {
        labels.contains_all(&self.labels)
            && self.expressions.iter().all(|requirement| requirement.is_met(labels))
    }
}

/// One of a selector's `matchExpressions`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Requirement {
    /// The label key.
    pub key: Arc<str>,
    /// The condition on the label.
    pub operator: Operator,
}

/// The condition that a requirement places on a label.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Operator {
    /// The label has one of these values.
    In(Box<[Arc<str>]>),
    /// The label is absent or has none of these values.
    NotIn(Box<[Arc<str>]>),
    /// The label is present.
    Exists,
    /// The label is absent.
    DoesNotExist,
}

impl Requirement {
    /// Whether `labels` satisfy the requirement.
    pub fn is_met(&self, labels: &Labels) -> bool {
        let found = labels.get(&self.key);
        match &self.operator {
            Operator::In(values) => found.is_some_and(|found| values.contains(found)),
            Operator::NotIn(values) => found.is_none_or(|found| !values.contains(found)),
            Operator::Exists => found.is_some(),
            Operator::DoesNotExist => found.is_none(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_match_like_kubernetes() {
        let labels = |pairs: &[(&str, &str)]| pairs.iter().copied().collect::<Labels>();
        let web = labels(&[("app", "web"), ("tier", "front")]);
        assert_eq!(web.get("app").map(AsRef::as_ref), Some("web"));
        assert!(web.contains_all(&labels(&[])));
        assert!(web.contains_all(&labels(&[("tier", "front")])));
        assert!(!web.contains_all(&labels(&[("tier", "back")])));
        assert!(!web.contains_all(&labels(&[("zone", "a")])));

        let values = |values: &[&str]| values.iter().map(|value| Arc::from(*value)).collect();
        for (key, operator, selected) in [
            ("app", Operator::In(values(&["db", "web"])), true),
            ("app", Operator::In(values(&["db"])), false),
            ("zone", Operator::In(values(&["a"])), false),
            ("app", Operator::NotIn(values(&["web"])), false),
            ("zone", Operator::NotIn(values(&["a"])), true),
            ("app", Operator::Exists, true),
            ("zone", Operator::Exists, false),
            ("app", Operator::DoesNotExist, false),
            ("zone", Operator::DoesNotExist, true),
        ] {
            let requirement = Requirement { key: key.into(), operator };
            assert_eq!(requirement.is_met(&web), selected, "{requirement:?}");
            let selector = LabelSelector {
                labels: labels(&[("tier", "front")]),
                expressions: Box::new([requirement]),
            };
            assert_eq!(selector.selects(&web), selected);
        }
        assert!(LabelSelector::default().selects(&labels(&[])));
    }
}
