//! The path of a request through the proxy.

use std::pin::Pin;
use std::rc::Rc;

use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri, Version, header};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use rand::RngExt as _;

use super::client_io::{Phase, is_plainly_chunked};
use super::exchange::{Client, Exchange, ResponseBody, Tracked};
use super::headers::{self, Source};
use super::upload::Upload;
use super::upstream::{self, Destination, Download};
use super::{STREAMS_MAX, auth, tunnel};
use crate::ingress::routing::decide::{self, Admitted, Selected};
use crate::ingress::routing::request::{Reply, Request};
use crate::ingress::routing::table::Route;

const HSTS: HeaderValue = HeaderValue::from_static("max-age=31536000; includeSubDomains");

/// Starts an exchange, and returns the future that produces its response.
pub(super) fn respond(
    client: &Rc<Client>,
    request: http::Request<Incoming>,
) -> Pin<Box<impl Future<Output = Response<Tracked>> + use<>>> {
    let (mut parts, body) = request.into_parts();
    let worker = &client.worker;
    let source = Source::new(&client.peer, &parts.headers, &worker.shared.settings.trusted, || {
        worker.random.borrow_mut().random()
    });
    let mut exchange = Exchange::start(client, &parts, &source);
    let framing = check_framing(client, &parts);
    let body = Upload::new(body, client.is_http2.get(), exchange.started);
    Box::pin(async move {
        let (origin, is_head) =
            (parts.headers.get(header::ORIGIN).cloned(), parts.method == Method::HEAD);
        let client_upgrade = parts.extensions.remove::<OnUpgrade>();
        let is_framed = framing.is_ok();
        let result = match framing {
            Ok(()) => forward(&mut exchange, &source, parts, body).await,
            Err(reply) => Err(reply),
        };
        let mut response = match result {
            Ok(response) => response.map(ResponseBody::Backend),
            Err(reply) => generated(reply, is_head, &mut exchange),
        };
        exchange.status = response.status().as_u16();
        if let Some(policy) = &exchange.policy {
            policy.cors.iter().for_each(|cors| cors.apply(origin.as_ref(), response.headers_mut()));
            if policy.is_nginx && source.is_https {
                response.headers_mut().entry(header::STRICT_TRANSPORT_SECURITY).or_insert(HSTS);
            }
        }
        let client = Rc::clone(&exchange.client);
        if let Some(client_upgrade) =
            client_upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS)
        {
            let backend_upgrade = hyper::upgrade::on(&mut response);
            let (parts, body) = response.into_parts();
            if let ResponseBody::Backend(download) = body {
                client.wire.lock().phase = Phase::Tunnel;
                client.tunnel.replace(Some(Box::pin(tunnel::run(
                    exchange,
                    [client_upgrade, backend_upgrade],
                    download,
                ))));
            }
            return Response::from_parts(parts, Tracked::new(ResponseBody::Empty, None));
        }
        if !client.is_http2.get() && (!is_framed || client.worker.is_draining()) {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response.map(|body| Tracked::new(body, Some(exchange)))
    })
}

