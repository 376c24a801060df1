//! The output of `weft ingress check` and `weft ingress list`.

use std::net::SocketAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::routing::backend::{Backend, Targets};
use super::routing::listener::{Listener, name_of_key};
use super::routing::route::Route;
use super::routing::rule::Entry;
use super::routing::table::Table;
use super::translate::gateway::{Outcome, Status};
use super::translate::site::PASSES_TLS;
use super::translate::{Compiled, Served};
pub use super::translate::{Finding, Support};

/// The result of a compilation, as `weft ingress check` and `list` show it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// The served Ingresses, by name.
    pub ingresses: Vec<IngressReport>,
    /// By host, in order of precedence.
    pub routes: Vec<RouteReport>,
    /// The keys of ingress-nginx's ConfigMap.
    pub configmap: Vec<Finding>,
    /// The Gateway API objects, by kind and name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateway_api: Vec<ObjectReport>,
    /// The Ingresses of other controllers.
    pub skipped: Vec<Skipped>,
    /// Errors that belong to no served Ingress, such as invalid YAML.
    pub errors: Vec<String>,
    /// Warnings that belong to no served Ingress.
    pub warnings: Vec<String>,
}

/// A served Ingress.
#[derive(Debug, Serialize, Deserialize)]
pub struct IngressReport {
    /// As `namespace/name`.
    pub name: String,
    /// Its class.
    pub class: String,
    /// What became of each annotation.
    pub annotations: Vec<Finding>,
    /// Errors in the object itself.
    pub errors: Vec<String>,
    /// Missing Services and Secrets, and lost conflicts.
    pub warnings: Vec<String>,
}

/// A Gateway API object.
#[derive(Debug, Serialize, Deserialize)]
pub struct ObjectReport {
    /// Its kind.
    pub kind: String,
    /// As `namespace/name`.
    pub name: String,
    /// Its status.
    #[serde(flatten)]
    pub status: Status,
}

/// The place of a route in Gateway API.
#[derive(Debug, Serialize, Deserialize)]
pub struct RuleReport {
    /// As `namespace/owner/listener`.
    pub listener: String,
    /// The listener's port.
    pub port: u16,
    /// The name or index of the rule.
    pub rule: String,
    /// What a request needs apart from its host and path.
    pub conditions: Vec<String>,
    /// The backend's weight, and the sum of the rule's weights.
    pub weight: (u32, u32),
}

/// An Ingress of another controller.
#[derive(Debug, Serialize, Deserialize)]
pub struct Skipped {
    /// As `namespace/name`.
    pub name: String,
    /// Its class.
    pub class: String,
}

/// One path of one host.
#[derive(Debug, Serialize, Deserialize)]
pub struct RouteReport {
    /// Empty for all hosts.
    pub host: String,
    /// The path or the regular expression.
    pub path: String,
    /// How it is matched.
    #[serde(rename = "match")]
    pub kind: String,
    /// The object that declares it.
    pub route: String,
    /// The backend's Service.
    pub service: String,
    /// The addresses that get requests.
    pub endpoints: Vec<String>,
    /// The endpoints that are avoided after failures.
    pub ejected: Vec<SocketAddr>,
    /// The canary that gets a share of the requests.
    pub canary: Option<String>,
    /// Whether the host has a certificate.
    pub tls: bool,
    /// Why all requests are rejected.
    pub error: Option<String>,
    /// `None` for the route of an Ingress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<RuleReport>,
}

impl Report {
    /// Describes `compiled`.
    pub fn new(compiled: &Compiled) -> Self {
        let mut ingresses: Vec<_> = compiled.served().map(ingress).collect();
        ingresses.sort_by(|a, b| a.name.cmp(&b.name));
        let mut routes: Vec<_> =
            compiled.table.routes().map(|found| route(&compiled.table, found)).collect();
        routes.sort_by(|a, b| a.host.cmp(&b.host));
        let mut listeners = Vec::from_iter(compiled.table.gateways.all_listeners());
        listeners.sort_by_key(|listener| &listener.settings.name);
        routes.extend(listeners.into_iter().flat_map(listener_routes));
        let mut outcomes = Vec::from_iter(compiled.outcomes.iter());
        outcomes.sort_by_key(|outcome| &outcome.object.key);
        let skipped = compiled.foreign().map(|(ingress, class)| Skipped {
            name: ingress.id.to_string(),
            class: class.to_owned(),
        });
        let mut skipped: Vec<_> = skipped.collect();
        skipped.sort_by(|a, b| a.name.cmp(&b.name));
        Self {
            ingresses,
            routes,
            gateway_api: outcomes.into_iter().map(|outcome| object(outcome)).collect(),
            configmap: compiled.config_map.to_vec(),
            skipped,
            errors: compiled.errors.clone(),
            warnings: [
                compiled.warnings.clone(),
                compiled.shadowed_hosts(),
                compiled.table.expired(Timestamp::now()),
            ]
            .concat(),
        }
    }

