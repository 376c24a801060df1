//! A request to a backend, with retries and timeouts.

use std::error::Error;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::Either;
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version, header};
use hyper::body::{Body as _, Frame, Incoming};
use tokio::task::coop::unconstrained;

use super::Worker;
use super::pool::{Key, Link, Sender};
use super::stats::Failure;
use super::upload::{Progress, Stage, Upload};
use crate::ingress::routing::backend::{Backend, Endpoint, Protocol, Targets};
use crate::ingress::routing::policy::Timeouts;
use crate::ingress::routing::request::Reply;

/// Maximum number of endpoints that one request is tried on.
const TRIES_MAX: usize = 3;

/// How long a client may send nothing of its request body.
const CLIENT_BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Size in bytes up to which a request body fits into any receive window.
const SMALL_BODY_MAX: u64 = 16 << 10;

pub(super) type BodyError = Box<dyn Error + Send + Sync>;

/// Where and how to send a request.
pub(super) struct Destination<'a> {
    pub(super) backend: &'a Backend,
    /// The endpoint to try first.
    pub(super) sticky: Option<&'a Arc<Endpoint>>,
    pub(super) protocol: Protocol,
    /// Whether to verify the certificate of a backend that has a host name.
    pub(super) verifies: bool,
    pub(super) timeouts: Timeouts,
}

/// A response body, with the connection that delivers it.
pub(super) struct Download {
    pub(super) body: Incoming,
    /// The address and the ID of the endpoint.
    pub(super) endpoint: (SocketAddr, u64),
    link: Option<Box<Link>>,
    worker: Rc<Worker>,
    upload: Option<Progress>,
    timeout: Duration,
    /// Since when the backend has had nothing to send.
    silent_since: Option<Instant>,
}

impl Download {
    pub(super) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(link) = &mut self.link else { return Poll::Ready(None) };
        let mut polled = Pin::new(&mut self.body).poll_frame(&mut link.for_results(context));
        if polled.is_pending() {
            link.drive(context);
            polled = Pin::new(&mut self.body).poll_frame(&mut link.for_results(context));
        }
        if let Poll::Ready(frame) = polled {
            self.silent_since = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(BodyError::from)));
        }
        let since = *self.silent_since.get_or_insert_with(Instant::now);
        let since = self.upload.as_ref().map_or(since, |upload| since.max(upload.get().1));
        ready!(poll_deadline(link, since + self.timeout, context));
        Poll::Ready(Some(Err("proxy-read-timeout expired".into())))
    }

    /// Lets the connection finish a switch of protocols.
    pub(super) fn drive(&mut self, context: &mut Context<'_>) {
        self.link.iter_mut().for_each(|link| link.drive(context));
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.link.take().into_iter().for_each(|link| self.worker.pool.give_back(link));
    }
}

fn poll_deadline(link: &mut Link, deadline: Instant, context: &mut Context<'_>) -> Poll<()> {
    if link.timer.deadline() != deadline.into() {
        link.timer.as_mut().reset(deadline.into());
    }
    link.timer.as_mut().poll(context)
}

/// An attempt without a response.
struct Failed {
    reply: Reply,
    /// The request, if it may be sent again.
    request: Option<Request<Upload>>,
    cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    Client,
    /// A pooled connection was closed.
    Stale,
    Endpoint,
}

/// Sends a request whose URI has the origin form.
///
/// It is repeated on another endpoint if it was not sent, or if it is idempotent and has no body.
pub(super) async fn send(
    worker: &Rc<Worker>,
    to: &Destination<'_>,
    mut request: Request<Upload>,
    mut now: Instant,
) -> Result<Response<Download>, Reply> {
    let resolved;
    let (endpoints, name) = match &to.backend.targets {
        Targets::Endpoints(endpoints) => (&endpoints[..], None),
        Targets::Host(host, port) => {
            resolved =
                Box::pin(worker.names.resolve(host, *port, &worker.shared.settings.name_servers))
                    .await?;
            now = Instant::now();
            (&resolved[..], to.protocol.is_tls.then(|| (Arc::clone(host), to.verifies)))
        }
        Targets::None(why) => return Err(Reply::unavailable(why.clone())),
    };
    let is_small = request.body().size_hint().upper().is_some_and(|len| len <= SMALL_BODY_MAX);
    let is_bulk =
        !to.protocol.is_http2 && (!is_small || request.headers().contains_key(header::UPGRADE));
    set_version(&mut request, to.protocol)?;
    let (mut tried, mut may_reuse) = (Vec::new(), true);
    let mut next =
        to.sticky.filter(|it| it.admits(now)).or_else(|| to.backend.pick(endpoints, &tried, now));
    while let Some(endpoint) = next {
        let key =
            Key { address: endpoint.address, protocol: to.protocol, name: name.clone(), is_bulk };
        let failed = match attempt(worker, (to, endpoint), key, request, may_reuse, now).await {
            Ok(response) => {
                endpoint.succeeded();
                return Ok(response);
            }
            Err(failed) => failed,
        };
        now = Instant::now();
        may_reuse = failed.cause != Cause::Stale;
        if failed.cause == Cause::Endpoint {
            worker.stats.fail(Failure::Backend);
            if endpoint.failed(now) {
                worker.stats.fail(Failure::Ejection);
            }
            tried.push(endpoint.address);
            next = (tried.len() < TRIES_MAX)
                .then(|| to.backend.pick(endpoints, &tried, now))
                .flatten();
        }
        match failed.request.filter(|_| next.is_some()) {
            Some(unsent) => request = unsent,
            None => return Err(failed.reply),
        }
    }
    Err(Reply::unavailable("the backend has no address"))
}

