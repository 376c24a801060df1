//! A request from its arrival to the end of its response, which is when it is counted and logged.

use std::borrow::Cow;
use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use futures_util::task::AtomicWaker;
use http::Version;
use jiff::Timestamp;
use rand::RngExt as _;

use super::access_log::Line;
use super::logins::Logins;
use super::stats;
use super::upload::Progress;
use super::worker::Worker;
use crate::message::head::RequestHead;
use crate::routing::policy::Policy;
use crate::routing::rate::Active;
use crate::routing::reply::Reply;
use crate::routing::request::Peer;

/// nginx's status for a request whose client went away before the response.
const ABANDONED: u16 = 499;

/// What a connection is doing, for its timeouts.
#[derive(Debug, Default)]
pub(super) struct Activity {
    pub(super) is_http2: Cell<bool>,
    /// The number of requests in progress.
    pub(super) requests: Cell<usize>,
    /// The number of responses that wait for the client to accept data.
    pub(super) unread: Cell<usize>,
    /// Increases with each request and each part of a response.
    pub(super) progress: Cell<u64>,
    /// Whether the start of an HTTP/1 request has arrived.
    pub(super) has_partial_head: Cell<bool>,
    /// Whether the connection should end once it has no request.
    is_closing: Cell<bool>,
    closing: AtomicWaker,
}

impl Activity {
    pub(super) fn close(&self) {
        self.is_closing.set(true);
        self.closing.wake();
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.get()
    }

    pub(super) fn poll_closing(&self, context: &std::task::Context<'_>) -> std::task::Poll<()> {
        self.closing.register(context.waker());
        if self.is_closing() { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    }
}

/// A client connection.
pub(super) struct Client {
    pub(super) worker: Rc<Worker>,
    pub(super) peer: Peer,
    pub(super) activity: Rc<Activity>,
    pub(super) logins: Rc<Logins>,
}

pub(super) struct Exchange {
    pub(super) client: Rc<Client>,
    /// It has no target if the request cannot be parsed, or is a TLS connection.
    pub(super) head: RequestHead,
    pub(super) random_id: [u8; 32],
    pub(super) started: Instant,
    pub(super) upload: Option<Rc<Progress>>,
    pub(super) record: Record,
    is_unread: bool,
    is_relay: bool,
}

/// What became of a request.
#[derive(Default)]
pub(super) struct Record {
    pub(super) status: u16,
    pub(super) bytes: u64,
    pub(super) client: Option<IpAddr>,
    pub(super) is_https: bool,
    pub(super) policy: Option<Arc<Policy>>,
    pub(super) rate_slot: Option<Active>,
    pub(super) service: Option<Arc<str>>,
    pub(super) endpoint: Option<SocketAddr>,
    /// Why the proxy has generated the response, or has cut it short.
    pub(super) reason: Option<Cow<'static, str>>,
    pub(super) is_health_check: bool,
}

impl Record {
    pub(super) fn set_reply(&mut self, reply: &Reply) {
        (self.status, self.reason) = (reply.status.as_u16(), Some(reply.reason.clone()));
    }
}

impl Exchange {
    pub(super) fn start(client: &Rc<Client>, head: RequestHead) -> Self {
        let Client { worker, peer, activity, .. } = &**client;
        activity.requests.update(|count| count + 1);
        activity.progress.update(|count| count + 1);
        worker.requests.update(|count| count + 1);
        let number: [u8; 16] = worker.random.borrow_mut().random();
        let digit =
            |ix: usize| b"0123456789abcdef"[usize::from(number[ix / 2] >> (ix % 2 * 4) & 15)];
        let (address, is_https) = (peer.address, peer.is_tls);
        Self {
            client: Rc::clone(client),
            head,
            random_id: std::array::from_fn(digit),
            started: Instant::now(),
            upload: None,
            record: Record { status: ABANDONED, client: address, is_https, ..Record::default() },
            is_unread: false,
            is_relay: false,
        }
    }

    /// Starts a relayed connection or a UDP session. It has a limit of its own, and its duration is
    /// no latency.
    pub(super) fn start_relay(client: &Rc<Client>, head: RequestHead) -> Self {
        let mut exchange = Self::start(client, head);
        exchange.is_relay = true;
        client.worker.requests.update(|count| count - 1);
        exchange
    }

    /// Records whether the response waits for the client.
    pub(super) fn set_unread(&mut self, is_unread: bool) {
        let (was_unread, activity) =
            (std::mem::replace(&mut self.is_unread, is_unread), &self.client.activity);
        activity.unread.update(|count| count + usize::from(is_unread) - usize::from(was_unread));
        activity.progress.update(|count| count + u64::from(is_unread));
    }

    fn line(&self, duration_us: u128) -> Line<'_> {
        let Self { head, record, .. } = self;
        let text = |name| String::from_utf8_lossy(head.fields.get(name).unwrap_or_default());
        let is_http = !head.target.is_empty();
        let own_id = Some(text("x-request-id")).filter(|id| !id.is_empty());
        Line {
            time: Timestamp::now(),
            client: record.client,
            method: if is_http { head.method.as_str() } else { "" },
            host: text("host"),
            target: &head.target,
            protocol: match head.version {
                _ if !is_http => "",
                Version::HTTP_2 => "HTTP/2",
                Version::HTTP_10 => "HTTP/1.0",
                _ => "HTTP/1.1",
            },
            tls: record.is_https,
            status: record.status,
            bytes: record.bytes,
            duration_us,
            route: record.policy.as_ref().map(|policy| &*policy.name),
            service: record.service.as_deref(),
            endpoint: record.endpoint,
            request_id: own_id.unwrap_or_else(|| String::from_utf8_lossy(&self.random_id)),
            user_agent: text("user-agent"),
            reason: record.reason.as_deref().or_else(|| {
                (record.status == ABANDONED).then_some("the client closed the connection")
            }),
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.set_unread(false);
        self.upload.iter().for_each(|upload| upload.cancel());
        let (Client { worker, activity, .. }, record) = (&*self.client, &self.record);
        activity.requests.update(|count| count - 1);
        activity.progress.update(|count| count + 1);
        worker.requests.update(|count| count - usize::from(!self.is_relay));
        if record.is_health_check {
            return;
        }
        let responses =
            record.policy.as_ref().map_or(&worker.stats.unrouted, |policy| &*policy.responses);
        stats::add(&responses[usize::from(record.status / 100).clamp(1, 5) - 1], 1);
        let duration = self.started.elapsed();
        if !self.is_relay {
            worker.stats.observe(duration);
        }
        let is_refused = record.reason.is_some() && record.status >= 400;
        if let Some(log) = &worker.log
            && (is_refused || record.policy.as_ref().is_none_or(|policy| policy.is_logged))
        {
            log.write(&self.line(duration.as_micros()), &worker.stats);
        }
    }
}
