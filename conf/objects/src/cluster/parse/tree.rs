//! A YAML and JSON value tree with line numbers.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;
use serde_saphyr::options::{DuplicateKeyPolicy, NonFiniteFloatPolicy};

use super::libyaml;

/// Maximum nesting depth of a document. The deepest supported field is at depth 8.
const DEPTH_MAX: usize = 64;

/// Maximum number of values that aliases (`*name`) may expand to in one document. Real manifests
/// stay below this, whereas a few lines of nested aliases can expand to billions.
const ALIASED_MAX: usize = 10_000;

/// Maximum number of items in a list. Parsing stops at the limit.
const ITEMS_MAX: usize = 250_000;

/// The maps that Helm charts assemble from several sources, which can repeat an entry.
const LABEL_MAPS: [&str; 4] = ["annotations", "labels", "matchLabels", "selector"];

/// A value and its location.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Node {
    /// The 1-based line number. An aliased value has the line of the alias.
    pub(crate) line: usize,
    pub(crate) value: Value,
}

/// A YAML value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    Null,
    Bool(bool),
    Whole(i64),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

/// A field of a map.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Entry {
    pub(crate) key: String,
    pub(crate) line: usize,
    pub(crate) value: Node,
}

impl Value {
    /// Returns the type name with its article, for use in messages.
    pub(crate) fn article(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Whole(_) | Self::Float(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
            Self::Map(_) => "a map",
        }
    }
}

/// A syntax error in a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SyntaxError {
    pub(crate) line: usize,
    pub(crate) reason: String,
}

/// One document of a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Document<'t> {
    /// The 1-based line of the file on which the document starts.
    pub(super) line: usize,
    pub(super) text: &'t str,
}

/// Splits a file into documents.
///
/// A line that starts with `---` always ends a document, even inside a quoted string (YAML 1.2.2
/// §9.1.2, `c-forbidden`). A syntax error therefore affects only its own document.
pub(crate) fn documents(text: &str) -> impl Iterator<Item = Document<'_>> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut documents = Vec::new();
    let (mut begin, mut begin_line, mut offset) = (0, 1, 0);
    for (ix, line) in text.split_inclusive('\n').enumerate() {
        let rest = line.trim_start_matches('\u{feff}').strip_prefix("---");
        if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\r', '\n'])) {
            documents.push(Document { line: begin_line, text: &text[begin..offset] });
            let bom = line.len() - line.trim_start_matches('\u{feff}').len();
            (begin, begin_line) = (offset + bom, ix + 1);
        }
        offset += line.len();
    }
    documents.push(Document { line: begin_line, text: &text[begin..] });
    documents.into_iter().filter(|document| !document.is_blank()).flat_map(Document::split_json)
}

impl Document<'_> {
    /// Splits concatenated JSON objects, as `jq` writes them and `kubectl` reads them.
    fn split_json(self) -> Vec<Self> {
        let mut parts = Vec::new();
        let (mut rest, mut depth) = (self, 0_usize);
        let (mut in_string, mut is_escaped) = (false, false);
        for (at, byte) in self.text.bytes().enumerate() {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' if in_string => is_escaped = true,
                b'"' if depth > 0 => in_string = !in_string,
                _ if in_string || byte.is_ascii_whitespace() => {}
                b'{' => {
                    let (text, next) = rest.text.split_at(at + rest.text.len() - self.text.len());
                    if depth == 0 && !text.trim().is_empty() {
                        parts.push(Self { text, ..rest });
                        rest = Self { line: rest.line + text.matches('\n').count(), text: next };
                    }
                    depth += 1;
                }
                // The rest is YAML, in which braces may be part of a scalar or comment.
                _ if depth == 0 || byte == b'\'' || byte == b'#' => break,
                b'}' => depth -= 1,
                _ => {}
            }
        }
        parts.push(rest);
        parts
    }

    /// Whether the document contains only comments and directives.
    fn is_blank(&self) -> bool {
        let text = self.text.strip_prefix("---").unwrap_or(self.text);
        let mut lines = text.split(['\r', '\n']).map(str::trim);
        lines.all(|line| line.is_empty() || line.starts_with(['#', '%']))
    }

    /// Parses the document. Returns `None` if it is null.
    pub(crate) fn read(&self) -> Result<Option<Node>, SyntaxError> {
        let mut read = Self::deserialize(self.text);
        // The scanner's errors are the ones that whitespace can cause.
        if matches!(read, Err(serde_saphyr::Error::ExternalMessage { .. }))
            && let Some(text) = libyaml::normalize(self.text)
        {
            read = Self::deserialize(&text);
        }
        let before = self.line - 1;
        match read {
            Ok(None) => Ok(None),
            Ok(Some(mut node)) => {
                node.move_down(before);
                Ok(Some(node))
            }
            Err(error) => {
                let at = error.location().and_then(|at| usize::try_from(at.line()).ok());
                let reason = if let serde_saphyr::Error::DuplicateMappingKey { key, .. } = &error {
                    let key = key.as_deref().unwrap_or_default();
                    format!("duplicate mapping key: {key}; remove one")
                } else {
                    error.render_with_formatter(&serde_saphyr::UserMessageFormatter)
                };
                // Strip the parser's line number, which is relative to the document.
                let reason = reason.split(" at line ").next().unwrap_or(&reason).trim().to_owned();
                // An unclosed construct is reported at the end of input, possibly past the last
                // line.
                let last = self.text.lines().count();
                Err(SyntaxError { line: before + at.unwrap_or(1).clamp(1, last), reason })
            }
        }
    }

    fn deserialize(text: &str) -> Result<Option<Node>, serde_saphyr::Error> {
        let read = Self::deserialize_with(text, DuplicateKeyPolicy::Error);
        if matches!(read, Err(serde_saphyr::Error::DuplicateMappingKey { .. }))
            && let Ok(Some(mut node)) =
                Self::deserialize_with(text, DuplicateKeyPolicy::PassThrough)
            && node.merge_duplicates(false)
        {
            return Ok(Some(node));
        }
        read
    }

    fn deserialize_with(
        text: &str,
        policy: DuplicateKeyPolicy,
    ) -> Result<Option<Node>, serde_saphyr::Error> {
        // Every value takes at least one byte, except those expanded from aliases.
        let len = text.len();
        let options = serde_saphyr::options! {
            budget: serde_saphyr::budget! {
                max_depth: DEPTH_MAX,
                enforce_alias_anchor_ratio: false,
                max_nodes: len.saturating_add(ALIASED_MAX),
                max_events: len.saturating_mul(2).saturating_add(ALIASED_MAX),
                max_total_scalar_bytes: len.saturating_mul(2).saturating_add(ALIASED_MAX),
            },
            duplicate_keys: policy,
            alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: ALIASED_MAX },
            strict_booleans: true,
            // As in `kubectl`, `0120` is 80.
            legacy_octal_numbers: true,
            // An unquoted commit hash such as `12e4567` must not invalidate the document.
            non_finite_float_policy: NonFiniteFloatPolicy::AsString,
            with_snippet: false,
        };
        serde_saphyr::from_str_with_options(text, options)
    }
}

