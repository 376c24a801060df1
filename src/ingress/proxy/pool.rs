//! One worker's connections to backends.
//!
//! An HTTP/1 connection has no task of its own: the request that uses it polls it.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use futures_util::future::LocalBoxFuture;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::time::Sleep;
use tokio_rustls::rustls::pki_types::ServerName;

use super::backend_io::BackendIo;
use super::client_io::{HEAD_MAX, Stream};
use super::upload::Upload;
use super::{LocalExecutor, tls};
use crate::ingress::routing::backend::Protocol;

/// How long a connection may be idle.
const IDLE_MAX: Duration = Duration::from_secs(50);

/// The same for a request that cannot be repeated. Servers close idle connections after as little
/// as two seconds, and such a close could cross the request.
const FRESH_MAX: Duration = Duration::from_secs(1);

/// Maximum number of idle HTTP/1 connections of a worker.
const IDLE_COUNT_MAX: usize = 2048;

/// Maximum number of concurrent requests on an HTTP/2 connection.
const STREAMS_MAX: u32 = 100;

/// HTTP/2 receive window of a stream, in bytes.
const STREAM_WINDOW: u32 = 256 << 10;

/// How long sent data may be unacknowledged. It detects a backend that has vanished, or that a new
/// NetworkPolicy has cut off, long before the read timeout.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);

/// What makes connections interchangeable.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) address: SocketAddr,
    pub(super) protocol: Protocol,
    /// The TLS server name, and whether to verify the certificate.
    pub(super) name: Option<(Arc<str>, bool)>,
    /// Whether requests may fill the backend's receive window, which [`UNACKNOWLEDGED_MAX`] would
    /// mistake for a failure.
    pub(super) is_bulk: bool,
}

pub(super) enum Sender {
    Http1(http1::SendRequest<Upload>),
    /// The count of references gives the number of requests in progress.
    Http2(Rc<RefCell<http2::SendRequest<Upload>>>),
}

/// A connection, or a share of one.
pub(super) struct Link {
    key: Key,
    pub(super) sender: Sender,
    /// Performs the I/O of an HTTP/1 connection until it ends.
    driver: Option<LocalBoxFuture<'static, hyper::Result<()>>>,
    /// It stays with the connection because postponing a timer costs less than starting one.
    pub(super) timer: Pin<Box<Sleep>>,
    used_at: Instant,
}

impl Link {
    fn new(
        key: Key,
        sender: Sender,
        driver: Option<LocalBoxFuture<'static, hyper::Result<()>>>,
        now: Instant,
    ) -> Box<Self> {
        let timer = Box::pin(tokio::time::sleep_until(now.into()));
        Box::new(Self { key, sender, driver, timer, used_at: now })
    }

    /// Performs pending I/O. hyper reports an error to the request or its body.
    pub(super) fn drive(&mut self, context: &mut Context<'_>) {
        self.driver.take_if(|driver| driver.as_mut().poll(context).is_ready());
    }

    /// Returns the context for polling a response or its body. On HTTP/1 they only progress within
    /// [`Link::drive`], so waking the task for them would be wasted.
    pub(super) fn for_results<'w>(&self, context: &Context<'w>) -> Context<'w> {
        Context::from_waker(if self.key.protocol.is_http2 {
            context.waker()
        } else {
            Waker::noop()
        })
    }

    fn is_idle(&self) -> bool {
        self.driver.is_some() && matches!(&self.sender, Sender::Http1(sender) if sender.is_ready())
    }
}

type Multiplexed = (Rc<RefCell<http2::SendRequest<Upload>>>, Instant);

#[derive(Default)]
pub(super) struct Pool {
    /// The idle HTTP/1 connections, the most recently used last.
    #[expect(clippy::vec_box, reason = "a link moves between the pool and requests")]
    idle: RefCell<HashMap<Key, Vec<Box<Link>>>>,
    idle_count: Cell<usize>,
    /// The HTTP/2 connections, with the time of their last request.
    multiplexed: RefCell<HashMap<Key, Vec<Multiplexed>>>,
}

