//! Translation of Ingress and [Gateway API](gateway) objects into the route table. No I/O.
//!
//! Each Ingress is [parsed] once. The table has one [entry](site) per host name, which is
//! rebuilt when one of its Ingresses changes, or an object that they refer to.

mod annotations;
mod class;
mod compiled;
mod config_map;
pub mod gateway;
mod known;
mod objects;
mod options;
mod parsed;
mod paths;
mod protections;
mod reader;
mod references;
mod resources;
pub(crate) mod site;
mod snippet;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ::objects::cluster::parse::ingress::{Ingress, IngressClass};
use ::objects::cluster::{Delta, ObjectName};
use foldhash::{HashMap, HashSet};

use self::annotations::{Dialect, Subject};
use self::compiled::Entry;
pub use self::compiled::{Compiled, Served};
pub use self::config_map::USUAL_NAME;
use self::config_map::{ConfigMaps, Globals, Inputs};
use self::gateway::GatewayCompiler;
pub use self::known::Support;
pub use self::objects::{Exposure, GatewayObjects, Ingresses, Objects, Target};
pub use self::options::{Binding, Options};
use self::parsed::Parsed;
use self::protections::Ignored;
pub use self::reader::Finding;
use self::reader::Reader;
pub use self::references::NO_ENDPOINT;
use self::references::References;
use self::resources::Lookup;
use super::routing::policy::Policy;
use super::routing::route::{Route, Server};
use super::routing::table::host_key;

/// Keeps a table current. What is unchanged keeps its state, such as rate limits and the health of
/// endpoints.
#[derive(Debug)]
pub struct Compiler {
    options: Options,
    ignored: Ignored,
    weft: Arc<Dialect>,
    nginx: Globals,
    /// The policy for requests that go to `--default-backend` because no host matches.
    fallback: Arc<Policy>,
    /// The inputs of the latest compilation that are compared to find changes.
    inputs: Inputs,
    classes: BTreeMap<Arc<str>, IngressClass>,
    config_maps: ConfigMaps,
    latest: Compiled,
    /// The Ingresses that mention each name, oldest first.
    by_name: HashMap<Arc<str>, Vec<Arc<Parsed>>>,
    /// Each Service, Secret or ConfigMap with each Ingress that names it.
    users: BTreeSet<(ObjectName, ObjectName)>,
    /// The number of served Ingresses for ingress-nginx.
    nginx_count: usize,
    /// The names whose entries are out of date.
    stale: HashSet<Arc<str>>,
    references: References,
    gateways: GatewayCompiler,
}

impl Compiler {
    /// Creates a compiler that knows no objects yet.
    pub fn new(options: Options) -> Self {
        let (weft, inputs) = (Arc::new(config_map::weft_dialect(&options)), Inputs::default());
        let id = options.default_backend.clone().unwrap_or_else(|| ObjectName::new("", ""));
        let subject = Subject { id: &id, dialect: &weft, has_exact_hosts: false };
        let fallback =
            annotations::settings(&mut Reader::new(&weft.defaults, &[], |_| false), subject).policy;
        Self {
            nginx: config_map::read(&inputs, &options),
            options,
            ignored: Ignored::default(),
            weft,
            fallback,
            inputs,
            classes: BTreeMap::new(),
            config_maps: ConfigMaps::new(),
            latest: Compiled::default(),
            by_name: HashMap::default(),
            users: BTreeSet::new(),
            nginx_count: 0,
            stale: HashSet::default(),
            references: References::default(),
            gateways: GatewayCompiler::default(),
        }
    }

    /// Names the annotations and kinds of policy of other proxies that do not close their routes.
    #[must_use]
    pub fn ignoring(self, names: Vec<String>) -> Self {
        Self { ignored: Ignored(names), ..self }
    }

    /// Takes note of changed Services and Secrets. Returns whether the table is now out of date.
    pub fn notice(&mut self, delta: &Delta) -> bool {
        let affects_gateways = self.gateways.notice(delta);
        let is_changed =
            |id: &ObjectName| delta.services.contains(id) || delta.secrets.contains(id);
        if self.options.default_backend.as_ref().is_some_and(is_changed) {
            self.stale.extend(self.by_name.keys().cloned());
            return true;
        }
        delta.services.iter().chain(&delta.secrets).for_each(|id| self.mark_users_of(id));
        affects_gateways
            || !self.stale.is_empty()
            || self.options.default_certificate.as_ref().is_some_and(is_changed)
    }

