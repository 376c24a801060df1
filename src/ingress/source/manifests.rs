//! The objects of a manifest directory. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use conf::NodeConfig;
use conf::cluster::parse::config_map::ConfigMap;
use conf::cluster::parse::ingress::HttpObject;
use conf::cluster::parse::parse_for_proxy;
use conf::cluster::{ClusterState, Delta, ObjectName};
use conf::source::SharedDirectory;
use conf::source::scan::Found;
use conf::source::scan_loop::Scan;

use crate::ingress::translate::Objects;

/// The other kinds that routes depend on.
const REFERENCED: [&str; 5] = ["ConfigMap", "Service", "Endpoints", "EndpointSlice", "Secret"];

#[derive(Debug)]
pub(crate) struct Manifests {
    pub(crate) objects: Objects,
    directory: SharedDirectory,
    files: BTreeMap<String, File>,
}

/// The objects of a file that only the proxy uses.
#[derive(Debug, Default)]
struct File {
    objects: Vec<HttpObject>,
    /// `None` stands for one that has never been valid.
    config_maps: Vec<(ObjectName, Option<Arc<ConfigMap>>)>,
}

impl Manifests {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let objects =
            Objects { state: ClusterState::new(config.allocation()), ..Objects::default() };
        Self { objects, directory: SharedDirectory::default(), files: BTreeMap::new() }
    }

    /// Whether every file has been read. A missing Ingress could expose its paths through another.
    pub(crate) fn is_whole(&self) -> bool {
        self.directory.is_delivered_whole()
    }

    /// Applies a scan. Returns `None` if nothing changed.
    pub(crate) fn apply(&mut self, scan: Scan) -> Option<Delta> {
        if let Scan::Found(found) = &scan {
            self.forget_removed(found);
        }
        let update = self.directory.apply(scan, |file, text| read(&mut self.files, file, text))?;
        let delta = self.objects.state.apply(update.changes);
        self.collect();
        Some(delta)
    }

    /// Applies changes in the daemon's applied objects.
    pub(crate) fn set_applied(&mut self, found: Vec<Found>) -> Delta {
        self.forget_removed(&found);
        let update =
            self.directory.set_files(found, |file, text| read(&mut self.files, file, text));
        let delta = self.objects.state.apply(update.changes);
        self.collect();
        delta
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
        let Objects { state, ingresses, classes, config_maps, errors, warnings } =
            &mut self.objects;
        (*ingresses, *classes, *config_maps, *errors, *warnings) = Default::default();
        for (id, found) in self.files.values().flat_map(|file| &file.config_maps) {
            config_maps.entry(id.clone()).or_insert_with(|| found.clone());
        }
        for (file, object) in self
            .files
            .iter()
            .flat_map(|(file, all)| all.objects.iter().map(move |object| (file, object)))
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
                "Ingress"
                    if ingresses.get(&id).is_some_and(|ingress| !ingress.problems.is_empty()) => {}
                "" | "List" | "Ingress" | "IngressClass" => errors.push(refused.to_string()),
                kind if REFERENCED.contains(&kind) => warnings.push(refused.to_string()),
                _ => {}
            }
        }
    }
}

/// Parses a file. What only the proxy uses goes to `files`, and the rest is returned.
fn read(
    files: &mut BTreeMap<String, File>,
    name: &str,
    text: &str,
) -> conf::cluster::parse::Manifests {
    let (manifests, objects, valid) = parse_for_proxy(text);
    let titles = || manifests.refused.iter().map(|refused| &refused.title);
    let is_unidentified = titles().any(|title| title.kind.is_empty() || title.name.is_empty());
    let previous = files.remove(name).unwrap_or_default();
    let mut config_maps: Vec<_> =
        valid.into_iter().map(|found| (found.id.clone(), Some(Arc::new(found)))).collect();
    // The first definition wins, so the previous version comes before the mark of an invalid one.
    let invalid = titles().filter(|title| title.kind == "ConfigMap");
    let invalid: Vec<_> = invalid
        .map(|title| ObjectName::new(title.namespace.as_str(), title.name.as_str()))
        .collect();
    let kept =
        previous.config_maps.into_iter().filter(|(id, _)| is_unidentified || invalid.contains(id));
    for (id, found) in kept.chain(invalid.iter().map(|id| (id.clone(), None))) {
        if config_maps.iter().all(|(known, _)| *known != id) {
            config_maps.push((id, found));
        }
    }
    let file = File { objects: merged(previous.objects, objects, is_unidentified), config_maps };
    if !file.objects.is_empty() || !file.config_maps.is_empty() {
        files.insert(name.to_owned(), file);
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
