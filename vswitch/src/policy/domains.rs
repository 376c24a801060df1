//! The domain names of a pod's egress rules (NPEP-133).

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::{BitSet, SelectorIx};

/// The selectors that each name matches.
#[derive(Debug, Default)]
pub(super) struct Domains {
    exact: HashMap<Box<str>, BitSet, RandomState>,
    /// By the name that follows `*.`.
    wildcards: HashMap<Box<str>, BitSet, RandomState>,
}

impl Domains {
    pub(super) fn new<'p>(patterns: impl IntoIterator<Item = (&'p str, SelectorIx)>) -> Self {
        let mut domains = Self::default();
        for (pattern, selector) in patterns {
            let (map, name) = match pattern.strip_prefix("*.") {
                Some(parent) => (&mut domains.wildcards, parent),
                None => (&mut domains.exact, pattern),
            };
            let selectors = map.entry(name.into()).or_default();
            *selectors = selectors.iter().chain([selector]).collect();
        }
        domains
    }

    pub(super) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.wildcards.is_empty()
    }

    pub(super) fn exact_names(&self) -> impl Iterator<Item = &str> {
        self.exact.keys().map(|name| &**name)
    }

    /// Returns the selectors of each pattern that matches `name`.
    pub(super) fn matching<'d>(&'d self, name: &'d str) -> impl Iterator<Item = &'d BitSet> {
        let parents = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
        self.exact
            .get(name)
            .into_iter()
            .chain(parents.filter_map(|parent| self.wildcards.get(parent)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_as_in_the_examples_of_the_specification() {
        let patterns = ["kubernetes.io", "blog.kubernetes.io", "*.kubernetes.io"];
        let domains = Domains::new(patterns.into_iter().zip((0..).map(SelectorIx)));
        for (name, expected) in [
            ("kubernetes.io", &[0][..]),
            ("blog.kubernetes.io", &[1, 2]),
            ("www.kubernetes.io", &[2]),
            ("latest.blog.kubernetes.io", &[2]),
            ("my-kubernetes.io", &[]),
            ("wikipedia.org", &[]),
            ("kubernetes.io.example.org", &[]),
        ] {
            let found = domains.matching(name).flat_map(BitSet::iter).map(|selector| selector.0);
            assert_eq!(Vec::from_iter(found), expected, "{name}");
        }
    }
}
