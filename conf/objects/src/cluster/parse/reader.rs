//! Typed access to manifest fields, with errors reported by field path and line.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use super::tree::{Entry, Node, Value};
use super::{FieldProblem, Origin};
use crate::cluster::names;
use crate::suggest::nearest;

/// Maximum number of errors reported per object.
const PROBLEMS_MAX: usize = 20;

/// Collects errors and warnings while an object is read.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) origin: Origin,
    problems: RefCell<Vec<FieldProblem>>,
    /// The number of errors, including those beyond [`PROBLEMS_MAX`].
    error_count: Cell<usize>,
    notes: RefCell<Vec<FieldProblem>>,
    places: RefCell<Vec<(String, usize)>>,
}

/// The contents of a finished [`Report`].
#[derive(Debug)]
pub(crate) struct Findings {
    /// Errors that cause the object to be rejected.
    pub(crate) problems: Vec<FieldProblem>,
    /// Warnings about ignored fields.
    pub(crate) notes: Vec<FieldProblem>,
    /// Line numbers of fields that may be rejected later.
    pub(crate) places: Vec<(String, usize)>,
}

impl Report {
    pub(crate) fn new(origin: Origin) -> Self {
        Self {
            origin,
            problems: RefCell::default(),
            error_count: Cell::new(0),
            notes: RefCell::default(),
            places: RefCell::default(),
        }
    }

    pub(crate) fn root<'n>(&'n self, node: &'n Node) -> Item<'n> {
        Item { node, path: String::new(), report: self }
    }

    pub(crate) fn refuse(&self, line: usize, field: impl Into<String>, reason: impl Into<String>) {
        self.error_count.update(|count| count + 1);
        let mut problems = self.problems.borrow_mut();
        if problems.len() < PROBLEMS_MAX {
            problems.push(FieldProblem { line, field: field.into(), reason: reason.into() });
        }
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.error_count.get() > 0
    }

    fn tolerate(&self, line: usize, field: String, reason: &str) {
        if self.origin == Origin::File {
            let reason = format!("invalid in Kubernetes: {reason}");
            self.notes.borrow_mut().push(FieldProblem { line, field, reason });
        }
    }

    pub(crate) fn finish(self) -> Findings {
        let mut problems = self.problems.into_inner();
        problems.sort();
        problems.dedup();
        let mut notes = self.notes.into_inner();
        notes.sort();
        Findings { problems, notes, places: self.places.into_inner() }
    }
}

/// A value with its path from the object's root.
#[derive(Debug, Clone)]
pub(crate) struct Item<'n> {
    node: &'n Node,
    path: String,
    report: &'n Report,
}

impl<'n> Item<'n> {
    pub(crate) fn refuse(&self, reason: impl Into<String>) {
        self.report.refuse(self.node.line, self.path.clone(), reason);
    }

    /// Warns that this field is accepted but ignored.
    pub(crate) fn note(&self, reason: impl Into<String>) {
        let (line, field) = (self.node.line, self.path.clone());
        self.report.notes.borrow_mut().push(FieldProblem { line, field, reason: reason.into() });
    }

    /// Warns about a value in a file that an API server would reject. It is not an error because
    /// earlier releases accept it, and an upgrade must not remove an object that works.
    pub(crate) fn tolerate(&self, reason: impl AsRef<str>) {
        self.report.tolerate(self.node.line, self.path.clone(), reason.as_ref());
    }

    /// Like [`Item::tolerate`], if this is a string that fails `check`.
    pub(crate) fn tolerate_unless(&self, check: impl Fn(&str) -> Result<(), String>) {
        if let Some(Err(why)) = self.node.as_text().map(check) {
            self.tolerate(why);
        }
    }

    /// Records the line number for errors that are detected later.
    pub(crate) fn place(&self) {
        self.report.places.borrow_mut().push((self.path.clone(), self.node.line));
    }

    /// Reads this value in isolation. Returns `None` on any error, without reporting it.
    pub(crate) fn alone<T>(&self, read: impl FnOnce(&Item<'_>) -> T) -> Option<T> {
        let report = Report::new(self.report.origin);
        let found = read(&report.root(self.node));
        report.finish().problems.is_empty().then_some(found)
    }

    /// Reads this value, and also returns whether it has no error.
    pub(crate) fn validated<T>(&self, read: impl FnOnce(&Self) -> T) -> (T, bool) {
        let before = self.report.error_count.get();
        (read(self), self.report.error_count.get() == before)
    }

    /// Reads a non-essential field that the API server does not validate. For API objects, an
    /// invalid value is dropped with a warning, because rejecting the object would break traffic
    /// that kube-proxy serves.
    pub(crate) fn lenient<T>(&self, read: impl FnOnce(&Item<'_>) -> Option<T>) -> Option<T> {
        if self.report.origin == Origin::File {
            return read(self);
        }
        let report = Report::new(Origin::Api);
        let found = read(&report.root(self.node));
        for problem in report.finish().problems {
            self.note(problem.reason);
        }
        found
    }

    pub(crate) fn node(&self) -> &'n Node {
        self.node
    }

    pub(crate) fn origin(&self) -> Origin {
        self.report.origin
    }

    pub(crate) fn text(&self) -> Option<&'n str> {
        match &self.node.value {
            Value::Text(text) => Some(text),
            Value::Whole(_) | Value::Float(_) | Value::Bool(_) => {
                self.refuse(format!(
                    "Invalid type: got {}, expected a string; put it in quotes",
                    self.node.value.article()
                ));
                None
            }
            Value::Null | Value::List(_) | Value::Map(_) => {
                self.refuse(format!(
                    "Invalid type: got {}, expected a string",
                    self.node.value.article()
                ));
                None
            }
        }
    }

