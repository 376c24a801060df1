//! The entry of one host name in the route table, from the Ingresses that mention it.

use std::sync::Arc;

use foldhash::{HashMap, HashMapExt as _};
use objects::cluster::ObjectName;
use objects::cluster::parse::ingress::{IngressBackend, IngressTls};

use super::annotations::Role;
use super::parsed::Parsed;
use super::paths;
use super::references::ServiceRef;
use super::resources::Lookup;
use crate::routing::backend::{Backend, Protocol, Targets};
use crate::routing::certificates::Identity;
use crate::routing::policy::Balance;
use crate::routing::route::{Alternative, Matcher, Resources, Route, Server, ServerSettings};
use crate::routing::snippet::Step;
use crate::routing::table::{Host, Site};

/// Builds the entry for `name`. The Ingresses are sorted by age, and the oldest wins any conflict.
pub(super) fn build(name: &Arc<str>, all: &[Arc<Parsed>], lookup: &mut Lookup<'_>) -> Host {
    let all: Vec<&Parsed> = all.iter().map(Arc::as_ref).collect();
    let unclaimed = all.iter().filter(|parsed| parsed.is_unclaimed);
    for fault in unclaimed.filter_map(|parsed| parsed.fault.as_deref()) {
        all.iter().for_each(|parsed| lookup.warn(parsed, fault.to_owned()));
    }

    let (owners, canaries): (Vec<&Parsed>, Vec<&Parsed>) = all
        .iter()
        .filter(|parsed| parsed.hosts().any(|host| host == &**name))
        .partition(|parsed| parsed.is_main());
    let mut build = Build { name, lookup, claims: HashMap::new(), canaries: Vec::new() };
    canaries.iter().for_each(|canary| build.add_canary(canary));
    let site =
        match owners.iter().find(|parsed| parsed.flavor.is_nginx()).or_else(|| owners.first()) {
            Some(leader) => Site::Server(build.server(leader, &owners)),
            None => further_name(name, &all),
        };
    for (parsed, path, _) in build.canaries {
        build
            .lookup
            .warn(parsed, format!("no main Ingress has the path {name}{path} of this canary"));
    }
    let mut host = Host { site, ..Host::default() };
    for parsed in all.into_iter().filter(|parsed| parsed.is_main()) {
        add_certificate(&mut host, (name, parsed), lookup);
    }
    host
}

/// Returns the site of a name that no rule has.
fn further_name(name: &str, all: &[&Parsed]) -> Site {
    let alias = all.iter().find_map(|parsed| {
        parsed.wishes().host.aliases.iter().find(|alias| ***alias == *name)?;
        Some(Site::Alias(parsed.hosts().min()?.into()))
    });
    let redirect = || {
        all.iter().find_map(|parsed| {
            let host =
                parsed.hosts().find(|host| parsed.www_twin(host).as_deref() == Some(name))?;
            Some(Site::Redirect(host.into(), Arc::clone(parsed.policy())))
        })
    };
    alias.or_else(redirect).unwrap_or_default()
}

fn add_certificate(host: &mut Host, (name, parsed): (&str, &Parsed), lookup: &mut Lookup<'_>) {
    let (entries, has_rule) = (&parsed.ingress.tls, parsed.hosts().any(|host| host == name));
    let is_nginx = parsed.flavor.is_nginx();
    let lists = |tls: &&IngressTls| tls.hosts.iter().any(|host| **host == *name);
    let is_catch_all = parsed.hosts().all(str::is_empty);
    let implies =
        |tls: &&IngressTls| has_rule && tls.hosts.is_empty() && (!name.is_empty() || is_catch_all);
    let mut load = |tls: &IngressTls| -> Option<Arc<Identity>> {
        let id = ObjectName::new(
            Arc::clone(&parsed.ingress.id.namespace),
            Arc::clone(tls.secret.as_ref()?),
        );
        lookup.references.identity(lookup.state, &id).map_err(|why| lookup.warn(parsed, why)).ok()
    };
    let named = entries.iter().find(lists).or_else(|| entries.iter().find(implies));
    let mut certificate = named.and_then(&mut load);
    // ingress-nginx turns TLS on for all hosts of an Ingress's rules, and only for those.
    host.has_tls |= if is_nginx { has_rule && !entries.is_empty() } else { named.is_some() };
    if is_nginx && has_rule && !entries.iter().any(|tls| lists(&tls)) {
        let covering = entries.iter().filter_map(load).find(|identity| identity.names.cover(name));
        certificate = covering.or(certificate);
    }
    let Some(certificate) = certificate else { return };
    let covers = |identity: &Arc<Identity>| name.is_empty() || identity.names.cover(name);
    if !covers(&certificate) && entries.iter().any(|tls| lists(&tls)) {
        lookup.warn(parsed, format!("the certificate for {name} does not have that name"));
    }
    if host.certificate.as_ref().is_none_or(|older| !covers(older) && covers(&certificate)) {
        host.certificate = Some(certificate);
    }
}

