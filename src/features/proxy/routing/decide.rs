//! The decisions for a request, in the order in which nginx makes them.
//!
//! 1. The host's checks: blocked clients, client certificates and its snippet.
//! 2. The route, the body limit, and the route's snippet, redirects and rewrite. A snippet's
//!    `rewrite` may repeat this step.
//! 3. Source ranges.
//! 4. If a snippet may reject requests, the same again for each [reading](spellings) of the path.
//!
//! The caller then applies rate limits and authentication. For a Gateway, see [`gateway`].

use std::borrow::Cow;
use std::net::IpAddr;

use http::{Method, StatusCode};
use objects::cluster::parse::ingress::UNKNOWN_HOST;

use super::access::{self, is_in, source_denied};
use super::matched::Matched;
use super::path::{match_key, normalize};
use super::policy::{Access, Policy};
use super::port::Entrance;
use super::reply::Reply;
use super::request::{Request, with_query};
use super::route::{Matcher, Route, Server};
use super::snippet::{self, Block, Flow, Rival};
use super::spellings::{self, EscapedSlash, IsLoose};
use super::table::{Site, Table};
use super::template::Template;
use super::{gateway, https};
use crate::message::head;

/// Maximum number of steps for one request: the host's checks, a route and ten rewrites.
const ROUNDS_MAX: usize = 12;

/// The path that ingress-nginx answers for load balancers.
const HEALTH_PATH: &str = "/healthz";

/// A request that may go on to authentication.
#[derive(Debug)]
pub(crate) struct Admitted<'t> {
    pub(crate) route: &'t Route,
    pub(crate) needs_auth: bool,
}

/// Decides on a request.
pub(crate) fn admit<'t>(
    table: &'t Table,
    request: &mut Request<'t>,
    matched: &mut Matched<'t>,
) -> Result<Admitted<'t>, Reply> {
    if let Some(listener) = table.listener(&request.peer.entrance, &request.host) {
        return gateway::admit(table, listener, request, matched)
            .map(|route| Admitted { route, needs_auth: false });
    } else if let Entrance::Gateway(_) = request.peer.entrance {
        return Err(Reply::not_found("no listener has this host name"));
    }

    let admitted = admit_to_ingress(table, request, matched)?;
    let is_guarded =
        |site: &Site| matches!(site, Site::Server(server) if server.has_rejecting_snippet());
    let has_guard = admitted.route.has_rejecting_snippet()
        || matched.server.is_some_and(Server::has_rejecting_snippet)
        || table.sites(&request.host).any(is_guarded);
    if has_guard && !admitted.route.is_acme {
        let received = request.as_received()?;
        let key = match_key(&received.path);
        spellings::check_readings(&received, &key, |path| is_rejected(table, &received, path))?;
    }
    Ok(admitted)
}

/// Whether a snippet would keep the client out if it had asked for `path`.
fn is_rejected<'t>(table: &'t Table, request: &Request<'t>, path: &str) -> Result<bool, Reply> {
    let mut reading = request.read_as(path)?;
    let mut matched = Matched::default();
    let Err(reply) = admit_to_ingress(table, &mut reading, &mut matched) else { return Ok(false) };

    let of_route = matched.route.and_then(|route| route.policy.snippet.as_deref());
    let checks_identity = match matched.location {
        Some(location) => location.checks_identity(),
        None => matched.server_blocks().chain(of_route).any(Block::checks_identity),
    };
    let is_from_snippet = reply.is_from_snippet || matched.location.is_some();

    Ok(match reply.status {
        // These are an inherited `deny`, and a pattern without a result.
        StatusCode::FORBIDDEN | StatusCode::INTERNAL_SERVER_ERROR => true,
        status if status.is_redirection() => is_from_snippet && checks_identity,
        status => is_from_snippet && snippet::is_error(status),
    })
}

