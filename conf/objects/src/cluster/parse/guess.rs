//! Recognition of the objects that malformed documents were meant to be.

use super::tree::{Entry, Node, Value};
use super::{config_map, gateway, ingress, mirror};
use crate::cluster::gateway::Kind;
use crate::cluster::object::ObjectKind;
use crate::suggest::nearest;

/// Maximum number of policies recognized in one unparsable document.
const POLICIES_MAX: usize = 10_000;

/// The supported kinds that are not an [`ObjectKind`], each with its API version.
const OTHER_KINDS: [(&str, &str); 4] = [
    (mirror::KIND, "v1"),
    (config_map::KIND, "v1"),
    (ingress::KIND, ingress::API_VERSION),
    (ingress::CLASS_KIND, ingress::API_VERSION),
];

/// kubectl's short names, each with its kind in lowercase.
const SHORT_NAMES: [(&str, &str); 6] = [
    ("cm", "configmap"),
    ("ep", "endpoints"),
    ("ing", "ingress"),
    ("netpol", "networkpolicy"),
    ("ns", "namespace"),
    ("svc", "service"),
];

/// A supported kind.
#[derive(Debug, Clone, Copy)]
pub(super) struct KnownKind {
    pub(super) name: &'static str,
    pub(super) api_version: &'static str,
    /// The kind in the cluster state, if it is part of it.
    pub(super) object: Option<ObjectKind>,
}

/// Returns the supported kind that a document means, even if its kind is misspelled or its API
/// group is wrong. The same kind in another project's group, such as a Knative Service, is not a
/// mistake.
pub(super) fn meant(group: &str, kind: &str) -> Option<KnownKind> {
    let objects = ObjectKind::ALL.map(|kind| (kind.as_str(), kind.api_version(), Some(kind)));
    let others = OTHER_KINDS.map(|(name, api_version)| (name, api_version, None));
    let gateways = Kind::ALL.map(|kind| (kind.as_str(), gateway::API_VERSION, None));
    let all = || objects.into_iter().chain(others).chain(gateways);
    let names: Vec<String> = all().map(|(name, ..)| name.to_ascii_lowercase()).collect();
    let written = kind.to_ascii_lowercase();
    let short = SHORT_NAMES.iter().find(|(short, _)| *short == written);
    let written = short.map_or(written.as_str(), |(_, long)| long);
    // Most kinds are spelled correctly, and the search for a similar one is slow.
    let exact = names.iter().map(String::as_str).find(|name| *name == written);
    let nearest_name = exact.or_else(|| nearest(written, names.iter().map(String::as_str)))?;
    let (name, api_version, object) =
        all().find(|(name, ..)| name.eq_ignore_ascii_case(nearest_name))?;
    let group = group.to_ascii_lowercase();
    // Other built-in groups have kinds with similar names, such as APIService.
    let is_same_word = matches!(written.strip_prefix(nearest_name), Some("" | "s" | "es"));
    let is_kubernetes = !group.contains('.')
        || nearest(&group, [group_of(api_version)]).is_some()
        || (is_same_word && group.ends_with(".k8s.io"))
        || (object.is_some_and(ObjectKind::is_policy)
            && (group.ends_with("k8s.io") || group.ends_with("kubernetes.io")));
    is_kubernetes.then_some(KnownKind { name, api_version, object })
}

/// Like [`meant`], for the kinds in the cluster state.
pub(super) fn kind(group: &str, kind: &str) -> Option<ObjectKind> {
    meant(group, kind)?.object
}

/// Whether `text` can be an `apiVersion` or a `kind`.
pub(super) fn is_type_name(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-./".contains(&byte);
    !text.is_empty() && text.bytes().all(is_valid)
}