struct Build<'a, 'l> {
    name: &'a Arc<str>,
    lookup: &'a mut Lookup<'l>,
    /// The Ingress that has each path and kind of match.
    claims: HashMap<(&'a str, &'static str), &'a ObjectName>,
    /// The canaries that no route has taken yet, with their paths. A default backend has no path.
    canaries: Vec<(&'a Parsed, &'a str, Alternative)>,
}

/// An Ingress with what its routes share.
struct Owner<'a> {
    parsed: &'a Parsed,
    resources: Arc<Resources>,
    fault: Option<Arc<str>>,
}

impl<'a> Build<'a, '_> {
    fn add_canary(&mut self, parsed: &'a Parsed) {
        let (Role::Canary(Some(canary)), None) = (&parsed.annotated.role, &parsed.fault) else {
            return;
        };
        let default =
            parsed.ingress.default_backend.iter().filter(|_| parsed.ingress.rules.is_empty());
        let paths = parsed
            .paths()
            .filter(|(host, _)| *host == self.name)
            .map(|(_, path)| (&*path.path, &path.backend));
        for (path, backend) in paths.chain(default.map(|backend| ("", backend))).collect::<Vec<_>>()
        {
            match self.canaries.iter().find(|(_, taken, _)| *taken == path) {
                Some((first, ..)) if first.ingress.id != parsed.ingress.id => {
                    self.lookup.warn(
                        parsed,
                        format!("{}{path} already has the canary {}", self.name, first.ingress.id),
                    );
                }
                // An Ingress may list one path with several types.
                Some(_) | None => {
                    let (backend, owner) =
                        (self.backend(parsed, backend), Arc::clone(&parsed.policy().name));
                    self.canaries.push((
                        parsed,
                        path,
                        Alternative { canary: Arc::clone(canary), backend, owner },
                    ));
                }
            }
        }
    }

    /// `leader` gives the host its class.
    fn server(&mut self, leader: &Parsed, all: &[&'a Parsed]) -> Server {
        let name = self.name;
        let on_host = |parsed: &'a Parsed| {
            parsed.paths().enumerate().filter(move |(_, (host, _))| *host == name)
        };
        // In ingress-nginx, one regular expression makes all paths of the host such.
        let has_patterns = all.iter().any(|parsed| {
            parsed.flavor.is_nginx()
                && on_host(parsed).any(|(_, (_, path))| parsed.is_own_pattern(path))
        });
        let owners: Vec<Owner<'a>> = all.iter().map(|parsed| self.owner(parsed, all)).collect();
        let mut routes = Vec::new();
        for owner @ Owner { parsed, .. } in &owners {
            let is_nginx = parsed.flavor.is_nginx();
            let has_own_auth = parsed
                .findings()
                .iter()
                .any(|finding| matches!(finding.name(), "auth-url" | "auth-type"));
            let is_only_path = parsed.paths().count() == 1 && !has_own_auth;
            for (ix, (_, path)) in on_host(parsed) {
                let (is_acme, is_own_pattern) =
                    (paths::is_acme(path, is_only_path), parsed.is_own_pattern(path));
                let is_pattern = !is_acme && (is_own_pattern || (is_nginx && has_patterns));
                let (matcher, error) = match is_pattern.then(|| &parsed.patterns()[ix]) {
                    Some((matcher, error)) if is_own_pattern || error.is_none() => {
                        (matcher.clone(), error.as_deref())
                    }
                    Some(_) | None => (paths::literal(path, is_nginx), None),
                };
                if self.claim(parsed, (&path.path, matcher.kind())) {
                    let backend = self.backend(parsed, &path.backend);
                    let route = self.route(owner, &path.path, backend);
                    let (fault, rewrites) = (
                        route.fault.clone().or_else(|| error.map(Arc::from)),
                        parsed.rewrites(path),
                    );
                    routes.push(Route { matcher, fault, is_acme, rewrites, ..route });
                }
            }
        }
        share_balancing(&mut routes);
        routes.sort_by_cached_key(paths::rank);
        routes.shrink_to_fit();
        let default = self.default(&owners, &routes).map(Box::new);
        let class = Arc::clone(&leader.policy().class);
        let mut server = Server::new(Arc::clone(name), class, routes, default);
        server.settings = self.settings(&owners, &server).map(Box::new);
        server
    }

    fn owner(&mut self, parsed: &'a Parsed, all: &[&'a Parsed]) -> Owner<'a> {
        let with_secret = |other: &&'a Parsed| {
            let shares = std::ptr::eq(*other, parsed)
                || (other.dialect.shares_backend_tls && parsed.flavor.is_nginx());
            other.wishes().backend_tls.as_ref().filter(|tls| shares && tls.secret.is_some())
        };
        let tls = [parsed]
            .iter()
            .chain(all)
            .find_map(with_secret)
            .or_else(|| parsed.wishes().backend_tls.as_ref());
        let (resources, fault) = match self.lookup.resources(parsed, tls) {
            Ok(resources) => (resources, parsed.fault.clone()),
            Err(why) => {
                let fault = parsed.fault.clone().unwrap_or_else(|| why.as_str().into());
                self.lookup.warn(parsed, why);
                (Resources::default(), Some(fault))
            }
        };
        Owner { parsed, resources: Arc::new(resources), fault }
    }

    /// Returns the route for the requests that match no path.
    fn default(&mut self, owners: &[Owner<'a>], routes: &[Route]) -> Option<Route> {
        let mut default = None;
        // A default backend beside rules comes before one that stands for all hosts.
        let (with_rules, without): (Vec<_>, Vec<_>) =
            owners.iter().partition(|owner| !owner.parsed.ingress.rules.is_empty());
        for owner in with_rules.into_iter().chain(without) {
            if let Some(backend) = &owner.parsed.ingress.default_backend
                && self.claim(owner.parsed, ("", "default"))
            {
                let backend = self.backend(owner.parsed, backend);
                default = Some(self.route(owner, "", backend));
            }
        }
        let covers_all = |route: &Route| {
            route.matcher.text() == "/" && !matches!(route.matcher, Matcher::Exact(_))
        };
        if default.is_some() || routes.iter().any(covers_all) {
            return default;
        }
        // ingress-nginx applies the annotations of a host's first Ingress to its unmatched requests.
        let owner = owners.iter().find(|Owner { parsed, .. }| {
            let has_bare_rule = parsed
                .ingress
                .rules
                .iter()
                .any(|rule| rule.host == *self.name && rule.paths.is_empty());
            has_bare_rule || (parsed.flavor.is_nginx() && !self.name.is_empty())
        })?;
        let not_found = || Arc::new(Backend::new("", Targets::NotFound, Protocol::default()));
        let backend = self.lookup.default_backend().unwrap_or_else(not_found);
        Some(Route { is_implied: true, ..self.route(owner, "", backend) })
    }

    fn settings(&mut self, owners: &[Owner<'a>], server: &Server) -> Option<ServerSettings> {
        let (name, mut settings) = (self.name, ServerSettings::default());
        for Owner { parsed, fault, .. } in owners {
            let wishes = &parsed.wishes().host;
            let mut lose = |annotation| {
                self.lookup.warn(
                    parsed,
                    format!("an older Ingress sets {annotation} for the host {name:?}"),
                );
            };
            match (&settings.snippet, &wishes.snippet) {
                (Some(_), Some(_)) => lose("server-snippet"),
                (None, snippet) => settings.snippet.clone_from(snippet),
                (Some(_), None) => {}
            }
            match (&settings.client_auth, &wishes.client_auth) {
                (Some(_), Some(_)) => lose("auth-tls-secret"),
                (None, Some((auth, secret))) => {
                    let trust = self.lookup.references.trust(self.lookup.state, secret);
                    if let Err(why) = &trust {
                        self.lookup
                            .warn(parsed, format!("{why}, so the host {name:?} returns 403"));
                    }
                    settings.client_auth = Some((Arc::clone(auth), trust));
                }
                (_, None) => {}
            }
            let root = wishes.app_root.as_ref().filter(|_| fault.is_none());
            settings.root =
                settings.root.or_else(|| Some((root?.clone(), Arc::clone(parsed.policy()))));
            settings.handshake = settings.handshake.or_else(|| wishes.handshake.clone());
            settings.fault = settings.fault.or_else(|| parsed.host_fault().map(Arc::from));
        }
        for Owner { parsed, .. } in owners {
            if let Some(fault) = settings.fault.as_ref().filter(|_| parsed.host_fault().is_none()) {
                self.lookup.warn(parsed, fault.to_string());
            }
            match parsed.wishes().host.is_passthrough.then(|| needs_decryption(server, &settings)) {
                Some(Some(why)) => self
                    .lookup
                    .warn(parsed, format!("TLS for {name:?} is not passed through, because {why}")),
                Some(None) => {
                    settings.is_passthrough = true;
                    doubt_about_tls(parsed, server)
                        .into_iter()
                        .for_each(|warning| self.lookup.warn(parsed, warning));
                }
                None => {}
            }
        }
        let has_any = settings.fault.is_some()
            || owners.iter().any(|owner| owner.parsed.wishes().host.has_settings());
        has_any.then_some(settings)
    }

    /// Returns whether `key` is free. If another Ingress has it, adds a warning.
    fn claim(&mut self, parsed: &'a Parsed, key: (&'a str, &'static str)) -> bool {
        let Some(owner) = self.claims.get(&key) else {
            return self.claims.insert(key, &parsed.ingress.id).is_none();
        };
        if **owner != parsed.ingress.id {
            let what = match key {
                ("", _) => format!("the default backend of {:?}", self.name),
                (path, _) => format!("{}{path}", self.name),
            };
            self.lookup.warn(parsed, format!("{what} belongs to the older Ingress {owner}"));
        }
        false
    }

    /// Returns a route that matches any path, with the canary for `path`.
    fn route(&mut self, owner: &Owner<'_>, path: &str, backend: Arc<Backend>) -> Route {
        let Owner { parsed, resources, fault } = owner;
        // Only ingress-nginx lets another namespace take a share of a route's requests.
        let may_attach = |canary: &Parsed| {
            parsed.flavor.is_nginx() || canary.ingress.id.namespace == parsed.ingress.id.namespace
        };
        let canary =
            self.canaries.iter().position(|(canary, own, _)| *own == path && may_attach(canary));
        Route {
            canary: canary.map(|ix| Box::new(self.canaries.remove(ix).2)),
            fault: fault.clone(),
            ..Route::new(
                Arc::clone(self.name),
                Arc::clone(parsed.policy()),
                backend,
                Arc::clone(resources),
            )
        }
    }

    fn backend(&mut self, parsed: &Parsed, backend: &IngressBackend) -> Arc<Backend> {
        const UNUSABLE: &str = "the backend is not a Service";
        let Some(service) =
            ServiceRef::of(&parsed.ingress.id.namespace, backend, parsed.flavor.is_nginx())
        else {
            self.lookup.warn(parsed, UNUSABLE.into());
            return Arc::new(Backend::new("", Targets::None(UNUSABLE.into()), Protocol::default()));
        };
        self.lookup.backend(
            parsed,
            &ServiceRef { uses_cluster_ip: parsed.annotated.uses_cluster_ip, ..service },
        )
    }
}

/// Lets round-robin routes follow the affinity or hash of another route to the same Service port. In
/// ingress-nginx, those settings belong to the backend.
fn share_balancing(routes: &mut [Route]) {
    let is_plain = |route: &Route| matches!(route.policy.balance, Balance::RoundRobin);
    let mut by_backend = HashMap::new();
    for route in routes.iter().filter(|route| route.policy.class.is_nginx && !is_plain(route)) {
        by_backend.entry(route.backend.id).or_insert_with(|| Arc::clone(&route.policy));
    }
    for route in routes.iter_mut().filter(|route| route.policy.class.is_nginx && is_plain(route)) {
        route.balanced_by = by_backend.get(&route.backend.id).cloned();
    }
}

/// How the warning of [`doubt_about_tls`] begins.
pub(crate) const PASSES_TLS: &str = "ssl-passthrough sends TLS to";

/// Returns a warning if TLS is passed through to a port that usually has none. Such manifests work
/// with an ingress-nginx that lacks `--enable-ssl-passthrough`.
fn doubt_about_tls(parsed: &Parsed, server: &Server) -> Option<String> {
    let backend = &server.root_route()?.backend.name;
    let (_, port) = backend.rsplit_once(':')?;
    let is_declared = parsed.findings().iter().any(|finding| finding.name() == "backend-protocol");
    (!is_declared && ["80", "3000", "8000", "8080", "http", "web"].contains(&port)).then(|| {
        format!(
            "{PASSES_TLS} {backend}. If that port expects plain HTTP, remove the \
             annotation; otherwise, set backend-protocol to HTTPS"
        )
    })
}

/// Returns what passing a host's TLS connections through would bypass, if anything.
fn needs_decryption(server: &Server, settings: &ServerSettings) -> Option<&'static str> {
    let routes = || server.all_routes().filter(|route| !route.is_acme);
    let of_routes = routes().filter_map(|route| route.policy.snippet.as_deref());
    let mut blocks = of_routes.chain(settings.snippet.as_deref()).chain([&server.class.block]);
    let decides = |step: &Step| !matches!(step, Step::Set(..));
    if server.root_route().is_none_or(|route| route.is_implied) {
        Some("it has no route for /")
    } else if settings.client_auth.is_some() || routes().any(|route| route.policy.access.has_auth())
    {
        Some("the host has authentication")
    } else if settings.fault.is_some()
        || server.class.block.fault.is_some()
        || routes().any(|route| route.fault.is_some())
    {
        Some("a route of the host is closed")
    } else if blocks.any(|block| block.steps.iter().any(decides) || !block.locations.is_empty()) {
        Some("a snippet decides on its requests")
    } else {
        None
    }
}
