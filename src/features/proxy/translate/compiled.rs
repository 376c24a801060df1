//! The output of a compilation: the route table, and what is wrong with the objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use objects::cluster::ObjectName;
use objects::cluster::parse::ingress::Ingress;

use super::class::NO_CLASS;
use super::gateway::Outcomes;
use super::known::Support;
use super::parsed::Parsed;
use super::reader::Finding;
use crate::routing::listener::name_of_key;
use crate::routing::port::Port;
use crate::routing::route::SharedMap;
use crate::routing::table::Table;

/// A copy shares everything that has not changed, so it is cheap to make.
#[derive(Debug, Clone, Default)]
pub struct Compiled {
    /// The routes.
    pub table: Table,
    /// What became of the Gateway API objects.
    pub outcomes: Outcomes,
    /// The ports that the proxy must open for Gateways.
    pub(crate) ports: Arc<BTreeSet<Port>>,
    pub(super) ingresses: SharedMap<ObjectName, Entry>,
    /// By host: missing Services and Secrets, and lost conflicts, each with its Ingress.
    pub(super) warnings_by_host: SharedMap<Arc<str>, Vec<(ObjectName, String)>>,
    /// What became of the keys of ingress-nginx's ConfigMap.
    pub config_map: Arc<[Finding]>,
    /// Problems that belong to no Ingress.
    pub errors: Vec<String>,
    /// Warnings that belong to no Ingress.
    pub warnings: Vec<String>,
}

#[derive(Debug)]
pub(super) enum Entry {
    /// An Ingress that has routes in the table, even if they are only [closed](Parsed::unclaimed).
    Parsed(Arc<Parsed>),
    /// An Ingress of another controller, with its class.
    Foreign(Arc<Ingress>, String),
}

impl Entry {
    pub(super) fn parsed(&self) -> Option<&Arc<Parsed>> {
        if let Self::Parsed(parsed) = self { Some(parsed) } else { None }
    }
}

/// An Ingress of a class that this proxy serves.
#[derive(Debug)]
pub struct Served<'a> {
    pub(crate) source: &'a Parsed,
    /// Missing Services and Secrets, and lost conflicts.
    pub warnings: Vec<&'a str>,
}

impl Compiled {
    /// Returns the served Ingresses in no particular order.
    pub fn served(&self) -> impl Iterator<Item = Served<'_>> {
        let mut all: BTreeMap<&ObjectName, Vec<&str>> = BTreeMap::new();
        for (id, warning) in self.warnings_by_host.values().flatten() {
            all.entry(id).or_default().push(warning);
        }
        let parsed = self.ingresses.values().filter_map(Entry::parsed);
        parsed.filter(|parsed| !parsed.is_unclaimed).map(move |source| {
            let mut warnings = all.remove(&source.ingress.id).unwrap_or_default();
            warnings.sort_unstable();
            warnings.dedup();
            Served { source, warnings }
        })
    }

    /// Returns the name of each route with its responses, counted by the first digit of their status.
    pub fn responses(&self) -> impl Iterator<Item = (&str, &[AtomicU64])> {
        let policies = self.served().map(|served| served.source.policy());
        let fallback = self.table.fallback.iter().map(|route| &route.policy);
        let of_routes = self.outcomes.iter().filter_map(|outcome| outcome.counters.as_ref());
        policies
            .chain(fallback)
            .map(|policy| (&*policy.name, &policy.responses[..]))
            .chain(of_routes.map(|(name, responses)| (&**name, &responses[..])))
    }

    /// Returns the Ingresses of other controllers, with their classes.
    pub fn foreign(&self) -> impl Iterator<Item = (&Ingress, &str)> {
        self.ingresses.values().filter_map(|entry| match entry {
            Entry::Foreign(ingress, class) => Some((&**ingress, class.as_str())),
            Entry::Parsed(parsed) => parsed.is_unclaimed.then(|| (&*parsed.ingress, NO_CLASS)),
        })
    }

    /// Returns all errors and warnings.
    pub fn complaints(&self) -> impl Iterator<Item = String> {
        let of_ingresses = self.served().flat_map(|served| {
            let id = &served.source.ingress.id;
            served.complaints().into_iter().map(move |(_, text)| format!("Ingress {id}: {text}"))
        });
        let of_config_map = rejections(&self.config_map).map(|text| format!("ConfigMap: {text}"));
        let of_gateways = self.outcomes.iter().flat_map(|outcome| {
            let texts =
                outcome.status.faults().into_iter().chain(outcome.status.warnings.iter().cloned());
            texts.map(|text| format!("{}: {text}", outcome.object.key))
        });
        let general =
            self.errors.iter().chain(&self.warnings).cloned().chain(self.shadowed_hosts());
        general.chain(of_config_map).chain(of_ingresses).chain(of_gateways)
    }

    /// Returns a warning for each host of a listener that an Ingress or an older route takes.
    pub(crate) fn shadowed_hosts(&self) -> Vec<String> {
        let (gateways, mut warnings) = (&self.table.gateways, Vec::new());
        let is_shared = |port: &Port| !self.table.hosts.is_empty() && !self.ports.contains(port);
        for (port, at) in gateways.local.iter().filter(|(port, _)| is_shared(port)) {
            for listener in gateways.listeners[at].values() {
                let is_taken = |key: &str| self.table.prefers_ingress(listener, key);
                for host in listener.hosts.keys().filter(|key| is_taken(key)).map(|key| {
                    if key.is_empty() { "all other hosts".into() } else { name_of_key(key) }
                }) {
                    warnings.push(format!(
                        "without Kubernetes, an Ingress serves {host} on {port}, instead of the listener {}",
                        listener.settings.name
                    ));
                }
            }
        }
        for listener in
            gateways.all_listeners().filter(|listener| !listener.settings.protocol.is_http())
        {
            for entry in listener.hosts.values().flat_map(|rules| rules.entries.iter().skip(1)) {
                let (route, listener) =
                    (&entry.rule.pick(|| 0).policy.name, &listener.settings.name);
                warnings.push(format!(
                    "an earlier route takes the traffic of {route} on the listener {listener}"
                ));
            }
        }
        warnings.sort();
        warnings
    }
}

impl Served<'_> {
    /// Returns the object.
    pub fn ingress(&self) -> &Ingress {
        &self.source.ingress
    }

    /// Whether its class is one of ingress-nginx.
    pub fn is_nginx(&self) -> bool {
        self.source.flavor.is_nginx()
    }

    /// Returns the errors and warnings, each with the reason for its Event.
    pub fn complaints(&self) -> Vec<(&'static str, String)> {
        let errors = self.source.errors.iter().map(|error| ("Invalid", error.clone()));
        let rejected = rejections(self.source.findings()).map(|text| ("AnnotationRejected", text));
        let warnings = self.warnings.iter().map(|warning| ("Degraded", (*warning).to_owned()));
        errors.chain(rejected).chain(warnings).collect()
    }
}

fn rejections(findings: &[Finding]) -> impl Iterator<Item = String> {
    findings.iter().filter(|finding| finding.status == Support::Rejected).map(|finding| {
        let effect = if finding.blocks { "; its routes return 503" } else { "" };
        format!("{}: {}{effect}", finding.annotation, finding.reason)
    })
}
