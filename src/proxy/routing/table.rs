//! The immutable route table and its lookup.

use std::sync::Arc;

use jiff::Timestamp;

use super::access::ClientAuth;
use super::backend::{Backend, Targets};
use super::certificates::Identity;
use super::class::Class;
use super::htpasswd::Users;
use super::path::decode;
use super::pattern::Pattern;
use super::policy::{Canary, Policy};
use super::reply::Reply;
use super::snippet::{Block, Edit};
use super::template::Template;
use super::tls::{BackendTls, Handshake};
use super::trust::Trust;

/// A map whose copies share the entries that have not changed.
pub(crate) type SharedMap<K, V> = rpds::HashTrieMapSync<K, V>;

/// The routes and certificates of all hosts.
#[derive(Debug, Clone, Default)]
pub struct Table {
    /// By [`host_key`].
    pub(crate) hosts: SharedMap<Box<str>, Host>,
    /// The route for requests that match nothing else, if no Ingress has one.
    pub(crate) fallback: Option<Arc<Route>>,
    /// Applies ingress-nginx's ConfigMap to the hosts that no Ingress covers.
    pub(crate) catch_all: Option<Arc<Server>>,
    pub(crate) default_certificate: Option<Arc<Identity>>,
    /// Whether any Ingress is of a class of ingress-nginx.
    pub serves_nginx: bool,
    /// Whether TLS handshakes for unknown hosts are refused.
    pub(crate) rejects_unknown_names: bool,
    /// If all connections start with a PROXY protocol header, the senders that are believed.
    pub(crate) proxy_protocol: Option<Vec<ipnetwork::IpNetwork>>,
}

/// Returns the key of a name, of a wildcard such as `*.example.com`, or of the empty string, which
/// stands for all hosts.
pub(crate) fn host_key(host: &str) -> &str {
    host.trim_start_matches('*')
}

/// Everything that Ingresses say about one host name.
#[derive(Debug, Default)]
pub(crate) struct Host {
    pub(crate) site: Site,
    pub(crate) certificate: Option<Arc<Identity>>,
    /// Whether an Ingress has a TLS entry for it, even one without a usable certificate.
    pub(crate) has_tls: bool,
}

#[derive(Debug, Default)]
pub(crate) enum Site {
    /// The name appears only in TLS entries.
    #[default]
    None,
    Server(Server),
    /// It is served as this host is.
    Alias(Arc<str>),
    /// It redirects to this host, as the policy asks.
    Redirect(Arc<str>, Arc<Policy>),
}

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

    fn matches(&self, path: &str) -> Result<bool, Reply> {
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
}

impl Route {
    /// Returns the backend that stands in for `backend` while that has no endpoints.
    pub(crate) fn standby(&self, backend: &Backend) -> Option<&Arc<Backend>> {
        let standby = self.resources.error_backend.as_ref().filter(|standby| standby.is_usable());
        standby
            .filter(|_| self.resources.has_standby && matches!(backend.targets, Targets::None(_)))
    }

    /// Whether nginx would redirect `path` to this route's path by appending a slash.
    pub(super) fn wants_slash(&self, path: &str) -> bool {
        self.policy.class.is_nginx
            && self.matcher.is_literal()
            && self.matcher.text().strip_suffix('/') == Some(path)
    }
}

impl Server {
    /// Returns the route for a path, or the one that [wants a slash](Route::wants_slash) after it.
    pub(super) fn find(&self, path: &str) -> Result<Option<&Route>, Reply> {
        for route in &self.routes {
            if route.wants_slash(path) {
                let is_own = |own: &&Route| own.matcher.is_literal() && own.matcher.text() == path;
                return Ok(Some(self.routes.iter().find(is_own).unwrap_or(route)));
            } else if route.matcher.matches(path)? {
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

impl Table {
    /// Returns the entries of the name and of the wildcards that cover `host`. The wildcard of a rule
    /// covers one label, and that of an alias any number.
    fn named<'t>(&'t self, host: &str) -> impl Iterator<Item = &'t Host> {
        let name = Some(host).filter(|host| !host.is_empty() && !host.starts_with('.'));
        let domains =
            name.into_iter().flat_map(|name| name.match_indices('.').map(|(dot, _)| &name[dot..]));
        name.into_iter().chain(domains).enumerate().filter_map(|(labels, key)| {
            self.hosts.get(key).filter(|host| labels <= 1 || matches!(host.site, Site::Alias(_)))
        })
    }

    /// Returns the entry that an alias or a redirect refers to, or else `host` itself.
    fn original<'t>(&'t self, host: &'t Host) -> &'t Host {
        match &host.site {
            Site::Alias(name) | Site::Redirect(name, _) => {
                self.hosts.get(host_key(name)).unwrap_or(host)
            }
            Site::None | Site::Server(_) => host,
        }
    }

    /// Returns the sites that cover `host`, the most specific first. None of them is an alias.
    pub(super) fn sites<'t>(&'t self, host: &str) -> impl Iterator<Item = &'t Site> {
        let catch_all = std::iter::once("").filter_map(|key| self.hosts.get(key));
        self.named(host).chain(catch_all).filter_map(|host| match &host.site {
            Site::None => None,
            Site::Alias(_) => Some(&self.original(host).site),
            site @ (Site::Server(_) | Site::Redirect(..)) => Some(site),
        })
    }

