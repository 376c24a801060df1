//! A byte stream with buffers for both directions.

use std::any::Any;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::message::body::{Decoder, Part};

/// Size in bytes of a read that expects a head.
pub(super) const HEAD_READ: usize = 4 << 10;

/// Size in bytes of a read within a body, and of the output that is collected before a write.
pub(super) const BODY_READ: usize = 32 << 10;

/// How long a peer has to close a connection that the proxy has ended.
const LINGER: Duration = Duration::from_secs(5);

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Any {}

impl<T: AsyncRead + AsyncWrite + Unpin + Any> Stream for T {}

pub(super) struct Wire {
    stream: Box<dyn Stream>,
    pub(super) input: BytesMut,
    pub(super) output: Vec<u8>,
    /// How much of the output has been written.
    written: usize,
    /// The position in the body that is being received.
    pub(super) decoder: Decoder,
    /// The number of reads and writes that have moved data.
    pub(super) transfers: u64,
    /// Whether a buffer has grown for a body.
    is_large: bool,
}

impl Wire {
    pub(super) fn new(stream: impl Stream) -> Self {
        Self {
            stream: Box::new(stream),
            input: BytesMut::new(),
            output: Vec::new(),
            written: 0,
            decoder: Decoder::Done,
            transfers: 0,
            is_large: false,
        }
    }

    /// Reads more input, into a buffer of about `room` bytes. Returns `false` at its end.
    pub(super) fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        room: usize,
    ) -> Poll<io::Result<bool>> {
        if self.input.capacity() - self.input.len() < room / 2 {
            self.input.reserve(room);
            self.is_large |= room > HEAD_READ;
        }
        let len = match ready!(pin!(self.stream.read_buf(&mut self.input)).poll(context)) {
            // Many servers close a TLS connection without `close_notify`. As in nginx, only the
            // framing of a message shows whether it is complete.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            result => result?,
        };
        self.transfers += u64::from(len > 0);
        Poll::Ready(Ok(len > 0))
    }

    /// Returns the next part of the body that is being received.
    pub(super) fn poll_part(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Option<Part>>> {
        loop {
            let part = self.decoder.decode(&mut self.input).map_err(io::Error::other)?;
            if part.is_some() || self.decoder.is_done() {
                return Poll::Ready(Ok(part));
            }
            if !ready!(self.poll_fill(context, BODY_READ))? {
                self.decoder.close().map_err(io::Error::other)?;
            }
        }
    }

    /// Writes all output.
    pub(super) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.output.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.written < self.output.len() {
            let rest = &self.output[self.written..];
            match ready!(Pin::new(&mut self.stream).poll_write(context, rest))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                len => self.written += len,
            }
            self.transfers += 1;
        }
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.output.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }

    /// Frees the buffers that a body has needed, so that an idle connection is small.
    pub(super) fn shrink(&mut self) {
        if std::mem::take(&mut self.is_large) {
            self.input = BytesMut::from(&self.input[..]);
        }
        if self.output.capacity() > 2 * HEAD_READ {
            self.output.shrink_to(0);
        }
    }

    /// Ends the connection so that the peer sees an error: a reset, or with TLS no `close_notify`.
    pub(super) fn abort(self) -> io::Result<()> {
        let plain = (&*self.stream as &dyn Any).downcast_ref::<TcpStream>();
        plain.map_or(Ok(()), |stream| SockRef::from(stream).set_linger(Some(Duration::ZERO)))
    }

    /// Lets a backend leave sent data unacknowledged for as long as TCP allows.
    pub(super) fn remove_user_timeout(&self) -> io::Result<()> {
        let stream = &*self.stream as &dyn Any;
        let below_tls = || Some(stream.downcast_ref::<TlsStream<TcpStream>>()?.get_ref().0);
        let socket = stream.downcast_ref::<TcpStream>().or_else(below_tls);
        socket.map_or(Ok(()), |socket| SockRef::from(socket).set_tcp_user_timeout(None))
    }

    /// Ends the output, and discards input until the peer closes too. Closing with unread input
    /// would reset the connection, and the peer could lose the response.
    pub(super) async fn close(&mut self) {
        let linger = async {
            self.stream.shutdown().await?;
            while std::future::poll_fn(|context| self.poll_fill(context, HEAD_READ)).await? {
                self.input.clear();
            }
            io::Result::Ok(())
        };
        // A reset or the timeout ends the wait just as a close does.
        let _ = tokio::time::timeout(LINGER, linger).await;
    }
}

/// Reads the buffered input first. This lets TLS or HTTP/2 take over after the first bytes.
impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.input.is_empty() {
            self.input = BytesMut::new();
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let len = self.input.len().min(buffer.remaining());
        buffer.put_slice(&self.input[..len]);
        self.input.advance(len);
        Poll::Ready(Ok(()))
    }
}

/// Writes past the output buffer, which must be empty.
impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
