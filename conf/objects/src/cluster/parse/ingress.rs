//! Ingress and IngressClass, in `networking.k8s.io/v1` and in the removed `v1beta1` forms.
//!
//! These objects are not part of the cluster state: only the Ingress proxy uses them. An invalid
//! Ingress keeps the paths that can be read, so that the proxy can block them. Otherwise requests
//! would fall through to a shorter path without its access controls.

pub(super) mod repair;

use std::net::IpAddr;
use std::sync::Arc;

pub use self::repair::UNKNOWN_HOST;
use super::meta::{Meta, meta};
use super::reader::{Fields, Findings, Item, Report};
use super::tree::{Entry, Node};
use super::{ApiObject, FieldProblem, Origin};
use crate::cluster::gateway::is_protective;
use crate::cluster::names;
use crate::cluster::object::ObjectName;

/// The manifests' `kind` and `apiVersion` values.
pub(super) const KIND: &str = "Ingress";
pub(super) const CLASS_KIND: &str = "IngressClass";
pub(super) const API_VERSION: &str = "networking.k8s.io/v1";

/// Maximum number of rules, of paths per rule, of TLS entries and of their hosts.
const LIST_MAX: usize = 10_000;

/// Maximum length of a path in bytes. Kubernetes has no limit, and nginx reads no longer parameter.
const PATH_LEN_MAX: usize = 4096;

/// Maximum length of an IngressClass's controller in bytes (`maxLenIngressClassController`).
const CONTROLLER_LEN_MAX: usize = 250;

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";

/// An object for the Ingress proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpObject {
    /// An Ingress.
    Ingress(Arc<Ingress>),
    /// An IngressClass.
    Class(IngressClass),
}

/// An IngressClass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressClass {
    /// `metadata.name`.
    pub name: Arc<str>,
    /// `spec.controller`.
    pub controller: String,
    /// Whether Ingresses without a class belong to this one.
    pub is_default: bool,
}

/// An Ingress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ingress {
    /// Namespace and name.
    pub id: ObjectName,
    /// `metadata.uid`, or empty.
    pub uid: Box<str>,
    /// `metadata.creationTimestamp`, as written.
    pub created: Option<Box<str>>,
    /// The annotations in document order. Only those for Ingress controllers have their values.
    pub annotations: Box<[(Box<str>, Box<str>)]>,
    /// `spec.ingressClassName`.
    pub class: Option<Arc<str>>,
    /// `spec.defaultBackend`.
    pub default_backend: Option<IngressBackend>,
    /// `spec.rules`.
    pub rules: Box<[IngressRule]>,
    /// `spec.tls`.
    pub tls: Box<[IngressTls]>,
    /// The IP addresses and host names in the status.
    pub addresses: Box<[Box<str>]>,
    /// Whether an annotation may restrict access. Invalid hosts and paths are then repaired.
    pub may_protect: bool,
    /// Validation errors. If there are any, the other fields may be incomplete.
    pub problems: Box<[FieldProblem]>,
    /// Warnings.
    pub notes: Box<[FieldProblem]>,
}

/// The paths of one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressRule {
    /// A DNS name, a wildcard such as `*.example.com`, empty for all hosts, or [`UNKNOWN_HOST`].
    pub host: Arc<str>,
    /// `http.paths`.
    pub paths: Box<[IngressPath]>,
    /// Whether a path is missing because it cannot be read.
    pub lacks_paths: bool,
}

/// One path of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressPath {
    /// The path, which starts with a slash.
    pub path: Box<str>,
    /// `pathType`.
    pub kind: PathType,
    /// `backend`.
    pub backend: IngressBackend,
}

/// `pathType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathType {
    /// The whole path.
    Exact,
    /// Whole path elements.
    Prefix,
    /// Depends on the class.
    ImplementationSpecific,
}

