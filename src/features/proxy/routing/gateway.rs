//! The decisions for a request to a Gateway: its listener, its rule and its backend.

use std::sync::Arc;

use http::{Method, StatusCode};
use objects::cluster::gateway::ListenerProtocol;

use super::listener::Listener;
use super::matched::Matched;
use super::path::{match_key, normalize, split_at_escaped_slashes};
use super::reply::Reply;
use super::request::Request;
use super::route::Route;
use super::rule::Entry;
use super::select;
use super::table::Table;

/// Decides on a request whose host belongs to `listener`.
pub(super) fn admit<'t>(
    table: &'t Table,
    listener: &'t Listener,
    request: &mut Request<'t>,
    matched: &mut Matched<'t>,
) -> Result<&'t Route, Reply> {
    let settings = &listener.settings;
    matched.server = Some(&settings.server);
    (request.is_https, request.listener_port) = (request.peer.is_tls, Some(settings.port));
    settings.server.class.forwarding.identify(request);
    if is_misdirected(table, listener, request) {
        return Err(Reply::new(
            StatusCode::MISDIRECTED_REQUEST,
            "the host belongs to another listener",
        ));
    }
    listener.check()?;
    if let Some((auth, Ok(trust))) =
        matched.settings().and_then(|settings| settings.client_auth.as_ref())
    {
        auth.check_again(trust, request)?;
    }
    let entry = match find_for_preflight(listener, request)? {
        Some(entry) => entry,
        None => find(listener, request)?.ok_or_else(|| Reply::not_found("no route matches"))?,
    };
    let route = select::share(&entry.rule, request);
    matched.set_route(route, request);
    (matched.rule, request.place.path) = (Some(&*entry.rule), entry.selector.path.text());
    match &route.fault {
        // gRPC clients read this status as UNAVAILABLE, which the specification asks for.
        Some(fault) if entry.selector.conditions.is_grpc => {
            Err(Reply::unavailable(fault.to_string()))
        }
        Some(fault) => Err(Reply::new(StatusCode::INTERNAL_SERVER_ERROR, fault.to_string())),
        None if route.filters().is_some_and(|filters| filters.answers_preflight(request.head)) => {
            Err(Reply::new(StatusCode::NO_CONTENT, "CORS preflight"))
        }
        None => Ok(route),
    }
}

/// Finds the match of the request that a CORS preflight announces, if its rule answers preflights.
fn find_for_preflight<'t>(
    listener: &'t Listener,
    request: &mut Request<'_>,
) -> Result<Option<&'t Entry>, Reply> {
    let head = request.head;
    if head.method != Method::OPTIONS {
        return Ok(None);
    }

    request.announced_method = head.fields.text("access-control-request-method");
    let found = find(listener, request);
    request.announced_method = None;

    let answers =
        |route: &Route| route.filters().is_some_and(|filters| filters.answers_preflight(head));
    Ok(found?.filter(|entry| entry.rule.shares.iter().all(|(_, route)| answers(route))))
}

/// Finds the match. Some backends read `%2F` as a slash and others do not, and neither reading may
/// get a request past a rule's authentication.
fn find<'t>(listener: &'t Listener, request: &Request<'_>) -> Result<Option<&'t Entry>, Reply> {
    let key = match_key(&request.path);
    let as_sent = listener.find(request, &key)?;
    // Servlet containers read `/a;b/c` as `/a/c`.
    if key.contains(';') {
        let bare = Vec::from_iter(key.split('/').filter_map(|segment| segment.split(';').next()))
            .join("/");
        let bare = normalize(&bare).ok_or_else(|| Reply::bad_request("invalid path"))?;
        let is_evaded = |entry: &Entry| {
            entry.rule.is_protected()
                && as_sent.is_some_and(|own| !Arc::ptr_eq(&own.rule, &entry.rule))
        };
        if listener.find(request, &bare)?.is_some_and(is_evaded) {
            return Err(Reply::bad_request("a path parameter would evade a protected rule"));
        }
    }
    if !key.contains("%2F") {
        return Ok(as_sent);
    }
    let key = split_at_escaped_slashes(key).ok_or_else(|| Reply::bad_request("invalid path"))?;
    let split = listener.find(request, &key)?;
    match [as_sent, split].map(|found| found.filter(|entry| entry.rule.is_protected())) {
        [Some(one), Some(other)] if !Arc::ptr_eq(&one.rule, &other.rule) => {
            Err(Reply::bad_request("with %2F, the path matches two protected rules"))
        }
        [Some(_), None] => Ok(as_sent),
        _ => Ok(split.or(as_sent)),
    }
}

/// Whether the connection was made for another listener. Browsers reuse connections across hosts.
fn is_misdirected(table: &Table, listener: &Listener, request: &Request<'_>) -> bool {
    let peer = request.peer;
    if !peer.is_tls {
        return listener.settings.protocol != ListenerProtocol::Http;
    }
    let name = peer.server_name.as_deref().unwrap_or_default();
    let is_same = name == request.host
        || table.listener(&peer.entrance, name).is_some_and(|named| std::ptr::eq(named, listener));
    !is_same || listener.settings.protocol != ListenerProtocol::Https
}
