//! One worker's connections to backends.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use futures_util::FutureExt as _;
use hyper::client::conn::http2;
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use tokio::net::TcpStream;

use super::executor::LocalExecutor;
use super::key::Key;
use super::link::{Http1Link, Http2Link, Http2Sender};
use super::replay::Replay;
use super::tls;
use super::wire::Wire;
use crate::message::HEAD_MAX;

/// How long a connection may be idle.
const IDLE_MAX: Duration = Duration::from_secs(50);

/// The same for a request that cannot be repeated. Servers close idle connections after as little
/// as two seconds, and such a close could cross the request.
const FRESH_MAX: Duration = Duration::from_secs(1);

/// Maximum number of idle HTTP/1 connections of a worker.
const IDLE_COUNT_MAX: usize = 2048;

/// Maximum number of concurrent requests on an HTTP/2 connection, if the backend allows as many.
const STREAMS_MAX: u32 = 100;

/// HTTP/2 receive window of a stream, in bytes.
const STREAM_WINDOW: u32 = 256 << 10;

/// How long sent data may be unacknowledged. It detects a backend that has vanished, or that a new
/// NetworkPolicy has cut off, long before the read timeout.
pub(super) const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);

/// The same for HTTP/2, whose long streams must outlast a short outage, as they do with nginx.
const STREAMS_UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(60);

/// A connection, or a share of one.
pub(super) enum Link {
    Http1(Box<Pooled>),
    Http2(Box<Http2Link>),
}

impl Link {
    /// Whether it can take a request.
    pub(super) fn is_idle(&mut self) -> bool {
        match self {
            Self::Http1(pooled) => pooled.link.is_idle(),
            Self::Http2(link) => !link.sender.borrow().is_closed(),
        }
    }

    /// Ends its exchange, and returns it if it can take another request of any size.
    pub(super) fn for_next_request(self) -> Option<Self> {
        let mut link = match self {
            Self::Http1(mut pooled) => {
                pooled.link.wire.shrink();
                if !std::mem::replace(&mut pooled.key.is_bulk, true) {
                    pooled.link.wire.remove_user_timeout().ok()?;
                }
                Self::Http1(pooled)
            }
            Self::Http2(link) => Self::Http2(Box::new(Http2Link::new(link.sender))),
        };
        link.is_idle().then_some(link)
    }
}

/// Which requests may use a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sharing {
    AllClients,
    OneClient,
}

pub(super) struct Pooled {
    pub(super) link: Http1Link,
    key: Key,
    used_at: Instant,
}

type Http2Connection = http2::Connection<TokioIo<Wire>, Replay, LocalExecutor>;

struct Multiplexed {
    sender: Http2Sender,
    /// Its task owns it.
    connection: Weak<RefCell<Http2Connection>>,
    used_at: Instant,
}

impl Multiplexed {
    /// A stream beyond the backend's limit would wait for another to end, which may take hours.
    fn has_room(&self) -> bool {
        let limit =
            self.connection.upgrade().map(|shared| shared.borrow().current_max_send_streams());
        Rc::strong_count(&self.sender) <= limit.unwrap_or(0).min(STREAMS_MAX as usize)
            && !self.sender.borrow().is_closed()
    }
}

#[derive(Default)]
pub(super) struct Pool {
    /// The idle HTTP/1 connections, the most recently used last.
    #[expect(clippy::vec_box, reason = "a link moves between the pool and requests")]
    idle: RefCell<HashMap<Key, Vec<Box<Pooled>>>>,
    idle_count: Cell<usize>,
    multiplexed: RefCell<HashMap<Key, Vec<Multiplexed>>>,
}

