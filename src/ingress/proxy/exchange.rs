//! A request from its arrival to the end of its response, which is when it is counted and logged.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http::request::Parts;
use http::{HeaderValue, Method, Uri, Version, header};
use hyper::body::{Body, Frame, SizeHint};
use jiff::Timestamp;

use super::access_log::Line;
use super::client_io::{Phase, Wire};
use super::headers::{Peer, Source};
use super::upstream::{BodyError, Download};
use super::{Worker, stats};
use crate::ingress::routing::policy::Policy;
use crate::ingress::routing::rate::Active;

/// nginx's status for a request whose client went away before the response.
const ABANDONED: u16 = 499;

/// The state of a client connection.
pub(super) struct Client {
    pub(super) worker: Rc<Worker>,
    pub(super) peer: Peer,
    pub(super) wire: Wire,
    pub(super) is_http2: Cell<bool>,
    /// The number of requests in progress.
    pub(super) requests: Cell<usize>,
    /// The number of responses that wait for the client to accept data.
    pub(super) unread: Cell<usize>,
    /// Increases with each request and each part of a response.
    pub(super) progress: Cell<u64>,
    /// The WebSocket tunnel that runs once the HTTP server has finished.
    pub(super) tunnel: RefCell<Option<LocalBoxFuture<'static, ()>>>,
}

pub(super) struct Exchange {
    pub(super) client: Rc<Client>,
    pub(super) started: Instant,
    pub(super) status: u16,
    pub(super) bytes: u64,
    pub(super) policy: Option<Arc<Policy>>,
    pub(super) rate_slot: Option<Active>,
    /// Present if there is an access log.
    pub(super) record: Option<Box<Record>>,
    is_unread: bool,
}

/// What only the access log needs.
pub(super) struct Record {
    client: IpAddr,
    is_https: bool,
    method: Method,
    uri: Uri,
    version: Version,
    /// The host, the user agent and the request ID.
    headers: [Option<HeaderValue>; 3],
    pub(super) service: Option<Arc<str>>,
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) reason: Option<Cow<'static, str>>,
}

impl Exchange {
    pub(super) fn start(client: &Rc<Client>, request: &Parts, source: &Source) -> Self {
        client.is_http2.set(request.version == Version::HTTP_2);
        client.requests.update(|count| count + 1);
        client.worker.requests.update(|count| count + 1);
        client.progress.update(|count| count + 1);
        let header = |name| request.headers.get(name).cloned();
        let record = client.worker.log.as_ref().map(|_| Record {
            client: source.address,
            is_https: source.is_https,
            method: request.method.clone(),
            uri: request.uri.clone(),
            version: request.version,
            headers: [
                header(header::HOST),
                header(header::USER_AGENT),
                Some(source.request_id.clone()),
            ],
            service: None,
            endpoint: None,
            reason: None,
        });
        let (client, started, record) = (Rc::clone(client), Instant::now(), record.map(Box::new));
        Self {
            client,
            started,
            status: ABANDONED,
            bytes: 0,
            policy: None,
            rate_slot: None,
            record,
            is_unread: false,
        }
    }

    pub(super) fn set_reason(&mut self, reason: impl Into<Cow<'static, str>>) {
        if let Some(record) = &mut self.record {
            record.reason = Some(reason.into());
        }
    }

    /// Records whether the response waits for the client.
    fn set_unread(&mut self, is_unread: bool) {
        let was_unread = std::mem::replace(&mut self.is_unread, is_unread);
        self.client.unread.update(|count| count + usize::from(is_unread) - usize::from(was_unread));
        self.client.progress.update(|count| count + u64::from(is_unread));
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.set_unread(false);
        let (client, duration) = (&self.client, self.started.elapsed());
        let worker = &client.worker;
        client.requests.update(|count| count - 1);
        client.progress.update(|count| count + 1);
        worker.requests.update(|count| count - 1);
        if !client.is_http2.get() {
            client.wire.lock().phase = Phase::Waiting;
        }
        let responses =
            self.policy.as_ref().map_or(&worker.stats.unrouted, |policy| &policy.responses);
        stats::add(&responses[usize::from(self.status / 100).clamp(1, 5) - 1], 1);
        worker.stats.observe(duration);
        let Some((log, record)) = worker.log.as_ref().zip(self.record.as_ref()) else { return };
        let text = |ix: usize| {
            String::from_utf8_lossy(record.headers[ix].as_ref().map_or(&[], HeaderValue::as_bytes))
        };
        let (host, user_agent, request_id) = (text(0), text(1), text(2));
        let line = Line {
            time: Timestamp::now(),
            client: record.client,
            method: record.method.as_str(),
            host: record.uri.authority().map_or(&host, |authority| authority.as_str()),
            target: record.uri.path_and_query().map_or("", |target| target.as_str()),
            protocol: match record.version {
                Version::HTTP_2 => "HTTP/2",
                Version::HTTP_10 => "HTTP/1.0",
                _ => "HTTP/1.1",
            },
            tls: record.is_https,
            status: self.status,
            bytes: self.bytes,
            duration_us: duration.as_micros(),
            route: self.policy.as_ref().map(|policy| &*policy.name),
            service: record.service.as_deref(),
            endpoint: record.endpoint,
            request_id: &request_id,
            user_agent: &user_agent,
            reason: record.reason.as_deref(),
        };
        log.write(&line, &worker.stats);
    }
}

/// The body of a response to a client.
pub(super) enum ResponseBody {
    Empty,
    Text(Bytes),
    Backend(Download),
}

/// A response body that ends its exchange when dropped.
pub(super) struct Tracked {
    body: ResponseBody,
    exchange: Option<Exchange>,
}

impl Tracked {
    pub(super) fn new(body: ResponseBody, mut exchange: Option<Exchange>) -> Self {
        exchange.iter_mut().for_each(|exchange| exchange.set_unread(true));
        Self { body, exchange }
    }
}

impl Body for Tracked {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { body, exchange: Some(exchange) } = self.get_mut() else {
            return Poll::Ready(None);
        };
        exchange.set_unread(false);
        let frame = match body {
            ResponseBody::Empty => None,
            ResponseBody::Text(text) => {
                let frame = Frame::data(std::mem::take(text));
                *body = ResponseBody::Empty;
                Some(Ok(frame))
            }
            ResponseBody::Backend(download) => ready!(download.poll_frame(context)),
        };
        exchange.set_unread(true);
        match &frame {
            Some(Ok(frame)) => {
                exchange.bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
            }
            Some(Err(error)) => exchange.set_reason(format!("the response is incomplete: {error}")),
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.body {
            ResponseBody::Empty => true,
            ResponseBody::Text(_) => false,
            ResponseBody::Backend(download) => download.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.body {
            ResponseBody::Empty => SizeHint::with_exact(0),
            ResponseBody::Text(text) => SizeHint::with_exact(text.len() as u64),
            ResponseBody::Backend(download) => download.body.size_hint(),
        }
    }
}
