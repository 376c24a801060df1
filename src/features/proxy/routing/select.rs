//! The choice of a request's backend and endpoint: canaries, affinity and hashing.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::SystemTime;

use jiff::Timestamp;

use super::backend::{self, Backend, Choice, Protocol};
use super::class::Class;
use super::policy::{Affinity, BackendProtocol, Balance, Canary, HeaderMatch};
use super::reply::Reply;
use super::request::Request;
use super::route::Route;
use super::rule::Rule;
use super::{forward, origin};

/// Where a request goes.
#[derive(Debug)]
pub(crate) struct Selected<'r> {
    /// The object whose backend it is.
    pub(crate) owner: &'r Arc<str>,
    pub(crate) backend: &'r Arc<Backend>,
    pub(crate) protocol: Protocol,
    pub(crate) choice: Choice,
    /// Whether the choice comes from the request's affinity cookie.
    pub(crate) has_session: bool,
}

/// An affinity cookie: a key for the choice of an endpoint, and the backend that issued it.
///
/// The key selects an endpoint of any Service, so routes can share one cookie.
#[derive(Debug, Clone, Copy)]
struct Session {
    key: u64,
    /// Release 0.1.1 wrote only the ID of an endpoint.
    backend: Option<u64>,
}

impl Session {
    /// Returns the session that a request has for `balance`, unless that has expired.
    fn of(balance: &Balance, request: &Request<'_>) -> Option<Self> {
        let Balance::Cookie(affinity) = balance else { return None };
        let text = match affinity.is_header {
            true => request.head.fields.text(&affinity.cookie)?,
            false => request.cookie(&affinity.cookie)?,
        };

        let mut parts = text.split('|');
        let key = parts.next()?;
        let number = |text| u64::from_str_radix(text, 16).ok();
        let session = Self {
            key: number(key).unwrap_or_else(|| backend::hash(key)),
            backend: parts.next().and_then(number),
        };

        let Some(lifetime) = affinity.lifetime else { return Some(session) };
        let began = Timestamp::from_millisecond(parts.next()?.parse().ok()?).ok()?;
        let age = request.arrived_at.duration_since(began).unsigned_abs();
        (age < lifetime).then_some(session)
    }

    fn names_endpoint_of(self, backend: &Backend) -> bool {
        backend.endpoints().iter().any(|endpoint| endpoint.id == self.key)
    }

    fn belongs_to(self, backend: &Backend) -> bool {
        self.backend.map_or_else(|| self.names_endpoint_of(backend), |id| id == backend.id)
    }
}

/// Chooses one of a rule's backends. A session takes precedence over their weights.
pub(super) fn share<'r>(rule: &'r Rule, request: &Request<'_>) -> &'r Route {
    let mut routes = rule.shares.iter().map(|(_, route)| route);
    let first = routes.clone().next();
    let Some(session) = first.and_then(|route| Session::of(&route.policy.balance, request)) else {
        return rule.pick(|| request.roll());
    };

    // The session of another rule's backend makes the same choice each time.
    let own = routes.find(|route| session.belongs_to(&route.backend));
    match own {
        Some(route) if route.backend.is_usable() => route,
        Some(_) => rule.pick(|| request.roll()),
        None => rule.pick(|| session.key),
    }
}

/// Chooses the backend. `random` returns a number below its argument.
pub(crate) fn select<'r>(
    route: &'r Route,
    request: &Request<'_>,
    mut random: impl FnMut(u64) -> u64,
) -> Result<Selected<'r>, Reply> {
    let policy = &route.policy;
    let balance = &route.balanced_by.as_ref().unwrap_or(policy).balance;
    let session = Session::of(balance, request);
    let (mut backend, mut owner) = (&route.backend, &policy.name);
    if let Some(other) = route.canary.as_ref().filter(|other| other.backend.is_usable()) {
        let canary = &other.canary;
        let is_canary = match session {
            Some(session) if session.belongs_to(backend) => false,
            Some(session) if canary.is_sticky && session.belongs_to(&other.backend) => true,
            Some(_) | None => asks_for(canary, &policy.class, request)?
                .unwrap_or_else(|| random(canary.weight_total.into()) < u64::from(canary.weight)),
        };
        if is_canary {
            (backend, owner) = (&other.backend, &other.owner);
        }
    }
    let by_key = |key| Choice::Key { key, among: 1 };
    let (choice, has_session) = match (balance, session) {
        (Balance::RoundRobin, _) => (Choice::RoundRobin, false),
        (Balance::Fastest, _) => (Choice::Fastest, false),
        (Balance::Hash(value, among), _) => {
            (Choice::Key { key: backend::hash(&value.expand(request)), among: *among }, false)
        }
        (Balance::Cookie(affinity), Some(session))
            if !affinity.is_persistent
                || !session.belongs_to(backend)
                || session.names_endpoint_of(backend) =>
        {
            (
                if affinity.moves_on_failure {
                    by_key(session.key)
                } else {
                    Choice::Only(session.key)
                },
                true,
            )
        }
        (Balance::Cookie(affinity), _) if affinity.is_persistent => (Choice::RoundRobin, false),
        (Balance::Cookie(_), _) => (by_key(random(u64::MAX)), false),
    };
    let declared =
        route.resources.service.as_ref().map_or(backend.protocol, |service| service.protocol);
    let protocol = match policy.upstream.protocol {
        // A port that declares HTTP/2 usually has HTTP/1 too, which a WebSocket needs.
        BackendProtocol::OfService
            if declared.is_http2 && forward::upgrade(request.head).is_some() =>
        {
            Protocol { is_http2: false, ..declared }
        }
        // gRPC cannot work over HTTP/1, and an HTTPRoute may carry it beside other requests.
        BackendProtocol::OfService if route.resources.service.is_some() && is_grpc(request) => {
            Protocol { is_http2: true, ..declared }
        }
        BackendProtocol::OfService => declared,
        BackendProtocol::OfClient => Protocol { is_tls: request.peer.is_tls, is_http2: false },
        BackendProtocol::Fixed(protocol) => protocol,
    };
    Ok(Selected { owner, backend, protocol, choice, has_session })
}