/// Rejects what another HTTP implementation could interpret differently, and excess streams.
fn check_framing(client: &Client, parts: &Parts) -> Result<(), Reply> {
    let worker = &client.worker;
    if parts.version == Version::HTTP_2 {
        if client.requests.get() > 1
            && worker.requests.get() > STREAMS_MAX / worker.shared.settings.threads
        {
            return Err(Reply::unavailable("too many concurrent requests"));
        }
    } else {
        let mut wire = client.wire.lock();
        wire.phase = Phase::Serving;
        if parts.headers.contains_key(header::TRANSFER_ENCODING) && !is_plainly_chunked(&wire.head)
        {
            return Err(Reply::new(StatusCode::BAD_REQUEST, "ambiguous framing"));
        } else if parts.version == Version::HTTP_11 && !parts.headers.contains_key(header::HOST) {
            return Err(Reply::new(StatusCode::BAD_REQUEST, "the Host header is missing"));
        }
    }
    match parts.method {
        Method::CONNECT => {
            Err(Reply::new(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported"))
        }
        _ => Ok(()),
    }
}

fn generated(reply: Reply, is_head: bool, exchange: &mut Exchange) -> Response<ResponseBody> {
    let Reply { status, reason, headers } = reply;
    exchange.set_reason(reason);
    let mut response = Response::new(ResponseBody::Empty);
    *response.status_mut() = status;
    *response.headers_mut() = headers.into_iter().collect();
    if !is_head && !status.is_success() {
        *response.body_mut() = ResponseBody::Text(format!("{status}\n").into());
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    }
    response
}

async fn forward(
    exchange: &mut Exchange,
    source: &Source,
    mut parts: Parts,
    body: Upload,
) -> Result<Response<Download>, Reply> {
    let client = Rc::clone(&exchange.client);
    let worker = &client.worker;
    let request = Request::new(
        (&parts.method, &parts.uri, &parts.headers),
        source.is_https,
        Some(source.address),
    )?;
    let admitted;
    (exchange.policy, admitted) =
        decide::admit(&worker.shared.live.compiled.load().table, &request);
    let Admitted { route, needs_auth } = admitted?;
    let policy = &route.policy;
    if let Some(limits) = &policy.rate_limits {
        let status = if policy.is_nginx {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::TOO_MANY_REQUESTS
        };
        exchange.rate_slot = Some(
            limits
                .admit(source.address, exchange.started)
                .ok_or_else(|| Reply::new(status, "rate limit"))?,
        );
    }
    let authority =
        match parts.headers.get(header::HOST).filter(|_| parts.uri.authority().is_none()) {
            Some(host) => host.clone(),
            None => request
                .authority
                .try_into()
                .map_err(|_| Reply::new(StatusCode::BAD_REQUEST, "invalid host"))?,
        };
    let rewrite = |headers: &mut HeaderMap, authority| {
        headers::forward(headers, authority, (&client.peer, source), policy);
    };
    let (mut granted, mut now) = (auth::Granted::new(), exchange.started);
    if needs_auth {
        let forwarded = || {
            let mut headers = request.headers.clone();
            rewrite(&mut headers, authority.clone());
            headers
        };
        granted = Box::pin(auth::check(worker, &route, &request, forwarded)).await?;
        now = std::time::Instant::now();
    }
    let Selected { backend, sticky, target, forwarded_prefix, .. } =
        decide::select(&route, &request, |total| {
            worker.random.borrow_mut().random_range(0..total)
        })?;
    exchange.record.iter_mut().for_each(|record| record.service = Some(backend.name.clone()));
    parts.uri =
        match target.or_else(|| (request.path != parts.uri.path()).then(|| request.target())) {
            Some(target) => target.try_into().map_err(|_| {
                Reply::new(StatusCode::BAD_REQUEST, "the rewritten path is invalid")
            })?,
            None => parts.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from),
        };

    let protocol = policy.protocol.unwrap_or(backend.protocol);
    let upgrade = headers::upgrade(&parts.headers)
        .filter(|_| parts.version == Version::HTTP_11 && !protocol.is_http2);
    rewrite(&mut parts.headers, authority);
    set_upgrade(&mut parts.headers, upgrade.clone());
    if let Some(prefix) = forwarded_prefix.and_then(|prefix| prefix.try_into().ok()) {
        parts.headers.insert(headers::X_FORWARDED_PREFIX, prefix);
    }
    // The service's cookies are for the client, and its other headers for the backend.
    for (name, value) in granted.extract_if(.., |(name, _)| *name != header::SET_COOKIE) {
        parts.headers.append(name, value);
    }
    let to = Destination { backend, sticky, protocol, verifies: false, timeouts: policy.timeouts };
    let request = http::Request::from_parts(parts, body.allow(policy.body_max));
    let mut response = upstream::send(worker, &to, request, now).await?;

    let (address, id) = response.body().endpoint;
    exchange.record.iter_mut().for_each(|record| record.endpoint = Some(address));
    let is_switch = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if is_switch && upgrade.is_none() {
        return Err(Reply::new(StatusCode::BAD_GATEWAY, "the backend switched protocols unasked"));
    }
    *response.version_mut() = Version::HTTP_11;
    let headers = response.headers_mut();
    let switched = is_switch.then(|| headers.remove(header::UPGRADE).or(upgrade)).flatten();
    headers::remove_hop_by_hop(headers, |_| false);
    set_upgrade(headers, switched);
    let cookie = affinity_cookie(&route, id, source.is_https)
        .filter(|_| sticky.is_none_or(|it| it.id != id));
    for cookie in granted.into_iter().map(|(_, cookie)| cookie).chain(cookie) {
        headers.append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

fn set_upgrade(headers: &mut HeaderMap, protocol: Option<HeaderValue>) {
    if let Some(protocol) = protocol {
        headers.insert(header::UPGRADE, protocol);
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    }
}

fn affinity_cookie(route: &Route, endpoint: u64, is_https: bool) -> Option<HeaderValue> {
    let affinity = route.policy.affinity.as_ref()?;
    let is_literal = matches!(route.matcher.kind(), "exact" | "prefix" | "string prefix")
        && !route.matcher.text().contains(';');
    let path = affinity
        .path
        .as_deref()
        .unwrap_or_else(|| if is_literal { route.matcher.text() } else { "/" });
    let secure = if is_https || affinity.is_always_secure { "; Secure" } else { "" };
    format!(
        "{}={endpoint:016x}; Path={path}{}{secure}; HttpOnly",
        affinity.cookie, affinity.attributes
    )
    .try_into()
    .ok()
}
