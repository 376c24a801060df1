//! The Gateways' part of the route table: their listeners, and the rules attached to those.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Arc;

use foldhash::HashMap;
use objects::cluster::gateway::ListenerProtocol;

use super::certificates::Identity;
use super::conditions::Conditions;
use super::port::{GatewayPort, Port};
use super::reply::Reply;
use super::request::Request;
use super::route::{Matcher, Route, Server, SharedMap};

#[derive(Debug, Default)]
pub(crate) struct Gateways {
    /// The listeners of each port, by the key of their host name. All of them or none use TLS.
    pub(crate) listeners: HashMap<GatewayPort, HashMap<Box<str>, Listener>>,
    /// What each of the proxy's own ports stands for.
    pub(crate) local: HashMap<Port, GatewayPort>,
}

impl Gateways {
    /// Returns the most specific listener for `host`. Requests never fall through to another.
    pub(crate) fn listener(&self, port: &GatewayPort, host: &str) -> Option<&Listener> {
        let listeners = self.listeners.get(port)?;
        covering_keys(host).find_map(|key| listeners.get(key))
    }

    pub(crate) fn protocol(&self, port: &GatewayPort) -> Option<ListenerProtocol> {
        Some(self.listeners.get(port)?.values().next()?.settings.protocol)
    }

    pub(crate) fn all_listeners(&self) -> impl Iterator<Item = &Listener> {
        self.listeners.values().flat_map(HashMap::values)
    }
}

/// Returns the keys of the names that cover `host`, the most specific first. A wildcard covers any
/// number of labels.
pub(crate) fn covering_keys(host: &str) -> impl Iterator<Item = &str> {
    let domains = host
        .bytes()
        .enumerate()
        .skip(1)
        .filter(|(_, byte)| *byte == b'.')
        .map(|(dot, _)| &host[dot..]);
    std::iter::once(host).chain(domains).chain((!host.is_empty()).then_some(""))
}

/// Returns the host name that a key stands for.
pub(crate) fn name_of_key(key: &str) -> String {
    if key.starts_with('.') { format!("*{key}") } else { key.to_owned() }
}

#[derive(Debug, Clone)]
pub(crate) struct Listener {
    pub(crate) settings: Arc<ListenerSettings>,
    /// By host key, each in order of precedence.
    pub(crate) hosts: SharedMap<Box<str>, Box<[Entry]>>,
}

#[derive(Debug)]
pub(crate) struct ListenerSettings {
    /// `namespace/owner/listener`.
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) protocol: ListenerProtocol,
    pub(crate) certificates: Vec<Arc<Identity>>,
    /// The class and the rules for client certificates. It has no routes.
    pub(crate) server: Server,
    /// Why all connections are closed.
    pub(crate) fault: Option<String>,
}

/// One match of a rule.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) selector: Arc<Selector>,
    pub(crate) rule: Arc<Rule>,
}

#[derive(Debug)]
pub(crate) struct Selector {
    pub(crate) path: Matcher,
    pub(crate) conditions: Conditions,
    pub(crate) rank: Rank,
}

/// The precedence of a match within a host. The lowest wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) kind: MatchKind,
    /// The lengths of the path or gRPC service and of the method, then the numbers of header and
    /// query conditions.
    pub(crate) sizes: Reverse<[usize; 4]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MatchKind {
    Grpc,
    Exact,
    Regex,
    Prefix,
}

#[derive(Debug)]
pub(crate) struct Rule {
    /// Its name, or else its index.
    pub(crate) name: Arc<str>,
    /// A route for each backend, with its weight. There is at least one, and no weight is zero.
    pub(crate) shares: Box<[(u32, Route)]>,
}

impl Rule {
    pub(crate) fn total_weight(&self) -> u32 {
        self.shares.iter().map(|(weight, _)| weight).sum()
    }

    pub(crate) fn has_endpoint(&self, address: SocketAddr) -> bool {
        let usable = self.shares.iter().filter(|(_, route)| route.fault.is_none());
        usable
            .flat_map(|(_, route)| route.backend.endpoints())
            .any(|endpoint| endpoint.address == address)
    }

    /// Chooses a backend by weight. `roll` returns a random number.
    pub(crate) fn pick(&self, roll: impl FnOnce() -> u64) -> &Route {
        if let [(_, only)] = &*self.shares {
            return only;
        }
        let (point, mut end) = (roll() % u64::from(self.total_weight()), 0);
        let found = self.shares.iter().find(|(weight, _)| {
            end += u64::from(*weight);
            point < end
        });
        &found.expect("the point is below the total weight").1
    }
}

impl Listener {
    /// Returns the entries for `host` in order of precedence.
    pub(crate) fn entries<'l>(&'l self, host: &str) -> impl Iterator<Item = &'l Entry> {
        covering_keys(host).filter_map(|key| self.hosts.get(key)).flatten()
    }

    /// Finds the match for a request, given the match key of its path.
    pub(super) fn find(&self, request: &Request<'_>, key: &str) -> Result<Option<&Entry>, Reply> {
        for entry in self.entries(&request.host) {
            if entry.selector.path.matches(key)? && entry.selector.conditions.hold(request)? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Returns the rule for a TLS or TCP connection, or for a UDP session.
    pub(crate) fn stream_rule(&self, host: &str) -> Result<&Arc<Rule>, Reply> {
        self.check()?;
        // A listener may change its protocol during a handshake, and a relay would skip all filters.
        let is_http = self.settings.protocol.is_http();
        self.entries(host)
            .next()
            .filter(|_| !is_http)
            .map(|entry| &entry.rule)
            .ok_or_else(|| Reply::not_found("no route matches"))
    }

    /// Fails if the listener is closed.
    pub(crate) fn check(&self) -> Result<(), Reply> {
        self.settings.fault.clone().map_or(Ok(()), |why| Err(Reply::unavailable(why)))
    }
}
