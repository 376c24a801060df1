//! One exchange at a time on a connection to a backend, over HTTP/1 or as an HTTP/2 stream.
//!
//! An HTTP/1 connection has no task of its own: the request that uses it polls it. The request
//! body keeps flowing while the response is read, since a backend may answer at any time.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::Buf as _;
use http::{StatusCode, Uri, Version, header};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http2;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::time::Sleep;

use super::convert;
use super::hints::EarlyHints;
use super::replay::Replay;
use super::upload::{CLIENT_TIMEOUT, Fault, Progress, Upload};
use super::wire::{BODY_READ, HEAD_READ, Wire};
use crate::message::body::{self, Decoder, Part};
use crate::message::fields::{Fields, is_hop_by_hop};
use crate::message::head::{self, Framing, RequestHead, ResponseHead};
use crate::routing::policy::Timeouts;

/// Why an exchange has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error(transparent)]
    Client(#[from] Fault),
    #[error("{0} expired")]
    Timeout(&'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    InvalidHead(&'static str),
}

/// A timer for the time without progress.
struct Patience {
    /// It stays with the connection because postponing a timer costs less than starting one.
    timer: Pin<Box<Sleep>>,
    /// The last sign of progress, and when it was noticed.
    seen: Option<(u64, Instant)>,
}

impl Patience {
    fn new() -> Self {
        Self { timer: Box::pin(tokio::time::sleep(Duration::ZERO)), seen: None }
    }

    /// Completes when `progress` has not changed for `timeout`, and that long after `not_before`.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        (progress, not_before): (u64, Option<Instant>),
        timeout: Duration,
    ) -> Poll<()> {
        self.seen.take_if(|(seen, _)| *seen != progress);
        let (_, since) = *self.seen.get_or_insert_with(|| (progress, Instant::now()));
        let deadline = not_before.map_or(since, |other| since.max(other)) + timeout;
        if self.timer.deadline() != deadline.into() {
            self.timer.as_mut().reset(deadline.into());
        }
        self.timer.as_mut().poll(context)
    }
}

pub(super) struct Http1Link {
    pub(super) wire: Wire,
    patience: Patience,
    /// The request body, until all of it is in the output.
    upload: Option<Upload>,
    /// Whether nothing in the exchange so far rules out another.
    is_reusable: bool,
    has_write_failed: bool,
}

impl Http1Link {
    pub(super) fn new(wire: Wire) -> Self {
        let patience = Patience::new();
        Self { wire, patience, upload: None, is_reusable: true, has_write_failed: false }
    }

    /// Sends a request, and waits for the head of its response.
    pub(super) async fn exchange(
        &mut self,
        (head, upload): (&RequestHead, Upload),
        timeouts: &Timeouts,
        hints: Option<&EarlyHints>,
    ) -> Result<ResponseHead, LinkError> {
        head.write(upload.framing, &mut self.wire.output);
        (self.upload, self.is_reusable, self.patience.seen) = (Some(upload), false, None);
        poll_fn(|context| {
            self.send_body(context)?;
            loop {
                let parsed = (!self.wire.input.is_empty())
                    .then(|| ResponseHead::parse(&self.wire.input, &head.method));
                if let Some(received) =
                    parsed.transpose().map_err(LinkError::InvalidHead)?.flatten()
                {
                    self.wire.input.advance(received.wire_len);
                    let is_switch = received.head.status == StatusCode::SWITCHING_PROTOCOLS;
                    if received.head.status.is_informational() && !is_switch {
                        if let Some(hints) =
                            hints.filter(|_| received.head.status == StatusCode::EARLY_HINTS)
                        {
                            hints.add(received.head.fields);
                        }
                        continue;
                    }
                    self.wire.decoder = Decoder::new(received.framing);
                    self.is_reusable = received.keeps_alive && !is_switch && head.keeps_alive();
                    return Poll::Ready(Ok(received.head));
                }
                match self.wire.poll_fill(context, HEAD_READ)? {
                    Poll::Ready(true) => {}
                    Poll::Ready(false) => {
                        let reason = "the connection closed before a response";
                        return Poll::Ready(Err(io::Error::other(reason).into()));
                    }
                    Poll::Pending => return self.poll_timeout(context, timeouts).map(Err),
                }
            }
        })
        .await
    }

