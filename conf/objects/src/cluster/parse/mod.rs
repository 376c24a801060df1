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
pub mod config_map;
mod document;
mod egress;
pub(crate) mod export;
mod gateway;
mod guess;
pub mod ingress;
mod json;
mod libyaml;
mod meta;
pub(crate) mod mirror;
mod plain;
mod pod;
mod policy;
pub mod probe;
mod reader;
mod service;
mod slice;
mod tree;
mod workload;

#[cfg(test)]
mod api_tests;
#[cfg(test)]
mod policy_tests;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use serde::de::{Deserialize, Deserializer};

use self::config_map::ConfigMap;
pub use self::document::{Document, documents};
use self::guess::KnownKind;
use self::ingress::HttpObject;
use self::json::Json;
pub(super) use self::reader::shorten;
use self::reader::{Findings, Item, Report};
use self::tree::{Node, Value};
pub use self::workload::Workload;
pub(crate) use self::workload::Workloads;
use super::gateway::{Kind as GatewayKind, Object as GatewayObject, Protection};
use super::linked::ServiceExport;
use super::object::{Object, ObjectKind, Pod};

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
    /// Valid objects of the cluster state.
    pub accepted: Vec<Accepted>,
    /// Valid objects that the proxy or the cluster links read for themselves.
    pub delegated: Vec<Delegated>,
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

/// A valid object that is not part of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegated {
    /// The object's identity.
    pub title: Title,
    /// The object's first line.
    pub line: usize,
    /// The command that shows the object's status.
    pub note: &'static str,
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
    pub reason: IgnoreReason,
    /// For a workload, a pod built from its template, without an address. Used for offline queries.
    pub pod: Option<Arc<Pod>>,
    /// Whether it is another product's policy, without which its targets would be open.
    pub restricts_access: bool,
}

/// The note for a valid object of the proxy.
const FOR_PROXY: &str = "served by `weft ingress serve`; see `weft ingress check`";

/// The note for a valid ServiceExport.
const FOR_LINKS: &str = "see `weft link services`";

/// Why an object is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IgnoreReason {
    /// A ConfigMap outside the proxy.
    ConfigMap,
    /// A workload, such as a Deployment.
    Workload,
    /// The access control of another network plugin or of a service mesh.
    NetworkPolicy,
    /// Another implementation's policy for a Gateway or a route.
    GatewayPolicy,
    /// Any other kind.
    Unsupported,
}

impl fmt::Display for IgnoreReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ConfigMap => "only `weft ingress serve` reads ConfigMaps",
            Self::Workload => "Weft does not create pods; the container runtime attaches them",
            Self::NetworkPolicy => "not enforced: this policy belongs to another network plugin",
            Self::GatewayPolicy => {
                "not enforced: this policy belongs to another Gateway implementation"
            }
            Self::Unsupported => "not a networking kind that Weft supports",
        })
    }
}

impl Ignored {
    /// Whether it is another implementation's policy for a Gateway or a route.
    pub fn is_gateway_policy(&self) -> bool {
        self.reason == IgnoreReason::GatewayPolicy
    }

    /// Describes a policy that [restricts access](Self::restricts_access), and what to do about it.
    pub fn policy_problem(&self) -> Option<String> {
        let (product, remedy) = match self.is_gateway_policy() {
            true => ("Gateway implementation", "Use the filters of a route instead"),
            false => ("network plugin", "Rewrite it as a NetworkPolicy or a ClusterNetworkPolicy"),
        };
        let title = &self.title;
        self.restricts_access
            .then(|| format!("{title} is for another {product}, and is not enforced. {remedy}"))
    }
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
    parse_with_workloads(text).0
}

/// Like [`parse`], and also returns the workloads.
pub(crate) fn parse_with_workloads(text: &str) -> (Manifests, Workloads) {
    let Parser { manifests, workloads, .. } = parse_documents(text, Parser::default());
    (manifests, workloads)
}

/// Like [`parse`], and also returns the Ingresses and IngressClasses.
pub fn parse_with_ingresses(text: &str) -> (Manifests, Vec<HttpObject>) {
    let Parser { manifests, http, .. } = parse_documents(text, Parser::default());
    (manifests, http)
}

/// The objects of a file that only the proxy uses.
#[derive(Debug)]
pub struct ProxyObjects {
    /// The Ingresses and IngressClasses.
    pub http: Vec<HttpObject>,
    /// The ConfigMaps.
    pub config_maps: Vec<ConfigMap>,
    /// The objects of Gateway API.
    pub gateway: Vec<GatewayObject>,
    /// Other implementations' policies and annotations for those.
    pub protections: Vec<Protection>,
}