impl Pool {
    /// Takes an existing connection.
    pub(super) fn take(&self, key: &Key, is_repeatable: bool, now: Instant) -> Option<Box<Link>> {
        if key.protocol.is_http2 {
            let mut all = self.multiplexed.borrow_mut();
            let has_room = |(sender, _): &&mut Multiplexed| {
                Rc::strong_count(sender) <= STREAMS_MAX as usize && !sender.borrow().is_closed()
            };
            let (sender, used_at) = all.get_mut(key)?.iter_mut().find(has_room)?;
            *used_at = now;
            return Some(Link::new(key.clone(), Sender::Http2(Rc::clone(sender)), None, now));
        }
        let link = self
            .idle
            .borrow_mut()
            .get_mut(key)?
            .pop_if(|link| is_repeatable || now < link.used_at + FRESH_MAX)?;
        self.idle_count.update(|count| count - 1);
        Some(link)
    }

    /// Keeps an HTTP/1 connection if its exchange is complete.
    pub(super) fn give_back(&self, mut link: Box<Link>) {
        // This also keeps the next request from waking the previous one's task.
        link.drive(&mut Context::from_waker(Waker::noop()));
        if link.is_idle() && self.idle_count.get() < IDLE_COUNT_MAX {
            link.used_at = Instant::now();
            self.idle_count.update(|count| count + 1);
            self.idle.borrow_mut().entry(link.key.clone()).or_default().push(link);
        }
    }

    /// Stops using the HTTP/2 connection of a request that has failed.
    pub(super) fn retire(&self, link: &Link) {
        if let (Sender::Http2(failed), Some(all)) =
            (&link.sender, self.multiplexed.borrow_mut().get_mut(&link.key))
        {
            all.retain(|(sender, _)| !Rc::ptr_eq(sender, failed));
        }
    }

    /// Drops the connections that have been idle for too long, or that the backend has closed.
    pub(super) fn close_idle(&self, now: Instant) {
        let mut idle = self.idle.borrow_mut();
        idle.retain(|_, links| {
            links.retain_mut(|link| {
                link.drive(&mut Context::from_waker(Waker::noop()));
                link.is_idle() && now < link.used_at + IDLE_MAX
            });
            !links.is_empty()
        });
        self.idle_count.set(idle.values().map(Vec::len).sum());
        self.multiplexed.borrow_mut().retain(|_, all| {
            all.retain(|(sender, used_at)| {
                !sender.borrow().is_closed() && now < *used_at + IDLE_MAX
            });
            !all.is_empty()
        });
    }

    pub(super) async fn connect(&self, key: Key, tls: &tls::Configs) -> io::Result<Box<Link>> {
        let stream = TcpStream::connect(key.address).await?;
        stream.set_nodelay(true)?;
        if !key.is_bulk {
            SockRef::from(&stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
        }
        let mut stream: Box<dyn Stream> =
            if key.is_bulk { Box::new(BackendIo(stream)) } else { Box::new(stream) };
        if key.protocol.is_tls {
            let name = match &key.name {
                Some((name, _)) => {
                    ServerName::try_from(name.to_string()).map_err(io::Error::other)?
                }
                None => key.address.ip().into(),
            };
            let connector = if let Some((_, true)) = key.name {
                tls.verified()
            } else {
                tls.unverified(key.protocol.is_http2)
            };
            stream = Box::new(connector.connect(name, stream).await?);
        }
        let (io, now) = (TokioIo::new(stream), Instant::now());
        if !key.protocol.is_http2 {
            // Some servers and applications compare header names with their usual spelling.
            let mut builder = http1::Builder::new();
            let handshake =
                builder.title_case_headers(true).writev(false).max_buf_size(HEAD_MAX).handshake(io);
            let (sender, connection) = handshake.await.map_err(io::Error::other)?;
            return Ok(Link::new(
                key,
                Sender::Http1(sender),
                Some(Box::pin(connection.with_upgrades())),
                now,
            ));
        }
        let mut builder = http2::Builder::new(LocalExecutor);
        // With room for every stream, one slow client cannot block the others.
        builder
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW * STREAMS_MAX);
        builder
            .max_header_list_size(u32::try_from(HEAD_MAX).unwrap_or(u32::MAX))
            .max_send_buf_size(HEAD_MAX);
        let (sender, connection) = builder.handshake(io).await.map_err(io::Error::other)?;
        tokio::task::spawn_local(connection);
        let sender = Rc::new(RefCell::new(sender));
        self.multiplexed
            .borrow_mut()
            .entry(key.clone())
            .or_default()
            .push((Rc::clone(&sender), now));
        Ok(Link::new(key, Sender::Http2(sender), None, now))
    }
}