fn admit_to_ingress<'t>(
    table: &'t Table,
    request: &mut Request<'t>,
    matched: &mut Matched<'t>,
) -> Result<Admitted<'t>, Reply> {
    let site = table.sites(&request.host).next();
    matched.server = match site {
        Some(Site::Server(server)) => Some(server),
        Some(Site::Redirect(host, policy)) => {
            matched.policy = Some(policy);
            return Err(redirect_to_host(host, policy, request));
        }
        Some(Site::None | Site::Alias(_)) | None => table.catch_all.as_deref(),
    };
    if let Some(Server { name, class, .. }) = matched.server {
        class.forwarding.identify(request);
        request.server_name = name;
        request.reads_underscores =
            class.name_characters.is_none_or(|allowed| allowed.contains(&b'_'));
    }
    let (mut key, mut found) = look_up(table, request, matched)?;
    if table.serves_nginx && is_health_check(table, request, found) {
        matched.is_health_check = true;
        return Err(Reply::new(StatusCode::OK, "health check"));
    }
    matched.policy = found.map(|route| &route.policy);
    let mut checked = None;
    for _ in 0..ROUNDS_MAX {
        // A certificate authority has no client certificate, and must reach a host that is closed.
        let is_acme = found.is_some_and(|route| route.is_acme);
        let server = matched.server.map(std::ptr::from_ref);
        if !is_acme && server != checked {
            checked = server;
            check_server(table, request, matched, found)?;
            if !request.is_rewritten {
                continue;
            }
        } else if let Some(route) = enter(request, matched, (&key, found))? {
            https::redirect(table, route, request)?;
            snippet::edit_input(matched.edits(), request);
            let admitted = check_source(route, request, matched)?;
            if admitted.needs_auth {
                https::redirect_login(table, route, request)?;
            }
            return Ok(admitted);
        }
        (key, found) = look_up(table, request, matched)?;
    }
    Err(Reply::new(StatusCode::INTERNAL_SERVER_ERROR, "the rewrites of a snippet form a cycle"))
}

fn redirect_to_host(host: &str, policy: &Policy, request: &mut Request<'_>) -> Reply {
    policy.class.forwarding.identify(request);
    let port = match (&*request.port(), request.is_https) {
        ("80", false) | ("443", true) => String::new(),
        (port, _) => format!(":{port}"),
    };
    let target = request.redirected_target(!policy.class.is_nginx);
    let location = format!("{}://{host}{port}{target}", request.scheme());
    Reply::redirect(policy.class.redirect_status, location, "from-to-www-redirect")
}

/// Returns the form of the path that routes are compared with, and its route.
fn look_up<'r, 't>(
    table: &'t Table,
    request: &Request<'r>,
    matched: &mut Matched<'t>,
) -> Result<(Cow<'r, str>, Option<&'t Route>), Reply> {
    let as_sent = key_of(request)?;
    let Some(first) = matched.server else { return Ok((as_sent, table.fallback.as_deref())) };
    let host = &*request.host;
    let route_of = |key: &str, is_loose: IsLoose<'_, Route>| {
        find(table, (host, first), key, is_loose).map(|found| found.route)
    };

    let usual = if first.class.is_nginx { EscapedSlash::Separator } else { EscapedSlash::Text };
    let key = spellings::routed_key(as_sent.clone(), usual, route_of)?;
    let is_loose = |route: &Route| request.is_reading && route.has_rejecting_snippet();
    let Found { server, route } = find(table, (host, first), &key, &is_loose)?;
    matched.server = Some(server);

    if let Some(own) = route.filter(|_| !request.is_reading && table.is_protected(host)) {
        spellings::check(request, &as_sent, own, route_of)?;
    }
    Ok((key, route))
}

/// Returns the [match key](match_key) of the request's current path.
fn key_of<'r>(request: &Request<'r>) -> Result<Cow<'r, str>, Reply> {
    if !request.is_rewritten && !request.path.contains('%') {
        return Ok(request.path.clone());
    }
    let key = normalize(&request.path).map(|path| Cow::Owned(match_key(&path).into_owned()));
    key.ok_or_else(|| Reply::bad_request("invalid path"))
}

