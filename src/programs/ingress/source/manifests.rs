//! The objects of a manifest directory. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use clusterset::imports::{Imports, Sources};
use conf::NodeConfig;
use conf::cluster::gateway::{self, Key, Kind, Protection};
use conf::cluster::parse::config_map::ConfigMap;
use conf::cluster::parse::ingress::{HttpObject, Ingress, IngressClass};
use conf::cluster::parse::{self, ProxyObjects, parse_for_proxy};
use conf::cluster::{Change, ClusterState, Delta, IpFamily, ObjectName};
use conf::source::scan::Found;
use conf::source::scan_loop::Scan;
use conf::source::{SharedDirectory, take_holdings};
use proxy::translate::Objects;

use super::definitions::Definitions;
use super::rejected::{self, Version};
use super::unreadable;

/// The other kinds that routes depend on.
const REFERENCED: [&str; 5] = ["ConfigMap", "Service", "Endpoints", "EndpointSlice", "Secret"];

#[derive(Debug)]
pub(crate) struct Manifests {
    pub(crate) objects: Objects,
    directory: SharedDirectory,
    own: OwnObjects,
}

/// The objects that only the proxy uses.
#[derive(Debug, Default)]
struct OwnObjects {
    ingresses: Definitions<Arc<Ingress>>,
    classes: Definitions<IngressClass>,
    /// The warnings about policies that are not enforced, by file.
    foreign_policies: BTreeMap<String, Vec<String>>,
    /// By file.
    protections: BTreeMap<String, Vec<Protection>>,
    /// The files whose protections may have changed.
    changed: BTreeSet<String>,
    /// For each of [`Kind::ALL`].
    gateway: [Definitions<Arc<gateway::Object>>; Kind::ALL.len()],
    /// `None` stands for an invalid one.
    config_maps: Definitions<Option<Arc<ConfigMap>>>,
}

impl Manifests {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let objects =
            Objects { state: ClusterState::new(config.allocation()), ..Objects::default() };
        Self { objects, directory: SharedDirectory::default(), own: OwnObjects::default() }
    }

    /// Lets a file that becomes empty keep its objects. Call this before the first scan.
    pub(crate) fn keep_emptied_files(&mut self) {
        self.directory = SharedDirectory::keeping_emptied_files();
    }

    /// Whether every file has been read. A missing Ingress could expose its paths through another.
    pub(crate) fn is_whole(&self) -> bool {
        self.directory.is_delivered_whole()
    }

    /// Applies a scan. Returns `None` if nothing changed.
    pub(crate) fn apply(&mut self, scan: Scan) -> Option<Delta> {
        if let Scan::Found(found) = &scan {
            self.own.forget_removed(found);
        }
        let update =
            self.directory.apply(scan, |file, text| self.own.read(&self.directory, file, text))?;
        Some(self.update(update.changes))
    }

    /// Applies changes in the daemon's applied objects.
    pub(crate) fn set_applied(&mut self, mut found: Vec<Found>) -> Delta {
        let mut delta = self.objects.state.edit_holdings(take_holdings(&mut found));

        self.own.forget_removed(&found);
        let update = self
            .directory
            .set_files(found, |file, text| self.own.read(&self.directory, file, text));
        delta.merge(self.update(update.changes));
        delta
    }

    /// Adds the imports that the directory's own ServiceExports would lead to, for a check without a daemon.
    pub(crate) fn import_own_exports(&mut self) {
        let exports = self.directory.lock().service_exports();
        let sources = Sources {
            name: Some("local"),
            state: &self.objects.state,
            exports: &exports,
            families: &[IpFamily::V4, IpFamily::V6],
            remotes: BTreeMap::new(),
        };
        let changes = Imports::default().update(
            &sources,
            &BTreeSet::new(),
            exports.keys().cloned().collect(),
        );
        self.objects.state.apply(changes);
    }

    /// Brings the objects and their errors up to date.
    fn update(&mut self, changes: Vec<Change>) -> Delta {
        let Objects { state, ingresses, classes, gateways, config_maps, errors, warnings } =
            &mut self.objects;
        let delta = state.apply(changes);
        for (id, ingress) in self.own.ingresses.take_changes() {
            ingresses.set(id, ingress);
        }
        for (id, class) in self.own.classes.take_changes() {
            classes.remove(&id.name);
            classes.extend(class.map(|class| (id.name, class)));
        }
        for (id, config_map) in self.own.config_maps.take_changes() {
            config_maps.remove(&id);
            config_maps.extend(config_map.map(|config_map| (id, config_map)));
        }
        *errors = self.own.ingresses.duplicates("Ingress").collect();
        for (kind, definitions) in Kind::ALL.into_iter().zip(&mut self.own.gateway) {
            for (id, object) in definitions.take_changes() {
                gateways.set(Key { kind, id }, object);
            }
            errors.extend(definitions.duplicates(kind.as_str()));
        }
        for file in std::mem::take(&mut self.own.changed) {
            let protections = self.own.protections.get(&file).cloned().unwrap_or_default();
            gateways.set_protections(file, protections);
        }
        *warnings = self.own.config_maps.duplicates("ConfigMap").collect();
        warnings.extend(self.own.foreign_policies.values().flatten().cloned());
        let directory = self.directory.lock();
        errors.extend(directory.problem().map(str::to_owned));
        for refused in directory.refused(state) {
            let id = ObjectName::new(refused.namespace.as_str(), refused.name.as_str());
            match refused.kind.as_str() {
                // The Ingress itself reports the error.
                "Ingress"
                    if ingresses.get(&id).is_some_and(|ingress| !ingress.problems.is_empty()) => {}
                "" | "List" | "Ingress" | "IngressClass" => errors.push(refused.to_string()),
                kind if Kind::named(kind).is_some() => errors.push(refused.to_string()),
                kind if REFERENCED.contains(&kind) => warnings.push(refused.to_string()),
                _ => {}
            }
        }
        delta
    }
}

