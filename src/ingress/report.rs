//! The output of `weft ingress check` and `weft ingress list`.

use std::net::SocketAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::routing::backend::{Backend, Targets};
use super::routing::table::{Route, Table};
use super::translate::{Compiled, Served};
pub(crate) use super::translate::{Finding, Support};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) ingresses: Vec<IngressReport>,
    /// By host, in order of precedence.
    pub(crate) routes: Vec<RouteReport>,
    /// The keys of ingress-nginx's ConfigMap. A proxy of release 0.1.1 leaves this out.
    #[serde(default)]
    pub(crate) configmap: Vec<Finding>,
    /// The Ingresses of other controllers.
    pub(crate) skipped: Vec<Skipped>,
    /// Errors that belong to no served Ingress, such as invalid YAML.
    pub(crate) errors: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IngressReport {
    pub(crate) name: String,
    pub(crate) class: String,
    pub(crate) annotations: Vec<Finding>,
    pub(crate) errors: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Skipped {
    pub(crate) name: String,
    pub(crate) class: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RouteReport {
    /// Empty for all hosts.
    pub(crate) host: String,
    pub(crate) path: String,
    #[serde(rename = "match")]
    pub(crate) kind: String,
    pub(crate) route: String,
    pub(crate) service: String,
    pub(crate) endpoints: Vec<String>,
    pub(crate) ejected: Vec<SocketAddr>,
    pub(crate) canary: Option<String>,
    /// Whether the host has a certificate.
    pub(crate) tls: bool,
    /// Why all requests are rejected.
    pub(crate) error: Option<String>,
}

impl Report {
    pub(super) fn new(compiled: &Compiled) -> Self {
        let mut ingresses: Vec<_> = compiled.served().map(ingress).collect();
        ingresses.sort_by(|a, b| a.name.cmp(&b.name));
        let mut routes: Vec<_> =
            compiled.table.routes().map(|found| route(&compiled.table, found)).collect();
        routes.sort_by(|a, b| a.host.cmp(&b.host));
        let skipped = compiled.foreign().map(|(ingress, class)| Skipped {
            name: ingress.id.to_string(),
            class: class.to_owned(),
        });
        let mut skipped: Vec<_> = skipped.collect();
        skipped.sort_by(|a, b| a.name.cmp(&b.name));
        Self {
            ingresses,
            routes,
            configmap: compiled.config_map.to_vec(),
            skipped,
            errors: compiled.errors.clone(),
            warnings: [compiled.warnings.clone(), compiled.table.expired(Timestamp::now())]
                .concat(),
        }
    }

    /// Whether an annotation or an object is rejected.
    pub(crate) fn has_rejections(&self) -> bool {
        let is_rejected = |finding: &Finding| finding.status == Support::Rejected;
        !self.errors.is_empty()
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

fn route(table: &Table, route: &Route) -> RouteReport {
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
        tls: table.certificate(&route.host).is_some(),
        error: route
            .fault
            .as_deref()
            .or_else(|| table.fault_of(route))
            .map(str::to_owned)
            .or_else(unavailable),
    }
}

pub(super) fn endpoints(backend: &Backend) -> Vec<String> {
    match &backend.targets {
        Targets::Host(host, port) => vec![format!("{host}:{port}")],
        Targets::Endpoints(_) | Targets::None(_) | Targets::NotFound => {
            backend.endpoints().iter().map(|endpoint| endpoint.address.to_string()).collect()
        }
    }
}