/// A route, and the server whose settings apply to it.
struct Found<'t> {
    server: &'t Server,
    route: Option<&'t Route>,
}

/// Finds the route, given the host's most specific server. A protected Ingress whose host is
/// unreadable may be meant for any host, so it takes its paths from shorter ones, and from its Service.
fn find<'t>(
    table: &'t Table,
    start: (&str, &'t Server),
    key: &str,
    is_loose: IsLoose<'_, Route>,
) -> Result<Found<'t>, Reply> {
    let found = find_by_host(table, start, key, is_loose)?;
    let Some((unplaced, own)) = table.server_named(UNKNOWN_HOST).zip(found.route) else {
        return Ok(found);
    };

    let closed = unplaced.find(key, is_loose)?.filter(|closed| {
        closed.matcher.text().len() > own.matcher.text().len()
            || closed.backend.name == own.backend.name
    });
    Ok(Found { route: closed.or(found.route), ..found })
}

/// A route of a less specific host brings that host's settings, unless the most specific host has
/// its own.
fn find_by_host<'t>(
    table: &'t Table,
    (host, first): (&str, &'t Server),
    key: &str,
    is_loose: IsLoose<'_, Route>,
) -> Result<Found<'t>, Reply> {
    let mut found = Found { server: first, route: first.find(key, is_loose)? };
    if found.route.is_some() {
        return Ok(found);
    }
    let (mut default, mut last) = (first.default.as_deref(), first);
    for site in table.sites(host).skip(1) {
        let Site::Server(server) = site else { continue };
        // Only the settings of one host can apply.
        if last.class.is_nginx || (first.settings.is_some() && server.settings.is_some()) {
            break;
        }
        let route = server.find(key, is_loose)?;
        if route.is_some() || (default.is_none() && server.default.is_some()) {
            found.server = if first.settings.is_some() { first } else { server };
        }
        if route.is_some() {
            return Ok(Found { route, ..found });
        }
        (default, last) = (default.or(server.default.as_deref()), server);
    }
    Ok(Found { route: default.or(table.fallback.as_deref()), ..found })
}

fn is_health_check(table: &Table, request: &Request<'_>, found: Option<&Route>) -> bool {
    let yields = |route: &Route| {
        route.policy.class.is_nginx && route.matcher.text().len() < HEALTH_PATH.len()
    };
    request.path.starts_with(HEALTH_PATH) && found.is_none_or(yields) && !table.knows(&request.host)
}

