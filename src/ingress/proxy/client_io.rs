//! A client's byte stream, with what hyper does not offer: the raw request head, a response to a
//! timeout, and a lingering close.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum size of a request line with its headers, in bytes.
pub(super) const HEAD_MAX: usize = 64 << 10;

/// Maximum number of headers of an HTTP/1 request. This is hyper's default.
const HEADERS_MAX: usize = 100;

const TIMEOUT_RESPONSE: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// No HTTP/1 request is in progress.
    #[default]
    Waiting,
    /// An HTTP/1 request is in progress, or the protocol is HTTP/2.
    Serving,
    /// The request head took too long.
    Expired,
    Tunnel,
    /// The response is sent, and input is discarded until the client closes. Closing with unread
    /// input would reset the connection, and the client could lose the response.
    Lingering,
}

#[derive(Debug, Default)]
pub(super) struct WireState {
    pub(super) phase: Phase,
    /// The bytes read since the last response.
    pub(super) head: Vec<u8>,
}

/// The state of a stream. hyper requires the stream to be `Send`.
#[derive(Debug, Clone, Default)]
pub(super) struct Wire(Arc<Mutex<WireState>>);

impl Wire {
    pub(super) fn lock(&self) -> MutexGuard<'_, WireState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether `head` starts with a request whose only framing header is `Transfer-Encoding: chunked`.
/// hyper hides a `Content-Length` that comes with it.
pub(super) fn is_plainly_chunked(head: &[u8]) -> bool {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    if !request.parse(head).is_ok_and(|status| status.is_complete()) {
        return false;
    }
    let is_framing = |name: &str| {
        ["content-length", "transfer-encoding"].iter().any(|it| name.eq_ignore_ascii_case(it))
    };
    let mut framing = request.headers.iter().filter(|header| is_framing(header.name));
    framing.next().is_some_and(|header| header.value.eq_ignore_ascii_case(b"chunked"))
        && framing.next().is_none()
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(super) struct ClientIo {
    pub(super) stream: Box<dyn Stream>,
    pub(super) wire: Wire,
}

impl AsyncRead for ClientIo {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, wire } = self.get_mut();
        let mut wire = wire.lock();
        if wire.phase == Phase::Expired {
            ready!(Pin::new(stream).poll_write(context, TIMEOUT_RESPONSE))?;
            wire.phase = Phase::Serving;
            return Poll::Ready(Err(ErrorKind::TimedOut.into()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(stream).poll_read(context, buffer))?;
        if wire.phase == Phase::Waiting {
            let (read, room) = (&buffer.filled()[before..], HEAD_MAX - wire.head.len());
            wire.head.extend_from_slice(&read[..read.len().min(room)]);
            if wire.head.starts_with(b"PRI * HTTP/2") {
                *wire = WireState { phase: Phase::Serving, head: Vec::new() };
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.wire.lock().head.clear();
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.wire.lock().head.clear();
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, wire } = self.get_mut();
        let mut wire = wire.lock();
        if wire.phase != Phase::Lingering {
            ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
            if wire.phase == Phase::Tunnel {
                return Poll::Ready(Ok(()));
            }
            wire.phase = Phase::Lingering;
        }
        let mut discarded = [0; 8192];
        loop {
            let mut buffer = ReadBuf::new(&mut discarded);
            // A reset ends the wait just as a close does.
            if ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer)).is_err()
                || buffer.filled().is_empty()
            {
                return Poll::Ready(Ok(()));
            }
        }
    }
}