    /// Writes as much of the request as is possible now.
    fn send_body(&mut self, context: &mut Context<'_>) -> Result<(), Fault> {
        while !self.has_write_failed {
            let mut is_starved = true;
            while let Some(upload) = &mut self.upload {
                is_starved = self.wire.output.len() < BODY_READ;
                let (framing, output) = (upload.framing, &mut self.wire.output);
                match if is_starved { upload.poll_part(context)? } else { Poll::Pending } {
                    Poll::Ready(Some(Part::Data(data))) => body::write_data(framing, &data, output),
                    // A backend might merge them into the headers, past all checks.
                    Poll::Ready(Some(Part::Trailers(_))) => {}
                    Poll::Ready(None) => {
                        body::write_end(framing, &Fields::default(), output);
                        self.upload = None;
                    }
                    Poll::Pending => break,
                }
            }
            match self.wire.poll_send(context) {
                Poll::Ready(Ok(())) if !is_starved => {}
                // A backend may respond and close without reading the body. The next read returns
                // that response, or the error.
                Poll::Ready(Err(_)) => (self.has_write_failed, self.upload) = (true, None),
                Poll::Ready(Ok(())) | Poll::Pending => break,
            }
        }
        Ok(())
    }

    fn poll_timeout(&mut self, context: &mut Context<'_>, timeouts: &Timeouts) -> Poll<LinkError> {
        let is_sending = !self.wire.output.is_empty() && !self.has_write_failed;
        let has_response = !self.wire.decoder.is_done();
        let (timeout, error) = match (has_response, is_sending, &self.upload) {
            (false, true, _) => (timeouts.send, LinkError::Timeout("proxy-send-timeout")),
            (false, false, Some(_)) => (CLIENT_TIMEOUT, Fault::Stalled.into()),
            _ => (timeouts.read, LinkError::Timeout("proxy-read-timeout")),
        };
        self.patience.poll(context, (self.wire.transfers, None), timeout).map(|()| error)
    }

    /// Returns the next part of the response body.
    pub(super) fn poll_part(
        &mut self,
        context: &mut Context<'_>,
        timeouts: &Timeouts,
    ) -> Poll<Result<Option<Part>, LinkError>> {
        self.send_body(context)?;
        match self.wire.poll_part(context) {
            Poll::Ready(part) => Poll::Ready(Ok(part?)),
            Poll::Pending => self.poll_timeout(context, timeouts).map(Err),
        }
    }

    /// Whether the last exchange is complete, and the backend has neither closed nor sent more.
    pub(super) fn is_idle(&mut self) -> bool {
        self.is_reusable
            && self.upload.is_none()
            && self.wire.output.is_empty()
            && self.wire.input.is_empty()
            && self.wire.decoder.is_done()
            && self.wire.poll_fill(&mut Context::from_waker(Waker::noop()), HEAD_READ).is_pending()
    }
}

/// The sending side of an HTTP/2 connection. The count of references gives its number of streams.
pub(super) type Http2Sender = Rc<RefCell<http2::SendRequest<Replay>>>;

/// A stream of an HTTP/2 connection.
pub(super) struct Http2Link {
    pub(super) sender: Http2Sender,
    patience: Patience,
    upload: Option<Rc<Progress>>,
    body: Option<Incoming>,
    frames: u64,
}

impl Http2Link {
    pub(super) fn new(sender: Http2Sender) -> Self {
        Self { sender, patience: Patience::new(), upload: None, body: None, frames: 0 }
    }