/// Returns the API group of an `apiVersion`, which is empty for the core group.
pub(super) fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// Returns the kind that `node` resembles, by its `kind` or else by its `spec`, if policies depend on it.
pub(super) fn policy(node: &Node) -> Option<ObjectKind> {
    let text = |name| {
        let text = node.field(name).and_then(Node::as_text).map(str::trim);
        text.filter(|text| is_type_name(text)).unwrap_or_default()
    };
    let has = |name| node.field("spec").is_some_and(|spec| spec.field(name).is_some());
    let written = match text("kind") {
        "" if has("podSelector") || has("policyTypes") => "NetworkPolicy",
        "" if has("subject") && has("tier") => "ClusterNetworkPolicy",
        "" if has("subject") && has("priority") => "AdminNetworkPolicy",
        "" if has("subject") => "BaselineAdminNetworkPolicy",
        written => written,
    };
    let found = kind(group_of(text("apiVersion")), written);
    found.filter(|kind| kind.is_policy() || *kind == ObjectKind::Namespace)
}

/// Finds the policies and Namespaces in a document that is not valid YAML and starts on `line`. A policy is
/// returned with its name and namespace, and with a `spec` that is invalid as a whole.
pub(super) fn protections_in_text(text: &str, line: usize) -> Vec<(ObjectKind, Node)> {
    // UTF-16 without a byte order mark has a NUL beside each character.
    let text = text.replace('\0', "");
    let has_policy = text.to_ascii_lowercase().contains("networkpolicy");

    let found = split_objects(&text, line).into_iter().flat_map(|(text, line)| {
        let policies = if has_policy { policies_in_object(text, line) } else { Vec::new() };
        let namespace = namespace_in_object(text, line).map(|node| (ObjectKind::Namespace, node));
        policies.into_iter().chain(namespace)
    });
    found.take(POLICIES_MAX).collect()
}

/// Returns the name and the labels of an unparsable Namespace, whatever their indentation and brackets.
fn namespace_in_object(text: &str, line: usize) -> Option<Node> {
    let code = text.lines().map(|line| line.split('#').next().unwrap_or(line));
    let pairs = code.flat_map(|line| line.split([',', '{', '}'])).filter_map(|part| {
        let mut words = words(part);
        Some((words.next()?, words.next().unwrap_or_default()))
    });
    let pairs = Vec::from_iter(pairs);

    let (_, written) = pairs.iter().find(|(key, _)| *key == "kind")?;
    if kind("", written) != Some(ObjectKind::Namespace) {
        return None;
    }

    // A label may be called `name` too, and `kubectl get` prints the object's own after the labels.
    let is_section = |key: &str| ["annotations", "apiVersion", "spec", "status"].contains(&key);
    let start = pairs.iter().position(|(key, _)| *key == "labels")?;
    let labels = pairs[start + 1..].split(|(key, _)| is_section(key)).next()?;
    let mut in_order = pairs[..start].iter().chain(pairs[start..].iter().rev());
    let (_, name) = in_order.find(|(key, _)| *key == "name")?;

    let entry = |key: &str, value| Entry { key: key.to_owned(), line, value: Node { line, value } };
    let labels = labels.iter().map(|(key, value)| entry(key, Value::Text((*value).to_owned())));
    let metadata = vec![
        entry("name", Value::Text((*name).to_owned())),
        entry("labels", Value::Map(labels.collect())),
    ];
    Some(Node { line, value: Value::Map(vec![entry("metadata", Value::Map(metadata))]) })
}

/// Splits objects that were concatenated without `---`. Returns each with its first line.
fn split_objects(text: &str, first_line: usize) -> Vec<(&str, usize)> {
    const KEYS: [&str; 3] = ["apiVersion:", "kind:", "metadata:"];
    let mut objects = Vec::new();
    let (mut start, mut start_line, mut offset) = (0, first_line, 0);
    let mut seen = [false; KEYS.len()];
    for (line, number) in text.split_inclusive('\n').zip(first_line..) {
        if let Some(key) = KEYS.iter().position(|key| line.starts_with(key)) {
            if seen == [true; KEYS.len()] {
                objects.push((&text[start..offset], start_line));
                (start, start_line, seen) = (offset, number, [false; KEYS.len()]);
            }
            seen[key] = true;
        }
        offset += line.len();
    }
    // A remainder with a single key is a duplicate key of the last object.
    if seen.iter().filter(|seen| **seen).count() <= 1
        && let Some((last, line)) = objects.pop()
    {
        start -= last.len();
        start_line = line;
    }
    objects.push((&text[start..], start_line));
    objects
}