impl Node {
    /// Removes the entries that repeat a string in one of the [`LABEL_MAPS`]. Returns whether these
    /// were the only duplicate keys.
    fn merge_duplicates(&mut self, is_label_map: bool) -> bool {
        match &mut self.value {
            Value::List(items) => items.iter_mut().all(|item| item.merge_duplicates(false)),
            Value::Map(entries) => {
                if is_label_map {
                    let mut pairs = BTreeSet::new();
                    entries.retain(|Entry { key, value, .. }| {
                        value
                            .as_text()
                            .is_none_or(|text| pairs.insert((key.clone(), text.to_owned())))
                    });
                }
                let mut keys = BTreeSet::new();
                entries.iter_mut().all(|Entry { key, value, .. }| {
                    keys.insert(key.as_str())
                        && value.merge_duplicates(LABEL_MAPS.contains(&key.as_str()))
                })
            }
            Value::Null | Value::Bool(_) | Value::Whole(_) | Value::Float(_) | Value::Text(_) => {
                true
            }
        }
    }

    fn move_down(&mut self, lines: usize) {
        self.line += lines;
        match &mut self.value {
            Value::List(items) => items.iter_mut().for_each(|item| item.move_down(lines)),
            Value::Map(entries) => {
                for entry in entries {
                    entry.line += lines;
                    entry.value.move_down(lines);
                }
            }
            Value::Null | Value::Bool(_) | Value::Whole(_) | Value::Float(_) | Value::Text(_) => {}
        }
    }

    /// The value of a map's field.
    pub(crate) fn field(&self, name: &str) -> Option<&Self> {
        match &self.value {
            Value::Map(entries) => {
                entries.iter().find(|entry| entry.key == name).map(|entry| &entry.value)
            }
            Value::Null
            | Value::Bool(_)
            | Value::Whole(_)
            | Value::Float(_)
            | Value::Text(_)
            | Value::List(_) => None,
        }
    }

    pub(crate) fn as_list(&self) -> Option<&[Self]> {
        if let Value::List(items) = &self.value { Some(items) } else { None }
    }

