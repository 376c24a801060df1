//! The immutable route table and its lookup.

use std::sync::Arc;

use foldhash::HashMap;
use regex::bytes::Regex;
use tokio_rustls::rustls::sign::CertifiedKey;

use super::backend::Backend;
use super::htpasswd::Users;
use super::policy::{Canary, Policy};
use super::template::Template;

/// Values by host: a name, a wildcard such as `*.example.com`, or the empty string for all hosts.
#[derive(Debug)]
pub(in crate::ingress) struct ByHost<T> {
    /// A wildcard is stored without its asterisk.
    entries: HashMap<Box<str>, T>,
}

impl<T> Default for ByHost<T> {
    fn default() -> Self {
        Self { entries: HashMap::default() }
    }
}

impl<T: Default> ByHost<T> {
    pub(in crate::ingress) fn entry(&mut self, host: &str) -> &mut T {
        self.entries.entry(host.trim_start_matches('*').into()).or_default()
    }
}

impl<T> ByHost<T> {
    /// Returns the values that cover `host`, the most specific first. A wildcard covers one label.
    pub(in crate::ingress) fn covering<'t>(
        &'t self,
        host: &str,
    ) -> impl Iterator<Item = &'t T> + Clone {
        let name = Some(host).filter(|host| !host.is_empty() && !host.starts_with('.'));
        let wildcard = name.and_then(|name| name.find('.').map(|dot| &name[dot..]));
        [name, wildcard, Some("")].into_iter().filter_map(|key| self.entries.get(key?))
    }

    pub(in crate::ingress) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.values()
    }

    pub(in crate::ingress) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.entries.values_mut()
    }
}

#[derive(Debug, Default)]
pub(in crate::ingress) struct Table {
    pub(in crate::ingress) hosts: ByHost<Host>,
    /// The route for requests that match nothing else.
    pub(in crate::ingress) fallback: Option<Arc<Route>>,
    /// The hosts that have a TLS entry, with their certificate if it is usable.
    pub(in crate::ingress) certificates: ByHost<Option<Arc<CertifiedKey>>>,
    pub(in crate::ingress) default_certificate: Option<Arc<CertifiedKey>>,
}

#[derive(Debug, Default)]
pub(in crate::ingress) struct Host {
    /// In order of precedence.
    pub(in crate::ingress) routes: Vec<Arc<Route>>,
    /// The route for this host's requests that match no path.
    pub(in crate::ingress) default: Option<Arc<Route>>,
    /// Where `/` redirects to, and the policy that asks for it.
    pub(in crate::ingress) root: Option<(Template, Arc<Policy>)>,
    /// Whether the routes of less specific hosts are ignored, as in nginx.
    pub(in crate::ingress) is_exclusive: bool,
}

#[derive(Debug)]
pub(in crate::ingress) struct Route {
    /// The host as written.
    pub(in crate::ingress) host: Arc<str>,
    pub(in crate::ingress) matcher: Matcher,
    pub(in crate::ingress) policy: Arc<Policy>,
    pub(in crate::ingress) backend: Arc<Backend>,
    /// An alternative backend, with its conditions and the name of its object.
    pub(in crate::ingress) canary: Option<(Arc<Canary>, Arc<Backend>, Arc<str>)>,
    /// The users for basic authentication.
    pub(in crate::ingress) users: Option<Arc<Users>>,
    /// The external authentication service, if it is a Service of the cluster.
    pub(in crate::ingress) auth_backend: Option<Arc<Backend>>,
    /// Why all requests are rejected.
    pub(in crate::ingress) fault: Option<Arc<str>>,
    /// Whether this route answers an ACME HTTP-01 challenge. It then has no redirects, rewrite or
    /// authentication.
    pub(in crate::ingress) is_acme: bool,
}

/// A condition on the [match key](super::path::match_key) of a path.
#[derive(Debug, Clone)]
pub(in crate::ingress) enum Matcher {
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
    Pattern(Box<str>, Arc<Regex>),
}

impl Matcher {
    pub(in crate::ingress) fn text(&self) -> &str {
        match self {
            Self::Any => "",
            Self::Exact(text)
            | Self::Elements(text)
            | Self::Text(text)
            | Self::TextIgnoringCase(text)
            | Self::Pattern(text, _) => text,
        }
    }

    pub(in crate::ingress) fn kind(&self) -> &'static str {
        match self {
            Self::Any => "default",
            Self::Exact(_) => "exact",
            Self::Elements(_) => "prefix",
            Self::Text(_) => "string prefix",
            Self::TextIgnoringCase(_) | Self::Pattern(..) => "regex",
        }
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        match self {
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
            Self::Pattern(_, regex) => regex.is_match(path.as_bytes()),
        }
    }
}

impl Route {
    /// Whether nginx would redirect `path` to this route's path by appending a slash.
    fn wants_slash(&self, path: &str) -> bool {
        let is_literal =
            matches!(self.matcher, Matcher::Exact(_) | Matcher::Elements(_) | Matcher::Text(_));
        self.policy.is_nginx && is_literal && self.matcher.text().strip_suffix('/') == Some(path)
    }
}

/// The result of a lookup.
#[derive(Debug)]
pub(super) enum Found<'t> {
    Route(&'t Arc<Route>),
    /// The route has the path with a final slash.
    WithSlash(&'t Arc<Route>),
    Root(&'t Template, &'t Arc<Policy>),
}

impl Table {
    pub(super) fn find(&self, host: &str, path: &str) -> Option<Found<'_>> {
        let mut default = None;
        for host in self.hosts.covering(host) {
            if let Some((target, policy)) = host.root.as_ref().filter(|_| path == "/") {
                return Some(Found::Root(target, policy));
            }
            let mut routes = host.routes.iter();
            if let Some(route) =
                routes.find(|route| route.matcher.matches(path) || route.wants_slash(path))
            {
                let own = || {
                    host.routes
                        .iter()
                        .find(|other| other.matcher.text() == path && other.matcher.matches(path))
                };
                return Some(match route.wants_slash(path) {
                    true => own().map_or(Found::WithSlash(route), Found::Route),
                    false => Found::Route(route),
                });
            }
            default = default.or(host.default.as_ref());
            if host.is_exclusive {
                break;
            }
        }
        default.or(self.fallback.as_ref()).map(Found::Route)
    }

    pub(in crate::ingress) fn has_tls(&self, host: &str) -> bool {
        self.certificates.covering(host).next().is_some()
    }

    pub(in crate::ingress) fn certificate(&self, host: &str) -> Option<&Arc<CertifiedKey>> {
        self.certificates.covering(host).flatten().next().or(self.default_certificate.as_ref())
    }

    pub(in crate::ingress) fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.hosts
            .values()
            .flat_map(|host| host.routes.iter().chain(&host.default))
            .chain(&self.fallback)
    }
}
