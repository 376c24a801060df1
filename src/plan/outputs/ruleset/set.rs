//! The sets and maps of a table, and the edits that change a loaded table in place.

use std::collections::BTreeMap;

use super::Rule;
use super::syntax::texts;

/// A named set or map. Types and elements are in nft syntax.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Set {
    /// Its name.
    pub name: String,
    pub(super) key: String,
    /// The type of a map's values.
    pub(super) value: Option<String>,
    pub(super) contents: Contents,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Contents {
    Elements(Vec<String>),
    /// They may overlap.
    Prefixes(Vec<String>),
    /// Rules add the elements. Without a `size`, the kernel allows 65,535.
    Learned {
        timeout: String,
        size: Option<usize>,
    },
    /// It keeps the elements that it has in the kernel.
    Inherited,
}

impl Set {
    pub(super) fn new(name: impl Into<String>, key: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            key: key.into(),
            value: None,
            contents: Contents::Elements(Vec::new()),
        }
    }

    /// Makes it a map.
    pub(super) fn to(self, value: impl Into<String>) -> Self {
        Self { value: Some(value.into()), ..self }
    }

    pub(super) fn with(self, elements: impl IntoIterator<Item: ToString>) -> Self {
        Self { contents: Contents::Elements(texts(elements)), ..self }
    }

    pub(super) fn with_prefixes(self, prefixes: impl IntoIterator<Item: ToString>) -> Self {
        Self { contents: Contents::Prefixes(texts(prefixes)), ..self }
    }

    pub(super) fn learned_for(self, timeout: impl Into<String>) -> Self {
        Self { contents: Contents::Learned { timeout: timeout.into(), size: None }, ..self }
    }

    pub(super) fn inherited(self) -> Self {
        Self { contents: Contents::Inherited, ..self }
    }

    /// Whether it keeps the elements that it has in the kernel.
    pub fn is_inherited(&self) -> bool {
        self.contents == Contents::Inherited
    }

    /// Whether its keys have values.
    pub fn is_map(&self) -> bool {
        self.value.is_some()
    }
}

/// A command for a loaded table. Elements are in nft syntax.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Applies a command to some elements of a set or map.
    Elements {
        /// The command.
        verb: Verb,
        /// The set or map.
        set: String,
        /// Not empty.
        elements: Vec<String>,
    },
    /// Empties this set.
    Flush(String),
    /// Adds an empty set.
    AddSet(Set),
    /// Deletes this set.
    DeleteSet(String),
    /// Adds this chain, unless it exists.
    AddChain(String),
    /// Deletes this empty chain.
    DeleteChain(String),
    /// Replaces the rules of a chain.
    Rules {
        /// The chain.
        chain: String,
        /// Its new rules.
        rules: Vec<Rule>,
    },
}

/// What an [`Edit`] does with elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Adds them.
    Add,
    /// Deletes them.
    Delete,
    /// Fails if one is missing.
    Get,
}

impl Edit {
    /// Returns the set whose elements it concerns.
    pub fn set(&self) -> Option<&str> {
        match self {
            Self::Elements { set, .. } | Self::Flush(set) => Some(set),
            Self::AddSet(_)
            | Self::DeleteSet(_)
            | Self::AddChain(_)
            | Self::DeleteChain(_)
            | Self::Rules { .. } => None,
        }
    }
}

/// Elements by the name of their set or map.
#[derive(Debug, Default)]
pub(super) struct Elements(BTreeMap<String, Vec<String>>);

impl Elements {
    pub(super) fn push(&mut self, set: String, element: String) {
        self.0.entry(set).or_default().push(element);
    }

    /// Moves the elements of `set` into it.
    pub(super) fn fill(&mut self, set: Set) -> Set {
        let elements = self.0.remove(&set.name).unwrap_or_default();
        Set { contents: Contents::Elements(elements), ..set }
    }

    pub(super) fn edits(self, verb: Verb) -> Vec<Edit> {
        self.0.into_iter().map(|(set, elements)| Edit::Elements { verb, set, elements }).collect()
    }
}

/// The elements that one change deletes and adds.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) deleted: Elements,
    pub(super) added: Elements,
}

impl Changes {
    /// Deletions come first, because a key may get another value.
    pub(super) fn edits(self) -> Vec<Edit> {
        let mut edits = self.deleted.edits(Verb::Delete);
        edits.extend(self.added.edits(Verb::Add));
        edits
    }
}
