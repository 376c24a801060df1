//! The Gateways' part of the route table: their listeners, and the rules attached to those.

use std::sync::Arc;

use foldhash::HashMap;
use objects::cluster::gateway::ListenerProtocol;
use objects::cluster::parse::ingress::UNKNOWN_HOST;

use super::certificates::Identity;
use super::port::{GatewayPort, Port};
use super::reply::Reply;
use super::request::Request;
use super::route::{Server, SharedMap};
use super::rule::{Entry, HostRules, Rule};
use super::spellings::IsLoose;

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

    /// Returns the Gateway's port that shares a port for Ingresses.
    pub(super) fn sharing(&self, number: u16) -> Option<&GatewayPort> {
        self.local.get(&Port::tcp(number))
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
    /// By host key.
    pub(crate) hosts: SharedMap<Box<str>, HostRules>,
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

impl Listener {
    /// Returns the entries for `host` in order of precedence.
    pub(crate) fn entries<'l>(&'l self, host: &str) -> impl Iterator<Item = &'l Entry> {
        covering_keys(host).filter_map(|key| self.hosts.get(key)).flat_map(|rules| &rules.entries)
    }

    /// Whether a request for `host` may meet a protected rule.
    pub(super) fn is_protected(&self, host: &str) -> bool {
        let keys = covering_keys(host).chain([UNKNOWN_HOST]);
        keys.filter_map(|key| self.hosts.get(key)).any(|rules| rules.is_protected)
    }

    /// Finds the match for a request, given the match key of its path.
    pub(super) fn find(
        &self,
        request: &Request<'_>,
        key: &str,
        is_loose: IsLoose<'_, Entry>,
    ) -> Result<Option<&Entry>, Reply> {
        let mut hosts = covering_keys(&request.host).filter_map(|host| self.hosts.get(host));
        let forwarding = &self.settings.server.class.forwarding;
        let found =
            hosts.find_map(|rules| rules.find(request, forwarding, key, is_loose).transpose());
        let found = found.transpose()?;
        let Some((unplaced, own)) = self.hosts.get(UNKNOWN_HOST).zip(found) else {
            return Ok(found);
        };

        // A protected route whose host is unreadable may be meant for any host.
        let closed = unplaced.find(request, forwarding, key, is_loose)?.filter(|closed| {
            closed.selector.rank < own.selector.rank || closed.rule.shares_service(&own.rule)
        });
        Ok(closed.or(found))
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
