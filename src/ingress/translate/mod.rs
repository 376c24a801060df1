//! Translation of Ingress objects into the route table. No I/O.

mod annotations;
mod class;
mod paths;
mod reader;
mod references;
mod values;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use conf::cluster::parse::ingress::{Ingress, IngressBackend, IngressClass, IngressPath, PathType};
use conf::cluster::{ClusterState, Delta, ObjectName};
use foldhash::{HashMap, HashMapExt as _, HashSet};
use jiff::Timestamp;

use self::annotations::{Annotated, Role};
pub(super) use self::class::Flavor;
pub(crate) use self::reader::{Finding, Support};
use self::references::References;
pub(super) use self::references::certified_key;
use super::routing::backend::{Backend, Targets};
use super::routing::htpasswd::Users;
use super::routing::policy::{Canary, Policy};
use super::routing::table::{Matcher, Route, Table};

/// The input of a compilation.
#[derive(Debug, Default)]
pub(super) struct Objects {
    /// The Services, their endpoints and the Secrets.
    pub(super) state: ClusterState,
    pub(super) ingresses: BTreeMap<ObjectName, Arc<Ingress>>,
    pub(super) classes: BTreeMap<Arc<str>, IngressClass>,
    /// Problems of the source, such as invalid YAML or an unreachable API server.
    pub(super) errors: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// The output of a compilation.
#[derive(Debug, Default)]
pub(super) struct Compiled {
    pub(super) table: Table,
    /// The served Ingresses, oldest first.
    pub(super) served: Vec<Served>,
    /// The Ingresses of other controllers, with their classes.
    pub(super) foreign: Vec<(Arc<Ingress>, String)>,
    /// Problems that belong to no Ingress.
    pub(super) errors: Vec<String>,
    pub(super) warnings: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Served {
    pub(super) source: Arc<Parsed>,
    /// Missing Services and Secrets, and lost conflicts.
    pub(super) warnings: Vec<String>,
}

impl Served {
    /// Returns the errors and warnings, each with the reason for its Event.
    pub(super) fn complaints(&self) -> impl Iterator<Item = (&'static str, String)> {
        let rejected = self
            .source
            .findings()
            .iter()
            .filter(|finding| finding.status == Support::Rejected)
            .map(|finding| {
                let effect = if finding.blocks { "; its routes return 503" } else { "" };
                (
                    "AnnotationRejected",
                    format!("{}: {}{effect}", finding.annotation, finding.reason),
                )
            });
        let errors = self.source.errors.iter().map(|error| ("Invalid", error.clone()));
        errors
            .chain(rejected)
            .chain(self.warnings.iter().map(|warning| ("Degraded", warning.clone())))
    }
}

/// What follows from one Ingress alone.
#[derive(Debug)]
pub(super) struct Parsed {
    pub(super) ingress: Arc<Ingress>,
    pub(super) flavor: Flavor,
    /// Errors in the object, apart from its annotations.
    pub(super) errors: Vec<String>,
    created: Option<Timestamp>,
    annotated: Annotated,
    /// Why all routes return an error.
    fault: Option<Arc<str>>,
    /// The matcher of each path as a regular expression, and its error. Compiled on first use.
    patterns: OnceLock<Vec<(Matcher, Option<String>)>>,
}

impl Parsed {
    fn new(ingress: &Arc<Ingress>, flavor: Flavor) -> Self {
        let annotated = annotations::read(ingress, flavor == Flavor::Nginx);
        let errors: Vec<String> = ingress.problems.iter().map(ToString::to_string).collect();
        let blocking = annotated.findings.iter().filter(|finding| finding.blocks);
        let mut faults = errors
            .iter()
            .cloned()
            .chain(blocking.map(|it| format!("{}: {}", it.annotation, it.reason)));
        let fault = faults.next().map(Arc::from);
        let created = ingress.created.as_ref().and_then(|text| text.parse().ok());
        let patterns = OnceLock::new();
        let mut parsed = Self {
            ingress: Arc::clone(ingress),
            flavor,
            errors,
            created,
            annotated,
            fault,
            patterns,
        };
        let invalid =
            parsed.paths().enumerate().filter(|(_, (_, path))| parsed.is_own_pattern(path));
        let invalid: Vec<String> =
            invalid.filter_map(|(ix, _)| parsed.patterns()[ix].1.clone()).collect();
        parsed.errors.extend(invalid);
        parsed
    }

