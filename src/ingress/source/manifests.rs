//! The objects of a manifest directory. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use conf::NodeConfig;
use conf::cluster::parse::ingress::HttpObject;
use conf::cluster::parse::parse_with_ingresses;
use conf::cluster::{ClusterState, ObjectName};
use conf::source::SharedDirectory;
use conf::source::scan::Found;
use conf::source::scan_loop::Scan;

use crate::ingress::translate::Objects;

/// The other kinds that routes depend on.
const REFERENCED: [&str; 4] = ["Service", "Endpoints", "EndpointSlice", "Secret"];

#[derive(Debug)]
pub(in crate::ingress) struct Manifests {
    pub(in crate::ingress) objects: Objects,
    directory: SharedDirectory,
    files: BTreeMap<String, Vec<HttpObject>>,
}

impl Manifests {
    pub(in crate::ingress) fn new(config: &NodeConfig) -> Self {
        let objects =
            Objects { state: ClusterState::new(config.allocation()), ..Objects::default() };
        Self { objects, directory: SharedDirectory::default(), files: BTreeMap::new() }
    }

    /// Whether every file has been read. A missing Ingress could expose its paths through another.
    pub(in crate::ingress) fn is_whole(&self) -> bool {
        self.directory.is_delivered_whole()
    }

    /// Applies a scan, and returns whether anything changed.
    pub(in crate::ingress) fn apply(&mut self, scan: Scan) -> bool {
        if let Scan::Found(found) = &scan {
            self.forget_removed(found);
        }
        let update = self.directory.apply(scan, |file, text| read(&mut self.files, file, text));
        let Some(update) = update else { return false };
        self.objects.state.apply(update.changes);
        self.collect();
        true
    }

    /// Applies changes in the daemon's applied objects.
    pub(in crate::ingress) fn set_applied(&mut self, found: Vec<Found>) {
        self.forget_removed(&found);
        let update =
            self.directory.set_files(found, |file, text| read(&mut self.files, file, text));
        self.objects.state.apply(update.changes);
        self.collect();
    }

    fn forget_removed(&mut self, found: &[Found]) {
        for found in found {
            if let Found::Gone { file } = found {
                self.files.remove(file);
            }
        }
    }

    /// Gathers the objects of all files and their errors. The first definition by file name wins.
    fn collect(&mut self) {
        let Objects { state, ingresses, classes, errors, warnings } = &mut self.objects;
        (*ingresses, *classes, *errors, *warnings) = Default::default();
        for (file, object) in
            self.files.iter().flat_map(|(file, all)| all.iter().map(move |object| (file, object)))
        {
            match object {
                HttpObject::Class(class) => {
                    classes.entry(Arc::clone(&class.name)).or_insert_with(|| class.clone());
                }
                HttpObject::Ingress(ingress) => {
                    if !Arc::ptr_eq(
                        ingresses.entry(ingress.id.clone()).or_insert_with(|| Arc::clone(ingress)),
                        ingress,
                    ) {
                        errors.push(format!(
                            "{file}: Ingress {} is already defined; remove one definition",
                            ingress.id
                        ));
                    }
                }
            }
        }
        let directory = self.directory.lock();
        errors.extend(directory.problem().map(str::to_owned));
        for refused in directory.refused(state) {
            let id = ObjectName::new(refused.namespace.as_str(), refused.name.as_str());
            match refused.kind.as_str() {
                // The Ingress itself reports the error.
                "Ingress" if ingresses.get(&id).is_some_and(|it| !it.problems.is_empty()) => {}
                "" | "Ingress" | "IngressClass" => errors.push(refused.to_string()),
                kind if REFERENCED.contains(&kind) => warnings.push(refused.to_string()),
                _ => {}
            }
        }
    }
}

/// Parses a file. Its Ingresses and IngressClasses go to `files`, and the rest is returned.
fn read(
    files: &mut BTreeMap<String, Vec<HttpObject>>,
    file: &str,
    text: &str,
) -> conf::cluster::parse::Manifests {
    let (manifests, found) = parse_with_ingresses(text);
    let is_unidentified =
        manifests.refused.iter().any(|it| it.title.kind.is_empty() || it.title.name.is_empty());
    let found = merged(files.remove(file).unwrap_or_default(), found, is_unidentified);
    if !found.is_empty() {
        files.insert(file.to_owned(), found);
    }
    manifests
}

/// Returns the objects of a changed file. As with an API server, an invalid update leaves the
/// previous version active. An unchanged Ingress keeps its identity, and with it its counters.
fn merged(
    previous: Vec<HttpObject>,
    mut found: Vec<HttpObject>,
    keeps_missing: bool,
) -> Vec<HttpObject> {
    let key = |object: &HttpObject| match object {
        HttpObject::Ingress(ingress) => ingress.id.clone(),
        HttpObject::Class(class) => ObjectName::new("", Arc::clone(&class.name)),
    };
    let is_valid = |object: &HttpObject| !matches!(object, HttpObject::Ingress(ingress) if !ingress.problems.is_empty());
    let mut previous: BTreeMap<_, _> =
        previous.into_iter().rev().map(|object| (key(&object), object)).collect();
    for object in &mut found {
        if let Some(old) = previous
            .remove(&key(object))
            .filter(|old| old == object || (is_valid(old) && !is_valid(object)))
        {
            *object = old;
        }
    }
    found.extend(previous.into_values().filter(|_| keeps_missing));
    found.shrink_to_fit();
    found
}