/// Like [`parse`], and also returns the proxy's objects. Unlike the other functions, it rejects
/// invalid ConfigMaps.
pub fn parse_for_proxy(text: &str) -> (Manifests, ProxyObjects) {
    let parser = Parser { reads_config_maps: true, ..Parser::default() };
    let Parser { manifests, http, config_maps, gateway, protections, .. } =
        parse_documents(text, parser);
    (manifests, ProxyObjects { http, config_maps, gateway, protections })
}

fn parse_documents(text: &str, mut parser: Parser) -> Parser {
    if text.len() > FILE_LEN_MAX {
        let reason = format!("file exceeds {FILE_LEN_MAX} bytes; split it into smaller files");
        parser.refuse(Title::default(), 1, "", reason);
        return parser;
    }
    for document in tree::documents(text) {
        match document.read() {
            Ok(Some(node)) => parser.take(&node, None, 0),
            Ok(None) => {}
            Err(error) => {
                let reason = format!("invalid YAML: {}", shorten(&error.reason));
                let mut protections = guess::protections_in_text(document.text, document.line);
                protections.extend(egress::in_invalid_text(document.text, document.line));
                let closed = protections.iter().map(|(kind, node)| (*kind, node));
                parser.refuse_with(&Title::default(), error.line, "", &reason, closed);
            }
        }
    }
    parser
}

/// The default `apiVersion` and `kind` for the items of a typed list.
#[derive(Clone, Copy)]
struct ListOf<'n> {
    api_version: &'n str,
    kind: &'n str,
}

/// Maximum nesting depth of lists.
const LISTS_MAX: usize = 4;

/// The results for the documents read so far.
#[derive(Default)]
struct Parser {
    manifests: Manifests,
    workloads: Workloads,
    http: Vec<HttpObject>,
    gateway: Vec<GatewayObject>,
    protections: Vec<Protection>,
    exports: Vec<ServiceExport>,
    reads_config_maps: bool,
    config_maps: Vec<ConfigMap>,
}

impl Parser {
    fn take(&mut self, node: &Node, list_of: Option<ListOf<'_>>, depth: usize) {
        let text = |name| node.field(name).and_then(Node::as_text);
        let line_of = |name| node.field(name).map_or(node.line, |node| node.line);
        let kind = text("kind").or_else(|| list_of.map(|list| list.kind)).unwrap_or_default();
        let api_version =
            text("apiVersion").or_else(|| list_of.map(|list| list.api_version)).unwrap_or_default();
        let title = title_of(node, kind);
        if !matches!(node.value, Value::Map(_)) {
            let reason = format!("Invalid type: got {}, expected an object", node.value.article());
            return self.refuse_with(&title, node.line, "", &reason, policies_in(node));
        }
        for (field, value) in [("apiVersion", api_version), ("kind", kind)] {
            if !guess::is_type_name(value) {
                let reason = match node.field(field) {
                    _ if !value.is_empty() => {
                        "Invalid value: must consist of ASCII letters, digits, '-', '.' or '/'"
                    }
                    Some(_) => "Invalid value: must be a non-empty string",
                    None => "Required value",
                };
                let (line, field) = (line_of(field), field.to_owned());
                let mistake = FieldProblem { line, field, reason: reason.to_owned() };
                return self.refuse_untyped(node, api_version, kind, mistake);
            }
        }
        let group = guess::group_of(api_version);
        if let Some(of) = kind.strip_suffix("List").or_else(|| kind.strip_suffix("list"))
            && (node.field("items").is_some() || of.is_empty() || guess::kind(group, of).is_some())
        {
            let of = (!of.is_empty()).then_some(ListOf { api_version, kind: of });
            return self.open(node, of, &title, depth);
        }
        if (group, kind) == (ServiceExport::GROUP, ServiceExport::KIND) {
            let read = export::read(node, Origin::File).map(|export| self.exports.push(export));
            return self.record_delegated(
                title,
                node.line,
                FOR_LINKS,
                read.err().unwrap_or_default(),
            );
        }
        let is_read = |meant: &KnownKind| self.reads_config_maps || meant.name != config_map::KIND;
        let Some(meant) = guess::meant(group, kind).filter(is_read) else {
            let pod = workload_pod(group, kind, node);
            if let Some(pod) = &pod {
                self.workloads.add(kind, node, Arc::clone(pod));
            }
            let protections = gateway::protections(kind, node);
            let restricts_access = is_network_policy(group, kind)
                || (gateway::is_policy(kind, node) && !protections.is_empty());
            self.protections.extend(protections);
            let reason = why_ignored(group, kind, node);
            let ignored = Ignored { title, line: node.line, reason, pod, restricts_access };
            return self.manifests.ignored.push(ignored);
        };
        // Consumers select errors by kind, so the title has the correct spelling.
        let title = title_of(node, meant.name);
        let mistake = type_mistake(meant, api_version, kind).map(|(field, reason)| FieldProblem {
            line: line_of(field),
            field: field.into(),
            reason,
        });
        if let Some(kind) = GatewayKind::named(meant.name) {
            return self.read_gateway(kind, node, mistake);
        }
        match (meant.name, meant.object, mistake) {
            (ingress::KIND, _, mistake) => self.read_ingress(node, api_version, mistake),
            (_, object, Some(FieldProblem { line, field, reason })) => {
                self.refuse_with(&title, line, &field, &reason, object.map(|kind| (kind, node)));
            }
            (_, Some(kind), None) => self.read(kind, node),
            (ingress::CLASS_KIND, None, None) => self.read_class(node, title),
            (config_map::KIND, None, None) => self.read_config_map(node, title),
            (_, None, None) => self.read_endpoints(node, title),
        }
    }

