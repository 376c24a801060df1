//! Parsing and validation of manifests.
//!
//! 1. [`tree`] splits a file into documents and parses each into values with line numbers.
//! 2. This module identifies the kind of each document and expands lists.
//! 3. A reader for each kind validates and defaults the fields by the Kubernetes API's rules.
//!
//! An invalid object is rejected as a whole and its errors are reported together. Other objects in
//! the file are unaffected. Dropping a policy would leave its pods unprotected, so [`closed`]
//! builds a fail-closed substitute for a rejected one. Kinds unrelated to networking are reported
//! as ignored.

mod closed;
mod cluster_policy;
mod json;
mod meta;
mod plain;
mod pod;
mod policy;
mod reader;
mod service;
mod slice;
mod tree;

#[cfg(test)]
mod api_tests;
#[cfg(test)]
mod policy_tests;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use serde::de::{Deserialize, Deserializer};

use self::json::Json;
use self::reader::{Findings, Item, Report, shorten};
use self::tree::{Node, Value};
use super::object::{Object, ObjectKind, Pod};
use crate::suggest::nearest;

/// Maximum size of a manifest file in bytes. A file with 100,000 Services fits.
pub const FILE_LEN_MAX: usize = 64 << 20;

/// Where a manifest comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A user-written file. Unknown fields are errors.
    File,
    /// An API server, which has validated the object and may know more fields than Weft does.
    Api,
}

/// The result of parsing a manifest file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifests {
    /// Valid objects.
    pub accepted: Vec<Accepted>,
    /// Invalid or unsupported objects.
    pub refused: Vec<Refused>,
    /// Objects of kinds that Weft does not use.
    pub ignored: Vec<Ignored>,
}

/// A valid object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accepted {
    /// The object.
    pub object: Object,
    /// The object's first line.
    pub line: usize,
    /// Warnings about fields that are ignored without harm.
    pub notes: Vec<FieldProblem>,
    /// Whether this replaces a rejected object, as its previous version or a fail-closed
    /// substitute.
    pub is_kept: bool,
    /// Line numbers of fields that can only be validated against other objects.
    places: Box<[(String, usize)]>,
}

impl Accepted {
    /// Returns the line of `field`, or the object's first line if the field is absent.
    pub fn line_of(&self, field: &str) -> usize {
        let found = self.places.iter().find(|(name, _)| name == field);
        found.map_or(self.line, |(_, line)| *line)
    }
}

/// A rejected object or document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// The object's identity, as far as it is known.
    pub title: Title,
    /// The errors, sorted by line. Never empty.
    pub problems: Vec<FieldProblem>,
    /// For a policy, a fail-closed substitute to use if no earlier version is known.
    pub closed: Option<Accepted>,
}

/// An object of a kind that Weft does not use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ignored {
    /// The object's identity.
    pub title: Title,
    /// The object's first line.
    pub line: usize,
    /// Why the object is ignored.
    pub reason: String,
    /// For a workload, a pod built from its template, without an address. Used for offline queries.
    pub pod: Option<Arc<Pod>>,
}

/// The kind, namespace and name that an object declares.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Title {
    /// `kind`, or empty if missing.
    pub kind: String,
    /// `metadata.namespace`, or the default namespace.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
}

impl Title {
    /// Creates a title, truncating each part for use in messages.
    pub(crate) fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: shorten(kind), namespace: shorten(namespace), name: shorten(name) }
    }
}

impl fmt::Display for Title {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.kind.is_empty() { "document" } else { &self.kind };
        match (self.namespace.as_str(), self.name.as_str()) {
            (_, "") => f.write_str(kind),
            ("", name) => write!(f, "{kind} {name}"),
            (namespace, name) => write!(f, "{kind} {namespace}/{name}"),
        }
    }
}

/// A validation error or warning for a field.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldProblem {
    /// The line of the field, or of its parent if the field is missing.
    pub line: usize,
    /// The field path, or empty for the whole document.
    pub field: String,
    /// The message.
    pub reason: String,
}

