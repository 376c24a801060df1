//! Basic and external authentication.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;

use super::logins::Owner;
use super::upload::Upload;
use super::upstream::{self, Destination, TimeLimit};
use super::worker::Worker;
use crate::message::head::ResponseHead;
use crate::routing::backend::{Backend, Choice, Protocol, Targets};
use crate::routing::decide::needs_service;
use crate::routing::matched::Matched;
use crate::routing::policy::{ExternalAuth, Retries};
use crate::routing::reply::Reply;
use crate::routing::request::Request;
use crate::routing::route::Route;
use crate::routing::variables::escape;
use crate::routing::{forward, snippet};

/// How long a request may wait for its password to be hashed.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to read an authentication service's body, so that the connection can be reused.
const BODY_TIMEOUT: Duration = Duration::from_millis(50);

/// Authenticates a request. `answer` gets the response of the authentication service.
pub(super) async fn check(
    (worker, owner): (&Rc<Worker>, Owner),
    (route, matched): (&Route, &Matched<'_>),
    request: &mut Request<'_>,
    answer: &mut Option<ResponseHead>,
) -> Result<(), Reply> {
    let access = &route.policy.access;
    let needs_service = needs_service(access, has_password(worker, route, request).await?)?;
    let Some(auth) = access.external.as_ref().filter(|_| needs_service) else { return Ok(()) };
    let answer = answer.insert(match snippet::run(&auth.block.steps, request, &mut None) {
        Ok(_) => ask_service((worker, owner), (route, matched), request, auth).await?,
        // A `return` in the snippet stands for the service's response.
        Err(reply) => ResponseHead { status: reply.status, ..ResponseHead::default() },
    });
    for (name, value) in route.policy.snippet.iter().flat_map(|snippet| &snippet.after_auth) {
        request.set_variable(name, value.expand_with(request, Some(answer)));
    }
    let mut reply = match (answer.status, &auth.sign_in) {
        (status, _) if status.is_success() => return Ok(()),
        (StatusCode::UNAUTHORIZED, Some((url, parameter))) => {
            let location = sign_in_url(url.expand(request), parameter, request);
            return Err(Reply::redirect(StatusCode::FOUND, location, "auth-signin"));
        }
        (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
            Reply::new(status, "denied by auth-url")
        }
        (status, _) => return Err(failure(&format!("auth-url returned {status}"))),
    };
    let challenges = answer.fields.get_all("www-authenticate");
    // With `satisfy: any`, a password would have done too.
    for challenge in challenges.chain(access.challenge.iter().map(|own| own.as_bytes())) {
        reply = reply.with("WWW-Authenticate", challenge);
    }
    Err(reply)
}

async fn has_password(
    worker: &Worker,
    route: &Route,
    request: &Request<'_>,
) -> Result<bool, Reply> {
    let credentials = route.resources.users.as_ref().zip(request.head.fields.get("authorization"));
    let Some((users, header)) = credentials else { return Ok(false) };
    if users.remembers(header) {
        return Ok(true);
    }
    let turn =
        tokio::time::timeout(QUEUE_TIMEOUT, Arc::clone(&worker.shared.hashing).acquire_owned());
    let turn = turn.await.map_err(|_| Reply::unavailable("too many passwords to verify"))?;
    let (users, header) = (Arc::clone(users), header.to_vec());
    let verified = tokio::task::spawn_blocking(move || {
        turn.is_ok() && (users.remembers(&header) || users.verify(&header))
    });
    verified.await.map_err(|error| failure(&error.to_string()))
}

pub(super) fn failure(why: &str) -> Reply {
    Reply::new(StatusCode::INTERNAL_SERVER_ERROR, format!("authentication failed: {why}"))
}

async fn ask_service(
    (worker, owner): (&Rc<Worker>, Owner),
    (route, matched): (&Route, &Matched<'_>),
    request: &Request<'_>,
    auth: &ExternalAuth,
) -> Result<ResponseHead, Reply> {
    let protocol = Protocol { is_tls: auth.is_tls.unwrap_or(request.is_https), is_http2: false };
    let host = auth.host.clone().unwrap_or_else(|| (*request.host).into());
    let literal = if host.contains(':') { format!("[{host}]") } else { host.to_string() };
    // ingress-nginx leaves the port out of the `Host` header.
    let named_port = auth.port.filter(|_| !route.policy.class.is_nginx);
    let authority = named_port.map_or_else(|| literal.clone(), |port| format!("{literal}:{port}"));
    let head = forward::to_auth_service((route, matched), request, (auth, &authority));
    let port = auth.port.unwrap_or(if protocol.is_tls { 443 } else { 80 });
    let named = Backend::new("", Targets::Host(Arc::clone(&host), port), protocol);
    let to = Destination {
        backend: route.resources.auth_backend.as_deref().unwrap_or(&named),
        choice: Choice::RoundRobin,
        protocol,
        tls: route.resources.auth_tls.as_ref(),
        tls_name: Some(host),
        timeouts: route.policy.upstream.timeouts,
        retries: &Retries::DEFAULT,
        limit: TimeLimit::default(),
        hints: None,
        owner: Some(owner),
    };
    let answer = upstream::send(worker, &to, (&head, Upload::default()), Instant::now()).await;
    let (answer, mut body) = answer.map_err(|reply| failure(&reply.reason))?;
    let discard =
        async { while let Ok(Some(_)) = poll_fn(|context| body.poll_part(context)).await {} };
    // The status decides. A body that takes longer only costs the connection.
    let _ = tokio::time::timeout(BODY_TIMEOUT, discard).await;
    Ok(answer)
}

/// Adds the original URL to the sign-in URL, unless that has the parameter already.
fn sign_in_url(url: String, parameter: &str, request: &Request<'_>) -> String {
    let is_set =
        |query: &str| query.split('&').any(|pair| pair.split('=').next() == Some(parameter));
    let original = request.url(&escape(&request.target));
    match url.split_once('?') {
        Some((_, query)) if is_set(query) => url,
        Some(_) => format!("{url}&{parameter}={original}"),
        None => format!("{url}?{parameter}={original}"),
    }
}