    /// Adds the items of a list.
    fn open(&mut self, list: &Node, of: Option<ListOf<'_>>, title: &Title, depth: usize) {
        let items = list.field("items");
        let reason = match items.map(|items| &items.value) {
            Some(Value::Null) => return,
            Some(Value::List(items)) if depth < LISTS_MAX => {
                return items.iter().for_each(|item| self.take(item, of, depth + 1));
            }
            Some(Value::List(_)) => "lists are nested too deeply".to_owned(),
            Some(other) => format!("Invalid type: got {}, expected a list", other.article()),
            None => "Required value".to_owned(),
        };
        self.refuse_with(title, items.unwrap_or(list).line, "items", &reason, policies_in(list));
    }

    fn read(&mut self, kind: ObjectKind, node: &Node) {
        match validate(kind, node, Origin::File) {
            Ok(accepted) => {
                if matches!(&accepted.object, Object::Pod(pod) if !pod.finished) {
                    self.workloads.add_pod(node);
                }
                self.manifests.accepted.push(accepted);
            }
            Err(refused) => self.manifests.refused.push(*refused),
        }
    }

    fn read_endpoints(&mut self, node: &Node, title: Title) {
        let report = Report::new(Origin::File);
        let slices = mirror::slices(&report.root(node));
        let Findings { problems, notes, .. } = report.finish();
        if !problems.is_empty() {
            return self.manifests.refused.push(Refused { title, problems, closed: None });
        }
        self.manifests.accepted.extend(slices.into_iter().flatten().map(|slice| Accepted {
            object: Object::EndpointSlice(Arc::new(slice)),
            line: node.line,
            notes: notes.clone(),
            is_kept: false,
            places: Box::default(),
        }));
    }

    /// Rejects a document whose `apiVersion` or `kind` is missing or malformed.
    fn refuse_untyped(
        &mut self,
        node: &Node,
        api_version: &str,
        kind: &str,
        mistake: FieldProblem,
    ) {
        let kind = match guess::meant(guess::group_of(api_version), kind) {
            Some(meant) if meant.name == ingress::KIND => {
                return self.read_ingress(node, api_version, Some(mistake));
            }
            Some(KnownKind { name, object: Some(kind @ ObjectKind::EgressAddress), .. }) => {
                let FieldProblem { line, field, reason } = mistake;
                let title = title_of(node, name);
                return self.refuse_with(&title, line, &field, &reason, [(kind, node)]);
            }
            Some(meant) => match GatewayKind::named(meant.name) {
                Some(kind) => return self.read_gateway(kind, node, Some(mistake)),
                None => meant.name,
            },
            None if guess::is_type_name(kind) => kind,
            // The document may be of any kind, so every consumer must report it.
            None => "",
        };
        let FieldProblem { line, field, reason } = mistake;
        self.refuse_with(&title_of(node, kind), line, &field, &reason, policies_in(node));
    }

    fn read_ingress(&mut self, node: &Node, api_version: &str, mistake: Option<FieldProblem>) {
        let (found, problems) = ingress::read(node, api_version, mistake);
        self.http.extend(found.map(|found| HttpObject::Ingress(Arc::new(found))));
        self.record_for_proxy(title_of(node, ingress::KIND), node.line, problems);
    }

