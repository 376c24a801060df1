//! The routes of a host.

use std::sync::Arc;

use super::access::ClientAuth;
use super::backend::{Backend, Targets};
use super::class::Class;
use super::filters::{Filters, Service};
use super::htpasswd::Users;
use super::path::decode;
use super::pattern::Pattern;
use super::policy::{Canary, ExternalAuth, Policy};
use super::reply::Reply;
use super::snippet::{Block, Edit};
use super::spellings::{Guarded, IsLoose};
use super::template::Template;
use super::tls::{BackendTls, Handshake};
use super::trust::Trust;
use objects::cluster::ObjectName;

/// A map whose copies share the entries that have not changed.
pub(crate) type SharedMap<K, V> = rpds::HashTrieMapSync<K, V, foldhash::quality::RandomState>;

/// The routes of a host.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) name: Arc<str>,
    /// That of ingress-nginx if any of its Ingresses has it. The routes of less specific hosts are
    /// then ignored.
    pub(crate) class: Arc<Class>,
    /// In order of precedence.
    pub(crate) routes: Vec<Route>,
    /// The route for requests that match no path.
    pub(crate) default: Option<Box<Route>>,
    pub(crate) settings: Option<Box<ServerSettings>>,
    /// Whether any of its routes is protected.
    pub(super) is_protected: bool,
    /// Whether the snippet of any of its routes may reject a request.
    has_rejecting_route: bool,
}

/// The authorities for client certificates, or why there are none.
type Authorities = Result<Arc<Trust>, String>;

/// What applies to all paths of a host, whichever Ingress they come from.
#[derive(Debug, Default)]
pub(crate) struct ServerSettings {
    /// Where `/` redirects to, and the policy that asks for it.
    pub(crate) root: Option<(Template, Arc<Policy>)>,
    /// The rules for client certificates.
    pub(crate) client_auth: Option<(Arc<ClientAuth>, Authorities)>,
    pub(crate) snippet: Option<Arc<Block>>,
    /// Why all requests are rejected.
    pub(crate) fault: Option<Arc<str>>,
    /// Whether TLS connections are relayed to the backend of `/` without being decrypted.
    pub(crate) is_passthrough: bool,
    pub(crate) handshake: Option<Handshake>,
}

#[derive(Debug)]
pub(crate) struct Route {
    /// The host as written.
    pub(crate) host: Arc<str>,
    pub(crate) matcher: Matcher,
    pub(crate) policy: Arc<Policy>,
    pub(crate) backend: Arc<Backend>,
    /// The policy of another route to the same backend, if that one chooses the endpoint.
    pub(crate) balanced_by: Option<Arc<Policy>>,
    pub(crate) canary: Option<Box<Alternative>>,
    pub(crate) resources: Arc<Resources>,
    /// Why all requests are rejected.
    pub(crate) fault: Option<Arc<str>>,
    /// Whether this route answers an ACME HTTP-01 challenge. It then has no redirects, rewrite or
    /// authentication.
    pub(crate) is_acme: bool,
    /// Whether no Ingress names it: it only stands for the requests that match nothing.
    pub(crate) is_implied: bool,
    /// Whether the policy's rewrite applies.
    pub(crate) rewrites: bool,
}

/// A backend for some of a route's requests.
#[derive(Debug)]
pub(crate) struct Alternative {
    pub(crate) canary: Arc<Canary>,
    pub(crate) backend: Arc<Backend>,
    /// The name of its object.
    pub(crate) owner: Arc<str>,
}

/// The other objects that a policy refers to.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    /// The Service that a Gateway's route names.
    pub(crate) target: Option<ObjectName>,
    /// Whether no ReferenceGrant allows that.
    pub(crate) lacks_grant: bool,
    /// The users for basic authentication.
    pub(crate) users: Option<Arc<Users>>,
    /// The external authentication service, if it is a Service of the cluster.
    pub(crate) auth_backend: Option<Arc<Backend>>,
    pub(crate) auth_tls: Option<Arc<BackendTls>>,
    pub(crate) auth_headers: Vec<Edit>,
    pub(crate) backend_tls: Option<Arc<BackendTls>>,
    /// The name that the backend's certificate must have. `None` uses the backend's host name.
    pub(crate) backend_name: Option<Template>,
    /// The backend that serves error pages.
    pub(crate) error_backend: Option<Arc<Backend>>,
    /// Whether that also gets the requests for a backend without endpoints.
    pub(crate) has_standby: bool,
    pub(crate) response_headers: Vec<Edit>,
    /// How a Gateway API route connects to its backend.
    pub(crate) service: Option<Service>,
    pub(crate) filters: Option<Box<Filters>>,
}

