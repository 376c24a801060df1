//! A request to a backend: the choice of endpoints, and retries.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use http::StatusCode;
use tokio::time::{Sleep, sleep, sleep_until, timeout_at};

use super::hints::EarlyHints;
use super::key::Key;
use super::link::LinkError;
use super::logins::{self, Owner};
use super::names::Endpoints;
use super::pool::{Link, Sharing};
use super::upload::Upload;
use super::wire::Wire;
use super::worker::Worker;
use crate::message::body::Part;
use crate::message::head::{Framing, RequestHead, ResponseHead};
use crate::routing::backend::{Backend, Choice, Endpoint, Protocol, Targets};
use crate::routing::filters::Service;
use crate::routing::policy::{Retries, Timeouts};
use crate::routing::reply::Reply;
use crate::routing::tls::BackendTls;

/// Size in bytes up to which a request body fits into any receive window.
const SMALL_BODY_MAX: u64 = 16 << 10;

const RULE_TIMEOUT: &str = "the rule's timeout";

/// Where and how to send a request.
pub(super) struct Destination<'a> {
    pub(super) backend: &'a Backend,
    pub(super) choice: Choice,
    pub(super) protocol: Protocol,
    pub(super) tls: Option<&'a Arc<BackendTls>>,
    /// The name for TLS, if it is not the backend's host name.
    pub(super) tls_name: Option<Arc<str>>,
    pub(super) timeouts: Timeouts,
    pub(super) retries: &'a Retries,
    pub(super) limit: TimeLimit,
    pub(super) hints: Option<&'a EarlyHints>,
    /// The client that keeps a connection with a login. Without one, such a connection is closed.
    pub(super) owner: Option<Owner>,
}

/// The timeouts of a Gateway API rule. Each lasts until the end of a response.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TimeLimit {
    pub(super) deadline: Option<Instant>,
    pub(super) per_attempt: Option<Duration>,
}

impl TimeLimit {
    fn deadline_of_attempt(self, now: Instant) -> Option<Instant> {
        self.per_attempt.map(|limit| now + limit).into_iter().chain(self.deadline).min()
    }
}

impl<'a> Destination<'a> {
    pub(super) fn of(service: &'a Service, timeouts: Timeouts) -> Self {
        let (tls, tls_name) =
            service.tls.as_ref().map(|(tls, name)| (tls, Arc::clone(name))).unzip();
        Self {
            backend: &service.backend,
            choice: Choice::RoundRobin,
            protocol: service.protocol,
            tls,
            tls_name,
            timeouts,
            retries: const { &Retries::DEFAULT },
            limit: TimeLimit::default(),
            hints: None,
            owner: None,
        }
    }
}

/// A response body, with the connection that delivers it.
pub(super) struct Download {
    /// The address and the ID of the endpoint.
    pub(super) endpoint: (SocketAddr, u64),
    link: Option<Link>,
    keeper: Keeper,
    timeouts: Timeouts,
    /// When the whole body must have arrived.
    deadline: Option<Pin<Box<Sleep>>>,
}

/// What gets a connection after its response.
enum Keeper {
    Pool(Rc<Worker>),
    Client(Box<(Owner, Key)>),
    None,
}

impl Download {
    pub(super) fn poll_part(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Part>, LinkError>> {
        let is_late = self
            .deadline
            .as_mut()
            .is_some_and(|deadline| deadline.as_mut().poll(context).is_ready());
        if is_late && !self.is_done() {
            return Poll::Ready(Err(LinkError::Timeout(RULE_TIMEOUT)));
        }
        match &mut self.link {
            Some(Link::Http1(pooled)) => pooled.link.poll_part(context, &self.timeouts),
            Some(Link::Http2(link)) => link.poll_part(context, &self.timeouts),
            None => Poll::Ready(Ok(None)),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        match &self.link {
            Some(Link::Http1(pooled)) => pooled.link.wire.decoder.is_done(),
            Some(Link::Http2(link)) => link.is_done(),
            None => true,
        }
    }

    /// Returns the connection after a switch of protocols.
    pub(super) fn into_wire(mut self) -> Option<Wire> {
        if let Link::Http1(pooled) = self.link.take()? { Some(pooled.link.wire) } else { None }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        match (self.link.take(), &self.keeper) {
            (Some(Link::Http1(pooled)), Keeper::Pool(worker)) => worker.pool.give_back(pooled),
            (Some(link), Keeper::Client(client)) => {
                let (owner, key) = &**client;
                owner.keep(key.clone(), link);
            }
            _ => {}
        }
    }
}

/// Returns a backend's endpoints. `resolved` holds those of a host name.
pub(super) async fn endpoints<'b>(
    worker: &Worker,
    backend: &'b Backend,
    resolved: &'b mut Option<Endpoints>,
) -> Result<&'b [Arc<Endpoint>], Reply> {
    let Targets::Host(host, port) = &backend.targets else {
        return backend.refusal().map_or_else(|| Ok(backend.endpoints()), Err);
    };
    let found = Box::pin(worker.names.resolve(host, *port, &worker.shared.settings.resolver));
    Ok(resolved.insert(found.await?))
}

