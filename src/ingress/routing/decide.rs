//! The decisions for a request, in the order in which nginx makes them.
//!
//! [`admit`] finds the route and applies redirects, source ranges and the body limit. The caller
//! then applies rate limits and authentication. [`select`] chooses the backend and its path.

use std::borrow::Cow;
use std::sync::Arc;

use http::{Method, StatusCode, header};

use super::backend::{Backend, Endpoint, Targets};
use super::path::match_key;
use super::policy::{Canary, HeaderMatch, HttpsRedirect, Policy, Rewrite};
use super::request::{Reply, Request, with_query};
use super::table::{Found, Matcher, Route, Table};

/// A request that may go on to authentication.
#[derive(Debug)]
pub(in crate::ingress) struct Admitted {
    pub(in crate::ingress) route: Arc<Route>,
    pub(in crate::ingress) needs_auth: bool,
}

/// Returns the policy that applies to the request, if any, and the decision.
pub(in crate::ingress) fn admit(
    table: &Table,
    request: &Request<'_>,
) -> (Option<Arc<Policy>>, Result<Admitted, Reply>) {
    let own_url = |target: &str| format!("{}://{}{target}", request.scheme(), request.authority);
    let (policy, decision) = match table.find(&request.host, &match_key(&request.path)) {
        None => return (None, Err(Reply::new(StatusCode::NOT_FOUND, "no route matches"))),
        Some(Found::Root(target, policy)) => {
            let location = own_url(&target.expand(request, None));
            (policy, Err(Reply::redirect(StatusCode::FOUND, location, "app-root")))
        }
        Some(Found::WithSlash(route)) => {
            let location = own_url(&with_query(&format!("{}/", request.path), request.query));
            let reason = "the route's path ends with a slash";
            (&route.policy, Err(Reply::redirect(StatusCode::MOVED_PERMANENTLY, location, reason)))
        }
        Some(Found::Route(route)) => (&route.policy, check(table, route, request)),
    };
    (Some(Arc::clone(policy)), decision)
}

fn check(table: &Table, route: &Arc<Route>, request: &Request<'_>) -> Result<Admitted, Reply> {
    let policy = &route.policy;
    if let Some(fault) = &route.fault {
        return Err(Reply::unavailable(fault.to_string()));
    }
    if !route.is_acme {
        redirect(table, route, request)?;
    }
    let has_auth = !route.is_acme && (policy.challenge.is_some() || policy.external_auth.is_some());
    let mut needs_auth = has_auth;
    if let Some(client) = request.client {
        let is_allowed =
            policy.allowed.as_ref().map(|ranges| ranges.iter().any(|range| range.contains(client)));
        let may_authenticate = policy.satisfy_any && has_auth;
        if policy.denied.iter().any(|range| range.contains(client))
            || (is_allowed == Some(false) && !may_authenticate)
        {
            return Err(Reply::new(StatusCode::FORBIDDEN, "the source address is not allowed"));
        }
        needs_auth &= !(policy.satisfy_any && is_allowed == Some(true));
    }
    if policy.cors.is_some() && request.method == Method::OPTIONS {
        return Err(Reply::new(StatusCode::NO_CONTENT, "CORS preflight"));
    }
    let len = request
        .headers
        .get(header::CONTENT_LENGTH)
        .and_then(|len| len.to_str().ok()?.parse::<u64>().ok());
    if len.is_some_and(|len| len > policy.body_max) {
        return Err(too_large());
    }
    Ok(Admitted { route: Arc::clone(route), needs_auth })
}

fn redirect(table: &Table, route: &Route, request: &Request<'_>) -> Result<(), Reply> {
    if let Some((status, target)) = &route.policy.redirect {
        let key = subject(route, &request.path);
        let location = target.expand(request, captures(route, &key).as_ref());
        return Err(Reply::redirect(*status, location, "redirect annotation"));
    }
    let wants_https = !request.is_https
        && match route.policy.https {
            HttpsRedirect::Never => false,
            HttpsRedirect::WithTls => table.has_tls(&request.host),
            HttpsRedirect::Always => true,
        };
    if wants_https {
        let location = format!("https://{}{}", request.host, request.target());
        return Err(Reply::redirect(StatusCode::PERMANENT_REDIRECT, location, "HTTPS is required"));
    }
    Ok(())
}

pub(in crate::ingress) fn too_large() -> Reply {
    Reply::new(StatusCode::PAYLOAD_TOO_LARGE, "the body exceeds proxy-body-size")
}

/// Applies basic authentication. Returns whether the external service must be asked too.
pub(in crate::ingress) fn needs_service(
    policy: &Policy,
    has_password: bool,
) -> Result<bool, Reply> {
    let has_service = policy.external_auth.is_some();
    match &policy.challenge {
        Some(_) if has_password && policy.satisfy_any => Ok(false),
        Some(challenge) if !(has_password || (policy.satisfy_any && has_service)) => {
            let reply = Reply::new(StatusCode::UNAUTHORIZED, "basic authentication is required");
            Err(reply.with(header::WWW_AUTHENTICATE, challenge.clone()))
        }
        Some(_) | None => Ok(has_service),
    }
}