/// A condition on the [match key](super::path::match_key) of a path.
#[derive(Debug, Clone)]
pub(crate) enum Matcher {
    /// Anything: the route is a default.
    Any,
    Exact(Box<str>),
    /// A prefix of whole path elements.
    Elements(Box<str>),
    /// A prefix of the text.
    Text(Box<str>),
    /// A prefix of the text in any letter case.
    TextIgnoringCase(Box<str>),
    /// A pattern as written, and its compiled form, which is anchored at the start.
    Pattern(Box<str>, Arc<Pattern>),
}

impl Matcher {
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Any => "",
            Self::Exact(text)
            | Self::Elements(text)
            | Self::Text(text)
            | Self::TextIgnoringCase(text)
            | Self::Pattern(text, _) => text,
        }
    }

    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Any => "default",
            Self::Exact(_) => "exact",
            Self::Elements(_) => "prefix",
            Self::Text(_) => "string prefix",
            Self::TextIgnoringCase(_) | Self::Pattern(..) => "regex",
        }
    }

    pub(super) fn is_literal(&self) -> bool {
        matches!(self, Self::Exact(_) | Self::Elements(_) | Self::Text(_))
    }

    pub(super) fn matches(&self, path: &str) -> Result<bool, Reply> {
        Ok(match self {
            Self::Any => true,
            Self::Exact(exact) => path == &**exact,
            Self::Elements(prefix) => {
                let rest = path.strip_prefix(prefix.strip_suffix('/').unwrap_or(prefix));
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Self::Text(prefix) => path.starts_with(&**prefix),
            Self::TextIgnoringCase(prefix) => {
                path.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
            }
            Self::Pattern(_, pattern) => pattern.is_match(&*decode(path))?,
        })
    }

    /// Whether it matches in any letter case, with or without a final slash.
    pub(super) fn matches_loosely(&self, path: &str) -> Result<bool, Reply> {
        let bare = path.trim_end_matches('/');
        let after = |start: &str| {
            let (found, rest) = path.split_at_checked(start.len())?;
            found.eq_ignore_ascii_case(start).then_some(rest)
        };

        Ok(match self {
            Self::Any => true,
            Self::Exact(exact) => bare.eq_ignore_ascii_case(exact.trim_end_matches('/')),
            Self::Elements(prefix) => after(prefix.trim_end_matches('/'))
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
            Self::Text(prefix) | Self::TextIgnoringCase(prefix) => {
                after(prefix).is_some() || bare.eq_ignore_ascii_case(prefix.trim_end_matches('/'))
            }
            Self::Pattern(_, pattern) => {
                let bare = decode(bare);
                pattern.is_match_ignoring_case(&bare)?
                    || pattern.is_match_ignoring_case(&format!("{bare}/"))?
            }
        })
    }
}

impl Route {
    /// Returns a route for all paths.
    pub(crate) fn new(
        host: Arc<str>,
        policy: Arc<Policy>,
        backend: Arc<Backend>,
        resources: Arc<Resources>,
    ) -> Self {
        Self {
            host,
            matcher: Matcher::Any,
            policy,
            backend,
            balanced_by: None,
            canary: None,
            resources,
            fault: None,
            is_acme: false,
            is_implied: false,
            rewrites: false,
        }
    }

    pub(crate) fn filters(&self) -> Option<&Filters> {
        self.resources.filters.as_deref()
    }

    /// Returns the backend that stands in for `backend` while that has no endpoints.
    pub(crate) fn standby(&self, backend: &Backend) -> Option<&Arc<Backend>> {
        let standby = self.resources.error_backend.as_ref().filter(|standby| standby.is_usable());
        standby
            .filter(|_| self.resources.has_standby && matches!(backend.targets, Targets::None(_)))
    }

    /// Whether its path begins with one of `starts`, or it answers an ACME challenge.
    pub(super) fn is_exempt(&self, starts: &[String]) -> bool {
        self.is_acme || starts.iter().any(|start| self.matcher.text().starts_with(start))
    }