/// Whether it is gRPC itself, and not gRPC-Web.
fn is_grpc(request: &Request<'_>) -> bool {
    let suffix = || request.head.fields.get("content-type")?.strip_prefix(b"application/grpc");
    request.head.version == http::Version::HTTP_2
        && suffix().is_some_and(|suffix| !suffix.starts_with(b"-"))
}

/// Returns whether the request asks for the canary, or `None` if it leaves that to chance.
fn asks_for(canary: &Canary, class: &Class, request: &Request<'_>) -> Result<Option<bool>, Reply> {
    let keyword = |value: &[u8]| match value {
        b"always" => Some(true),
        b"never" => Some(false),
        _ => None,
    };
    let value = canary.header.as_ref().and_then(|(name, _)| {
        let sent = request.head.fields.get(name).map(Cow::Borrowed);
        // ingress-nginx reads the client's own forwarding headers.
        if class.is_nginx { sent } else { origin::value(&class.forwarding, request, name, sent) }
    });
    let rule = canary.header.as_ref().map(|(_, rule)| rule);
    let by_header = match rule.zip(value.as_deref()) {
        Some((HeaderMatch::Keywords, value)) => keyword(value),
        Some((HeaderMatch::Value(expected), value)) => {
            (value == expected.as_bytes()).then_some(true)
        }
        Some((HeaderMatch::Pattern(pattern), value)) => pattern.is_match(value)?.then_some(true),
        None => None,
    };
    Ok(by_header.or_else(|| keyword(request.cookie(canary.cookie.as_ref()?)?.as_bytes())))
}

/// Returns the name and value of the response header that keeps a session on the endpoint that has served
/// it, unless the client has a suitable session.
pub(crate) fn session_header<'r>(
    (route, request): (&'r Route, &Request<'_>),
    selected: &Selected<'_>,
    endpoint_id: u64,
) -> Option<(&'r str, String)> {
    let Balance::Cookie(affinity) = &route.policy.balance else { return None };
    let key = match selected.choice {
        Choice::Key { key, .. } => {
            let first =
                selected.backend.endpoints().iter().min_by_key(|endpoint| endpoint.rank(key));
            let has_moved = first.is_some_and(|first| first.id != endpoint_id);
            if selected.has_session && !has_moved {
                return None;
            }
            if has_moved { endpoint_id } else { key }
        }
        Choice::Only(_) => return None,
        Choice::RoundRobin | Choice::Fastest => endpoint_id,
    };

    let mut session = format!("{key:016x}|{:016x}", selected.backend.id);
    if affinity.lifetime.is_some() {
        session += &format!("|{}", request.arrived_at.as_millisecond());
    }
    Some(match affinity.is_header {
        true => (affinity.cookie.as_str(), session),
        false => ("Set-Cookie", cookie(affinity, &session, route, request)),
    })
}

fn cookie(affinity: &Affinity, session: &str, route: &Route, request: &Request<'_>) -> String {
    let own_path = route.matcher.text();
    let own_path =
        if route.matcher.is_literal() && !own_path.contains(';') { own_path } else { "/" };
    let Affinity { cookie: name, path, attributes, .. } = affinity;
    let path = path.as_deref().unwrap_or(own_path);
    let mut cookie = format!("{name}={session}; Path={path}{attributes}");
    if let Some(lifetime) = affinity.expires {
        cookie += &format!(
            "; Expires={}",
            httpdate::fmt_http_date(SystemTime::from(request.arrived_at) + lifetime)
        );
    }
    if affinity.is_always_secure || request.is_https {
        cookie += "; Secure";
    }
    cookie += "; HttpOnly";
    let agent = request.head.fields.text("user-agent").unwrap_or_default();
    match affinity.same_site {
        Some("None") if affinity.spares_old_browsers && rejects_same_site_none(agent) => {}
        Some(same_site) => cookie += &format!("; SameSite={same_site}"),
        None => {}
    }
    cookie
}

/// Whether a browser drops cookies that have `SameSite=None`.
fn rejects_same_site_none(agent: &str) -> bool {
    let has = |part: &str| agent.contains(part);
    ["Chrome/4", "Chrome/5", "Chrome/6", "CPU iPhone OS 12", "iPad; CPU OS 12"].into_iter().any(has)
        || (has("Intel Mac OS X 10_14") && has("Safari") && !has("Chrome"))
}