impl fmt::Display for FieldProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.field.is_empty() {
            return f.write_str(&self.reason);
        }
        write!(f, "{}: {}", self.field, self.reason)
    }
}

/// Parses a file of multi-document YAML or JSON, expanding any lists of objects.
pub fn parse(text: &str) -> Manifests {
    let mut manifests = Manifests::default();
    if text.len() > FILE_LEN_MAX {
        let reason = format!("file exceeds {FILE_LEN_MAX} bytes; split it into smaller files");
        manifests.refuse(Title::default(), 1, "", reason);
        return manifests;
    }
    for document in tree::documents(text) {
        match document.read() {
            Ok(Some(node)) => manifests.take(&node, None, 0),
            Ok(None) => {}
            Err(error) => {
                let reason = format!("invalid YAML: {}", shorten(&error.reason));
                manifests.refuse(Title::default(), error.line, "", reason);
            }
        }
    }
    manifests
}

/// The default `apiVersion` and `kind` for the items of a typed list.
#[derive(Clone, Copy)]
struct ListOf<'n> {
    api_version: &'n str,
    kind: &'n str,
}

/// Maximum nesting depth of lists.
const LISTS_MAX: usize = 4;

impl Manifests {
    fn take(&mut self, node: &Node, list_of: Option<ListOf<'_>>, depth: usize) {
        let text = |name| node.field(name).and_then(Node::as_text);
        let kind = text("kind").or_else(|| list_of.map(|list| list.kind)).unwrap_or_default();
        let api_version =
            text("apiVersion").or_else(|| list_of.map(|list| list.api_version)).unwrap_or_default();
        let title = title_of(node, kind);
        if !matches!(node.value, Value::Map(_)) {
            let reason = format!("Invalid type: got {}, expected an object", node.value.article());
            return self.refuse(title, node.line, "", reason);
        }
        let kind_of_name = ObjectKind::ALL.into_iter().find(|known| known.as_str() == kind);
        let closed = || closed::closed(kind_of_name?, node, Origin::File);
        for (field, value) in [("apiVersion", api_version), ("kind", kind)] {
            if value.is_empty() {
                let line = node.field(field).map_or(node.line, |node| node.line);
                let reason = match node.field(field) {
                    Some(_) => "Invalid value: must be a non-empty string",
                    None => "Required value",
                };
                return self.refuse_as(title, line, field, reason.to_owned(), closed());
            }
        }
        if let (Some(of), Some(items)) = (kind.strip_suffix("List"), node.field("items")) {
            let of = ListOf { api_version, kind: of };
            let of = (!of.kind.is_empty()).then_some(of);
            return self.open(items, of, title, depth);
        }
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let known = ObjectKind::ALL.into_iter().find(|known| {
            let known_group = known.api_version().split_once('/').map_or("", |(group, _)| group);
            known.as_str() == kind && known_group == group
        });
        match known {
            Some(known) if known.api_version() == api_version => self.read(known, node),
            Some(known) => {
                let line = node.field("apiVersion").map_or(node.line, |node| node.line);
                let reason = format!(
                    "unsupported version {:?} for {kind}; use {}",
                    shorten(version),
                    known.api_version()
                );
                self.refuse_as(title, line, "apiVersion", reason, closed());
            }
            None if let Some(meant) = misspelled_policy(group, kind) => {
                let reason = format!(
                    "no such kind in {api_version}; did you mean {meant} in {}?",
                    meant.api_version()
                );
                let closed = closed::closed(meant, node, Origin::File);
                self.refuse_as(title, node.line, "kind", reason, closed);
            }
            None => match handling(group, kind) {
                Handling::Refuse(reason) => {
                    self.refuse(title, node.line, "kind", reason.to_owned());
                }
                Handling::Ignore(reason) => {
                    self.ignored.push(Ignored {
                        title,
                        line: node.line,
                        reason: reason.to_owned(),
                        pod: workload_pod(group, kind, node),
                    });
                }
            },
        }
    }