    fn mark_users_of(&mut self, id: &ObjectName) {
        let first = (id.clone(), ObjectName::new("", ""));
        for (_, user) in self.users.range(first..).take_while(|(used, _)| used == id) {
            let parsed = self.latest.ingresses.get(user).and_then(Entry::parsed);
            self.stale.extend(parsed.into_iter().flat_map(|parsed| parsed.names()));
        }
    }

    /// Compiles what has changed since the last call.
    pub fn compile(&mut self, objects: &mut Objects) -> Compiled {
        let are_all_stale = self.update_classes(objects);
        self.update_ingresses(objects, are_all_stale);
        let Self { options, references, latest, .. } = self;
        let (gateways, ports) = self.gateways.compile(
            objects,
            references,
            &self.weft.class,
            options.binding,
            &self.ignored,
        );
        (latest.table.gateways, latest.ports) = (Arc::new(gateways), Arc::new(ports));
        latest.outcomes = self.gateways.outcomes.clone();
        let (state, config_maps) = (&objects.state, &objects.config_maps);
        let mut lookup = Lookup { state, config_maps, options, references, warnings: Vec::new() };
        for name in std::mem::take(&mut self.stale) {
            let is_served = |all: &&Vec<Arc<Parsed>>| all.iter().any(|parsed| !parsed.is_unclaimed);
            match self.by_name.get(&name).filter(is_served) {
                Some(all) => latest
                    .table
                    .hosts
                    .insert_mut(host_key(&name).into(), site::build(&name, all, &mut lookup)),
                None => drop(latest.table.hosts.remove_mut(host_key(&name))),
            }
            if lookup.warnings.is_empty() {
                latest.warnings_by_host.remove_mut(&name);
            } else {
                latest.warnings_by_host.insert_mut(name, std::mem::take(&mut lookup.warnings));
            }
        }
        latest.table.fallback = lookup.default_backend().map(|backend| {
            let route = Route::new("".into(), Arc::clone(&self.fallback), backend, Arc::default());
            Arc::new(Route { is_implied: true, ..route })
        });
        latest.errors = objects.errors.iter().chain(&self.nginx.error).cloned().collect();
        latest.warnings.clone_from(&objects.warnings);
        let deleted = self
            .inputs
            .name()
            .filter(|id| options.config_map.is_none() && !config_maps.contains_key(id));
        latest.errors.extend(deleted.map(|id| {
            format!("ConfigMap {id} was deleted, and applies only until the proxy restarts; create it again")
        }));
        let unused = self.inputs.unused.iter();
        latest.warnings.extend(
            unused
                .map(|id| format!("ConfigMap {id} is not used; to use it, pass --configmap {id}")),
        );
        let certificate = options
            .default_certificate
            .as_ref()
            .map(|id| references.identity(state, id))
            .transpose();
        latest.table.default_certificate = certificate.unwrap_or_else(|problem| {
            latest.warnings.push(format!("default certificate: {problem}"));
            None
        });
        references.drop_unused();
        latest.clone()
    }

    /// Follows the IngressClasses and ConfigMaps. Returns whether any Ingress may mean something
    /// else now.
    fn update_classes(&mut self, objects: &Objects) -> bool {
        let has_new_classes = self.classes != objects.classes;
        if has_new_classes {
            self.classes.clone_from(&objects.classes);
        }
        if self.config_maps != objects.config_maps {
            let before = std::mem::replace(&mut self.config_maps, objects.config_maps.clone());
            let is_changed = |id: &&ObjectName| before.get(id) != objects.config_maps.get(id);
            for id in before.keys().chain(objects.config_maps.keys()).filter(is_changed) {
                self.mark_users_of(id);
                self.gateways.notice_input(id);
            }
        }
        let inputs = Inputs::find(&objects.config_maps, &self.options);
        // Uninstalling ingress-nginx deletes its ConfigMap, which may have the only allowlist.
        let is_deleted =
            self.options.is_cluster && inputs.name().is_none() && self.inputs.name().is_some();
        if inputs == self.inputs || is_deleted {
            return has_new_classes;
        }
        (self.nginx, self.inputs) = (config_map::read(&inputs, &self.options), inputs);
        self.latest.config_map = self.nginx.findings.as_slice().into();
        self.latest.table.catch_all = (!self.nginx.findings.is_empty()).then(|| {
            let (name, class) = ("".into(), Arc::clone(&self.nginx.dialect.class));
            Arc::new(Server::new(name, class, Vec::new(), None))
        });
        self.latest.table.rejects_unknown_names = self.nginx.rejects_unknown_names;
        self.latest.table.proxy_protocol.clone_from(&self.nginx.proxy_protocol);
        true
    }