fn policies_in_object(text: &str, line: usize) -> Vec<(ObjectKind, Node)> {
    // A policy may be embedded in another kind, such as a ConfigMap.
    let outer = text.lines().find_map(|line| words(line.strip_prefix("kind:")?).next());
    let is_list = outer.is_some_and(|outer| outer.ends_with("List"));
    if outer.is_some_and(|outer| !is_list && policy_kind("", outer).is_none()) {
        return Vec::new();
    }
    let lines = text.lines().zip(line..).filter(|(text, _)| !text.trim_start().starts_with('#'));
    let all: Vec<Word<'_>> =
        lines.flat_map(|(text, line)| words(text).map(move |word| (word, line))).collect();
    let is_single = !is_list && (outer.is_some() || value(&all, "items").is_none());
    let mut found = Vec::new();
    // In a list, an item's type and metadata precede its `spec`.
    for head in all.split(|(word, _)| !is_single && *word == "spec") {
        let mut starts = head.windows(2).enumerate().filter(|(_, pair)| pair[0].0 == "kind");
        let policy = starts.find_map(|(ix, pair)| {
            let before = head[..ix].windows(2).rev().find(|pair| pair[0].0 == "apiVersion");
            let version = before.map(|pair| pair[1].0).or_else(|| value(head, "apiVersion"));
            let kind = policy_kind(group_of(version.unwrap_or_default()), pair[1].0)?;
            Some((kind, if is_single { head } else { &head[ix..] }, pair[0].1))
        });
        found.extend(policy.map(|(kind, words, line)| (kind, outline(text, words, line))));
        if found.len() == POLICIES_MAX {
            break;
        }
    }
    found
}

/// A word and its line.
type Word<'t> = (&'t str, usize);

fn words(line: &str) -> impl Iterator<Item = &str> {
    let line = line.split(" #").next().unwrap_or(line);
    let is_separator = |c: char| !c.is_alphanumeric() && !"-_./".contains(c);
    line.split(is_separator).filter(|word| !word.is_empty())
}

/// Returns the word after the first occurrence of `key`.
fn value<'t>(words: &[Word<'t>], key: &str) -> Option<&'t str> {
    words.windows(2).find(|pair| pair[0].0 == key).map(|pair| pair[1].0)
}

/// Like [`kind`], for a policy or a typed list of policies.
fn policy_kind(group: &str, written: &str) -> Option<ObjectKind> {
    kind(group, written.strip_suffix("List").unwrap_or(written)).filter(|kind| kind.is_policy())
}

/// Returns the value of `namespace` in the metadata `words`, which are parts of `text`. It is invalid if there
/// are several.
fn namespace(text: &str, words: &[Word<'_>]) -> Option<Value> {
    // The word may also occur in an annotation, and the missing colon may be the syntax error.
    let is_key = |word: &str| {
        let (before, after) = text.split_at(word.as_ptr().addr() - text.as_ptr().addr());
        before.trim_end_matches([' ', '\t']).ends_with(['\n', '{'])
            || after[word.len()..].trim_start_matches(['"', '\'', '\\', ' ']).starts_with(':')
    };
    let keys = words.windows(2).filter(|pair| pair[0].0 == "namespace" && is_key(pair[0].0));
    let mut values = keys.map(|pair| pair[1].0);

    let first = values.next()?;
    let is_unique = values.all(|other| other == first);
    Some(if is_unique { Value::Text(first.to_owned()) } else { Value::Bool(false) })
}

fn outline(text: &str, words: &[Word<'_>], line: usize) -> Node {
    let entry = |key: &str, value| Entry { key: key.to_owned(), line, value: Node { line, value } };
    let start = words.iter().position(|(word, _)| *word == "metadata").unwrap_or(0);
    let meta = words[start..].split(|(word, _)| *word == "spec").next().unwrap_or_default();
    let name = value(meta, "name").map(|name| entry("name", Value::Text(name.to_owned())));
    let namespace = namespace(text, meta).map(|value| entry("namespace", value));
    let meta = name.into_iter().chain(namespace).collect();
    let fields = vec![entry("metadata", Value::Map(meta)), entry("spec", Value::Bool(false))];
    Node { line, value: Value::Map(fields) }
}