    fn read_gateway(&mut self, kind: GatewayKind, node: &Node, mistake: Option<FieldProblem>) {
        let (found, problems) = gateway::read(kind, node, Origin::File, mistake);
        self.gateway.extend(found);
        self.protections.extend(gateway::protections(kind.as_str(), node));
        self.record_for_proxy(title_of(node, kind.as_str()), node.line, problems);
    }

    fn read_class(&mut self, node: &Node, title: Title) {
        let read = ingress::read_class(node, Origin::File);
        let read = read.map(|class| self.http.push(HttpObject::Class(class)));
        self.record_for_proxy(title, node.line, read.err().unwrap_or_default());
    }

    fn read_config_map(&mut self, node: &Node, title: Title) {
        let read = config_map::read(node, Origin::File).map(|map| self.config_maps.push(map));
        self.record_for_proxy(title, node.line, read.err().unwrap_or_default());
    }

    fn record_for_proxy(&mut self, title: Title, line: usize, problems: Vec<FieldProblem>) {
        self.record_delegated(title, line, FOR_PROXY, problems);
    }

    /// Records a kind that is not an [`Object`], or its rejection if it has errors.
    fn record_delegated(
        &mut self,
        title: Title,
        line: usize,
        note: &'static str,
        problems: Vec<FieldProblem>,
    ) {
        if problems.is_empty() {
            self.manifests.delegated.push(Delegated { title, line, note });
        } else {
            self.manifests.refused.push(Refused { title, problems, closed: None });
        }
    }

    fn refuse(&mut self, title: Title, line: usize, field: &str, reason: String) {
        let problem = FieldProblem { line, field: field.to_owned(), reason };
        self.manifests.refused.push(Refused { title, problems: vec![problem], closed: None });
    }

    /// Rejects a document. Each of its `policies` is a rejected object with its own substitute.
    fn refuse_with<'n>(
        &mut self,
        title: &Title,
        line: usize,
        field: &str,
        reason: &str,
        policies: impl IntoIterator<Item = (ObjectKind, &'n Node)>,
    ) {
        let problems = vec![FieldProblem { line, field: field.into(), reason: reason.into() }];
        let refused = |closed| Refused { title: title.clone(), problems: problems.clone(), closed };
        let mut closed = policies
            .into_iter()
            .filter_map(|(kind, node)| closed::closed(kind, node, Origin::File));
        self.manifests.refused.push(refused(closed.next()));
        self.manifests.refused.extend(closed.map(Some).map(refused));
    }
}

/// Returns the policies in a rejected document, which may be a malformed list of objects.
fn policies_in(node: &Node) -> Vec<(ObjectKind, &Node)> {
    if let Some(kind) = guess::policy(node) {
        return vec![(kind, node)];
    }
    let kind = node.field("kind").and_then(Node::as_text);
    match &node.value {
        Value::List(items) => items.iter().flat_map(policies_in).collect(),
        Value::Map(entries) if kind.is_none_or(|kind| kind.to_lowercase().ends_with("list")) => {
            let entries = entries.iter().filter(|entry| entry.key != "spec");
            entries.flat_map(|entry| policies_in(&entry.value)).collect()
        }
        Value::Null
        | Value::Bool(_)
        | Value::Whole(_)
        | Value::Float(_)
        | Value::Text(_)
        | Value::Map(_) => Vec::new(),
    }
}

