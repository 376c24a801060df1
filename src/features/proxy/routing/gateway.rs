//! The decisions for a request to a Gateway: its listener, its rule and its backend.

use http::{Method, StatusCode};
use objects::cluster::gateway::ListenerProtocol;

use super::listener::Listener;
use super::matched::Matched;
use super::path::match_key;
use super::reply::Reply;
use super::request::Request;
use super::route::Route;
use super::rule::Entry;
use super::select;
use super::spellings::{self, EscapedSlash, IsLoose};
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

/// Finds the match. No spelling of a path gets a request past a rule's authentication.
fn find<'t>(listener: &'t Listener, request: &Request<'_>) -> Result<Option<&'t Entry>, Reply> {
    let entry_of = |key: &str, is_loose: IsLoose<'_, Entry>| listener.find(request, key, is_loose);
    let as_sent = match_key(&request.path);
    let key = spellings::routed_key(as_sent.clone(), EscapedSlash::Separator, entry_of)?;

    let mut found = entry_of(&key, &|_| false)?;
    if found.is_none() && key != as_sent {
        found = entry_of(&as_sent, &|_| false)?;
    }

    if let Some(own) = found.filter(|_| listener.is_protected(&request.host)) {
        spellings::check(request, &as_sent, own, entry_of)?;
    }
    Ok(found)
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