    pub(super) fn findings(&self) -> &[Finding] {
        &self.annotated.findings
    }

    pub(super) fn policy(&self) -> &Arc<Policy> {
        &self.annotated.policy
    }

    fn paths(&self) -> impl Iterator<Item = (&Arc<str>, &IngressPath)> {
        self.ingress
            .rules
            .iter()
            .flat_map(|rule| rule.paths.iter().map(move |path| (&rule.host, path)))
    }

    fn patterns(&self) -> &[(Matcher, Option<String>)] {
        self.patterns.get_or_init(|| {
            self.paths()
                .map(|(_, path)| paths::pattern(path, self.flavor == Flavor::Nginx))
                .collect()
        })
    }

    /// Whether the Ingress's own annotations make this path a regular expression.
    fn is_own_pattern(&self, path: &IngressPath) -> bool {
        self.annotated.uses_regex && (self.flavor == Flavor::Nginx || path.kind != PathType::Exact)
    }
}

/// Compiles tables, reusing what is unchanged, such as rate limits and the health of endpoints.
#[derive(Debug)]
pub(super) struct Compiler {
    serves_nginx: bool,
    default_certificate: Option<ObjectName>,
    parsed: HashMap<ObjectName, Arc<Parsed>>,
    references: References,
}

impl Compiler {
    pub(super) fn new(serves_nginx: bool, default_certificate: Option<ObjectName>) -> Self {
        Self {
            serves_nginx,
            default_certificate,
            parsed: HashMap::new(),
            references: References::default(),
        }
    }

    /// Whether a change affects the latest table.
    pub(super) fn depends_on(&self, delta: &Delta) -> bool {
        self.references.depend_on(delta)
    }

    pub(super) fn compile(&mut self, objects: &Objects) -> Compiled {
        let mut compiled = Compiled {
            errors: objects.errors.clone(),
            warnings: objects.warnings.clone(),
            ..Compiled::default()
        };
        let all = self.parse(objects, &mut compiled.foreign);
        let regex_users =
            all.iter().filter(|it| it.flavor == Flavor::Nginx && it.annotated.uses_regex);
        let mut build = Build {
            state: &objects.state,
            references: &mut self.references,
            table: Table::default(),
            regex_hosts: regex_users.flat_map(|it| it.paths().map(|(host, _)| &**host)).collect(),
            owners: HashMap::with_capacity(all.len()),
            canaries: HashMap::new(),
        };
        let mut warnings: Vec<Vec<String>> =
            all.iter().map(|parsed| build.add_canary(parsed)).collect();
        for (parsed, warnings) in all.iter().zip(&mut warnings) {
            if let Role::Main = parsed.annotated.role {
                build.add(parsed, warnings);
            }
        }
        for (parsed, warnings) in
            all.iter().zip(&mut warnings).filter(|_| !build.canaries.is_empty())
        {
            let is_left = |key: &(&str, &str)| {
                build
                    .canaries
                    .get(key)
                    .is_some_and(|(owner, ..)| owner.ingress.id == parsed.ingress.id)
            };
            let left = parsed
                .paths()
                .map(|(host, path)| (&**host, &*path.path))
                .chain([("", "")])
                .filter(is_left);
            warnings.extend(left.map(|(host, path)| {
                format!("no main Ingress has the path {host}{path} of this canary")
            }));
        }
        compiled.table = build.table;
        compiled
            .table
            .hosts
            .values_mut()
            .for_each(|host| host.routes.sort_by_key(|route| paths::rank(route)));
        match self
            .default_certificate
            .as_ref()
            .map(|id| self.references.certificate(&objects.state, id))
        {
            Some(Ok(certificate)) => compiled.table.default_certificate = Some(certificate),
            Some(Err(problem)) => compiled.warnings.push(format!("default certificate: {problem}")),
            None => {}
        }
        self.references.finish();
        let served = all.into_iter().zip(warnings).map(|(source, mut warnings)| {
            warnings.sort_unstable();
            warnings.dedup();
            Served { source, warnings }
        });
        compiled.served = served.collect();
        compiled
    }

