//! The HTTP/2 server for one connection.

use std::error::Error;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderValue, Method, StatusCode, Version, header};
use tokio::task::spawn_local;

use super::exchange::{Client, Exchange};
use super::hints::EarlyHints;
use super::response::{Body, Response};
use super::stats::Failure;
use super::upload::{Source, Upload};
use super::wire::Wire;
use super::{convert, handle};
use crate::message::HEAD_MAX;
use crate::message::body::Part;
use crate::message::fields::{is_hop_by_hop, starts_with};
use crate::message::head::{self, Framing, RequestHead};
use crate::routing::reply::{NO_RESPONSE, Reply};

/// How an HTTP/2 connection starts.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2";

/// Maximum number of concurrent streams of a connection.
const STREAMS_MAX: u32 = 100;

/// Maximum number of requests in progress, not counting the first of each connection.
const ALL_STREAMS_MAX: usize = 10_000;

/// Maximum numbers of streams that a client may reset before they are accepted, and that may be
/// reset for its errors.
const EARLY_RESETS_MAX: usize = 100;
const ERROR_RESETS_MAX: usize = 1024;

/// Receive window of a stream in bytes, as in nginx.
const STREAM_WINDOW: u32 = 64 << 10;

/// The windows of a connection that uploads, and the number of such connections. A client can send one window
/// per round trip.
const UPLOAD_STREAM_WINDOW: u32 = 1 << 20;
const UPLOAD_CONNECTION_WINDOW: u32 = 16 << 20;
const UPLOADERS_MAX: usize = 32;

type AnyError = Box<dyn Error + Send + Sync>;

/// Serves requests until the connection ends.
pub(super) async fn serve(client: &Rc<Client>, mut wire: Wire) {
    client.activity.is_http2.set(true);

    // After an I/O error or a GOAWAY the client has gone away, and the interrupted requests are logged.
    if let Err(error) = accept_streams(client, &mut wire).await
        && !(error.is_io() || (error.is_remote() && error.reason() == Some(Reason::NO_ERROR)))
    {
        client.worker.stats.fail(Failure::Protocol);
        let reply = Reply::bad_request(format!("invalid HTTP/2: {error}"));
        Exchange::start(client, RequestHead::default()).record.set_reply(&reply);
    }
    wire.close().await;
}

