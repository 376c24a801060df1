//! The output of a compilation: the route table, and what is wrong with the objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use conf::cluster::ObjectName;
use conf::cluster::parse::ingress::Ingress;

use super::known::Support;
use super::parsed::Parsed;
use super::reader::Finding;
use crate::ingress::routing::table::{SharedMap, Table};

/// A copy shares everything that has not changed, so it is cheap to make.
#[derive(Debug, Clone, Default)]
pub(crate) struct Compiled {
    pub(crate) table: Table,
    pub(super) ingresses: SharedMap<ObjectName, Entry>,
    /// By host: missing Services and Secrets, and lost conflicts, each with its Ingress.
    pub(super) warnings_by_host: SharedMap<Arc<str>, Vec<(ObjectName, String)>>,
    /// What became of the keys of ingress-nginx's ConfigMap.
    pub(crate) config_map: Arc<[Finding]>,
    /// Problems that belong to no Ingress.
    pub(crate) errors: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug)]
pub(super) enum Entry {
    Served(Arc<Parsed>),
    /// An Ingress of another controller, with its class.
    Foreign(Arc<Ingress>, String),
}

impl Entry {
    pub(super) fn parsed(&self) -> Option<&Arc<Parsed>> {
        if let Self::Served(parsed) = self { Some(parsed) } else { None }
    }
}

#[derive(Debug)]
pub(crate) struct Served<'a> {
    pub(crate) source: &'a Parsed,
    pub(crate) warnings: Vec<&'a str>,
}

impl Compiled {
    /// Returns the served Ingresses in no particular order.
    pub(crate) fn served(&self) -> impl Iterator<Item = Served<'_>> {
        let mut all: BTreeMap<&ObjectName, Vec<&str>> = BTreeMap::new();
        for (id, warning) in self.warnings_by_host.values().flatten() {
            all.entry(id).or_default().push(warning);
        }
        self.ingresses.values().filter_map(Entry::parsed).map(move |source| {
            let mut warnings = all.remove(&source.ingress.id).unwrap_or_default();
            warnings.sort_unstable();
            warnings.dedup();
            Served { source, warnings }
        })
    }

    /// Returns the Ingresses of other controllers, with their classes.
    pub(crate) fn foreign(&self) -> impl Iterator<Item = (&Ingress, &str)> {
        self.ingresses.values().filter_map(|entry| match entry {
            Entry::Foreign(ingress, class) => Some((&**ingress, class.as_str())),
            Entry::Served(_) => None,
        })
    }

    /// Returns all errors and warnings.
    pub(crate) fn complaints(&self) -> impl Iterator<Item = String> {
        let of_ingresses = self.served().flat_map(|served| {
            let id = &served.source.ingress.id;
            served.complaints().into_iter().map(move |(_, text)| format!("Ingress {id}: {text}"))
        });
        let of_config_map = rejections(&self.config_map).map(|text| format!("ConfigMap: {text}"));
        self.errors.iter().chain(&self.warnings).cloned().chain(of_config_map).chain(of_ingresses)
    }
}

impl Served<'_> {
    /// Returns the errors and warnings, each with the reason for its Event.
    pub(crate) fn complaints(&self) -> Vec<(&'static str, String)> {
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