    /// Returns the served Ingresses, oldest first. One without a creation time is the newest.
    fn parse(
        &mut self,
        objects: &Objects,
        foreign: &mut Vec<(Arc<Ingress>, String)>,
    ) -> Vec<Arc<Parsed>> {
        let mut all = Vec::with_capacity(objects.ingresses.len());
        for (id, ingress) in &objects.ingresses {
            match class::flavor(ingress, &objects.classes) {
                Err(class) => foreign.push((Arc::clone(ingress), class.to_owned())),
                Ok(Flavor::Nginx) if !self.serves_nginx => {
                    foreign.push((Arc::clone(ingress), "nginx".to_owned()));
                }
                Ok(flavor) => {
                    let is_current = |it: &&Arc<Parsed>| {
                        it.flavor == flavor && Arc::ptr_eq(&it.ingress, ingress)
                    };
                    let known = self.parsed.get(id).filter(is_current).cloned();
                    all.push(known.unwrap_or_else(|| {
                        let parsed = Arc::new(Parsed::new(ingress, flavor));
                        self.parsed.insert(id.clone(), Arc::clone(&parsed));
                        parsed
                    }));
                }
            }
        }
        if self.parsed.len() > all.len() {
            self.parsed = all.iter().map(|it| (it.ingress.id.clone(), Arc::clone(it))).collect();
        }
        all.sort_by_key(|parsed| (parsed.created.is_none(), parsed.created));
        all
    }
}

/// A table under construction.
struct Build<'a> {
    state: &'a ClusterState,
    references: &'a mut References,
    table: Table,
    /// The hosts on which all paths of nginx classes are regular expressions.
    regex_hosts: HashSet<&'a str>,
    /// The Ingress that has each host, path and kind of match.
    owners: HashMap<(&'a str, &'a str, &'static str), &'a ObjectName>,
    /// The canaries that no route has taken yet, by host and path. A default backend has no path.
    canaries: HashMap<(&'a str, &'a str), Alternative<'a>>,
}

/// A canary Ingress, its conditions and its backend.
type Alternative<'a> = (&'a Parsed, Arc<Canary>, Arc<Backend>);

/// What an Ingress's access controls refer to.
struct Access {
    users: Option<Arc<Users>>,
    auth_backend: Option<Arc<Backend>>,
    fault: Option<Arc<str>>,
}

impl<'a> Build<'a> {
    fn add_canary(&mut self, parsed: &'a Parsed) -> Vec<String> {
        let mut warnings = Vec::new();
        let (Role::Canary(Some(canary)), None) = (&parsed.annotated.role, &parsed.fault) else {
            return warnings;
        };
        let default =
            parsed.ingress.default_backend.iter().filter(|_| parsed.ingress.rules.is_empty());
        let paths = parsed.paths().map(|(host, path)| (&**host, &*path.path, &path.backend));
        for (host, path, backend) in paths.chain(default.map(|backend| ("", "", backend))) {
            let backend = self.backend(parsed, backend, &mut warnings);
            let (first, ..) = self
                .canaries
                .entry((host, path))
                .or_insert_with(|| (parsed, Arc::clone(canary), backend));
            if first.ingress.id != parsed.ingress.id {
                warnings.push(format!("{host}{path} already has the canary {}", first.ingress.id));
            }
        }
        warnings
    }