/// Applies what covers all paths of the host.
fn check_server<'t>(
    table: &Table,
    request: &mut Request<'t>,
    matched: &mut Matched<'t>,
    found: Option<&'t Route>,
) -> Result<(), Reply> {
    let Some(server) = matched.server else { return Ok(()) };
    let settings = matched.settings();
    let mut faults = matched.server_blocks().filter_map(|block| block.fault.as_ref());
    if let Some(fault) = faults.next().or_else(|| settings?.fault.as_ref()) {
        return Err(Reply::unavailable(fault.to_string()));
    }
    server.class.blocked.check(request)?;
    if let Some((auth, trust)) = settings.and_then(|settings| settings.client_auth.as_ref()) {
        let trust = trust.as_ref().map_err(|why| Reply::forbidden(why.clone()))?;
        // A plain connection has no certificate. nginx would serve it; here it can only move on.
        found.map_or(Ok(()), |route| https::redirect(table, route, request))?;
        auth.check(trust, request)?;
    }
    for block in matched.server_blocks().rev() {
        if let Flow::Stop { .. } = snippet::run(&block.steps, request, &mut None)? {
            return Ok(());
        }
    }
    match settings.and_then(|settings| settings.root.as_ref()) {
        Some((target, policy)) if request.path == "/" => {
            matched.policy = Some(policy);
            let location = request.url(&target.expand(request));
            Err(Reply::redirect(StatusCode::FOUND, location, "app-root"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Applies the route or `location` block for a path. Returns `None` if a rewrite asks for another
/// round.
fn enter<'t>(
    request: &mut Request<'t>,
    matched: &mut Matched<'t>,
    (key, found): (&str, Option<&'t Route>),
) -> Result<Option<&'t Route>, Reply> {
    (matched.route, matched.location, matched.conditional) = (None, None, None);
    let rival = match found {
        Some(route) if route.is_acme => Rival::Exact,
        Some(Route { matcher: Matcher::Exact(_), .. }) => Rival::Exact,
        Some(route) if route.matcher.is_literal() => Rival::Prefix(route.matcher.text().len()),
        Some(_) | None => Rival::Prefix(0),
    };
    let locations = matched.server_blocks().rev().flat_map(|block| &block.locations);
    if let Some(block) = snippet::find_location(locations, (key, rival), request)? {
        return enter_location(block, key, request, matched).map(|()| None);
    }
    let route = found.ok_or_else(|| Reply::new(StatusCode::NOT_FOUND, "no route matches"))?;
    let policy = &route.policy;
    matched.set_route(route, request);
    if let Some(fault) = &route.fault {
        return Err(Reply::unavailable(fault.to_string()));
    } else if is_hidden(request, matched) {
        return Err(internal_only());
    } else if route.wants_slash(key) {
        let location = with_query(&format!("{}/", request.path), request.query.as_deref());
        let reason = "the route's path ends with a slash";
        return Err(Reply::redirect(StatusCode::MOVED_PERMANENTLY, location, reason));
    } else if policy.class.is_nginx && request.head.method == Method::TRACE {
        return Err(Reply::new(StatusCode::METHOD_NOT_ALLOWED, "TRACE is not allowed"));
    }
    let len = request.head.fields.get("content-length").and_then(head::length);
    if len.is_some_and(|len| len > policy.body_max) {
        return Err(Reply::too_large());
    } else if route.is_acme {
        return Ok(Some(route));
    }
    if let Matcher::Pattern(_, pattern) = &route.matcher {
        snippet::matches_path(pattern, request)?;
    }
    let nested = policy.snippet.iter().flat_map(|snippet| &snippet.locations);
    if let Some(block) = snippet::find_location(nested, (key, Rival::Prefix(0)), request)? {
        return enter_location(block, key, request, matched).map(|()| None);
    }
    if request.head.method == Method::OPTIONS
        && policy.cors.as_ref().is_some_and(|cors| cors.allowed(&request.head.fields).is_some())
    {
        return Err(Reply::new(StatusCode::NO_CONTENT, "CORS preflight"));
    }
    let steps = policy.snippet.as_ref().map_or(&[][..], |snippet| &snippet.steps);
    let reroutes = match snippet::run(steps, request, &mut matched.conditional)? {
        Flow::Stop { reroutes } => reroutes,
        Flow::Continue { reroutes } => !redirect_or_rewrite(route, request)? && reroutes,
    };
    Ok((!reroutes).then_some(route))
}

/// Whether a client asks directly for a path that is marked `internal`.
fn is_hidden(request: &Request<'_>, matched: &Matched<'_>) -> bool {
    !request.is_redirected && matched.edits().any(|edits| edits.is_internal)
}

fn internal_only() -> Reply {
    Reply::new(StatusCode::NOT_FOUND, "the path is internal").by_snippet()
}

/// Applies a `location` block, which has no backend. Returns only if it rewrites the path.
fn enter_location<'t>(
    block: &'t Block,
    key: &str,
    request: &mut Request<'t>,
    matched: &mut Matched<'t>,
) -> Result<(), Reply> {
    matched.location = Some(block);
    if let Some(fault) = &block.fault {
        return Err(Reply::unavailable(fault.to_string()));
    } else if is_hidden(request, matched) {
        return Err(internal_only());
    }
    let nested = snippet::find_location(block.locations.iter(), (key, Rival::Prefix(0)), request)?;
    if let Some(nested) = nested {
        return enter_location(nested, key, request, matched);
    }
    match snippet::run(&block.steps, request, &mut matched.conditional)? {
        Flow::Continue { reroutes: true } | Flow::Stop { reroutes: true } => Ok(()),
        Flow::Continue { .. } | Flow::Stop { .. } => {
            Err(match request.client.and_then(|client| access::verdict(matched.rules(), client)) {
                Some(false) => source_denied(),
                Some(true) | None => {
                    Reply::new(StatusCode::NOT_FOUND, "a location in a snippet has no backend")
                }
            })
        }
    }
}

/// Applies the redirect and rewrite annotations. Returns whether the path was rewritten.
fn redirect_or_rewrite(route: &Route, request: &mut Request<'_>) -> Result<bool, Reply> {
    if let Some((status, target)) = &route.policy.redirects.fixed {
        return Err(Reply::redirect(*status, target.expand(request), "redirect annotation"));
    }
    let Some(rewrite) = route.policy.rewrite.as_ref().filter(|_| route.rewrites) else {
        return Ok(false);
    };
    let uri;
    let rest = if let Matcher::Pattern(_, pattern) = &route.matcher {
        // A snippet may have changed the path or the groups.
        if !snippet::matches_path(pattern, request)? {
            return Ok(false);
        }
        uri = super::path::uri(&request.path);
        let matched = request.groups.numbered[0].as_str();
        request.path.strip_prefix(matched).or_else(|| uri.strip_prefix(matched))
    } else {
        request.path.get(route.matcher.text().len()..)
    };
    let (mut target, rest) = (rewrite.target.expand_target(request), rest.unwrap_or_default());
    if rewrite.is_prefix && !rest.is_empty() {
        target = format!("{}/{}", target.trim_end_matches('/'), rest.trim_start_matches('/'));
    }
    if Template::starts_with_scheme(&rewrite.text) {
        return Err(snippet::redirect(StatusCode::FOUND, &target, request));
    }
    snippet::rewrite(&target, request).map(|()| true)
}

fn check_source<'t>(
    route: &'t Route,
    request: &Request<'_>,
    matched: &Matched<'_>,
) -> Result<Admitted<'t>, Reply> {
    let access = &route.policy.access;
    let has_auth = route.has_auth();
    let Some(client) = request.client else { return Ok(Admitted { route, needs_auth: has_auth }) };
    let verdict = access::verdict(matched.rules(), client);
    if is_in(&access.denied, client)
        || (verdict == Some(false) && !(access.satisfy_any && has_auth))
    {
        return Err(source_denied());
    }
    Ok(Admitted { route, needs_auth: has_auth && !(access.satisfy_any && verdict == Some(true)) })
}

/// Applies basic authentication. Returns whether the external service must be asked too.
pub(crate) fn needs_service(access: &Access, has_password: bool) -> Result<bool, Reply> {
    let has_service = access.external.is_some();
    match &access.challenge {
        Some(_) if has_password && access.satisfy_any => Ok(false),
        Some(challenge) if !(has_password || (access.satisfy_any && has_service)) => {
            let reply = Reply::new(StatusCode::UNAUTHORIZED, "basic authentication is required");
            Err(reply.with("WWW-Authenticate", challenge.as_bytes()))
        }
        Some(_) | None => Ok(has_service),
    }
}

/// Decides on a TLS connection for a host. Returns the route if the connection is passed through,
/// and `None` if the proxy must decrypt it.
pub(crate) fn pass_through(
    server: &Server,
    client: Option<IpAddr>,
) -> Option<(&Route, Result<(), Reply>)> {
    server.settings.as_ref().filter(|settings| settings.is_passthrough)?;
    let admits = |route: &Route| {
        let Some(client) = client else { return true };
        let matched = Matched { server: Some(server), route: Some(route), ..Matched::default() };
        !is_in(&server.class.blocked.ranges, client)
            && !is_in(&route.policy.access.denied, client)
            && access::verdict(matched.rules(), client) != Some(false)
    };
    let root = server.root_route()?;
    if !admits(root) {
        return Some((root, Err(source_denied())));
    }
    // Only decryption can keep this client from the paths that are closed to it.
    server.all_routes().all(admits).then_some((root, Ok(())))
}