    /// Adds the items of a list.
    fn open(&mut self, items: &Node, of: Option<ListOf<'_>>, title: Title, depth: usize) {
        if items.value == Value::Null {
            return;
        }
        let Value::List(list) = &items.value else {
            let reason = format!("Invalid type: got {}, expected a list", items.value.article());
            return self.refuse(title, items.line, "items", reason);
        };
        if depth >= LISTS_MAX {
            let reason = "lists are nested too deeply".to_owned();
            return self.refuse(title, items.line, "items", reason);
        }
        list.iter().for_each(|item| self.take(item, of, depth + 1));
    }

    fn read(&mut self, kind: ObjectKind, node: &Node) {
        match validate(kind, node, Origin::File) {
            Ok(accepted) => self.accepted.push(accepted),
            Err(refused) => self.refused.push(*refused),
        }
    }

    fn refuse(&mut self, title: Title, line: usize, field: &str, reason: String) {
        self.refuse_as(title, line, field, reason, None);
    }

    fn refuse_as(
        &mut self,
        title: Title,
        line: usize,
        field: &str,
        reason: String,
        closed: Option<Accepted>,
    ) {
        let problem = FieldProblem { line, field: field.to_owned(), reason };
        self.refused.push(Refused { title, problems: vec![problem], closed });
    }
}

/// An object as an API server sends it.
#[derive(Debug, Clone, PartialEq)]
pub struct ApiObject(Node);

impl<'de> Deserialize<'de> for ApiObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Json::deserialize(deserializer).map(|Json(node)| Self(node))
    }
}

impl ApiObject {
    /// `metadata.name`; empty when it has none.
    pub fn name(&self) -> &str {
        self.meta("name")
    }

    /// `metadata.namespace`; empty when it has none.
    pub fn namespace(&self) -> &str {
        self.meta("namespace")
    }

    /// `metadata.resourceVersion`; empty when it has none.
    pub fn version(&self) -> &str {
        self.meta("resourceVersion")
    }

    /// `metadata.uid`; empty when it has none.
    pub fn uid(&self) -> &str {
        self.meta("uid")
    }

    /// Returns a top-level string field, or an empty string if it is missing.
    pub fn text(&self, field: &str) -> &str {
        self.0.field(field).and_then(Node::as_text).unwrap_or_default()
    }

    /// Returns a top-level integer field.
    pub fn number(&self, field: &str) -> Option<i64> {
        if let Value::Whole(number) = self.0.field(field)?.value { Some(number) } else { None }
    }

    fn meta(&self, field: &str) -> &str {
        let field = self.0.field("metadata").and_then(|meta| meta.field(field));
        field.and_then(Node::as_text).unwrap_or_default()
    }
}

/// Parses an object from an API server. Unknown fields are allowed and line numbers are 0.
///
/// # Errors
/// Returns the rejected object with its validation errors.
pub fn parse_api(kind: ObjectKind, object: &ApiObject) -> Result<Accepted, Box<Refused>> {
    validate(kind, &object.0, Origin::Api)
}

/// Validates an object of a known kind. A rejection has at least one error.
fn validate(kind: ObjectKind, node: &Node, origin: Origin) -> Result<Accepted, Box<Refused>> {
    match object(kind, node, origin) {
        (Some(object), Findings { problems, notes, places }) if problems.is_empty() => {
            let places = places.into_boxed_slice();
            Ok(Accepted { object, line: node.line, notes, is_kept: false, places })
        }
        (_, Findings { mut problems, .. }) => {
            if problems.is_empty() {
                // Readers always report why they fail. This fallback guarantees a reason.
                let reason = "invalid object".to_owned();
                problems.push(FieldProblem { line: node.line, field: String::new(), reason });
            }
            let title = title_of(node, kind.as_str());
            Err(Box::new(Refused { title, problems, closed: closed::closed(kind, node, origin) }))
        }
    }
}