    fn add(&mut self, parsed: &'a Parsed, warnings: &mut Vec<String>) {
        let (ingress, is_nginx) = (&parsed.ingress, parsed.flavor == Flavor::Nginx);
        let access = self.access(parsed, warnings);
        let is_only_path = parsed.paths().count() == 1
            && access.users.is_none()
            && parsed.policy().external_auth.is_none();
        for (ix, (host, path)) in parsed.paths().enumerate() {
            let is_acme = paths::is_acme(path, is_only_path);
            let is_own_pattern = parsed.is_own_pattern(path);
            let is_pattern =
                !is_acme && (is_own_pattern || (is_nginx && self.regex_hosts.contains(&**host)));
            let (matcher, error) = match is_pattern.then(|| &parsed.patterns()[ix]) {
                Some((matcher, error)) if is_own_pattern || error.is_none() => {
                    (matcher.clone(), error.as_deref())
                }
                Some(_) | None => (paths::literal(path, is_nginx), None),
            };
            if self.claim(parsed, (host, &path.path, matcher.kind()), warnings) {
                let route =
                    self.route(parsed, (host, &path.path), &path.backend, &access, warnings);
                let fault = route.fault.clone().or_else(|| error.map(Arc::from));
                self.table.hosts.entry(host).routes.push(Arc::new(Route {
                    matcher,
                    fault,
                    is_acme,
                    ..route
                }));
            }
        }
        for rule in &ingress.rules {
            let host = self.table.hosts.entry(&rule.host);
            host.is_exclusive |= is_nginx;
            let root = parsed
                .annotated
                .app_root
                .as_ref()
                .filter(|_| host.root.is_none() && access.fault.is_none());
            if let Some(root) = root {
                host.root = Some((root.clone(), Arc::clone(parsed.policy())));
            }
        }
        self.add_default(parsed, &access, warnings);
        self.add_certificates(ingress, warnings);
    }

    /// Adds the default backend: for the hosts of the rules, or for all hosts if there are none.
    fn add_default(&mut self, parsed: &'a Parsed, access: &Access, warnings: &mut Vec<String>) {
        let Some(backend) = &parsed.ingress.default_backend else { return };
        if parsed.ingress.rules.is_empty() && self.claim(parsed, ("", "", "fallback"), warnings) {
            self.table.fallback =
                Some(Arc::new(self.route(parsed, ("", ""), backend, access, warnings)));
        }
        for rule in &parsed.ingress.rules {
            if self.claim(parsed, (&rule.host, "", "default"), warnings) {
                let route = self.route(parsed, (&rule.host, ""), backend, access, warnings);
                self.table.hosts.entry(&rule.host).default = Some(Arc::new(route));
            }
        }
    }

    fn add_certificates(&mut self, ingress: &Ingress, warnings: &mut Vec<String>) {
        for tls in &ingress.tls {
            let id = tls
                .secret
                .as_ref()
                .map(|name| ObjectName::new(Arc::clone(&ingress.id.namespace), Arc::clone(name)));
            let certificate = id.map(|id| self.references.certificate(self.state, &id));
            let certificate =
                certificate.and_then(|found| found.map_err(|why| warnings.push(why)).ok());
            let of_rules =
                ingress.rules.iter().map(|rule| &rule.host).filter(|_| tls.hosts.is_empty());
            let has_hosts =
                !tls.hosts.is_empty() || ingress.rules.iter().any(|rule| !rule.host.is_empty());
            for host in tls.hosts.iter().chain(of_rules).filter(|host| !host.is_empty()) {
                let entry = self.table.certificates.entry(host);
                *entry = entry.take().or_else(|| certificate.clone());
            }
            if !has_hosts && self.table.default_certificate.is_none() {
                self.table.default_certificate = certificate;
            }
        }
    }

