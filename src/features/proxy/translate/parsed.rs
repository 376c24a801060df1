//! What follows from one Ingress alone.

use std::sync::{Arc, LazyLock, OnceLock};

use jiff::Timestamp;
use objects::cluster::ObjectName;
use objects::cluster::parse::ingress::{Ingress, IngressBackend, IngressPath, PathType};

use super::annotations::{self, Annotated, Dialect, Role, Wishes};
use super::class::Flavor;
use super::protections::Ignored;
use super::reader::Finding;
use super::{known, paths};
use crate::routing::policy::Policy;
use crate::routing::route::Matcher;

#[derive(Debug)]
pub(crate) struct Parsed {
    pub(crate) ingress: Arc<Ingress>,
    pub(crate) flavor: Flavor,
    /// Errors in the object, apart from its annotations.
    pub(crate) errors: Vec<String>,
    pub(super) dialect: Arc<Dialect>,
    pub(super) annotated: Annotated,
    /// Why all routes return an error.
    pub(super) fault: Option<Arc<str>>,
    pub(super) is_unclaimed: bool,
    created: Option<Timestamp>,
    /// The matcher of each path as a regular expression, and its error. Compiled on first use.
    patterns: OnceLock<Vec<(Matcher, Option<String>)>>,
}

impl Parsed {
    pub(super) fn new(
        ingress: &Arc<Ingress>,
        flavor: Flavor,
        dialect: &Arc<Dialect>,
        ignored: &Ignored,
    ) -> Self {
        let annotated = annotations::read(ingress, flavor, dialect, ignored);
        let errors: Vec<String> = ingress.problems.iter().map(ToString::to_string).collect();
        let blocking = annotated.findings.iter().filter(|finding| finding.blocks).map(describe);
        let fault = errors.iter().cloned().chain(blocking).next().map(Arc::from);
        let mut parsed = Self {
            ingress: Arc::clone(ingress),
            flavor,
            errors,
            dialect: Arc::clone(dialect),
            annotated,
            fault,
            is_unclaimed: false,
            created: ingress.created.as_ref().and_then(|text| text.parse().ok()),
            patterns: OnceLock::new(),
        };
        // The ConfigMap's `global-auth-url` may be valid for some Ingresses only.
        let of_auth =
            parsed.policy().access.external.as_ref().and_then(|auth| auth.block.fault.clone());
        if let (None, Some(fault)) = (&parsed.fault, of_auth) {
            parsed.errors.push(fault.to_string());
            parsed.fault = Some(fault);
        }
        let patterns =
            parsed.paths().enumerate().filter(|(_, (_, path))| parsed.is_own_pattern(path));
        let invalid: Vec<String> =
            patterns.filter_map(|(ix, _)| parsed.patterns()[ix].1.clone()).collect();
        parsed.errors.extend(invalid);
        parsed
    }

    /// Parses a protected Ingress that is not served because it has no class. It closes its paths on
    /// the hosts of served Ingresses, whose shorter paths would otherwise expose its backends.
    pub(super) fn unclaimed(
        ingress: &Arc<Ingress>,
        dialect: &Arc<Dialect>,
        ignored: &Ignored,
    ) -> Self {
        let fault = format!(
            "Ingress {} has an access control but no class, so its paths return 503; set its \
             ingressClassName",
            ingress.id
        );
        let parsed = Self::new(ingress, Flavor::Weft, dialect, ignored);
        Self { fault: Some(fault.into()), is_unclaimed: true, ..parsed }
    }

    /// Returns the Services, Secrets and ConfigMaps that it names.
    pub(super) fn references(&self) -> impl Iterator<Item = ObjectName> {
        let ingress = &self.ingress;
        let backends = self.paths().map(|(_, path)| &path.backend).chain(&ingress.default_backend);
        let services = backends.filter_map(|backend| match backend {
            IngressBackend::Number(name, _) | IngressBackend::Name(name, _) => Some(name),
            IngressBackend::Unusable => None,
        });
        let own = services.chain(ingress.tls.iter().filter_map(|tls| tls.secret.as_ref()));
        let own =
            own.map(|name| ObjectName::new(Arc::clone(&ingress.id.namespace), Arc::clone(name)));
        own.chain(self.wishes().references().cloned())
    }

