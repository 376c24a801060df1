//! The decisions for a request to a Gateway: its listener, its rule and its backend.

use std::borrow::Cow;

use http::StatusCode;
use objects::cluster::gateway::ListenerProtocol;

use super::listener::Listener;
use super::matched::Matched;
use super::path::{match_key, split_at_escaped_slashes};
use super::reply::Reply;
use super::request::Request;
use super::route::Route;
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
    let key = match match_key(&request.path) {
        plain @ Cow::Borrowed(_) => plain,
        // Many backends read `%2F` as a slash, which must not get a request past a rule's filters.
        escaped @ Cow::Owned(_) => {
            split_at_escaped_slashes(escaped).ok_or_else(|| Reply::bad_request("invalid path"))?
        }
    };
    let entry =
        listener.find(request, &key)?.ok_or_else(|| Reply::not_found("no route matches"))?;
    let route = entry.rule.pick(|| request.roll());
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