    /// Returns whether `key` is free. If another Ingress has it, adds a warning.
    fn claim(
        &mut self,
        parsed: &'a Parsed,
        key: (&'a str, &'a str, &'static str),
        warnings: &mut Vec<String>,
    ) -> bool {
        let Some(owner) = self.owners.get(&key) else {
            return self.owners.insert(key, &parsed.ingress.id).is_none();
        };
        if **owner != parsed.ingress.id {
            let (host, path, _) = key;
            let what = if path.is_empty() {
                format!("the default backend of {host:?}")
            } else {
                format!("{host}{path}")
            };
            warnings.push(format!("{what} belongs to the older Ingress {owner}"));
        }
        false
    }

    /// Returns a route that matches any path.
    fn route(
        &mut self,
        parsed: &Parsed,
        key: (&'a str, &'a str),
        backend: &IngressBackend,
        access: &Access,
        warnings: &mut Vec<String>,
    ) -> Route {
        // Only ingress-nginx lets another namespace take a share of a route's requests.
        let may_attach = |canary: &Parsed| {
            parsed.flavor == Flavor::Nginx
                || canary.ingress.id.namespace == parsed.ingress.id.namespace
        };
        let has_canary = self.canaries.get(&key).is_some_and(|(canary, ..)| may_attach(canary));
        let canary = has_canary.then(|| self.canaries.remove(&key)).flatten();
        Route {
            host: key.0.into(),
            matcher: Matcher::Any,
            policy: Arc::clone(parsed.policy()),
            backend: self.backend(parsed, backend, warnings),
            canary: canary.map(|(owner, canary, backend)| {
                (canary, backend, Arc::clone(&owner.policy().name))
            }),
            users: access.users.clone(),
            auth_backend: access.auth_backend.clone(),
            fault: access.fault.clone(),
            is_acme: false,
        }
    }

    fn backend(
        &mut self,
        parsed: &Parsed,
        backend: &IngressBackend,
        warnings: &mut Vec<String>,
    ) -> Arc<Backend> {
        let backend = self.references.backend(self.state, &parsed.ingress.id.namespace, backend);
        if let Targets::None(why) = &backend.targets {
            warnings.push(why.clone());
        }
        backend
    }

    fn access(&mut self, parsed: &Parsed, warnings: &mut Vec<String>) -> Access {
        let mut access = Access {
            users: None,
            auth_backend: self.auth_backend(parsed),
            fault: parsed.fault.clone(),
        };
        let Some((name, is_map)) = &parsed.annotated.auth_secret else { return access };
        let id = ObjectName::new(Arc::clone(&parsed.ingress.id.namespace), Arc::clone(name));
        match self.references.users(self.state, &id, *is_map) {
            Ok((users, unknown)) => {
                access.users = Some(users);
                let cannot_log_in = |user| {
                    format!("user {user:?} in Secret {id} cannot log in: use bcrypt or apr1")
                };
                warnings.extend(unknown.iter().take(10).map(cannot_log_in));
            }
            Err(why) => {
                access.fault.get_or_insert_with(|| why.as_str().into());
                warnings.push(why);
            }
        }
        access
    }

    /// Returns the authentication service if its host is `SERVICE.NAMESPACE.svc[.DOMAIN]`.
    fn auth_backend(&mut self, parsed: &Parsed) -> Option<Arc<Backend>> {
        let auth = parsed.policy().external_auth.as_ref()?;
        let mut labels = auth.host.as_ref()?.split('.');
        let (name, namespace) = labels.next().zip(labels.next())?;
        // A namespace called `com` must not capture `example.com`.
        labels.next().filter(|label| *label == "svc")?;
        let port = auth.port.unwrap_or_else(|| if auth.is_tls == Some(true) { 443 } else { 80 });
        Some(self.references.backend(
            self.state,
            &namespace.into(),
            &IngressBackend::Number(name.into(), port),
        ))
    }
}