/// Where a request goes.
#[derive(Debug)]
pub(in crate::ingress) struct Selected<'r> {
    /// The object whose backend it is.
    pub(in crate::ingress) owner: &'r Arc<str>,
    pub(in crate::ingress) backend: &'r Arc<Backend>,
    /// The endpoint that the request's affinity cookie names.
    pub(in crate::ingress) sticky: Option<&'r Arc<Endpoint>>,
    /// The path and query, if they are rewritten.
    pub(in crate::ingress) target: Option<String>,
    pub(in crate::ingress) forwarded_prefix: Option<String>,
}

/// Chooses the backend. `roll` returns a random number below its argument.
pub(in crate::ingress) fn select<'r>(
    route: &'r Route,
    request: &Request<'_>,
    roll: impl FnOnce(u32) -> u32,
) -> Result<Selected<'r>, Reply> {
    let policy = &route.policy;
    let cookie = policy.affinity.as_ref().and_then(|affinity| request.cookie(&affinity.cookie));
    let id = cookie.and_then(|cookie| u64::from_str_radix(cookie, 16).ok());
    let sticky =
        |backend: &'r Backend| id.and_then(|id| backend.endpoints().iter().find(|it| it.id == id));
    let canary = route.canary.as_ref().filter(|(canary, backend, _)| {
        let by_cookie =
            || sticky(backend).map(|_| true).or_else(|| sticky(&route.backend).map(|_| false));
        !matches!(backend.targets, Targets::None(_))
            && asks_for(canary, request)
                .or_else(by_cookie)
                .unwrap_or_else(|| roll(canary.weight_total) < canary.weight)
    });
    let (backend, owner) =
        canary.map_or((&route.backend, &policy.name), |(_, backend, name)| (backend, name));
    let (mut target, mut forwarded_prefix) = (None, None);
    if !route.is_acme && (policy.rewrite.is_some() || policy.forwarded_prefix.is_some()) {
        let key = subject(route, &request.path);
        let captures = captures(route, &key);
        forwarded_prefix =
            policy.forwarded_prefix.as_ref().map(|it| it.expand(request, captures.as_ref()));
        let rewritten =
            match policy.rewrite.as_ref().filter(|_| !matches!(route.matcher, Matcher::Any)) {
                None => None,
                Some(Rewrite::Path(template)) => Some(template.expand(request, captures.as_ref())),
                Some(Rewrite::Prefix(template)) => {
                    let matched = captures
                        .as_ref()
                        .map_or_else(|| route.matcher.text().len(), |it| it.get_match().end());
                    Some(joined(template.expand(request, None), &key[matched.min(key.len())..]))
                }
            };
        target =
            rewritten.map(|rewritten| finish_rewrite(&rewritten, request.query)).transpose()?;
    }
    Ok(Selected { owner, backend, sticky: sticky(backend), target, forwarded_prefix })
}

/// Returns whether the request asks for the canary, or `None` if it leaves that to chance.
fn asks_for(canary: &Canary, request: &Request<'_>) -> Option<bool> {
    let keyword = |value: &[u8]| match value {
        b"always" => Some(true),
        b"never" => Some(false),
        _ => None,
    };
    let by_header = canary.header.as_ref().and_then(|(name, expected)| {
        let value = request.headers.get(name)?.as_bytes();
        match expected {
            HeaderMatch::Keywords => keyword(value),
            HeaderMatch::Value(expected) => (value == expected.as_bytes()).then_some(true),
            HeaderMatch::Pattern(pattern) => pattern.is_match(value).then_some(true),
        }
    });
    by_header.or_else(|| keyword(request.cookie(canary.cookie.as_ref()?)?.as_bytes()))
}

/// Returns the form of the path that captures come from. Escapes such as `%24` are kept if possible.
fn subject<'p>(route: &Route, path: &'p str) -> Cow<'p, str> {
    if !path.contains('%') || route.matcher.matches(path) { path.into() } else { match_key(path) }
}

fn captures<'k>(route: &Route, key: &'k str) -> Option<regex::bytes::Captures<'k>> {
    let Matcher::Pattern(_, regex) = &route.matcher else { return None };
    regex.captures(key.as_bytes())
}

/// Joins two parts of a path with exactly one slash.
fn joined(start: String, rest: &str) -> String {
    match rest {
        "" => start,
        _ => format!("{}/{}", start.trim_end_matches('/'), rest.trim_start_matches('/')),
    }
}

/// Adds the request's query to a rewritten target, unless that ends with `?`.
fn finish_rewrite(rewritten: &str, query: Option<&str>) -> Result<String, Reply> {
    let (path, own) =
        rewritten.split_once('?').map_or((rewritten, None), |(path, own)| (path, Some(own)));
    let query = match (own, query) {
        (Some(own), _) if rewritten.ends_with('?') => {
            Some(own.trim_end_matches('?').to_owned()).filter(|own| !own.is_empty())
        }
        (Some(own), Some(query)) => Some(format!("{own}&{query}")),
        (own, query) => own.or(query).map(str::to_owned),
    };
    let target = with_query(path, query.as_deref());
    if path.starts_with("http://") || path.starts_with("https://") {
        return Err(Reply::redirect(StatusCode::FOUND, target, "rewrite-target is a URL"));
    }
    // `/static../secret` under the pattern `/static(.*)` must not escape from the target.
    if path.split('/').any(|segment| segment == ".." || segment.starts_with("..;")) {
        return Err(Reply::new(StatusCode::BAD_REQUEST, "the rewritten path contains `..`"));
    }
    Ok(if target.starts_with('/') { target } else { format!("/{target}") })
}