/// An attempt without a response.
struct Failed {
    error: LinkError,
    /// The body, if the backend has not processed the request.
    unsent: Option<Upload>,
    /// Whether the connection came from the pool, so that the backend may have closed it as idle.
    was_pooled: bool,
    /// Whether the rule's time ended during a request whose body came from the client as it arrived.
    may_be_slow_client: bool,
}

/// Sends a request, and repeats it on other endpoints as the route allows.
pub(super) async fn send(
    worker: &Rc<Worker>,
    to: &Destination<'_>,
    (head, mut body): (&RequestHead, Upload),
    started: Instant,
) -> Result<(ResponseHead, Download), Reply> {
    let (mut resolved, retries) = (None, to.retries);
    let endpoints = endpoints(worker, to.backend, &mut resolved).await?;
    let is_idempotent = head.method.is_idempotent();
    let (mut tried, mut may_reuse, mut now) = (Vec::new(), true, started);
    let has_credentials = logins::has_credentials(head);
    let owner = to.owner.as_ref().filter(|owner| owner.has_any());
    let logged_in = owner.and_then(|owner| {
        endpoints.iter().find(|endpoint| owner.has(&key(to, endpoint, (head, body.framing))))
    });
    let mut endpoint = logged_in.or_else(|| to.backend.pick(endpoints, to.choice, &tried, now));
    while let Some(current) = endpoint {
        if let Some(backoff) = retries.backoff.filter(|_| may_reuse && !tried.is_empty()) {
            Box::pin(sleep(backoff)).await;
            now = Instant::now();
        }

        let key = key(to, current, (head, body.framing));
        // A request that the backend may have processed is repeated only with this copy.
        let copy = body.try_clone().filter(|_| is_idempotent || retries.repeats_any_method);
        let own = owner.filter(|_| may_reuse).and_then(|owner| owner.take(&key));
        let sharing =
            if has_credentials || own.is_some() { Sharing::OneClient } else { Sharing::AllClients };
        let pooled = match sharing {
            Sharing::AllClients if may_reuse => worker.pool.take(&key, copy.is_some(), now),
            Sharing::AllClients | Sharing::OneClient => own,
        };
        let deadline = to.limit.deadline_of_attempt(now);
        let result = attempt(worker, (to, &key, sharing), pooled, (head, body), deadline).await;
        let sent_at = now;
        let mut next = || {
            now = Instant::now();
            tried.push(current.address);
            let has_time = retries.within.is_none_or(|within| now < started + within);
            let has_tries = tried.len() < retries.tries as usize;
            let pick = |tried: &[SocketAddr]| to.backend.pick(endpoints, to.choice, tried, now);
            let any = || retries.backoff.and_then(|_| pick(&[]));
            (has_time && has_tries).then(|| pick(&tried).or_else(any)).flatten()
        };
        let failed = match result {
            Ok((response, link)) => {
                current.succeeded();
                if to.choice == Choice::Fastest {
                    current.record_latency(sent_at.elapsed(), Instant::now());
                }
                let is_retried = retries.on_statuses.contains(&response.status.as_u16());
                if let Some(copy) = copy.filter(|_| is_retried)
                    && let Some(other) = next()
                {
                    (endpoint, body) = (Some(other), copy);
                    continue;
                }
                // Other clients have streams on a shared HTTP/2 connection.
                let starts_login = !key.protocol.is_http2 && logins::is_challenge(&response);
                let keeper = match (sharing == Sharing::OneClient || starts_login, &to.owner) {
                    (false, _) => Keeper::Pool(Rc::clone(worker)),
                    (true, Some(owner)) => Keeper::Client(Box::new((owner.clone(), key))),
                    (true, None) => Keeper::None,
                };
                return Ok((
                    response,
                    Download {
                        endpoint: (current.address, current.id),
                        link: Some(link),
                        keeper,
                        timeouts: to.timeouts,
                        deadline: deadline.map(|at| Box::pin(sleep_until(at.into()))),
                    },
                ));
            }
            Err(failed) => failed,
        };
        let (status, is_retried) = match &failed.error {
            // That is not the endpoint's fault, and another would do no better.
            LinkError::Client(fault) => return Err((*fault).into()),
            LinkError::Timeout(RULE_TIMEOUT) => {
                (StatusCode::GATEWAY_TIMEOUT, retries.backoff.is_some())
            }
            LinkError::Timeout(_) => (StatusCode::GATEWAY_TIMEOUT, retries.on_timeout),
            LinkError::Io(error) if error.kind() == ErrorKind::TimedOut => {
                (StatusCode::GATEWAY_TIMEOUT, retries.on_timeout)
            }
            LinkError::Io(_) => (StatusCode::BAD_GATEWAY, retries.on_error),
            LinkError::InvalidHead(_) => (StatusCode::BAD_GATEWAY, retries.on_invalid_head),
        };
        let again = failed.unsent.or(copy);
        // The backend may close an idle connection just as it is reused. That counts neither as a
        // try nor as a failure, and the same endpoint gets a new connection.
        let is_stale = failed.was_pooled
            && again.is_some()
            && matches!(&failed.error, LinkError::Io(error) if error.kind() != ErrorKind::TimedOut);
        may_reuse = !is_stale;
        if !is_stale {
            if !failed.may_be_slow_client {
                worker.record_failure(current);
            }
            endpoint = is_retried.then(&mut next).flatten();
        }
        match again.filter(|_| endpoint.is_some()) {
            Some(again) => body = again,
            None => {
                return Err(Reply::new(status, format!("{}: {}", current.address, failed.error)));
            }
        }
    }
    Err(Reply::unavailable("the backend has no address"))
}