async fn accept_streams(client: &Rc<Client>, wire: &mut Wire) -> Result<(), h2::Error> {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(EARLY_RESETS_MAX)
        .max_local_error_reset_streams(Some(ERROR_RESETS_MAX))
        .max_header_list_size(u32::try_from(HEAD_MAX).unwrap_or(u32::MAX))
        .max_send_buffer_size(HEAD_MAX)
        // With room for every stream, stalled uploads cannot block the others.
        .initial_connection_window_size(STREAM_WINDOW * STREAMS_MAX)
        .initial_window_size(STREAM_WINDOW);
    let mut connection = builder.handshake(wire).await?;

    let mut is_closing = false;
    let mut windows = Windows::default();
    poll_fn(|context| {
        if !is_closing && client.activity.poll_closing(context).is_ready() {
            is_closing = true;
            connection.graceful_shutdown();
        }

        loop {
            match connection.poll_accept(context)? {
                Poll::Ready(Some((request, sender))) => {
                    windows.notice(client, &request);
                    start(client, request, sender);
                }
                Poll::Ready(None) => return Poll::Ready(Ok(())),
                Poll::Pending if windows.announce(&mut connection) => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    })
    .await
}

/// The receive windows of a connection.
#[derive(Debug, Default)]
struct Windows {
    /// Counts the connection among the uploaders until it ends, because a client may ignore smaller windows.
    uploader: Option<Rc<()>>,
    are_announced: bool,
}

impl Windows {
    /// Enlarges them for a large body, if there is room. A gRPC stream would hold that for hours.
    fn notice(&mut self, client: &Client, request: &http::Request<RecvStream>) {
        let value = |name| request.headers().get(name).map(HeaderValue::as_bytes);
        let is_large = || match value(header::CONTENT_LENGTH).and_then(head::length) {
            Some(len) => len > STREAM_WINDOW.into(),
            None => !value(header::CONTENT_TYPE)
                .is_some_and(|kind| starts_with(kind, "application/grpc")),
        };

        let worker = &client.worker;
        let has_room = Rc::strong_count(&worker.uploaders)
            <= UPLOADERS_MAX.div_ceil(worker.shared.settings.threads);
        if self.uploader.is_none() && has_room && !request.body().is_end_stream() && is_large() {
            self.uploader = Some(Rc::clone(&worker.uploaders));
        }
    }

    /// Returns whether there are new frames to send. They wait until the first settings are acknowledged.
    fn announce(&mut self, connection: &mut Connection<&mut Wire, Bytes>) -> bool {
        let is_due = self.uploader.is_some() && !self.are_announced;
        if !is_due || connection.set_initial_window_size(UPLOAD_STREAM_WINDOW).is_err() {
            return false;
        }

        connection.set_target_window_size(UPLOAD_CONNECTION_WINDOW);
        self.are_announced = true;
        true
    }
}

/// Starts an exchange, and the task that answers it.
fn start(client: &Rc<Client>, request: http::Request<RecvStream>, mut sender: SendResponse<Bytes>) {
    let (parts, body) = request.into_parts();
    let len =
        parts.headers.get(header::CONTENT_LENGTH).and_then(|len| head::length(len.as_bytes()));
    let framing = match len {
        _ if !body.is_end_stream() => len.map_or(Framing::Chunked, Framing::Length),
        None if !matches!(parts.method, Method::POST | Method::PUT | Method::PATCH) => {
            Framing::None
        }
        Some(_) | None => Framing::Length(0),
    };
    let upload = Upload::new(framing, || Source::Http2(body));
    let mut fields = convert::to_fields(&parts.headers, |_| true);
    let has_one_host = fields.get_all("host").count() <= 1;
    parts.uri.authority().into_iter().for_each(|authority| fields.set("Host", authority.as_str()));
    let target = parts.uri.path_and_query().map_or("/", |target| target.as_str()).to_owned();
    let head = RequestHead { method: parts.method, target, version: Version::HTTP_2, fields };
    let mut exchange = Exchange::start(client, head);
    let worker = &client.worker;
    let is_excess = client.activity.requests.get() > 1
        && worker.requests.get() > ALL_STREAMS_MAX / worker.shared.settings.threads;
    let refusal = match (is_excess, has_one_host) {
        (true, _) => Some(Reply::unavailable("too many concurrent requests")),
        (false, false) => Some(Reply::bad_request("the request has several Host headers")),
        (false, true) => None,
    };

    spawn_local(async move {
        let response = match refusal {
            Some(reply) => Some(handle::refuse(&reply, &mut exchange.record)),
            None => await_response(&mut exchange, upload, &mut sender).await,
        };
        let Some(response) = response else { return };

        match send_head(&exchange, response, &mut sender) {
            Ok(Some((body, stream))) => send_body(exchange, body, stream).await,
            Ok(None) => {}
            Err(error) => {
                exchange.record.reason.get_or_insert_with(|| error.to_string().into());
                sender.send_reset(Reason::INTERNAL_ERROR);
            }
        }
    });
}

/// Passes on the backend's early hints meanwhile. Returns `None` if the client resets the stream first.
async fn await_response(
    exchange: &mut Exchange,
    upload: Upload,
    sender: &mut SendResponse<Bytes>,
) -> Option<Response> {
    let hints = EarlyHints::default();
    let mut responding = pin!(handle::respond(exchange, upload, Some(&hints)));

    poll_fn(|context| {
        let response = responding.as_mut().poll(context);
        for headers in hints.take() {
            let mut hint = http::Response::new(());
            *hint.status_mut() = StatusCode::EARLY_HINTS;
            *hint.headers_mut() = headers;
            if sender.send_informational(hint).is_err() {
                return Poll::Ready(None);
            }
        }

        match response {
            Poll::Ready(response) => Poll::Ready(Some(response)),
            Poll::Pending => sender.poll_reset(context).map(|_reset| None),
        }
    })
    .await
}

/// Returns the body with its stream, if one follows.
fn send_head(
    exchange: &Exchange,
    response: Response,
    sender: &mut SendResponse<Bytes>,
) -> Result<Option<(Body, SendStream<Bytes>)>, AnyError> {
    let Response { mut head, body } = response;
    let is_own = !matches!(body, Body::Backend(_));
    if (is_own && head.status == NO_RESPONSE) || head.status == StatusCode::SWITCHING_PROTOCOLS {
        return Err("no response".into());
    }

    // An annotation may have added what only HTTP/1 has (RFC 9113 §8.2.2).
    head.fields.retain(|name| !is_hop_by_hop(name));
    if !head.fields.contains("date") {
        head.fields.append("Date", &*exchange.client.worker.date.borrow());
    }
    let mut headers = convert::to_headers(&head.fields)?;
    if let Some(len) = head.len {
        headers.try_insert(header::CONTENT_LENGTH, len.into())?;
    }

    let mut response = http::Response::new(());
    *response.status_mut() = head.status;
    *response.headers_mut() = headers;
    let has_body = head.has_body(&exchange.head.method) && !body.is_done();
    let stream = sender.send_response(response, !has_body)?;
    Ok(has_body.then_some((body, stream)))
}

async fn send_body(mut exchange: Exchange, mut body: Body, mut stream: SendStream<Bytes>) {
    loop {
        let part = poll_fn(|context| match stream.poll_reset(context) {
            Poll::Ready(_reset) => Poll::Ready(None),
            Poll::Pending => body.poll_part(context).map(Some),
        });
        let Some(part) = part.await else { return };

        let part = part.map_err(AnyError::from);
        let sent = match part {
            Ok(part) => send_part(&mut exchange, part, body.is_done(), &mut stream).await,
            Err(error) => Err(error),
        };
        match sent {
            Ok(Next::Part) => {}
            Ok(Next::End) => return,
            Err(error) => {
                exchange.record.reason =
                    Some(format!("the response is incomplete: {error}").into());
                return stream.send_reset(Reason::INTERNAL_ERROR);
            }
        }
    }
}

/// What follows a part of a body.
enum Next {
    Part,
    End,
}

async fn send_part(
    exchange: &mut Exchange,
    part: Option<Part>,
    is_last: bool,
    stream: &mut SendStream<Bytes>,
) -> Result<Next, AnyError> {
    let (data, is_last) = match part {
        Some(Part::Data(data)) => (data, is_last),
        None => (Bytes::new(), true),
        Some(Part::Trailers(mut fields)) => {
            fields.retain(|name| !is_hop_by_hop(name));
            stream.send_trailers(convert::to_headers(&fields)?)?;
            return Ok(Next::End);
        }
    };

    if !data.is_empty() {
        exchange.set_unread(true);
        stream.reserve_capacity(data.len());
        let is_open = poll_fn(|context| poll_room(stream, context)).await;
        exchange.set_unread(false);
        if !is_open {
            return Ok(Next::End);
        }
    }

    exchange.record.bytes += data.len() as u64;
    stream.send_data(data, is_last)?;
    Ok(if is_last { Next::End } else { Next::Part })
}

/// Waits until the client accepts more data. Returns `false` if it has ended the stream.
fn poll_room(stream: &mut SendStream<Bytes>, context: &mut Context<'_>) -> Poll<bool> {
    while stream.capacity() == 0 {
        if !matches!(ready!(stream.poll_capacity(context)), Some(Ok(_))) {
            return Poll::Ready(false);
        }
    }
    Poll::Ready(true)
}