    /// Sends a request, and waits for the head of its response. An error comes with the body if the
    /// backend has not processed the request.
    pub(super) async fn exchange(
        &mut self,
        (head, upload): (&RequestHead, Upload),
        is_tls: bool,
        timeouts: &Timeouts,
    ) -> Result<ResponseHead, (LinkError, Option<Upload>)> {
        self.upload = upload.progress();
        let (framing, replay) = (upload.framing, Replay::new(upload));
        let request = http2_request(head, (framing, replay.clone()), is_tls);
        let request = request.map_err(|_| (Fault::Broken.into(), None))?;
        let mut response = pin!(self.sender.borrow_mut().try_send_request(request));
        let response = poll_fn(|context| match response.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(result.map_err(|mut error| {
                let is_unprocessed = error.take_message().is_some() || is_refusal(error.error());
                (self.explain(error.into_error()), is_unprocessed)
            })),
            Poll::Pending => self.poll_timeout(context, timeouts).map(|error| Err((error, false))),
        });
        let (parts, body) = match response.await {
            Ok(response) => response.into_parts(),
            Err((error, true)) => return Err((error, replay.take_back())),
            Err((error, false)) => return Err((error, None)),
        };
        replay.forget();
        (self.body, self.frames) = (Some(body), 1);
        let len = parts.headers.get(header::CONTENT_LENGTH);
        let len = len.and_then(|len| head::length(len.as_bytes()));
        Ok(ResponseHead {
            status: parts.status,
            reason: None,
            fields: convert::to_fields(&parts.headers, |name| !is_hop_by_hop(name)),
            len: len.filter(|_| parts.status != StatusCode::NO_CONTENT),
        })
    }

    fn explain(&self, error: hyper::Error) -> LinkError {
        if let Some(fault) = self.upload.as_ref().and_then(|upload| upload.fault.get()) {
            return fault.into();
        }
        let error = anyhow::Error::new(error);
        let kind = error.chain().find_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
        io::Error::new(kind.unwrap_or(ErrorKind::Other), format!("{error:#}")).into()
    }

    fn poll_timeout(&mut self, context: &mut Context<'_>, timeouts: &Timeouts) -> Poll<LinkError> {
        let progress = (self.frames, self.upload.as_ref().and_then(|upload| upload.at.get()));
        let expired = self.patience.poll(context, progress, timeouts.read);
        expired.map(|()| LinkError::Timeout("proxy-read-timeout"))
    }

    pub(super) fn poll_part(
        &mut self,
        context: &mut Context<'_>,
        timeouts: &Timeouts,
    ) -> Poll<Result<Option<Part>, LinkError>> {
        let Some(body) = &mut self.body else { return Poll::Ready(Ok(None)) };
        let Poll::Ready(frame) = Pin::new(body).poll_frame(context) else {
            return Poll::Ready(Err(ready!(self.poll_timeout(context, timeouts))));
        };
        // hyper takes RST_STREAM with NO_ERROR for the end of the body.
        if frame.is_none() && !self.is_done() {
            let why = "the backend reset the stream before the end of the body";
            return Poll::Ready(Err(io::Error::new(ErrorKind::UnexpectedEof, why).into()));
        }
        self.frames += 1;
        Poll::Ready(Ok(frame
            .transpose()
            .map_err(|error| self.explain(error))?
            .map(convert::to_part)))
    }

    pub(super) fn is_done(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }
}

/// Whether the backend has promised that it did not process a stream (RFC 9113, section 8.7).
fn is_refusal(error: &hyper::Error) -> bool {
    let cause =
        std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<h2::Error>());
    cause.is_some_and(|cause| {
        cause.is_remote()
            && (cause.is_go_away() || cause.reason() == Some(h2::Reason::REFUSED_STREAM))
    })
}

fn http2_request(
    head: &RequestHead,
    (framing, body): (Framing, Replay),
    is_tls: bool,
) -> http::Result<http::Request<Replay>> {
    const NOT_IN_URI: &AsciiSet = &CONTROLS.add(b'"').add(b'<').add(b'>').add(b'`');
    let mut headers = convert::to_headers(&head.fields)?;
    let host = headers.remove(header::HOST).filter(|host| !host.is_empty());
    let uri = Uri::builder()
        .scheme(if is_tls { "https" } else { "http" })
        .authority(host.as_ref().map_or(&b"localhost"[..], http::HeaderValue::as_bytes))
        .path_and_query(utf8_percent_encode(&head.target, NOT_IN_URI).to_string())
        .build()?;
    if let Framing::Length(len) = framing {
        headers.try_insert(header::CONTENT_LENGTH, len.into())?;
    }
    let mut request = http::Request::new(body);
    (*request.method_mut(), *request.uri_mut()) = (head.method.clone(), uri);
    (*request.version_mut(), *request.headers_mut()) = (Version::HTTP_2, headers);
    Ok(request)
}