/// Returns the field and the error if a document's type is not exactly the one that it means.
fn type_mistake(meant: KnownKind, api_version: &str, kind: &str) -> Option<(&'static str, String)> {
    let KnownKind { name, api_version: current, .. } = meant;
    if kind != name {
        let written = shorten(api_version);
        let reason = format!("no such kind in {written}; did you mean {name} in {current}?");
        return Some(("kind", reason));
    }
    if api_version == current
        || ingress::is_beta_version(kind, api_version)
        || gateway::is_earlier_version(kind, api_version)
    {
        return None;
    }
    let own = format!("{}/", guess::group_of(current));
    let version = shorten(api_version.strip_prefix(&own).unwrap_or(api_version));
    Some(("apiVersion", format!("unsupported version {version:?} for {kind}; use {current}")))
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

    /// Returns an annotation, or an empty string if it is missing.
    pub fn annotation(&self, key: &str) -> &str {
        self.entry("annotations", key)
    }

    /// Returns a label, or an empty string if it is missing.
    #[cfg(feature = "kube")]
    pub(crate) fn label(&self, key: &str) -> &str {
        self.entry("labels", key)
    }

    fn entry(&self, map: &str, key: &str) -> &str {
        let all = self.0.field("metadata").and_then(|meta| meta.field(map));
        all.and_then(|all| all.field(key)?.as_text()).unwrap_or_default()
    }

    /// Returns the `status` of the condition `kind`, or an empty string if there is none.
    pub fn condition(&self, kind: &str) -> &str {
        let all = self.0.field("status").and_then(|status| status.field("conditions")?.as_list());
        let found = all
            .into_iter()
            .flatten()
            .find(|condition| condition.field("type").and_then(Node::as_text) == Some(kind));
        found.and_then(|condition| condition.field("status")?.as_text()).unwrap_or_default()
    }

    /// Returns a top-level string field, or an empty string if it is missing.
    pub fn text(&self, field: &str) -> &str {
        self.0.field(field).and_then(Node::as_text).unwrap_or_default()
    }

    /// Returns a top-level field as JSON, which is null if it is missing.
    pub fn json(&self, field: &str) -> serde_json::Value {
        serde_json::json!(self.0.field(field))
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

/// Parses a Gateway API object from an API server. Returns `None` if it has no name or spec.
pub fn gateway_of_api(kind: GatewayKind, object: &ApiObject) -> Option<GatewayObject> {
    gateway::read(kind, &object.0, Origin::Api, None).0
}

/// Returns the protections that an object from an API server is, or has as annotations.
pub fn protections_of_api(kind: &str, object: &ApiObject) -> Vec<Protection> {
    gateway::protections(kind, &object.0)
}

/// Parses a ServiceExport from an API server. Returns `None` if it is invalid.
pub fn export_of_api(object: &ApiObject) -> Option<ServiceExport> {
    export::read(&object.0, Origin::Api).ok()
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
        ObjectKind::Service => service::service(&mut fields).map(Object::Service),
        ObjectKind::EndpointSlice => slice::slice(&mut fields).map(Object::EndpointSlice),
        ObjectKind::Secret => plain::secret(&mut fields).map(Object::Secret),
        ObjectKind::NetworkPolicy => policy::network_policy(&mut fields).map(Object::NetworkPolicy),
        ObjectKind::ClusterNetworkPolicy
        | ObjectKind::AdminNetworkPolicy
        | ObjectKind::BaselineAdminNetworkPolicy => {
            cluster_policy::cluster_policy(&mut fields, kind).map(Object::ClusterPolicy)
        }
        ObjectKind::EgressAddress => {
            Some(Object::EgressAddress(Arc::new(egress::read(root.node(), &mut fields))))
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
        (None, None) if [mirror::KIND, config_map::KIND, ingress::KIND].contains(&kind) => {
            meta::DEFAULT_NAMESPACE
        }
        (None, None)
            if GatewayKind::named(kind).is_some_and(|kind| kind != GatewayKind::GatewayClass) =>
        {
            meta::DEFAULT_NAMESPACE
        }
        (None, _) => "",
    };
    Title::new(kind, namespace, meta("name").unwrap_or_default())
}

/// Whether a kind that Weft does not use is the access control of a network plugin or a service mesh.
fn is_network_policy(group: &str, kind: &str) -> bool {
    kind.ends_with("NetworkPolicy")
        || matches!(
            (group, kind),
            ("security.istio.io", "AuthorizationPolicy" | "PeerAuthentication")
                | ("policy.linkerd.io", "AuthorizationPolicy" | "Server" | "ServerAuthorization")
                | ("consul.hashicorp.com", "ServiceIntentions")
                | ("kuma.io", "MeshTrafficPermission" | "TrafficPermission")
                | ("k8s.ovn.org", "EgressFirewall")
                | ("kubeovn.io", "SecurityGroup")
                | ("vpcresources.k8s.aws", "SecurityGroupPolicy")
        )
}

fn why_ignored(group: &str, kind: &str, node: &Node) -> IgnoreReason {
    match (group, kind) {
        _ if gateway::is_policy(kind, node) => IgnoreReason::GatewayPolicy,
        ("", config_map::KIND) => IgnoreReason::ConfigMap,
        _ if is_workload(group, kind) => IgnoreReason::Workload,
        _ if is_network_policy(group, kind) => IgnoreReason::NetworkPolicy,
        _ => IgnoreReason::Unsupported,
    }
}
