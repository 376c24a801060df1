//! Gateway API objects, by the schemas of their CRDs.
//!
//! An invalid object keeps what can be read, so that the proxy can reject the requests that it was
//! meant to protect.

mod filter;
mod listener;
mod options;
mod policy;
mod protection;
mod route;
mod values;

pub(super) use self::protection::{is_policy, protections};
use self::values::{line, map};
use super::ingress::repair;
use super::meta::meta;
use super::reader::{Fields, Findings, Report};
use super::tree::Node;
use super::{FieldProblem, Origin};
use crate::cluster::gateway::{Class, GROUP, Key, Kind, Object, Spec};
use crate::cluster::names;

pub(super) const API_VERSION: &str = "gateway.networking.k8s.io/v1";

/// The annotations with which other proxies configure routes, and so may protect them.
const FOREIGN_DOMAINS: [&str; 5] = [
    "apisix.apache.org/",
    "haproxy.org/",
    "ingress.kubernetes.io/",
    "konghq.com/",
    "networking.istio.io/",
];

/// The annotations for Services, which some implementations copy from a Gateway's metadata.
const SERVICE_DOMAINS: [&str; 3] = ["lbipam.cilium.io/", "metallb.", "service.beta.kubernetes.io/"];

/// Whether `api_version` is an earlier version of `kind` that is still read.
pub(super) fn is_earlier_version(kind: &str, api_version: &str) -> bool {
    Kind::named(kind).is_some()
        && matches!(api_version.strip_prefix(GROUP), Some("/v1beta1" | "/v1alpha2" | "/v1alpha3"))
}

/// Returns an object with its errors. `mistake` is an error in its `kind` or `apiVersion`.
pub(super) fn read(
    kind: Kind,
    node: &Node,
    origin: Origin,
    mistake: Option<FieldProblem>,
) -> (Option<Object>, Vec<FieldProblem>) {
    let report = Report::new(origin);
    if let Some(FieldProblem { line, field, reason }) = mistake {
        report.refuse(line, field, reason);
    }
    let mut found = map(&report.root(node), |fields| object(kind, fields));
    if kind.is_http() && route::mentions_login(node) {
        found = found.or_else(|| repaired(kind, node));
        if report.has_errors() {
            found.iter_mut().for_each(place_login);
        }
    }
    let Findings { problems, notes, .. } = report.finish();
    let [errors, warnings] =
        [&problems, &notes].map(|all| all.iter().map(ToString::to_string).collect());
    (found.map(|found| Object { errors, warnings, ..found }), problems)
}

/// Reads a route that has no usable name, namespace or `spec`.
fn repaired(kind: Kind, node: &Node) -> Option<Object> {
    let (copy, report) = (repair::object(node), Report::new(Origin::File));
    let mut found = object(kind, &mut report.root(&copy).fields()?)?;
    found.key.id.name = repair::name(node);
    Some(found)
}

/// A route's login that is in none of its rules is misplaced, and may be meant for any of them.
fn place_login(object: &mut Object) {
    if let Spec::Route(route) = &mut object.spec
        && !route.rules.iter().any(|rule| rule.may_protect)
    {
        route.rules.iter_mut().for_each(|rule| rule.may_protect = true);
    }
}

fn object(kind: Kind, fields: &mut Fields<'_>) -> Option<Object> {
    fields.pass(&["apiVersion", "kind", "status"]);
    let meta = meta(fields, names::dns1123_subdomain, kind != Kind::GatewayClass)?;
    for (name, item) in &meta.annotations {
        if FOREIGN_DOMAINS.iter().any(|domain| name.contains(domain)) {
            item.note("not enforced: this annotation belongs to another implementation");
        } else if SERVICE_DOMAINS.iter().any(|domain| name.starts_with(domain)) {
            item.note("not enforced: move it to the Gateway's spec.infrastructure.annotations");
        }
    }
    let mut metadata = fields.map("metadata")?;
    let created = metadata.get("creationTimestamp").and_then(|item| item.text()).map(Box::from);
    let generation =
        metadata.get("generation").and_then(|item| item.integer(0, i64::MAX)).unwrap_or(0);
    let key = Key { kind, id: meta.id() };
    let spec = map(&fields.need("spec")?, |fields| spec(&key, fields))?;
    Some(Object { key, created, generation, spec, errors: Vec::new(), warnings: Vec::new() })
}

fn spec(key: &Key, fields: &mut Fields<'_>) -> Option<Spec> {
    let namespace = &key.id.namespace;
    Some(match key.kind {
        Kind::GatewayClass => {
            fields.pass(&["description"]);
            let controller = fields.need("controllerName")?.name(line)?;
            Spec::Class(Class { controller, has_parameters: fields.get("parametersRef").is_some() })
        }
        Kind::Gateway => Spec::Gateway(Box::new(listener::gateway(fields, namespace)?)),
        Kind::ListenerSet => Spec::ListenerSet(listener::set(fields, namespace)?),
        Kind::ReferenceGrant => Spec::Grant(policy::grant(fields, namespace)),
        Kind::BackendTlsPolicy => Spec::TlsPolicy(policy::backend_tls(fields, namespace)),
        Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute | Kind::UdpRoute => {
            Spec::Route(route::route(fields, key))
        }
    })
}