    /// Reads a value of a string map, in which the API server decodes null as an empty string.
    pub(crate) fn text_or_empty(&self) -> Option<&'n str> {
        if self.is_null() { Some("") } else { self.text() }
    }

    /// Reads a string and validates it with `check`, whose error is appended to the message.
    pub(crate) fn checked<T>(&self, check: impl Fn(&'n str) -> Result<T, String>) -> Option<T> {
        let text = self.text()?;
        match check(text) {
            Ok(value) => Some(value),
            Err(why) => {
                self.refuse(format!("Invalid value: {:?}: {why}", shorten(text)));
                None
            }
        }
    }

    /// Reads an address or CIDR. Legacy notations from an API server are normalized first.
    pub(crate) fn address<T>(&self, check: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        self.checked(|text| match self.report.origin {
            Origin::File => check(text),
            Origin::Api => check(&names::canonical_address(text.trim())),
        })
    }

    /// Reads a name and validates it with `check`.
    pub(crate) fn name(&self, check: fn(&str) -> Result<(), String>) -> Option<Arc<str>> {
        self.checked(|text| check(text).map(|()| Arc::from(text)))
    }

    /// Validates a label or port name that an object selects. An API server may not have validated
    /// it. Such a name matches nothing, so it is kept with a warning. Returns whether it is usable.
    pub(crate) fn check_selected(&self, text: &str, check: fn(&str) -> Result<(), String>) -> bool {
        let Err(why) = check(text) else { return true };
        let reason = format!("Invalid value: {:?}: {why}", shorten(text));
        // An empty port name would select the unnamed ports.
        let is_kept = self.report.origin == Origin::Api && !text.is_empty();
        if is_kept {
            self.note(reason);
        } else {
            self.refuse(reason);
        }
        is_kept
    }

    /// Reads a name and validates it with [`Item::check_selected`].
    pub(crate) fn selected_name(&self, check: fn(&str) -> Result<(), String>) -> Option<Arc<str>> {
        self.text().filter(|text| self.check_selected(text, check)).map(Arc::from)
    }

    /// Reads an integer in `min..=max`.
    pub(crate) fn integer(&self, min: i64, max: i64) -> Option<i64> {
        let Value::Whole(number) = self.node.value else {
            let article = self.node.value.article();
            self.refuse(format!(
                "Invalid type: got {article}, expected an integer from {min} to {max}"
            ));
            return None;
        };
        if !(min..=max).contains(&number) {
            self.refuse(format!(
                "Invalid value: {number}: must be between {min} and {max}, inclusive"
            ));
            return None;
        }
        Some(number)
    }

    pub(crate) fn port(&self) -> Option<u16> {
        self.integer(1, 65_535).and_then(|port| u16::try_from(port).ok())
    }

    pub(crate) fn is_text(&self) -> bool {
        matches!(self.node.value, Value::Text(_))
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.node.value == Value::Whole(0)
    }

    pub(crate) fn is_null(&self) -> bool {
        self.node.value == Value::Null
    }

    pub(crate) fn is_list(&self) -> bool {
        matches!(self.node.value, Value::List(_))
    }

    pub(crate) fn is_empty_list(&self) -> bool {
        matches!(&self.node.value, Value::List(items) if items.is_empty())
    }

    pub(crate) fn boolean(&self) -> Option<bool> {
        match (&self.node.value, self.node.as_text()) {
            (Value::Bool(value), _) => Some(*value),
            // `kubectl` reads the YAML 1.1 spellings.
            (_, Some("y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON")) => Some(true),
            (_, Some("n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF")) => Some(false),
            (other, _) => {
                self.refuse(format!("Invalid type: got {}, expected a boolean", other.article()));
                None
            }
        }
    }

    /// Reads a string that must be one of `words`.
    pub(crate) fn one_of<T: Copy>(&self, words: &[(&str, T)]) -> Option<T> {
        let text = self.text()?;
        let found = words.iter().find(|(word, _)| *word == text).map(|(_, value)| *value);
        if found.is_none() {
            let words: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
            self.refuse(format!(
                "Unsupported value: {:?}: supported values: {}",
                shorten(text),
                words.join(", ")
            ));
        }
        found
    }

    /// Reads a list of at most `max` items.
    pub(crate) fn list(&self, max: usize) -> Vec<Self> {
        let Value::List(items) = &self.node.value else {
            self.refuse(format!(
                "Invalid type: got {}, expected a list",
                self.node.value.article()
            ));
            return Vec::new();
        };
        if items.len() > max {
            self.refuse(format!("Too many: {}: must have at most {max} items", items.len()));
            return Vec::new();
        }
        let item = |(ix, node): (usize, &'n Node)| Self {
            node,
            path: format!("{}[{ix}]", self.path),
            report: self.report,
        };
        items.iter().enumerate().map(item).collect()
    }

    pub(crate) fn fields(&self) -> Option<Fields<'n>> {
        let Value::Map(entries) = &self.node.value else {
            self.refuse(format!("Invalid type: got {}, expected a map", self.node.value.article()));
            return None;
        };
        Some(Fields {
            entries,
            line: self.node.line,
            path: self.path.clone(),
            report: self.report,
            asked: Vec::new(),
        })
    }

    /// Reads a map with arbitrary keys.
    pub(crate) fn entries(&self) -> Vec<(&'n Entry, Self)> {
        let Some(fields) = self.fields() else { return Vec::new() };
        let item = |entry: &'n Entry| {
            let path = format!("{}[{}]", self.path, shorten(&entry.key));
            (entry, Item { node: &entry.value, path, report: self.report })
        };
        fields.entries.iter().map(item).collect()
    }
}

