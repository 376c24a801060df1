//! A listener for small HTTP endpoints that untrusted clients can reach.
//!
//! It limits the number of connections, their idle time and the size of a request.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::serve::Listener;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, Sleep, sleep};

use super::limiter::{Limiter, Permit};

/// Time within which a connection must complete a request or accept more of a response.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Maximum number of bytes that a client may send before it gets a response.
const REQUEST_MAX: usize = 16 << 10;

/// A listener that always accepts. At the limit it closes the heaviest client's oldest connection.
#[derive(Debug)]
pub struct LimitedListener {
    listener: TcpListener,
    connections: Arc<Limiter>,
    idle_max: Duration,
}

impl LimitedListener {
    /// Several listeners may share `connections`.
    pub fn new(listener: TcpListener, connections: Arc<Limiter>) -> Self {
        Self { listener, connections, idle_max: IDLE_MAX }
    }
}

impl Listener for LimitedListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        // Let the previous connection be served, and a displaced one be closed.
        tokio::task::yield_now().await;
        let (stream, address) = Listener::accept(&mut self.listener).await;
        let permit = self.connections.displace(address.ip());
        let connection = Connection {
            stream,
            idle_max: self.idle_max,
            deadline: Box::pin(sleep(self.idle_max)),
            revoked: Some(Box::pin(permit.revocation.wait())),
            unanswered: 0,
            _permit: permit,
        };
        (connection, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A connection whose reads and writes fail once it exceeds a limit, so that the server closes it.
#[expect(missing_debug_implementations, reason = "a boxed future has none")]
pub struct Connection {
    stream: TcpStream,
    idle_max: Duration,
    deadline: Pin<Box<Sleep>>,
    /// `None` once it has completed.
    revoked: Option<BoxFuture<'static, ()>>,
    /// Bytes read since the last write.
    unanswered: usize,
    _permit: Permit,
}

impl Connection {
    fn check_limits(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.revoked.take_if(|revoked| revoked.as_mut().poll(context).is_ready());
        if self.revoked.is_none() || self.unanswered > REQUEST_MAX {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        match self.deadline.as_mut().poll(context) {
            Poll::Ready(()) => Err(ErrorKind::TimedOut.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_limits(context)?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.unanswered += buffer.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_limits(context)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        let deadline = Instant::now() + self.idle_max;
        self.deadline.as_mut().reset(deadline);
        self.unanswered = 0;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::timeout;

    use super::*;
    use crate::Limits;

    async fn serve(idle_max: Duration) -> SocketAddr {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Limiter::new(Limits { all: 2, each: 2 });
        let listener = LimitedListener { listener, connections, idle_max };
        let router = Router::new().route("/", get(async || "well"));
        tokio::spawn(async move { axum::serve(listener, router).await });
        address
    }

    /// Returns what the server sends until it closes the connection.
    async fn until_closed(stream: &mut TcpStream) -> String {
        let mut text = String::new();
        let read =
            timeout(Duration::from_secs(20), stream.read_to_string(&mut text)).await.unwrap();
        assert!(!read.is_err_and(|error| error.kind() != ErrorKind::ConnectionReset));
        text
    }

    #[tokio::test]
    async fn new_connection_displaces_the_oldest_idle_one() {
        let address = serve(Duration::from_secs(3600)).await;
        let mut oldest = TcpStream::connect(address).await.unwrap();
        let _idle = TcpStream::connect(address).await.unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nConnection: close\r\nHost: n\r\n\r\n").await.unwrap();
        assert!(until_closed(&mut client).await.ends_with("well"));
        assert_eq!(until_closed(&mut oldest).await, "");
    }

    #[tokio::test]
    async fn idle_connection_and_endless_request_are_closed() {
        let mut idle = TcpStream::connect(serve(Duration::from_millis(100)).await).await.unwrap();
        assert_eq!(until_closed(&mut idle).await, "");
        let mut client = TcpStream::connect(serve(Duration::from_secs(3600)).await).await.unwrap();
        let request = format!("GET / HTTP/1.1\r\nX: {}", "x".repeat(2 * REQUEST_MAX));
        client.write_all(request.as_bytes()).await.unwrap();
        assert_eq!(until_closed(&mut client).await, "");
    }
}