/// Returns `None` if `work` is not done at the `deadline`.
async fn until<T>(deadline: Option<Instant>, work: Pin<&mut impl Future<Output = T>>) -> Option<T> {
    match deadline {
        Some(deadline) => Box::pin(timeout_at(deadline.into(), work)).await.ok(),
        None => Some(work.await),
    }
}

/// Limits all steps before the head of a response.
pub(super) async fn within<T>(
    deadline: Option<Instant>,
    response: Pin<&mut impl Future<Output = Result<T, Reply>>>,
) -> Result<T, Reply> {
    let late =
        || Reply::new(StatusCode::GATEWAY_TIMEOUT, LinkError::Timeout(RULE_TIMEOUT).to_string());
    until(deadline, response).await.ok_or_else(late)?
}

/// Returns the pool key, which has everything that two requests must share to share a connection.
fn key(to: &Destination<'_>, endpoint: &Endpoint, (head, framing): (&RequestHead, Framing)) -> Key {
    let is_small = matches!(framing, Framing::None | Framing::Length(..=SMALL_BODY_MAX));
    let host = if let Targets::Host(host, _) = &to.backend.targets { Some(host) } else { None };
    Key {
        address: endpoint.address,
        protocol: to.protocol,
        name: to.tls_name.as_ref().or(host).filter(|_| to.protocol.is_tls).cloned(),
        tls: to.tls.filter(|_| to.protocol.is_tls).cloned(),
        is_bulk: !to.protocol.is_http2 && (!is_small || head.fields.contains("upgrade")),
    }
}

/// Sends the request once, on `pooled` or on a new connection.
async fn attempt(
    worker: &Worker,
    (to, key, sharing): (&Destination<'_>, &Key, Sharing),
    pooled: Option<Link>,
    (head, body): (&RequestHead, Upload),
    deadline: Option<Instant>,
) -> Result<(ResponseHead, Link), Failed> {
    let was_pooled = pooled.is_some();
    let failed = |error, unsent| Failed { error, unsent, was_pooled, may_be_slow_client: false };
    let late = || LinkError::Timeout(RULE_TIMEOUT);

    let mut link = match pooled {
        Some(link) => link,
        None => {
            let mut connecting = Box::pin(connect(worker, key, sharing, &to.timeouts));
            match until(deadline, connecting.as_mut()).await.unwrap_or_else(|| Err(late())) {
                Ok(link) => link,
                Err(error) => return Err(failed(error, Some(body))),
            }
        }
    };

    let may_be_slow_client = body.progress().is_some();
    let response = match &mut link {
        Link::Http1(pooled) => {
            let exchange = pin!(pooled.link.exchange((head, body), &to.timeouts, to.hints));
            let response = until(deadline, exchange).await;
            response.map(|response| response.map_err(|error| failed(error, None)))
        }
        Link::Http2(link) => {
            let mut exchange =
                Box::pin(link.exchange((head, body), key.protocol.is_tls, &to.timeouts));
            let response = until(deadline, exchange.as_mut()).await;
            drop(exchange);
            if let Some(Err((LinkError::Io(_), _))) = &response {
                worker.pool.retire(key, link);
            }
            response.map(|response| response.map_err(|(error, unsent)| failed(error, unsent)))
        }
    };
    let response = response.ok_or_else(|| Failed { may_be_slow_client, ..failed(late(), None) })?;
    Ok((response?, link))
}

async fn connect(
    worker: &Worker,
    key: &Key,
    sharing: Sharing,
    timeouts: &Timeouts,
) -> Result<Link, LinkError> {
    let connecting = worker.pool.connect(key, sharing, &worker.shared.tls);
    let connected = tokio::time::timeout(timeouts.connect, connecting);
    let late = "no connection within proxy-connect-timeout; check NetworkPolicies";
    Ok(connected.await.map_err(|_| std::io::Error::new(ErrorKind::TimedOut, late))??)
}