    /// Returns the most specific server for `host`.
    pub(crate) fn server(&self, host: &str) -> Option<&Server> {
        match self.sites(host).next() {
            Some(Site::Server(server)) => Some(server),
            Some(_) => None,
            None => self.catch_all.as_deref(),
        }
    }

    /// Whether an Ingress names `host`.
    pub(crate) fn knows(&self, host: &str) -> bool {
        self.named(host).next().is_some()
    }

    pub(super) fn has_tls(&self, host: &str) -> bool {
        self.named(host).any(|host| host.has_tls || self.original(host).has_tls)
    }

    pub(crate) fn certificate(&self, host: &str) -> Option<&Arc<Identity>> {
        let named = self.named(host).flat_map(|host| [host, self.original(host)]);
        let all = named
            .filter_map(|host| host.certificate.as_ref())
            .chain(&self.default_certificate)
            .chain(self.hosts.get("").and_then(|host| host.certificate.as_ref()));
        let mut first = None;
        for certificate in all {
            if certificate.names.cover(host) {
                return Some(certificate);
            }
            first = first.or(Some(certificate));
        }
        first
    }

    /// Returns when the certificate of each host expires. The default certificate has the host `*`.
    pub fn expiries(&self) -> impl Iterator<Item = (String, Timestamp)> {
        let own = self.hosts.iter().filter_map(|(key, host)| {
            let name = match &**key {
                "" => self.default_certificate.is_none().then(|| "*".to_owned())?,
                domain if domain.starts_with('.') => format!("*{domain}"),
                name => name.to_owned(),
            };
            Some((name, host.certificate.as_ref()?.expires_at))
        });
        own.chain(
            self.default_certificate.iter().map(|default| ("*".to_owned(), default.expires_at)),
        )
    }

    /// Returns a warning for each certificate, authority and revocation list that has expired.
    pub fn expired(&self, now: Timestamp) -> Vec<String> {
        let expired = self.expiries().filter(|(_, at)| *at < now);
        let mut warnings: Vec<_> = expired
            .map(|(host, at)| format!("the certificate for {host} expired at {at}"))
            .collect();
        for (name, host) in &self.hosts {
            let Site::Server(server) = &host.site else { continue };
            let auth = server.settings.as_ref().and_then(|settings| settings.client_auth.as_ref());
            if let Some((at_s, what)) = auth.and_then(|(_, trust)| trust.as_ref().ok()?.expiry())
                && i64::try_from(at_s).is_ok_and(|at_s| at_s < now.as_second())
            {
                warnings.push(format!("{what} for the clients of {name} has expired"));
            }
        }
        warnings.sort();
        warnings
    }

    /// Returns why the host of a route rejects all requests.
    pub(crate) fn fault_of(&self, route: &Route) -> Option<&str> {
        let Site::Server(server) = &self.hosts.get(host_key(&route.host))?.site else {
            return None;
        };
        let own = server.settings.as_ref().and_then(|settings| {
            let of_trust = || settings.client_auth.as_ref()?.1.as_ref().err().map(String::as_str);
            settings.fault.as_deref().or_else(of_trust)
        });
        server.class.block.fault.as_deref().or(own).filter(|_| !route.is_acme)
    }

    /// Returns the names that have routes or a certificate, in no particular order.
    pub fn host_names(&self) -> impl Iterator<Item = &str> {
        self.hosts.keys().map(|name| &**name)
    }

    /// Counts the routes that Ingresses have asked for.
    pub fn route_count(&self) -> usize {
        self.routes().count()
    }

    /// Returns the routes that Ingresses have asked for.
    pub(crate) fn routes(&self) -> impl Iterator<Item = &Route> {
        let servers = self.hosts.values().filter_map(|host| {
            if let Site::Server(server) = &host.site { Some(server) } else { None }
        });
        let all = servers.flat_map(Server::all_routes).chain(self.fallback.as_deref());
        all.filter(|route| !route.is_implied || route.policy.redirects.fixed.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_certificates_get_a_warning() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        let chain = params.self_signed(&key).unwrap().pem();
        let identity = Identity::parse(chain.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
        let mut table = Table::default();
        let host = Host { certificate: Some(Arc::new(identity)), ..Host::default() };
        table.hosts.insert_mut(host_key("*.a.test").into(), host);
        let warnings = |now: &str| table.expired(now.parse().unwrap());
        assert_eq!(warnings("2030-01-01T00:00:00Z"), [""; 0]);
        assert_eq!(
            warnings("2030-01-01T00:00:01Z"),
            ["the certificate for *.a.test expired at 2030-01-01T00:00:00Z"]
        );
    }
}