fn set_version(request: &mut Request<Upload>, protocol: Protocol) -> Result<(), Reply> {
    if !protocol.is_http2 {
        *request.version_mut() = Version::HTTP_11;
        if request.body().size_hint().exact().is_none() {
            request
                .headers_mut()
                .insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        return Ok(());
    }
    let host = request.headers_mut().remove(header::HOST).filter(|host| !host.is_empty());
    let uri = Uri::builder()
        .scheme(if protocol.is_tls { "https" } else { "http" })
        .authority(host.as_ref().map_or(&b"localhost"[..], HeaderValue::as_bytes))
        .path_and_query(request.uri().path_and_query().map_or("/", |target| target.as_str()));
    *request.uri_mut() =
        uri.build().map_err(|_| Reply::new(StatusCode::BAD_REQUEST, "invalid host"))?;
    *request.version_mut() = Version::HTTP_2;
    Ok(())
}

async fn attempt(
    worker: &Rc<Worker>,
    (to, endpoint): (&Destination<'_>, &Endpoint),
    key: Key,
    request: Request<Upload>,
    may_reuse: bool,
    mut now: Instant,
) -> Result<Response<Download>, Box<Failed>> {
    let reply = |status, why: &str| Reply::new(status, format!("{}: {why}", endpoint.address));
    let upload = request.body().progress();
    let is_repeatable = upload.is_none() && request.method().is_idempotent();
    let pooled = may_reuse.then(|| worker.pool.take(&key, is_repeatable, now)).flatten();
    let is_reused = pooled.is_some();
    let mut link = match pooled {
        Some(link) => link,
        None => {
            let connected = Box::pin(tokio::time::timeout(
                to.timeouts.connect,
                worker.pool.connect(key, &worker.shared.tls),
            ))
            .await;
            now = Instant::now();
            let connected = connected.map_err(|_| {
                reply(
                    StatusCode::GATEWAY_TIMEOUT,
                    "no connection within proxy-connect-timeout; check NetworkPolicies",
                )
            });
            match connected.and_then(|result| {
                result.map_err(|error| reply(StatusCode::BAD_GATEWAY, &error.to_string()))
            }) {
                Ok(link) => link,
                Err(reply) => {
                    return Err(Box::new(Failed {
                        reply,
                        request: Some(request),
                        cause: Cause::Endpoint,
                    }));
                }
            }
        }
    };
    let copy = is_repeatable.then(|| without_body(&request));
    // It must not yield to the scheduler, because it may get no waker.
    let mut response = pin!(unconstrained(match &mut link.sender {
        Sender::Http1(sender) => Either::Left(sender.try_send_request(request)),
        Sender::Http2(sender) => Either::Right(sender.borrow_mut().try_send_request(request)),
    }));
    let stage = || upload.as_ref().map_or((Stage::Sent, now), |upload| upload.get());
    let is_client_late = || stage().0 == Stage::WaitsForClient && !to.protocol.is_http2;
    let result = poll_fn(|context| {
        link.drive(context);
        if let Poll::Ready(result) = response.as_mut().poll(&mut link.for_results(context)) {
            return Poll::Ready(Some(result));
        }
        let timeout = match stage().0 {
            _ if is_client_late() => CLIENT_BODY_TIMEOUT,
            Stage::WaitsForBackend if !to.protocol.is_http2 => to.timeouts.send,
            Stage::WaitsForClient
            | Stage::WaitsForBackend
            | Stage::Sent
            | Stage::TooLarge
            | Stage::Broken => to.timeouts.read,
        };
        poll_deadline(&mut link, now.max(stage().1) + timeout, context).map(|()| None)
    });
    let failed = match (result.await, stage().0.fault()) {
        (Some(Ok(response)), _) => {
            let (endpoint, worker, timeout) =
                ((endpoint.address, endpoint.id), Rc::clone(worker), to.timeouts.read);
            return Ok(response.map(|body| Download {
                body,
                endpoint,
                link: Some(link),
                worker,
                upload,
                timeout,
                silent_since: None,
            }));
        }
        (_, Some(reply)) => Failed { reply, request: None, cause: Cause::Client },
        (None, None) if is_client_late() => Failed {
            reply: Reply::new(StatusCode::REQUEST_TIMEOUT, "the request body stalled"),
            request: None,
            cause: Cause::Client,
        },
        (None, None) => Failed {
            reply: reply(StatusCode::GATEWAY_TIMEOUT, "no response in time"),
            request: copy,
            cause: Cause::Endpoint,
        },
        (Some(Err(mut error)), None) => {
            worker.pool.retire(&link);
            let request = error.take_message().or(copy);
            let error = anyhow::Error::new(error.into_error());
            let is_timeout = error.chain().any(|it| {
                it.downcast_ref::<std::io::Error>()
                    .is_some_and(|it| it.kind() == std::io::ErrorKind::TimedOut)
            });
            let status =
                if is_timeout { StatusCode::GATEWAY_TIMEOUT } else { StatusCode::BAD_GATEWAY };
            let cause = if is_reused && !is_timeout && request.is_some() {
                Cause::Stale
            } else {
                Cause::Endpoint
            };
            Failed { reply: reply(status, &format!("{error:#}")), request, cause }
        }
    };
    Err(Box::new(failed))
}

fn without_body(request: &Request<Upload>) -> Request<Upload> {
    let mut copy = Request::default();
    (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
    (*copy.version_mut(), *copy.headers_mut()) = (request.version(), request.headers().clone());
    copy
}