    /// The value, when it is text.
    pub(crate) fn as_text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Spanned { value, referenced, .. } = Spanned::<Value>::deserialize(deserializer)?;
        Ok(Self { line: usize::try_from(referenced.line()).unwrap_or(usize::MAX), value })
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        Value::deserialize(deserializer)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Whole(value))
    }

    // Saturate: the result is still out of range for every field.
    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Whole(i64::try_from(value).unwrap_or(i64::MAX)))
    }

    fn visit_i128<E>(self, value: i128) -> Result<Value, E> {
        let bound = if value < 0 { i64::MIN } else { i64::MAX };
        Ok(Value::Whole(i64::try_from(value).unwrap_or(bound)))
    }

    fn visit_u128<E>(self, value: u128) -> Result<Value, E> {
        Ok(Value::Whole(i64::try_from(value).unwrap_or(i64::MAX)))
    }

    // `kubectl` converts YAML to JSON, which writes `80.0` as `80`.
    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.to_string().parse().map_or(Value::Float(value), Value::Whole))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::Text(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            if items.len() == ITEMS_MAX {
                return Err(A::Error::custom(format!("a list has more than {ITEMS_MAX} items")));
            }
            items.push(item);
        }
        Ok(Value::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut entries = Vec::new();
        while let Some((key, value)) = access.next_entry::<Spanned<String>, Node>()? {
            let line = usize::try_from(key.referenced.line()).unwrap_or(usize::MAX);
            entries.push(Entry { key: key.value, line, value });
        }
        Ok(Value::Map(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<Result<Option<Node>, (usize, String)>> {
        documents(text).map(|document| document.read().map_err(|e| (e.line, e.reason))).collect()
    }

    #[test]
    fn values_have_file_line_numbers() {
        let text = "# first\n---\na: 1\n---\n# second\nb:\n  - x\n  - c: yes\n    \"d\": \"1\"\n--- {e: null}\n";
        let read: Vec<Node> = read(text).into_iter().map(|node| node.unwrap().unwrap()).collect();
        assert_eq!(read.len(), 3);
        assert_eq!(read[0].field("a").unwrap().line, 3);
        let Value::List(list) = &read[1].field("b").unwrap().value else { panic!("{read:?}") };
        assert_eq!((list[0].line, list[1].line), (7, 8));
        let yes = list[1].field("c").unwrap();
        assert_eq!((yes.line, yes.as_text()), (8, Some("yes")));
        assert_eq!(list[1].field("d").unwrap().as_text(), Some("1"));
        assert_eq!(read[2].field("e").unwrap(), &Node { line: 10, value: Value::Null });
    }

    #[test]
    fn parses_json() {
        let text = "{\n\t\"kind\": \"List\",\n\t\"items\": [\n\t\t{\"a\": [1, 2.5, true, null, \"x\"]}\n\t]\n}\n";
        let node = read(text).remove(0).unwrap().unwrap();
        let Value::List(items) = &node.field("items").unwrap().value else { panic!("{node:?}") };
        let Value::List(values) = &items[0].field("a").unwrap().value else { panic!("{node:?}") };
        assert!(values.iter().all(|value| value.line == 4));
        let values: Vec<_> = values.iter().map(|value| value.value.clone()).collect();
        let text = Value::Text("x".into());
        assert_eq!(
            values,
            [Value::Whole(1), Value::Float(2.5), Value::Bool(true), Value::Null, text]
        );
    }

    #[test]
    fn syntax_error_affects_one_document() {
        let read = read("a: 1\n---\nb: [\n---\nc: \"x\n---\nd: 2\n");
        let whole: Vec<bool> = read.iter().map(Result::is_ok).collect();
        assert_eq!(whole, [true, false, false, true]);
        assert_eq!(read[1].as_ref().unwrap_err().0, 3);
        assert_eq!(read[2].as_ref().unwrap_err().0, 5);
    }

    #[test]
    fn rejects_yaml_bombs() {
        let mut laughs = String::from("a: &a [x,x,x,x,x,x,x,x,x]\n");
        for (before, name) in "abcdefgh".chars().zip("bcdefghi".chars()) {
            let aliases = vec![format!("*{before}"); 9].join(",");
            laughs.push_str(&format!("{name}: &{name} [{aliases}]\n"));
        }
        let deep = "[".repeat(100_000);
        let deep_maps = "{a: ".repeat(100_000);
        for bomb in [laughs, deep, deep_maps] {
            assert!(read(&bomb)[0].is_err(), "{bomb:.40}");
        }
        assert!(read("a: &a {b: 1}\nc: *a\nd:\n  <<: *a\n")[0].is_ok());
    }

    #[test]
    fn rejects_duplicate_keys() {
        let (line, reason) = read("a: 1\nb: 2\na: 3\n").remove(0).unwrap_err();
        assert_eq!(line, 3);
        assert!(reason.starts_with("duplicate mapping key: a"), "{reason}");
    }

    #[test]
    fn merges_repeated_labels_only_if_they_agree() {
        let labels = |pairs: &str| read(&format!("items: [{{labels: {{{pairs}}}}}]"));
        assert!(labels("a: x, b: y")[0].is_ok());
        assert_eq!(labels("a: x, b: y, a: 'x'"), labels("a: x, b: y"));
        assert!(labels("a: x, a: y")[0].is_err());
        assert!(read("labels: {a: x, a: x}\nkind: A\nkind: A\n")[0].is_err());
    }

    #[test]
    fn skips_empty_documents() {
        assert!(read("").is_empty());
        assert!(read("# a\n---\n# b\n---\n\n").is_empty());
        assert_eq!(read("null\n"), [Ok(None)]);
    }
}