/// Where an Ingress sends requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum IngressBackend {
    /// A Service in the Ingress's namespace, by port number.
    Number(Arc<str>, u16),
    /// A Service in the Ingress's namespace, by port name.
    Name(Arc<str>, Arc<str>),
    /// A `resource` backend, or an invalid one.
    Unusable,
}

/// An entry of `spec.tls`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressTls {
    /// The hosts. Empty means those of the rules.
    pub hosts: Box<[Arc<str>]>,
    /// `secretName`, or `None` for the default certificate.
    pub secret: Option<Arc<str>>,
}

/// Parses an Ingress from an API server. Returns `None` if it has no valid name.
pub fn ingress_of_api(object: &ApiObject) -> Option<Ingress> {
    read_ingress(&object.0, false, Report::new(Origin::Api)).0
}

/// Returns the IP addresses and host names in the status of a Service from an API server.
pub fn load_balancer_addresses(object: &ApiObject) -> Box<[Box<str>]> {
    let report = Report::new(Origin::Api);
    report.root(&object.0).fields().map(|mut object| addresses(&mut object)).unwrap_or_default()
}

/// Parses an IngressClass from an API server. Returns `None` if it is invalid.
pub fn class_of_api(object: &ApiObject) -> Option<IngressClass> {
    read_class(&object.0, Origin::Api).ok()
}

/// Whether `api_version` is a removed version of `kind` that is still read.
pub(super) fn is_beta_version(kind: &str, api_version: &str) -> bool {
    matches!(
        (kind, api_version),
        (KIND | CLASS_KIND, "networking.k8s.io/v1beta1") | (KIND, "extensions/v1beta1")
    )
}

/// Reads an Ingress from a file, and returns it with its errors. `mistake` is an error in its
/// `kind` or `apiVersion`.
pub(super) fn read(
    node: &Node,
    api_version: &str,
    mistake: Option<FieldProblem>,
) -> (Option<Ingress>, Vec<FieldProblem>) {
    let report = Report::new(Origin::File);
    if let Some(FieldProblem { line, field, reason }) = mistake {
        report.refuse(line, field, reason);
    }
    read_ingress(node, api_version.ends_with("/v1beta1"), report)
}

pub(super) fn read_class(node: &Node, origin: Origin) -> Result<IngressClass, Vec<FieldProblem>> {
    let report = Report::new(origin);
    let class = report.root(node).fields().and_then(|mut object| {
        object.pass(&["apiVersion", "kind"]);
        let meta = meta(&mut object, names::dns1123_subdomain, false);
        let mut spec = object.need("spec")?.fields()?;
        spec.pass(&["parameters"]);
        let controller = spec.need("controller").and_then(|item| item.name(controller));
        spec.finish();
        object.finish();
        let meta = meta?;
        let is_default = meta
            .annotations
            .iter()
            .any(|(key, value)| *key == DEFAULT_CLASS && value.text() == Some("true"));
        Some(IngressClass { name: meta.name, controller: controller?.to_string(), is_default })
    });
    let problems = report.finish().problems;
    class.filter(|_| problems.is_empty()).ok_or(problems)
}

fn controller(text: &str) -> Result<(), String> {
    if text.len() > CONTROLLER_LEN_MAX {
        return Err(format!("must have at most {CONTROLLER_LEN_MAX} bytes"));
    }
    names::domain_prefixed_path(text)
}