    fn update_ingresses(&mut self, objects: &mut Objects, are_all_stale: bool) {
        for id in objects.ingresses.take_changed(are_all_stale) {
            let known = self.latest.ingresses.get(&id).and_then(Entry::parsed).cloned();
            let entry = objects
                .ingresses
                .get(&id)
                .map(|ingress| self.entry(ingress, &objects.classes, known.as_ref()));
            let new = entry.as_ref().and_then(Entry::parsed);
            if known.as_ref().map(Arc::as_ptr) != new.map(Arc::as_ptr) {
                known.iter().for_each(|old| self.unindex(old));
                new.into_iter().for_each(|new| self.index(new));
            }
            if let Some(entry) = entry {
                self.latest.ingresses.insert_mut(id, entry);
            } else {
                self.latest.ingresses.remove_mut(&id);
            }
        }
        self.latest.table.serves_nginx = self.nginx_count > 0;
    }

    /// Parses an Ingress, unless `known` is still what it means.
    fn entry(
        &self,
        ingress: &Arc<Ingress>,
        classes: &BTreeMap<Arc<str>, IngressClass>,
        known: Option<&Arc<Parsed>>,
    ) -> Entry {
        match class::flavor(ingress, classes, &self.options) {
            Err(class::NO_CLASS) if ingress.may_protect => {
                Entry::Parsed(Arc::new(Parsed::unclaimed(ingress, &self.weft, &self.ignored)))
            }
            Err(class) => Entry::Foreign(Arc::clone(ingress), class.to_owned()),
            Ok(flavor) if flavor.is_nginx() && !self.options.serves_nginx => {
                Entry::Foreign(Arc::clone(ingress), flavor.name().to_owned())
            }
            Ok(flavor) => {
                let dialect = if flavor.is_nginx() { &self.nginx.dialect } else { &self.weft };
                let known = known.filter(|known| {
                    Arc::ptr_eq(&known.ingress, ingress)
                        && !known.is_unclaimed
                        && known.flavor == flavor
                        && Arc::ptr_eq(&known.dialect, dialect)
                });
                Entry::Parsed(known.cloned().unwrap_or_else(|| {
                    Arc::new(Parsed::new(ingress, flavor, dialect, &self.ignored))
                }))
            }
        }
    }

    fn index(&mut self, parsed: &Arc<Parsed>) {
        for name in parsed.names() {
            let all =
                self.by_name.entry(Arc::clone(&name)).or_insert_with(|| Vec::with_capacity(1));
            all.insert(all.partition_point(|other| other.age() < parsed.age()), Arc::clone(parsed));
            self.stale.insert(name);
        }
        self.users.extend(parsed.references().map(|used| (used, parsed.ingress.id.clone())));
        self.nginx_count += usize::from(parsed.flavor.is_nginx());
    }

    fn unindex(&mut self, parsed: &Arc<Parsed>) {
        for name in parsed.names() {
            let all = self.by_name.entry(Arc::clone(&name)).or_default();
            all.retain(|other| !Arc::ptr_eq(other, parsed));
            if all.is_empty() {
                self.by_name.remove(&name);
            }
            self.stale.insert(name);
        }
        for used in parsed.references() {
            self.users.remove(&(used, parsed.ingress.id.clone()));
        }
        self.nginx_count -= usize::from(parsed.flavor.is_nginx());
    }
}