impl Pool {
    /// Takes an existing connection.
    pub(super) fn take(&self, key: &Key, is_repeatable: bool, now: Instant) -> Option<Link> {
        if key.protocol.is_http2 {
            let mut all = self.multiplexed.borrow_mut();
            let shared = all.get_mut(key)?.iter_mut().find(|shared| shared.has_room())?;
            shared.used_at = now;
            return Some(Link::Http2(Box::new(Http2Link::new(Rc::clone(&shared.sender)))));
        }
        let mut idle = self.idle.borrow_mut();
        let links = idle.get_mut(key)?;
        loop {
            let mut pooled =
                links.pop_if(|link| is_repeatable || now < link.used_at + FRESH_MAX)?;
            self.idle_count.update(|count| count - 1);
            if pooled.link.is_idle() {
                return Some(Link::Http1(pooled));
            }
        }
    }

    /// Keeps an HTTP/1 connection if its exchange is complete.
    pub(super) fn give_back(&self, mut pooled: Box<Pooled>) {
        pooled.link.wire.shrink();
        if pooled.link.is_idle() && self.idle_count.get() < IDLE_COUNT_MAX {
            pooled.used_at = Instant::now();
            self.idle_count.update(|count| count + 1);
            self.idle.borrow_mut().entry(pooled.key.clone()).or_default().push(pooled);
        }
    }

    /// Stops using the HTTP/2 connection of a request that has failed.
    pub(super) fn retire(&self, key: &Key, failed: &Http2Link) {
        if let Some(all) = self.multiplexed.borrow_mut().get_mut(key) {
            all.retain(|shared| !Rc::ptr_eq(&shared.sender, &failed.sender));
        }
    }

    /// Drops the connections that have been idle for too long, or that the backend has closed.
    pub(super) fn close_idle(&self, now: Instant) {
        let mut idle = self.idle.borrow_mut();
        idle.retain(|_, links| {
            links.retain_mut(|pooled| pooled.link.is_idle() && now < pooled.used_at + IDLE_MAX);
            !links.is_empty()
        });
        self.idle_count.set(idle.values().map(Vec::len).sum());
        self.multiplexed.borrow_mut().retain(|_, all| {
            all.retain(|shared| {
                !shared.sender.borrow().is_closed() && now < shared.used_at + IDLE_MAX
            });
            !all.is_empty()
        });
    }

    pub(super) async fn connect(
        &self,
        key: &Key,
        sharing: Sharing,
        tls: &tls::Configs,
    ) -> io::Result<Link> {
        let stream = TcpStream::connect(key.address).await?;
        stream.set_nodelay(true)?;
        if !key.is_bulk {
            let is_shared = key.protocol.is_http2;
            let limit = if is_shared { STREAMS_UNACKNOWLEDGED_MAX } else { UNACKNOWLEDGED_MAX };
            SockRef::from(&stream).set_tcp_user_timeout(Some(limit))?;
        }
        let wire = if key.protocol.is_tls {
            let (connector, name) = tls.connector(key).map_err(io::Error::other)?;
            Wire::new(connector.connect(name, stream).await?)
        } else {
            Wire::new(stream)
        };
        let (key, used_at) = (key.clone(), Instant::now());
        if !key.protocol.is_http2 {
            return Ok(Link::Http1(Box::new(Pooled { link: Http1Link::new(wire), key, used_at })));
        }
        let mut builder = http2::Builder::new(LocalExecutor);
        builder
            // Until the backend has named its limit, further requests open their own connections.
            .initial_max_send_streams(1)
            // With room for every stream, one slow client cannot block the others.
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW * STREAMS_MAX)
            .max_header_list_size(u32::try_from(HEAD_MAX).unwrap_or(u32::MAX))
            .max_send_buf_size(HEAD_MAX);
        let (sender, connection) =
            builder.handshake(TokioIo::new(wire)).await.map_err(io::Error::other)?;
        let (sender, owned) = (Rc::new(RefCell::new(sender)), Rc::new(RefCell::new(connection)));
        let connection = Rc::downgrade(&owned);
        tokio::task::spawn_local(poll_fn(move |context| owned.borrow_mut().poll_unpin(context)));
        if sharing == Sharing::AllClients {
            let shared = Multiplexed { sender: Rc::clone(&sender), connection, used_at };
            self.multiplexed.borrow_mut().entry(key).or_default().push(shared);
        }
        Ok(Link::Http2(Box::new(Http2Link::new(sender))))
    }
}