fn read_ingress(
    node: &Node,
    is_beta: bool,
    report: Report,
) -> (Option<Ingress>, Vec<FieldProblem>) {
    let form = Form { is_beta, may_protect: repair::has_field(node, is_access_control) };
    let read = |node: &Node, report: &Report| ingress(report.root(node).fields()?, form);

    let mut ingress = read(node, &report);
    let is_empty = |found: &Ingress| found.rules.is_empty() && found.default_backend.is_none();
    if form.may_protect && ingress.as_ref().is_none_or(is_empty) {
        let repaired = read(&repair::object(node), &Report::new(Origin::File));
        let repaired = repaired.filter(|repaired| !repaired.rules.is_empty());
        ingress = match (ingress, repaired) {
            (Some(found), Some(repaired)) => Some(Ingress { rules: repaired.rules, ..found }),
            (None, Some(mut repaired)) => {
                repaired.id.name = repair::name(node);
                Some(repaired)
            }
            (found, None) => found,
        };
    }

    let Findings { problems, notes, .. } = report.finish();
    let complete =
        |ingress| Ingress { problems: problems[..].into(), notes: notes.into(), ..ingress };
    (ingress.map(complete), problems)
}

fn is_access_control(entry: &Entry) -> bool {
    is_protective(&entry.key, entry.value.as_text().unwrap_or("true"))
}

/// How the rules of an Ingress are read.
#[derive(Debug, Clone, Copy)]
struct Form {
    is_beta: bool,
    may_protect: bool,
}

fn ingress(mut object: Fields<'_>, form: Form) -> Option<Ingress> {
    let Form { is_beta, may_protect } = form;
    object.pass(&["kind"]);
    if let Some(item) = object.get("apiVersion").filter(|_| is_beta) {
        item.note("deprecated, and removed in Kubernetes 1.22; use networking.k8s.io/v1");
    }
    let meta = meta(&mut object, names::dns1123_subdomain, true)?;
    let mut metadata = object.map("metadata")?;
    let mut text = |name| metadata.get(name).and_then(|item| item.text());
    let annotations = meta.annotations.iter().map(|(key, value)| {
        // Others, such as kubectl's copy of the whole object, would only use memory.
        let is_kept = |text: &&str| {
            key.contains("ingress") || key.starts_with("weft.io/") || is_protective(key, text)
        };
        (Box::from(*key), value.text().filter(is_kept).unwrap_or_default().into())
    });
    let mut ingress = Ingress {
        id: meta.id(),
        uid: text("uid").unwrap_or_default().into(),
        created: text("creationTimestamp").map(Box::from),
        annotations: annotations.collect(),
        class: None,
        default_backend: None,
        rules: Box::default(),
        tls: Box::default(),
        addresses: addresses(&mut object),
        may_protect,
        problems: Box::default(),
        notes: Box::default(),
    };
    if let Some(mut spec) = object.need("spec").and_then(|item| item.fields()) {
        ingress.class = spec.get("ingressClassName").and_then(|item| class_name(&item, &meta));
        let default = if is_beta { "backend" } else { "defaultBackend" };
        ingress.default_backend = spec.get(default).map(|item| backend(&item, is_beta));
        let rules = spec.list("rules", LIST_MAX);
        if rules.is_empty() && ingress.default_backend.is_none() {
            spec.refuse("rules", format!("Required value: specify rules or {default}"));
        }
        ingress.rules = rules.iter().filter_map(|item| rule(item, form)).collect();
        ingress.tls = spec.list("tls", LIST_MAX).iter().filter_map(tls).collect();
        // If its rules are invalid or misspelled, the default backend must not cover all hosts.
        if ingress.rules.is_empty() && (!rules.is_empty() || spec.has_unknown()) {
            ingress.default_backend = None;
        }
        spec.finish();
    }
    object.finish();
    Some(ingress)
}

fn class_name(item: &Item<'_>, meta: &Meta<'_>) -> Option<Arc<str>> {
    let name = item.text()?;
    item.tolerate_unless(names::dns1123_subdomain);
    for (key, value) in &meta.annotations {
        if *key == CLASS_ANNOTATION && value.text() != Some(name) {
            value.tolerate("must match spec.ingressClassName");
        }
    }
    Some(name.into())
}

