//! The immutable route table and its lookup.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use objects::cluster::parse::ingress::UNKNOWN_HOST;

use super::certificates::Identity;
use super::listener::{Gateways, Listener, covering_keys, name_of_key};
use super::policy::Policy;
use super::port::Entrance;
use super::route::{Route, Server, SharedMap};

/// The routes and certificates of all hosts.
#[derive(Debug, Clone, Default)]
pub struct Table {
    /// By [`host_key`].
    pub(crate) hosts: SharedMap<Box<str>, Host>,
    pub(crate) gateways: Arc<Gateways>,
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

impl Table {
    /// Returns the Gateway listener for a host. On a port that both APIs share, an exact name comes
    /// before a wildcard, and an Ingress wins a tie.
    pub(crate) fn listener(&self, entrance: &Entrance, host: &str) -> Option<&Listener> {
        match entrance {
            Entrance::Gateway(port) => self.gateways.listener(port, host),
            Entrance::Ingress(number) => {
                let listener = self.gateways.listener(self.gateways.sharing(*number)?, host)?;
                (!self.prefers_ingress(listener, host)).then_some(listener)
            }
        }
    }

    pub(crate) fn prefers_ingress(&self, listener: &Listener, host: &str) -> bool {
        match covering_keys(host).find(|key| listener.hosts.contains_key(*key)) {
            Some("") => self.knows(host) || self.hosts.contains_key(""),
            Some(key) if key == host => {
                self.hosts.get(host).is_some_and(|own| !matches!(own.site, Site::None))
            }
            Some(_) => self.knows(host),
            None => {
                self.sites(host).next().is_some() || self.serves_nginx || self.fallback.is_some()
            }
        }
    }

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

    /// Returns the server with exactly this key.
    pub(super) fn server_named(&self, key: &str) -> Option<&Server> {
        if let Site::Server(server) = &self.hosts.get(key)?.site { Some(server) } else { None }
    }

    /// Whether a request for `host` may meet a protected route.
    pub(super) fn is_protected(&self, host: &str) -> bool {
        self.sites(host).any(|site| matches!(site, Site::Server(server) if server.is_protected))
            || self.hosts.contains_key(UNKNOWN_HOST)
    }

    /// Whether an Ingress names `host`.
    pub(crate) fn knows(&self, host: &str) -> bool {
        self.named(host).next().is_some()
    }

    pub(super) fn has_tls(&self, host: &str) -> bool {
        self.named(host).any(|host| host.has_tls || self.original(host).has_tls)
    }

    /// Whether any Ingress asks for TLS on `host`: also by a wildcard, or for all hosts of a `route`
    /// without one.
    pub(super) fn offers_tls(&self, host: &str, route: &Route) -> bool {
        let catch_all = self.hosts.get("").filter(|_| route.host.is_empty());
        let mut all =
            self.named(host).flat_map(|host| [host, self.original(host)]).chain(catch_all);
        all.any(|host| host.has_tls || host.certificate.is_some())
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

    /// Returns when the certificate of each host and listener expires. The default one has the host `*`.
    pub fn expiries(&self) -> impl Iterator<Item = (String, Timestamp)> {
        let own = self.hosts.iter().filter_map(|(key, host)| {
            let name = match &**key {
                "" => self.default_certificate.is_none().then(|| "*".to_owned())?,
                key => name_of_key(key),
            };
            Some((name, host.certificate.as_ref()?.expires_at))
        });
        let of_listeners =
            self.gateways.all_listeners().filter_map(|Listener { settings, .. }| {
                Some((
                    settings.name.clone(),
                    settings.certificates.iter().map(|identity| identity.expires_at).min()?,
                ))
            });
        // A Gateway and a ListenerSet may have the same name, and a metric needs distinct labels.
        own.chain(BTreeMap::from_iter(of_listeners)).chain(
            self.default_certificate.iter().map(|default| ("*".to_owned(), default.expires_at)),
        )
    }

    /// Returns a warning for each certificate, authority and revocation list that has expired.
    pub fn expired(&self, now: Timestamp) -> Vec<String> {
        let expired = self.expiries().filter(|(_, at)| *at < now);
        let mut warnings: Vec<_> = expired
            .map(|(host, at)| format!("the certificate for {host} expired at {at}"))
            .collect();
        let of_hosts = self.hosts.iter().filter_map(|(name, host)| {
            if let Site::Server(server) = &host.site { Some((&**name, server)) } else { None }
        });
        let of_listeners = self
            .gateways
            .all_listeners()
            .map(|Listener { settings, .. }| (settings.name.as_str(), &settings.server));
        for (name, server) in of_hosts.chain(of_listeners) {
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

    /// Counts the routes that Ingresses have asked for, and the matches on all listeners.
    pub fn route_count(&self) -> usize {
        let hosts = self.gateways.all_listeners().flat_map(|listener| listener.hosts.values());
        self.routes().count() + hosts.map(|rules| rules.entries.len()).sum::<usize>()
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
