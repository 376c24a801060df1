//! What an invalid Ingress or route was meant to match.
//!
//! The proxy rejects those requests if the object has an access control. Otherwise a route without
//! that control would get them.

use std::sync::Arc;

use crate::cluster::names;
use crate::cluster::parse::tree::{Entry, Node, Value};
use crate::suggest::nearest;

/// Stands for a host name that cannot be read. No request has it.
pub const UNKNOWN_HOST: &str = "?";

/// Maximum length of a host name in bytes (RFC 1035 §2.3.4).
const HOST_LEN_MAX: usize = 253;

/// Whether a field at any depth satisfies `is_wanted`. It may be misplaced.
pub(in crate::cluster::parse) fn has_field(node: &Node, is_wanted: fn(&Entry) -> bool) -> bool {
    if let Value::Map(entries) = &node.value {
        return entries.iter().any(|entry| is_wanted(entry) || has_field(&entry.value, is_wanted));
    }
    node.as_list().is_some_and(|items| items.iter().any(|item| has_field(item, is_wanted)))
}

/// Returns the host that an invalid name, such as `https://Shop.example.com/`, stands for.
pub(in crate::cluster::parse) fn host(written: &Node) -> Arc<str> {
    let text = written.as_text().unwrap_or_default().trim().to_ascii_lowercase();
    let authority = text.split_once("://").map_or(text.as_str(), |(_, rest)| rest);
    let host = authority.split([':', '/']).next().unwrap_or_default().trim_end_matches('.');

    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_usual = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let has_labels = name.split('.').all(|label| !label.is_empty());
    let is_readable = has_labels && name.len() <= HOST_LEN_MAX && name.bytes().all(is_usual);
    if is_readable { host.into() } else { UNKNOWN_HOST.into() }
}

/// Returns a copy of an object that has a usable name and namespace, and that has its `spec` and
/// `rules` even if their keys are misspelled or not indented.
pub(in crate::cluster::parse) fn object(node: &Node) -> Node {
    let line = node.line;
    let entry = |key: &str, value| Entry { key: key.to_owned(), line, value: Node { line, value } };

    let written = field_like(node, "metadata").unwrap_or(node);
    let namespace = field_like(written, "namespace").and_then(Node::as_text);
    let namespace = namespace.map(|text| text.trim().to_ascii_lowercase());
    let namespace = namespace.filter(|text| names::dns1123_label(text).is_ok());
    let metadata = vec![
        entry("name", Value::Text("unnamed".to_owned())),
        entry("namespace", namespace.map_or(Value::Null, Value::Text)),
    ];

    let written = field_like(node, "spec").unwrap_or(node);
    let mut spec = fields(written).to_vec();
    spec.retain(|entry| nearest(&entry.key, ["rules"]).is_none());
    spec.extend(field_like(written, "rules").map(|rules| entry("rules", rules.value.clone())));

    let entries = vec![entry("metadata", Value::Map(metadata)), entry("spec", Value::Map(spec))];
    Node { line, value: Value::Map(entries) }
}

/// Returns the name for a repaired object. A valid name stays, so that the previous version of the
/// object takes its place. Any other sorts after all valid names, and so loses conflicts.
pub(in crate::cluster::parse) fn name(node: &Node) -> Arc<str> {
    let metadata = field_like(node, "metadata").unwrap_or(node);
    let text = metadata.field("name").and_then(Node::as_text).unwrap_or_default();
    if names::dns1123_subdomain(text).is_ok() {
        return text.into();
    }

    let letters: String = text.chars().filter(char::is_ascii_alphanumeric).take(64).collect();
    format!("~{letters}-line-{}", node.line).into()
}

fn fields(node: &Node) -> &[Entry] {
    if let Value::Map(entries) = &node.value { entries } else { &[] }
}

/// Returns the value of `key`, or else that of a similar key.
fn field_like<'n>(node: &'n Node, key: &str) -> Option<&'n Node> {
    let filled = || fields(node).iter().filter(|entry| entry.value.value != Value::Null);
    let exact = filled().find(|entry| entry.key == key);
    let entry = exact.or_else(|| filled().find(|entry| nearest(&entry.key, [key]).is_some()))?;
    Some(&entry.value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_repaired_to_one_that_requests_can_have() {
        for (written, expected) in [
            ("Shop.Test.", "shop.test"),
            ("https://shop.test:8443/admin", "shop.test"),
            ("*.My_Shop.test", "*.my_shop.test"),
            ("192.0.2.1", "192.0.2.1"),
            ("*", UNKNOWN_HOST),
            ("shop..test", UNKNOWN_HOST),
            ("${HOST}", UNKNOWN_HOST),
            ("", UNKNOWN_HOST),
        ] {
            let node = Node { line: 1, value: Value::Text(written.to_owned()) };
            assert_eq!(&*host(&node), expected, "{written}");
        }
    }
}