fn addresses(object: &mut Fields<'_>) -> Box<[Box<str>]> {
    let balancer = object.map("status").and_then(|mut status| status.map("loadBalancer"));
    let entries = balancer.map(|mut fields| fields.list("ingress", LIST_MAX)).unwrap_or_default();
    let address = |item: &Item<'_>| {
        let mut fields = item.fields()?;
        fields.non_empty("ip").or_else(|| fields.non_empty("hostname"))?.text().map(Box::from)
    };
    entries.iter().filter_map(address).collect()
}

fn rule(item: &Item<'_>, form: Form) -> Option<IngressRule> {
    if item.is_null() {
        return Some(IngressRule { host: "".into(), paths: Box::default(), lacks_paths: false });
    }
    let mut fields = item.fields()?;
    let written = fields.get("host").filter(|item| item.text() != Some(""));
    let mut paths = Box::<[IngressPath]>::default();
    let mut lacks_paths = fields.get("http").is_some() || fields.has_unknown();
    if let Some(mut http) = fields.map("http") {
        let list = http.need("paths");
        let items = list.as_ref().map(|item| item.list(LIST_MAX)).unwrap_or_default();
        if items.is_empty() {
            http.tolerate("paths", "must not be empty");
        }
        paths = items.iter().filter_map(|item| path(item, form)).collect();
        let is_empty = list.is_some_and(|list| list.is_empty_list());
        lacks_paths = paths.len() < items.len() || (items.is_empty() && !is_empty);
        http.finish();
    }
    let host = match written {
        Some(item) => {
            rule_host(&item).or_else(|| form.may_protect.then(|| repair::host(item.node())))
        }
        // A misspelled `host` must not make the rule match all hosts.
        None if fields.has_unknown() => form.may_protect.then(|| UNKNOWN_HOST.into()),
        None => Some("".into()),
    };
    fields.finish();
    Some(IngressRule { host: host?, paths, lacks_paths })
}

fn rule_host(item: &Item<'_>) -> Option<Arc<str>> {
    let not_an_address = |text: &str| match text.parse::<IpAddr>() {
        Ok(_) => Err("must be a DNS name, not an IP address".to_owned()),
        Err(_) => Ok(()),
    };
    item.checked(not_an_address)?;
    item.tolerate_unless(|text| not_an_address(&names::canonical_address(text)));
    host(item)
}

fn host(item: &Item<'_>) -> Option<Arc<str>> {
    let host =
        item.name(|text| names::dns1123_subdomain(text.strip_prefix("*.").unwrap_or(text)))?;
    // The wildcard counts toward the length.
    item.tolerate_unless(|text| names::dns1123_subdomain(&text.replace('*', "a")));
    Some(host)
}

fn path(item: &Item<'_>, Form { is_beta, may_protect }: Form) -> Option<IngressPath> {
    const TYPES: [(&str, PathType); 3] = [
        ("Exact", PathType::Exact),
        ("Prefix", PathType::Prefix),
        ("ImplementationSpecific", PathType::ImplementationSpecific),
    ];
    let mut fields = item.fields()?;
    let kind = if is_beta { fields.get("pathType") } else { fields.need("pathType") };
    let kind =
        kind.and_then(|item| item.one_of(&TYPES)).unwrap_or(PathType::ImplementationSpecific);
    let backend =
        fields.need("backend").map_or(IngressBackend::Unusable, |item| backend(&item, is_beta));
    let check = |text: &str| match text {
        _ if text.len() > PATH_LEN_MAX => Err(format!("must have at most {PATH_LEN_MAX} bytes")),
        _ if !text.starts_with('/') => Err("must be an absolute path".to_owned()),
        _ if text.contains(char::is_control) => {
            Err("must not contain control characters".to_owned())
        }
        _ => Ok(Box::from(text)),
    };
    let path = match fields.get("path").filter(|item| item.text() != Some("")) {
        Some(item) => {
            if kind != PathType::ImplementationSpecific {
                item.tolerate_unless(normalized_path);
            }
            let absolute = || {
                check(&format!("/{}", item.text()?.trim_start_matches(['^', '/'])))
                    .ok()
                    .filter(|_| may_protect)
            };
            item.checked(check).or_else(absolute)
        }
        None if fields.has_unknown() => None,
        None if kind == PathType::ImplementationSpecific => Some("/".into()),
        None => {
            fields.refuse("path", "Required value");
            None
        }
    };
    fields.finish();
    Some(IngressPath { path: path?, kind, backend })
}

