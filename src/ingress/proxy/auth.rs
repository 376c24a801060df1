//! Basic and external authentication.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, StatusCode};

use super::upload::Upload;
use super::upstream::{self, Destination};
use super::{Worker, headers};
use crate::ingress::routing::backend::{Backend, Protocol, Targets};
use crate::ingress::routing::decide::needs_service;
use crate::ingress::routing::policy::ExternalAuth;
use crate::ingress::routing::request::{Reply, Request};
use crate::ingress::routing::table::Route;
use crate::ingress::routing::template::escape;

/// How long a request may wait for its password to be hashed.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to read an authentication service's body, so that the connection can be reused.
const BODY_TIMEOUT: Duration = Duration::from_millis(50);

/// The headers that an authentication service adds to a request.
pub(super) type Granted = Vec<(HeaderName, HeaderValue)>;

/// Authenticates a request. `forwarded` returns its headers as a backend would get them.
pub(super) async fn check(
    worker: &Rc<Worker>,
    route: &Route,
    request: &Request<'_>,
    forwarded: impl FnOnce() -> HeaderMap,
) -> Result<Granted, Reply> {
    let needs_service = needs_service(&route.policy, has_password(worker, route, request).await?)?;
    match route.policy.external_auth.as_ref().filter(|_| needs_service) {
        Some(auth) => ask_service(worker, (route, auth), request, forwarded()).await,
        None => Ok(Granted::new()),
    }
}

async fn has_password(
    worker: &Worker,
    route: &Route,
    request: &Request<'_>,
) -> Result<bool, Reply> {
    let Some((users, header)) =
        route.users.as_ref().zip(request.headers.get(header::AUTHORIZATION))
    else {
        return Ok(false);
    };
    if users.remembers(header) {
        return Ok(true);
    }
    let turn =
        tokio::time::timeout(QUEUE_TIMEOUT, Arc::clone(&worker.shared.hashing).acquire_owned())
            .await;
    let turn = turn.map_err(|_| Reply::unavailable("too many passwords to verify"))?;
    let (users, header) = (Arc::clone(users), header.clone());
    let verified = tokio::task::spawn_blocking(move || {
        turn.is_ok() && (users.remembers(&header) || users.verify(&header))
    });
    verified.await.map_err(|error| failure(&error.to_string()))
}

fn failure(why: &str) -> Reply {
    Reply::new(StatusCode::INTERNAL_SERVER_ERROR, format!("authentication failed: {why}"))
}

async fn ask_service(
    worker: &Rc<Worker>,
    (route, auth): (&Route, &ExternalAuth),
    request: &Request<'_>,
    headers: HeaderMap,
) -> Result<Granted, Reply> {
    let protocol = Protocol { is_tls: auth.is_tls.unwrap_or(request.is_https), is_http2: false };
    let host = auth.host.clone().unwrap_or_else(|| (*request.host).into());
    let original = format!("{}://{}{}", request.scheme(), request.authority, request.target());
    let question = question(auth, &host, (request, &original), headers)
        .map_err(|error| failure(&error.to_string()))?;
    let port = auth.port.unwrap_or(if protocol.is_tls { 443 } else { 80 });
    let named = Backend::new("", Targets::Host(host, port), protocol);
    let backend = route.auth_backend.as_deref().unwrap_or(&named);
    let to = Destination {
        backend,
        sticky: None,
        protocol,
        verifies: true,
        timeouts: route.policy.timeouts,
    };
    let answer = upstream::send(worker, &to, question, Instant::now()).await;
    let (mut answer, mut body) = answer.map_err(|reply| failure(&reply.reason))?.into_parts();
    let discard =
        async { while let Some(Ok(_)) = poll_fn(|context| body.poll_frame(context)).await {} };
    // The status decides. A body that takes longer only costs the connection.
    let _ = tokio::time::timeout(BODY_TIMEOUT, discard).await;
    headers::remove_hop_by_hop(&mut answer.headers, |_| false);
    let copied = |name: &HeaderName| {
        answer
            .headers
            .get_all(name)
            .iter()
            .map(|value| (name.clone(), value.clone()))
            .collect::<Vec<_>>()
    };
    let mut reply = match (answer.status, &auth.sign_in) {
        (status, _) if status.is_success() => {
            return Ok(auth
                .response_headers
                .iter()
                .chain([&header::SET_COOKIE])
                .flat_map(copied)
                .collect());
        }
        (StatusCode::UNAUTHORIZED, Some((url, parameter))) => Reply::redirect(
            StatusCode::FOUND,
            sign_in_url(url.expand(request, None), parameter, &original),
            "auth-signin",
        ),
        (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
            Reply::new(status, "denied by auth-url")
        }
        (status, _) => return Err(failure(&format!("auth-url returned {status}"))),
    };
    reply.headers.extend([header::WWW_AUTHENTICATE, header::SET_COOKIE].iter().flat_map(copied));
    Err(reply)
}

/// Builds the request that ingress-nginx sends to an authentication service.
fn question(
    auth: &ExternalAuth,
    host: &str,
    (request, original): (&Request<'_>, &str),
    mut headers: HeaderMap,
) -> http::Result<http::Request<Upload>> {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let authority = auth.port.map_or_else(|| host.clone(), |port| format!("{host}:{port}"));
    let (target, method) = (request.target(), request.method.as_str());
    headers.remove(header::CONTENT_LENGTH);
    for (name, value) in [
        ("host", authority.as_str()),
        ("x-original-url", original),
        ("x-original-uri", &target),
        ("x-original-method", method),
        ("x-auth-request-redirect", &target),
        ("x-forwarded-uri", &target),
        ("x-forwarded-method", method),
    ] {
        headers.insert(name, value.try_into()?);
    }
    let builder =
        http::Request::builder().method(&auth.method).uri(auth.target.expand(request, None));
    let mut question = builder.body(Upload::default())?;
    *question.headers_mut() = headers;
    Ok(question)
}

/// Adds the original URL to the sign-in URL, unless that has the parameter already.
fn sign_in_url(url: String, parameter: &str, original: &str) -> String {
    let is_set =
        |query: &str| query.split('&').any(|pair| pair.split('=').next() == Some(parameter));
    match url.split_once('?') {
        Some((_, query)) if is_set(query) => url,
        Some(_) => format!("{url}&{parameter}={}", escape(original)),
        None => format!("{url}?{parameter}={}", escape(original)),
    }
}