    /// Describes an Ingress that passes TLS to a port that usually has none.
    pub fn doubtful_passthrough(&self) -> Option<String> {
        self.ingresses.iter().find_map(|ingress| {
            let warning = ingress.warnings.iter().find(|text| text.contains(PASSES_TLS))?;
            Some(format!("Ingress {}: {warning}", ingress.name))
        })
    }

    /// Whether an annotation or an object is rejected.
    pub fn has_rejections(&self) -> bool {
        let is_rejected = |finding: &Finding| finding.status == Support::Rejected;
        !self.errors.is_empty()
            || self.gateway_api.iter().any(|object| !object.status.faults().is_empty())
            || self.configmap.iter().any(is_rejected)
            || self.ingresses.iter().any(|ingress| {
                !ingress.errors.is_empty() || ingress.annotations.iter().any(is_rejected)
            })
    }
}

fn ingress(Served { source, warnings }: Served<'_>) -> IngressReport {
    IngressReport {
        name: source.ingress.id.to_string(),
        class: source.flavor.name().to_owned(),
        annotations: source.findings().to_vec(),
        errors: source.errors.clone(),
        warnings: source
            .ingress
            .notes
            .iter()
            .map(ToString::to_string)
            .chain(warnings.into_iter().map(str::to_owned))
            .collect(),
    }
}

fn object(Outcome { object, status, .. }: &Outcome) -> ObjectReport {
    ObjectReport {
        kind: object.key.kind.as_str().into(),
        name: object.key.id.to_string(),
        status: status.clone(),
    }
}

/// Returns a report for each backend of each match.
fn listener_routes(Listener { settings, hosts }: &Listener) -> Vec<RouteReport> {
    let is_http = settings.protocol.is_http();
    let mut all = Vec::new();
    for (key, rules) in hosts {
        for (ix, Entry { selector, rule }) in rules.entries.iter().enumerate() {
            for (weight, share) in &rule.shares {
                let basic = basic_route(share);
                let outranked =
                    (!is_http && ix > 0).then(|| "an older route gets the traffic".to_owned());
                let place = RuleReport {
                    listener: settings.name.clone(),
                    port: settings.port,
                    rule: rule.name.to_string(),
                    conditions: selector.conditions.describe(),
                    weight: (*weight, rule.total_weight()),
                };
                let matcher = if is_http { &selector.path } else { &share.matcher };
                all.push(RouteReport {
                    host: name_of_key(key),
                    path: matcher.text().into(),
                    kind: matcher.kind().into(),
                    tls: settings.protocol.is_tls(),
                    error: settings.fault.clone().or(outranked).or(basic.error),
                    gateway: Some(place),
                    ..basic
                });
            }
        }
    }
    all.sort_by(|a, b| a.host.cmp(&b.host));
    all
}

fn route(table: &Table, route: &Route) -> RouteReport {
    let basic = basic_route(route);
    let of_host = table.fault_of(route).filter(|_| route.fault.is_none()).map(str::to_owned);
    RouteReport {
        tls: table.certificate(&route.host).is_some(),
        error: of_host.or(basic.error),
        ..basic
    }
}

/// Describes a route apart from its host's settings.
fn basic_route(route: &Route) -> RouteReport {
    let unavailable =
        || if let Targets::None(why) = &route.backend.targets { Some(why.clone()) } else { None };
    RouteReport {
        host: route.host.to_string(),
        path: route.matcher.text().to_owned(),
        kind: route.matcher.kind().to_owned(),
        route: route.policy.name.to_string(),
        service: route.backend.name.to_string(),
        endpoints: endpoints(&route.backend),
        ejected: route
            .backend
            .endpoints()
            .iter()
            .filter(|endpoint| endpoint.is_ejected())
            .map(|endpoint| endpoint.address)
            .collect(),
        canary: route.canary.as_ref().map(|other| other.backend.name.to_string()),
        tls: false,
        error: route.fault.as_deref().map(str::to_owned).or_else(unavailable),
        gateway: None,
    }
}

pub(crate) fn endpoints(backend: &Backend) -> Vec<String> {
    match &backend.targets {
        Targets::Host(host, port) => vec![format!("{host}:{port}")],
        Targets::Endpoints(_) | Targets::None(_) | Targets::NotFound => {
            backend.endpoints().iter().map(|endpoint| endpoint.address.to_string()).collect()
        }
    }
}