    pub(crate) fn findings(&self) -> &[Finding] {
        &self.annotated.findings
    }

    pub(crate) fn policy(&self) -> &Arc<Policy> {
        &self.annotated.policy
    }

    pub(super) fn wishes(&self) -> &Wishes {
        static NONE: LazyLock<Wishes> = LazyLock::new(Wishes::default);
        self.annotated.wishes.as_deref().unwrap_or(&NONE)
    }

    pub(super) fn is_main(&self) -> bool {
        matches!(self.annotated.role, Role::Main)
    }

    /// The key by which the oldest Ingress sorts first. One without a creation time is the newest.
    pub(crate) fn age(&self) -> impl Ord {
        (self.created.is_none(), self.created, &self.ingress.id)
    }

    /// Returns why its hosts must be closed, with the paths of other Ingresses.
    pub(super) fn host_fault(&self) -> Option<String> {
        let guards_host = |finding: &&Finding| {
            finding.blocks && known::is_in(known::GUARDS_OF_HOST, finding.name())
        };
        let why = match self.findings().iter().find(guards_host) {
            Some(finding) => describe(finding),
            None => {
                let lacks_paths = self.ingress.rules.iter().any(|rule| rule.lacks_paths);
                self.errors.first().filter(|_| self.ingress.may_protect && lacks_paths)?.clone()
            }
        };
        Some(format!("Ingress {} closes the host: {why}", self.ingress.id))
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = (&Arc<str>, &IngressPath)> {
        self.ingress
            .rules
            .iter()
            .flat_map(|rule| rule.paths.iter().map(move |path| (&rule.host, path)))
    }

    /// Returns the hosts of the rules. The empty name stands for all hosts.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &str> {
        let is_catch_all = self.ingress.rules.is_empty();
        self.ingress.rules.iter().map(|rule| &*rule.host).chain(is_catch_all.then_some(""))
    }

    /// Returns every name whose entry in the table depends on this Ingress.
    pub(super) fn names(&self) -> Vec<Arc<str>> {
        let of_tls = self.ingress.tls.iter().flat_map(|tls| &tls.hosts);
        let own = self
            .ingress
            .rules
            .iter()
            .map(|rule| &rule.host)
            .chain(of_tls)
            .chain(&self.wishes().host.aliases);
        let mut names: Vec<Arc<str>> = own.cloned().collect();
        names.extend(self.ingress.rules.is_empty().then(|| "".into()));
        names.extend(self.hosts().filter_map(|host| self.www_twin(host)).map(Arc::from));
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Returns the name that redirects to `host`, if the Ingress asks for that.
    pub(super) fn www_twin(&self, host: &str) -> Option<String> {
        let is_asked =
            self.wishes().host.redirects_www && !host.is_empty() && !host.starts_with('*');
        is_asked
            .then(|| host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned))
    }

    pub(super) fn patterns(&self) -> &[(Matcher, Option<String>)] {
        self.patterns.get_or_init(|| {
            self.paths().map(|(_, path)| paths::pattern(path, self.flavor.is_nginx())).collect()
        })
    }

    /// Whether `rewrite-target` applies to this path. ingress-nginx skips one that equals it.
    pub(super) fn rewrites(&self, path: &IngressPath) -> bool {
        self.policy().rewrite.as_ref().is_some_and(|rewrite| rewrite.text != *path.path)
    }

    /// Whether the Ingress's own annotations make this path a regular expression.
    pub(super) fn is_own_pattern(&self, path: &IngressPath) -> bool {
        let is_nginx = self.flavor.is_nginx();
        let rewrite = self.policy().rewrite.as_ref().filter(|_| self.rewrites(path));
        let is_implied = rewrite.is_some_and(|rewrite| {
            !rewrite.is_prefix && (is_nginx || rewrite.target.has_captures())
        });
        (self.annotated.uses_regex || is_implied) && (is_nginx || path.kind != PathType::Exact)
    }
}

fn describe(finding: &Finding) -> String {
    format!("{}: {}", finding.annotation, finding.reason)
}