impl OwnObjects {
    fn forget_removed(&mut self, found: &[Found]) {
        for found in found {
            if let Found::Gone { file } = found {
                self.read(&SharedDirectory::default(), file, "");
            }
        }
    }

    fn has_file(&self, file: &str) -> bool {
        self.ingresses.has_file(file)
            || self.classes.has_file(file)
            || self.config_maps.has_file(file)
            || self.protections.contains_key(file)
            || self.gateway.iter().any(|definitions| definitions.has_file(file))
    }

    /// Parses a file of `directory`, and returns the objects that are not the proxy's own.
    fn read(&mut self, directory: &SharedDirectory, file: &str, text: &str) -> parse::Manifests {
        let (mut manifests, ProxyObjects { http, config_maps, mut gateway, mut protections }) =
            parse_for_proxy(text);
        let damage = directory.damage(text, &manifests);
        manifests.refused.extend(damage.filter(|_| self.has_file(file)));

        self.foreign_policies.remove(file);
        for policy in manifests.ignored.iter().filter(|ignored| ignored.is_gateway_policy()) {
            self.foreign_policies
                .entry(file.to_owned())
                .or_default()
                .push(format!("{file}:{}: {}: {}", policy.line, policy.title, policy.reason));
        }
        let titles = || manifests.refused.iter().map(|refused| &refused.title);
        // A document that cannot be identified may be any of the previous objects.
        let keeps_missing = titles().any(|title| title.kind.is_empty() || title.name.is_empty());
        let closes = !manifests.refused.is_empty() && rejected::has_access_control(text);

        // An invalid document may have been one of the previous protections.
        let previous = self.protections.remove(file).filter(|_| !manifests.refused.is_empty());
        if keeps_missing && previous.is_none() {
            protections.extend(unreadable::protection_stand_in(file, text));
        }
        let lost = previous.into_iter().flatten().filter(|old| !protections.contains(old));
        protections.extend(Vec::from_iter(lost));
        if !protections.is_empty() {
            self.protections.insert(file.to_owned(), protections);
        }
        self.changed.insert(file.to_owned());

        let (mut ingresses, mut classes) = (Vec::new(), Vec::new());
        for object in http {
            match object {
                HttpObject::Ingress(ingress) => ingresses.push((ingress.id.clone(), ingress)),
                HttpObject::Class(class) => {
                    classes.push((ObjectName::new("", Arc::clone(&class.name)), class));
                }
            }
        }
        if keeps_missing && (closes || !self.ingresses.has_file(file)) {
            let stand_in = unreadable::stand_in(file, text, &ingresses);
            ingresses.extend(stand_in.map(|ingress| (ingress.id.clone(), ingress)));
        }
        let valid = config_maps.into_iter().map(|found| (found.id.clone(), Some(Arc::new(found))));
        let invalid = titles().filter(|title| title.kind == "ConfigMap");
        let invalid = invalid
            .map(|title| (ObjectName::new(title.namespace.as_str(), title.name.as_str()), None));
        let had_gateway_objects = self.gateway.iter().any(|definitions| definitions.has_file(file));
        if keeps_missing && (closes || !had_gateway_objects) {
            gateway.extend(unreadable::gateway_stand_in(file, text));
        }
        if closes {
            rejected::close(&mut self.ingresses, file, &mut ingresses);
            self.config_maps.edit_file(file, |_, previous| *previous = None);
        }

        let file = (Arc::<str>::from(file), keeps_missing);
        for (kind, definitions) in Kind::ALL.into_iter().zip(&mut self.gateway) {
            let own = gateway.extract_if(.., |object| object.key.kind == kind);
            let mut own =
                Vec::from_iter(own.map(|object| (object.key.id.clone(), Arc::new(object))));
            // An error can leave nothing of an object, whose previous version must then stay too.
            let invalid = own.iter().filter(|(_, own)| !own.errors.is_empty());
            let invalid = BTreeSet::from_iter(invalid.map(|(id, _)| &*id.name));
            let mut refused = titles().filter(|title| title.kind == kind.as_str());
            let is_any_lost = refused.any(|title| !invalid.contains(title.name.as_str()));
            if closes && (kind.is_http() || matches!(kind, Kind::Gateway | Kind::ListenerSet)) {
                rejected::close(definitions, &file.0, &mut own);
            }
            definitions.set_file(
                &(Arc::clone(&file.0), keeps_missing || is_any_lost),
                own,
                Version::was_valid,
            );
        }
        self.ingresses.set_file(&file, ingresses, Version::was_valid);
        self.classes.set_file(&file, classes, |_| true);
        self.config_maps.set_file(&file, valid.chain(invalid).collect(), Option::is_some);
        manifests
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proxy::report::Report;
    use proxy::translate::{Compiler, Options};
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// Returns a valid object from a small set of names, so that objects often meet.
    fn random_object(rng: &mut StdRng) -> String {
        let [name, host, other] = [(); 3].map(|()| *["a", "b", "c"].choose(rng).unwrap());
        let annotations = [
            "server-alias: c.test",
            "canary: 'true'",
            "auth-tls-secret: ca",
            "custom-headers: a",
            "from-to-www-redirect: 'true'",
            "permanent-redirect: /new",
        ];
        let (annotation, class) =
            (annotations.choose(rng).unwrap(), ["nginx", "weft"].choose(rng).unwrap());
        match rng.random_range(0..8) {
            0 | 1 => format!(
                "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{type: ExternalName, externalName: {other}.example}}}}"
            ),
            2 => format!(
                "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {{enable-modsecurity: '{}'}}}}",
                other == "a"
            ),
            3 => format!(
                "{{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {{name: {class}}}, spec: {{controller: example.com/other}}}}"
            ),
            _ => format!(
                "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: {name}, \
                 annotations: {{nginx.ingress.kubernetes.io/{annotation}}}}}, spec: {{ingressClassName: {class}, \
                 rules: [{{host: {host}.test, http: {{paths: [{{path: /, pathType: Prefix, \
                 backend: {{service: {{name: {other}, port: {{number: 80}}}}}}}}]}}}}]}}}}"
            ),
        }
    }

    fn start() -> (Manifests, Compiler) {
        let config_map = Some(ObjectName::new("default", "b"));
        let options = Options { serves_nginx: true, config_map, ..Options::default() };
        (Manifests::new(&NodeConfig::new("", Vec::new())), Compiler::new(options))
    }

    fn report((manifests, compiler): &mut (Manifests, Compiler), found: Vec<Found>) -> String {
        compiler.notice(&manifests.apply(Scan::Found(found)).unwrap_or_default());
        let compiled = compiler.compile(&mut manifests.objects);
        let mut names: Vec<_> = compiled.table.host_names().collect();
        names.sort();
        format!("{names:?} {} {:?}", compiled.table.serves_nginx, Report::new(&compiled))
    }

    #[test]
    fn a_file_that_a_failed_command_has_overwritten_keeps_its_routes() {
        let ingress = "{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a}, spec: {ingressClassName: nginx, \
                       rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]}}";
        let api_error =
            r#"{"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 401}"#;

        let mut running = start();
        running.0.keep_emptied_files();
        let mut write = |text: &str| {
            report(&mut running, vec![Found::Text { file: "a.yaml".into(), text: text.into() }])
        };

        assert!(write(ingress).starts_with(r#"["a.test"]"#));
        for (text, error) in [("", "has become empty"), (api_error, "API server's error")] {
            let report = write(text);
            assert!(report.starts_with(r#"["a.test"]"#), "{report}");
            assert_eq!(report.matches(error).count(), 1, "{report}");
        }
        assert!(write("# Disabled.").starts_with("[]"));
    }

    #[test]
    fn updated_table_equals_a_new_one() {
        let (mut rng, mut files, mut running) =
            (StdRng::seed_from_u64(1), BTreeMap::new(), start());
        for step in 0..400 {
            let file = format!("{}.yaml", rng.random_range(0..6));
            let texts: Vec<_> =
                (0..rng.random_range(0..3)).map(|_| random_object(&mut rng)).collect();
            let found = if texts.is_empty() {
                Found::Gone { file: file.clone() }
            } else {
                Found::Text { file: file.clone(), text: texts.join("\n---\n") }
            };
            files.insert(file, found.clone());
            let expected = report(&mut start(), files.values().cloned().collect());
            assert_eq!(report(&mut running, vec![found]), expected, "step {step}");
        }
    }

    #[test]
    fn a_syntax_error_does_not_open_what_a_foreign_policy_has_closed() {
        let file = |file: &str, text: &str| Found::Text { file: file.into(), text: text.into() };
        let routes = "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, \
            spec: {gatewayClassName: weft, listeners: [{name: a, port: 80, protocol: HTTP}]}}\n---\n\
            {apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: admin}, \
            spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}";
        let policy = "{apiVersion: example.com/v1, kind: LoginPolicy, metadata: {name: a}, \
            spec: {targetRefs: [{kind: HTTPRoute, name: admin}]}}";

        let mut running = start();
        let mut is_closed = |found| report(&mut running, vec![found]).contains("routes are closed");
        assert!(!is_closed(file("routes.yaml", routes)));
        assert!(is_closed(file("policy.yaml", policy)));
        assert!(is_closed(file("policy.yaml", "{")));
        assert!(!is_closed(Found::Gone { file: "policy.yaml".into() }));
        assert!(is_closed(file("policy.yaml", policy.trim_end_matches('}'))));
    }

    #[test]
    fn a_cluster_serves_an_ingress_without_a_class_only_by_a_default_class() {
        let file = |file: &str, text: &str| Found::Text { file: file.into(), text: text.into() };
        let ingress = |name: &str, annotations: &str, class: &str| {
            let text = format!(
                "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: {name}, annotations: {{{annotations}}}}}, \
                 spec: {{{class} rules: [{{host: a.test, http: {{paths: [{{path: /{name}, pathType: Prefix, \
                 backend: {{service: {{name: a, port: {{number: 80}}}}}}}}]}}}}]}}}}"
            );
            file(&format!("{name}.yaml"), &text)
        };
        let login = "nginx.ingress.kubernetes.io/auth-url: 'http://auth.test/'";
        let class = "{apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: weft.io/ingress}, \
            metadata: {name: weft, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}}}";

        let options = Options { is_cluster: true, ..Options::default() };
        let mut running = (start().0, Compiler::new(options));
        let alone =
            report(&mut running, vec![ingress("open", "", ""), ingress("admin", login, "")]);
        assert!(alone.starts_with("[]") && alone.matches("(none)").count() == 2, "{alone}");

        let beside = report(&mut running, vec![ingress("shop", "", "ingressClassName: weft,")]);
        assert!(beside.contains("error: Some(\"Ingress default/admin has an access"), "{beside}");
        assert!(!beside.contains("/open\", kind"), "{beside}");

        let served = report(&mut running, vec![file("class.yaml", class)]);
        assert!(served.contains("/open\", kind") && !served.contains("no class"), "{served}");
    }

    #[test]
    fn an_unattached_login_closes_its_paths_until_its_parent_exists() {
        let file = |file: &str, text: &str| Found::Text { file: file.into(), text: text.into() };
        let gateway = |name: &str, port: u16| {
            let text = format!(
                "{{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {{name: {name}}}, \
                 spec: {{gatewayClassName: weft, listeners: [{{name: a, port: {port}, protocol: HTTP}}]}}}}"
            );
            file(&format!("{name}.yaml"), &text)
        };
        let route = "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: admin}, \
            spec: {parentRefs: [{name: inner}], rules: [{filters: [{type: ExternalAuth, \
            externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 80}}}]}]}}";

        let mut running = start();
        let mut is_closed =
            |found| report(&mut running, vec![found]).contains("keeps it from this listener");
        assert!(!is_closed(file("route.yaml", route)));
        assert!(is_closed(gateway("edge", 80)));
        assert!(!is_closed(gateway("inner", 81)));
        assert!(is_closed(Found::Gone { file: "inner.yaml".into() }));
        assert!(!is_closed(Found::Gone { file: "route.yaml".into() }));
    }

    #[test]
    fn a_deleted_configmap_still_applies_in_a_cluster() {
        let options = Options { serves_nginx: true, is_cluster: true, ..Options::default() };
        let (mut running, file) = ((start().0, Compiler::new(options)), "a.yaml".to_owned());
        let text = "{apiVersion: v1, kind: ConfigMap, data: {whitelist-source-range: 10.0.0.0/8}, \
            metadata: {name: ingress-nginx-controller, namespace: ingress-nginx}}";
        report(&mut running, vec![Found::Text { file: file.clone(), text: text.to_owned() }]);
        let after = report(&mut running, vec![Found::Gone { file }]);
        assert!(
            after.contains("whitelist-source-range") && after.contains("was deleted"),
            "{after}"
        );
    }
}