/// The fields of a map. Tracks which were read in order to detect unknown ones.
#[derive(Debug)]
pub(crate) struct Fields<'n> {
    entries: &'n [Entry],
    line: usize,
    path: String,
    report: &'n Report,
    asked: Vec<&'static str>,
}

impl<'n> Fields<'n> {
    /// Returns a field, treating `null` as absent.
    pub(crate) fn get(&mut self, name: &'static str) -> Option<Item<'n>> {
        self.asked.push(name);
        let entry = self.entries.iter().find(|entry| entry.key == name)?;
        if entry.value.value == Value::Null {
            return None;
        }
        Some(Item { node: &entry.value, path: self.path_of(name), report: self.report })
    }

    /// Returns a field for which the API server also treats an empty string as absent.
    pub(crate) fn non_empty(&mut self, name: &'static str) -> Option<Item<'n>> {
        self.get(name).filter(|item| item.node.as_text() != Some(""))
    }

    /// Returns a required field, reporting an error if it is absent.
    pub(crate) fn need(&mut self, name: &'static str) -> Option<Item<'n>> {
        let found = self.get(name);
        if found.is_none() {
            self.refuse(name, "Required value");
        }
        found
    }

    /// Returns an optional field that must be a map.
    pub(crate) fn map(&mut self, name: &'static str) -> Option<Self> {
        self.get(name)?.fields()
    }

    /// Returns the items of an optional field that must be a list.
    pub(crate) fn list(&mut self, name: &'static str, max: usize) -> Vec<Item<'n>> {
        self.get(name).map(|item| item.list(max)).unwrap_or_default()
    }

    /// Reports an error for a field, which need not be present.
    pub(crate) fn refuse(&self, name: &str, reason: impl Into<String>) {
        let entry = self.entries.iter().find(|entry| entry.key == name);
        let line = entry.map_or(self.line, |entry| entry.value.line);
        self.report.refuse(line, self.path_of(name), reason);
    }

    /// Like [`Item::tolerate`], for a field that need not be present.
    pub(crate) fn tolerate(&self, name: &str, reason: &str) {
        let entry = self.entries.iter().find(|entry| entry.key == name);
        let line = entry.map_or(self.line, |entry| entry.value.line);
        self.report.tolerate(line, self.path_of(name), reason);
    }

    /// Marks fields as valid but unused by Weft.
    pub(crate) fn pass(&mut self, names: &[&'static str]) {
        self.asked.extend(names);
    }

    /// Returns the fields that were never read. API objects have none, because a newer server may
    /// know more fields than this version of Weft.
    fn unknown(&self) -> impl Iterator<Item = &'n Entry> {
        let entries = if self.report.origin == Origin::Api { &[] } else { self.entries };
        entries.iter().filter(|entry| !self.asked.contains(&entry.key.as_str()))
    }

    /// Whether there are unknown fields.
    pub(crate) fn has_unknown(&self) -> bool {
        self.unknown().next().is_some()
    }

    /// Reports an error for each unknown field.
    pub(crate) fn finish(self) {
        for entry in self.unknown() {
            let path = self.path_of(&shorten(&entry.key));
            let reason = match nearest(&entry.key, self.asked.iter().copied()) {
                Some(guess) => format!("unknown field; did you mean {guess}?"),
                None => "unknown field".to_owned(),
            };
            self.report.refuse(entry.line, path, reason);
        }
    }

    fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }
}

/// Truncates text to 64 characters for use in a message.
pub(crate) fn shorten(text: &str) -> String {
    if text.chars().count() <= 64 {
        return text.to_owned();
    }
    text.chars().take(63).chain(['…']).collect()
}