/// Reads an object of a known kind.
fn object(kind: ObjectKind, node: &Node, origin: Origin) -> (Option<Object>, Findings) {
    let report = Report::new(origin);
    let object = read_kind(kind, &report.root(node));
    (object, report.finish())
}

fn read_kind(kind: ObjectKind, root: &Item<'_>) -> Option<Object> {
    let mut fields = root.fields()?;
    fields.pass(&["apiVersion", "kind"]);
    let object = match kind {
        ObjectKind::Namespace => plain::namespace(&mut fields).map(Object::Namespace),
        ObjectKind::Node => plain::node(&mut fields).map(Object::Node),
        ObjectKind::ServiceCidr => plain::service_cidr(&mut fields).map(Object::ServiceCidr),
        ObjectKind::Pod => pod::pod(&mut fields).map(Object::Pod),
        ObjectKind::Service => service::service(&mut fields, root).map(Object::Service),
        ObjectKind::EndpointSlice => slice::slice(&mut fields).map(Object::EndpointSlice),
        ObjectKind::Secret => plain::secret(&mut fields).map(Object::Secret),
        ObjectKind::NetworkPolicy => policy::network_policy(&mut fields).map(Object::NetworkPolicy),
        ObjectKind::ClusterNetworkPolicy
        | ObjectKind::AdminNetworkPolicy
        | ObjectKind::BaselineAdminNetworkPolicy => {
            cluster_policy::cluster_policy(&mut fields, kind).map(Object::ClusterPolicy)
        }
    };
    fields.finish();
    object
}

/// Builds a pod from a workload's template. Validation is left to the runtime.
fn workload_pod(group: &str, kind: &str, node: &Node) -> Option<Arc<Pod>> {
    if !is_workload(group, kind) {
        return None;
    }
    let report = Report::new(Origin::Api);
    pod::pod_of_workload(&mut report.root(node).fields()?)
}

fn is_workload(group: &str, kind: &str) -> bool {
    matches!((group, kind), ("apps" | "batch", _) | ("", "ReplicationController"))
}

/// Returns the identity that an object declares, whether or not it is valid.
fn title_of(node: &Node, kind: &str) -> Title {
    let meta =
        |name| node.field("metadata").and_then(|meta| meta.field(name)).and_then(Node::as_text);
    let known = ObjectKind::ALL.into_iter().find(|known| known.as_str() == kind);
    let namespace = match (meta("namespace"), known) {
        (Some(_), Some(known)) if !known.is_namespaced() => "",
        (Some(namespace), _) => namespace,
        (None, Some(known)) if known.is_namespaced() => meta::DEFAULT_NAMESPACE,
        (None, _) => "",
    };
    Title::new(kind, namespace, meta("name").unwrap_or_default())
}

/// Returns the policy kind that a misspelled kind or group was meant to be. Ignoring such a
/// document would leave its pods unprotected.
fn misspelled_policy(group: &str, kind: &str) -> Option<ObjectKind> {
    let policies = ObjectKind::ALL.into_iter().filter(|known| known.is_policy());
    let mut policies = policies.filter(|known| {
        let of = known.api_version().split_once('/').map_or("", |(group, _)| group);
        nearest(kind, [known.as_str()]).is_some() && nearest(group, [of]).is_some()
    });
    policies.next()
}

/// How to handle an unsupported kind.
enum Handling {
    /// The author expects behavior that Weft does not provide.
    Refuse(&'static str),
    /// Another component handles the kind.
    Ignore(&'static str),
}

fn handling(group: &str, kind: &str) -> Handling {
    match (group, kind) {
        ("", "Endpoints") => {
            Handling::Refuse("Endpoints is deprecated and not supported; use an EndpointSlice")
        }
        ("networking.k8s.io", "Ingress" | "IngressClass") | ("gateway.networking.k8s.io", _) => {
            Handling::Ignore("HTTP routing is not supported")
        }
        _ if is_workload(group, kind) => {
            Handling::Ignore("Weft does not create pods; the container runtime attaches them")
        }
        _ => Handling::Ignore("not a networking kind that Weft supports"),
    }
}
