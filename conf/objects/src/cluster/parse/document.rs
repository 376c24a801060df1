//! The objects of a manifest file as plain values, with the fields that Weft does not read.

use serde::{Serialize, Serializer};

use super::tree::{self, Entry, Node, Value};

/// One object of a manifest file, not validated.
#[derive(Debug, Clone)]
pub struct Document(pub(super) Node);

/// Returns the objects of a file, expanding lists. Skips what [`parse`](super::parse) reports as
/// invalid YAML.
pub fn documents(text: &str) -> Vec<Document> {
    let mut all = Vec::new();
    for document in tree::documents(text) {
        if let Ok(Some(node)) = document.read() {
            expand(node, &mut all);
        }
    }
    all
}

fn expand(node: Node, all: &mut Vec<Document>) {
    let text = |name| node.field(name).and_then(Node::as_text).unwrap_or_default();
    let kind = text("kind").strip_suffix("List").or_else(|| text("kind").strip_suffix("list"));
    let (Some(kind), Some(items)) = (kind, node.field("items")) else {
        return all.push(Document(node));
    };
    let Value::List(items) = &items.value else { return };
    for mut item in items.iter().cloned() {
        for (key, default) in [("apiVersion", text("apiVersion")), ("kind", kind)] {
            if let (None, Value::Map(entries)) = (item.field(key).map(drop), &mut item.value) {
                let value = Node { line: item.line, value: Value::Text(default.to_owned()) };
                entries.push(Entry { key: key.to_owned(), line: item.line, value });
            }
        }
        expand(item, all);
    }
}

impl Document {
    /// The object's first line.
    pub fn line(&self) -> usize {
        self.0.line
    }
}

impl Serialize for Document {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.value {
            Value::Null => serializer.serialize_unit(),
            Value::Bool(value) => value.serialize(serializer),
            Value::Whole(value) => value.serialize(serializer),
            Value::Float(value) => value.serialize(serializer),
            Value::Text(value) => value.serialize(serializer),
            Value::List(items) => items.serialize(serializer),
            Value::Map(all) => {
                serializer.collect_map(all.iter().map(|entry| (&entry.key, &entry.value)))
            }
        }
    }
}