    pub(super) fn has_auth(&self) -> bool {
        self.policy.access.has_auth() && !self.is_exempt(&self.policy.class.without_auth)
    }

    /// Whether both routes ask for the same passwords and call the same authentication service.
    fn has_login_of(&self, other: &Self) -> bool {
        let users = |route: &Self| route.resources.users.as_ref().map(Arc::as_ptr);
        let has_same_service = match (&self.policy.access.external, &other.policy.access.external) {
            (None, None) => true,
            (Some(own), Some(auth)) => {
                own.url == auth.url && self.sends_plain_query() && other.sends_plain_query()
            }
            (Some(_), None) | (None, Some(_)) => false,
        };
        users(self) == users(other) && has_same_service
    }

    /// Whether the query to its authentication service says nothing about the route.
    fn sends_plain_query(&self) -> bool {
        let is_plain = |ExternalAuth { url, block, .. }: &ExternalAuth| {
            !url.contains('$')
                && block.steps.is_empty()
                && block.edits.input.is_empty()
                && block.edits.request.is_empty()
        };
        self.resources.auth_headers.is_empty()
            && self.policy.access.external.as_deref().is_none_or(is_plain)
    }

    pub(super) fn has_rejecting_snippet(&self) -> bool {
        self.policy.snippet.as_deref().is_some_and(Block::may_reject)
    }

    /// Whether nginx would redirect `path` to this route's path by appending a slash.
    pub(super) fn wants_slash(&self, path: &str) -> bool {
        self.policy.class.is_nginx
            && self.matcher.is_literal()
            && self.matcher.text().strip_suffix('/') == Some(path)
    }
}

impl Guarded for Route {
    fn path(&self) -> &str {
        self.matcher.text()
    }

    fn is_protected(&self) -> bool {
        let access = &self.policy.access;
        self.fault.is_some()
            || self.has_auth()
            || !access.rules.is_empty()
            || !access.denied.is_empty()
    }

    fn covers(&self, other: &Self) -> bool {
        let (own, access) = (&self.policy.access, &other.policy.access);
        let has_login = self.has_auth()
            && (Arc::ptr_eq(&self.policy, &other.policy) || self.has_login_of(other));

        other.fault.is_none()
            && (has_login || !other.has_auth())
            && (own.rules == access.rules || access.rules.is_empty())
            && (own.denied == access.denied || access.denied.is_empty())
            && (!own.satisfy_any || (access.satisfy_any && own.rules == access.rules))
    }
}

impl Server {
    /// Returns a server without settings.
    pub(crate) fn new(
        name: Arc<str>,
        class: Arc<Class>,
        routes: Vec<Route>,
        default: Option<Box<Route>>,
    ) -> Self {
        let all = || routes.iter().chain(default.as_deref());
        let is_protected = all().any(Route::is_protected);
        let has_rejecting_route = all().any(Route::has_rejecting_snippet);
        Self { name, class, routes, default, settings: None, is_protected, has_rejecting_route }
    }

    /// Whether a snippet of the host, or of one of its routes, may reject a request.
    pub(super) fn has_rejecting_snippet(&self) -> bool {
        let own = self.settings.as_ref().and_then(|settings| settings.snippet.as_deref());
        self.has_rejecting_route
            || self.class.block.may_reject()
            || own.is_some_and(Block::may_reject)
    }

    /// Returns the route for a path, or the one that [wants a slash](Route::wants_slash) after it.
    pub(super) fn find(
        &self,
        path: &str,
        is_loose: IsLoose<'_, Route>,
    ) -> Result<Option<&Route>, Reply> {
        for route in &self.routes {
            if route.wants_slash(path) {
                let is_own = |own: &&Route| own.matcher.is_literal() && own.matcher.text() == path;
                return Ok(Some(self.routes.iter().find(is_own).unwrap_or(route)));
            } else if route.matcher.matches(path)?
                || (is_loose(route) && route.matcher.matches_loosely(path)?)
            {
                return Ok(Some(route));
            }
        }
        Ok(None)
    }

    /// Returns the route whose backend gets TLS connections that are passed through.
    pub(crate) fn root_route(&self) -> Option<&Route> {
        self.routes.iter().find(|route| route.matcher.text() == "/").or(self.default.as_deref())
    }

    pub(crate) fn all_routes(&self) -> impl Iterator<Item = &Route> {
        self.routes.iter().chain(self.default.as_deref())
    }
}