/// Validates that an Exact or Prefix path has nothing that URL normalization would change.
pub(super) fn normalized_path(path: &str) -> Result<(), String> {
    let has_dots = path.split('/').any(|segment| matches!(segment, "." | ".."));
    if has_dots || ["//", "%2f", "%2F"].iter().any(|sequence| path.contains(sequence)) {
        return Err("must not contain '//', '%2F' or a '.' or '..' segment".into());
    }
    Ok(())
}

fn backend(item: &Item<'_>, is_beta: bool) -> IngressBackend {
    let Some(mut fields) = item.fields() else { return IngressBackend::Unusable };
    let backend = match fields.get("resource") {
        Some(resource) => {
            resource.note("only Service backends are served; requests get 503");
            if let Some(service) = fields.get(if is_beta { "serviceName" } else { "service" }) {
                service.refuse("Forbidden: may not be combined with resource");
            }
            let is_complete = |item: &Item<'_>| {
                item.fields().is_some_and(|mut fields| {
                    fields.non_empty("kind").is_some() && fields.non_empty("name").is_some()
                })
            };
            if resource.alone(is_complete) != Some(true) {
                resource.tolerate("must have a kind and a name");
            }
            None
        }
        None if is_beta => {
            let name =
                fields.need("serviceName").and_then(|item| item.name(names::service_object_name));
            let port = fields.need("servicePort");
            name.zip(port).and_then(|(name, port)| at_port(name, &port))
        }
        None => fields.need("service").and_then(|item| service(&item)),
    };
    fields.finish();
    backend.unwrap_or(IngressBackend::Unusable)
}

fn service(item: &Item<'_>) -> Option<IngressBackend> {
    let mut fields = item.fields()?;
    let name = fields.need("name").and_then(|item| item.name(names::service_object_name));
    let port = fields.need("port");
    fields.finish();
    let mut fields = port?.fields()?;
    let backend =
        match (fields.get("number").filter(|item| !item.is_zero()), fields.non_empty("name")) {
            (Some(number), None) => {
                number.port().zip(name).map(|(port, name)| IngressBackend::Number(name, port))
            }
            (None, Some(port)) => {
                port_name(&port).zip(name).map(|(port, name)| IngressBackend::Name(name, port))
            }
            (Some(_), Some(_)) | (None, None) => {
                fields.refuse("number", "Invalid value: specify either name or number");
                None
            }
        };
    fields.finish();
    backend
}

/// Reads a `servicePort`, which is a number or a name.
fn at_port(service: Arc<str>, port: &Item<'_>) -> Option<IngressBackend> {
    Some(match port.is_text() {
        true => IngressBackend::Name(service, port_name(port)?),
        false => IngressBackend::Number(service, port.port()?),
    })
}

fn port_name(item: &Item<'_>) -> Option<Arc<str>> {
    // A Service may give its port a longer name than an Ingress may refer to.
    item.name(names::dns1123_label).inspect(|_| item.tolerate_unless(names::port_name))
}

fn tls(item: &Item<'_>) -> Option<IngressTls> {
    if item.is_null() {
        return Some(IngressTls { hosts: Box::default(), secret: None });
    }
    let mut fields = item.fields()?;
    let hosts = fields.list("hosts", LIST_MAX).iter().filter_map(host).collect();
    let secret = fields.get("secretName").filter(|item| item.text() != Some(""));
    let secret = secret.and_then(|item| item.lenient(|item| item.name(names::dns1123_subdomain)));
    fields.finish();
    Some(IngressTls { hosts, secret })
}
