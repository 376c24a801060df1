//! The HTTP/2 server for one connection.

use std::error::Error;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Method, StatusCode, Version, header};
use hyper::body::{Body as _, Frame, Incoming};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;

use super::exchange::{Client, Exchange};
use super::executor::LocalExecutor;
use super::response::{Body, Response};
use super::stats::Failure;
use super::upload::{Source, Upload};
use super::wire::Wire;
use super::{convert, handle};
use crate::message::HEAD_MAX;
use crate::message::body::Part;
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

type AnyError = Box<dyn Error + Send + Sync>;

/// Serves requests until the connection ends.
pub(super) async fn serve(client: &Rc<Client>, mut wire: Wire) {
    client.activity.is_http2.set(true);
    let mut builder = Builder::new(LocalExecutor);
    builder
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(EARLY_RESETS_MAX)
        .max_local_error_reset_streams(ERROR_RESETS_MAX)
        .max_header_list_size(u32::try_from(HEAD_MAX).unwrap_or(u32::MAX))
        .max_send_buf_size(HEAD_MAX)
        // With room for every stream, stalled uploads cannot block the others.
        .initial_connection_window_size(STREAM_WINDOW * STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW);
    let ended = {
        let service = service_fn(|request| respond(client, request));
        let mut connection = pin!(builder.serve_connection(TokioIo::new(&mut wire), service));
        tokio::select! {
            biased;
            ended = &mut connection => ended,
            () = poll_fn(|context| client.activity.poll_closing(context)) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
    };
    // After an I/O error the client has gone away, and the interrupted requests are logged.
    if let Err(error) = ended
        && let Some(cause) = error.source().filter(|cause| !cause.is::<std::io::Error>())
    {
        client.worker.stats.fail(Failure::Protocol);
        let reply = Reply::bad_request(format!("invalid HTTP/2: {cause}"));
        Exchange::start(client, RequestHead::default()).record.set_reply(&reply);
    }
    wire.close().await;
}

/// Starts an exchange, and returns the future that produces its response. An error resets the stream.
fn respond(
    client: &Rc<Client>,
    request: http::Request<Incoming>,
) -> Pin<Box<impl Future<Output = Result<http::Response<Tracked>, AnyError>> + use<>>> {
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
    Box::pin(async move {
        let Response { head, mut body } = match refusal {
            Some(reply) => handle::refuse(&reply, &mut exchange.record),
            None => handle::respond(&mut exchange, upload).await,
        };
        let is_own = !matches!(body, Body::Backend(_));
        if (is_own && head.status == NO_RESPONSE) || head.status == StatusCode::SWITCHING_PROTOCOLS
        {
            return Err("no response".into());
        } else if !head.has_body(&exchange.head.method) {
            body = Body::Empty;
        }
        let mut headers = convert::to_headers(&head.fields)?;
        if let Some(len) = head.len {
            headers.try_insert(header::CONTENT_LENGTH, len.into())?;
        }
        exchange.set_unread(true);
        let mut response = http::Response::new(Tracked(Box::new((body, exchange))));
        (*response.status_mut(), *response.headers_mut()) = (head.status, headers);
        Ok(response)
    })
}

/// A response body that ends its exchange when dropped.
struct Tracked(Box<(Body, Exchange)>);

impl hyper::body::Body for Tracked {
    type Data = Bytes;
    type Error = AnyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, AnyError>>> {
        let (body, exchange) = &mut *self.0;
        exchange.set_unread(false);
        let part = ready!(body.poll_part(context));
        exchange.set_unread(true);
        let part = part.inspect_err(|error| {
            exchange.record.reason = Some(format!("the response is incomplete: {error}").into());
        })?;
        if let Some(Part::Data(data)) = &part {
            exchange.record.bytes += data.len() as u64;
        }
        Poll::Ready(part.map(|part| Ok(convert::to_frame(part)?)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.0.is_done()
    }
}
