//! The HTTP/1 server for one connection.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Buf as _;
use http::{StatusCode, Version};

use super::exchange::{Client, Exchange};
use super::response::{Body, Response};
use super::stats::Failure;
use super::upload::{Source, Upload};
use super::wire::{BODY_READ, HEAD_READ, Wire};
use super::{handle, tunnel};
use crate::message::body::{self, Decoder, Part};
use crate::message::fields::Fields;
use crate::message::head::{Framing, Malformed, RequestHead};
use crate::routing::reply::{NO_RESPONSE, Reply};

/// What happens to the connection after an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    KeepAlive,
    Close,
    /// Nothing more can be delivered.
    Abort,
}

/// Serves requests until the connection ends.
pub(super) async fn serve(client: &Rc<Client>, wire: Wire) {
    // A request body refers to the wire, and may be read by a backend's task.
    let wire = Rc::new(RefCell::new(wire));
    let mut next = Next::KeepAlive;
    while next == Next::KeepAlive {
        next = match poll_fn(|context| poll_head(client, &mut wire.borrow_mut(), context)).await {
            Ok(Some(head)) => exchange(client, &wire, head).await,
            Ok(None) => Next::Close,
            Err(malformed) => {
                let head = salvage(&wire.borrow().input);
                Box::pin(refuse(Exchange::start(client, head), &wire, malformed)).await
            }
        };
    }
    if next == Next::Close {
        let mut wire = wire.replace(Wire::new(tokio::io::empty()));
        Box::pin(wire.close()).await;
    }
}

/// Answers a connection that speaks the wrong protocol, and closes it.
pub(super) async fn turn_away(client: &Rc<Client>, wire: Wire, reason: &'static str) {
    let exchange = Exchange::start(client, salvage(&wire.input));
    let wire = RefCell::new(wire);
    refuse(exchange, &wire, (StatusCode::BAD_REQUEST, reason)).await;
    wire.into_inner().close().await;
}

/// Returns the next request, or `None` if none will come.
fn poll_head(
    client: &Client,
    wire: &mut Wire,
    context: &mut Context<'_>,
) -> Poll<Result<Option<RequestHead>, Malformed>> {
    let activity = &client.activity;
    loop {
        if !wire.input.is_empty()
            && let Some((head, len)) = RequestHead::parse(&wire.input)?
        {
            wire.input.advance(len);
            activity.has_partial_head.set(false);
            return Poll::Ready(Ok(Some(head)));
        }
        let is_partial = !wire.input.trim_ascii().is_empty();
        activity.has_partial_head.set(is_partial);
        let error = match wire.poll_fill(context, HEAD_READ) {
            Poll::Ready(Ok(true)) => continue,
            Poll::Ready(Ok(false) | Err(_)) => {
                (StatusCode::BAD_REQUEST, "the request is incomplete")
            }
            Poll::Pending => {
                ready!(activity.poll_closing(context));
                (StatusCode::REQUEST_TIMEOUT, "the request head took too long")
            }
        };
        return Poll::Ready(if is_partial { Err(error) } else { Ok(None) });
    }
}

/// Returns what the access log can show of a request that cannot be parsed.
fn salvage(input: &[u8]) -> RequestHead {
    const SHOWN_MAX: usize = 1024;
    let text = String::from_utf8_lossy(&input[..input.len().min(SHOWN_MAX)]);
    let mut words = text.trim_start().lines().next().unwrap_or_default().split(' ');
    let mut head = RequestHead::default();
    if let (Some(Ok(method)), Some(target)) = (words.next().map(str::parse), words.next()) {
        (head.method, head.target) = (method, target.to_owned());
    }
    head
}

async fn refuse(mut exchange: Exchange, wire: &RefCell<Wire>, (status, reason): Malformed) -> Next {
    let is_slow = status == StatusCode::REQUEST_TIMEOUT;
    exchange.client.worker.stats.fail(if is_slow {
        Failure::SlowClient
    } else {
        Failure::Protocol
    });
    let response = handle::refuse(&Reply::new(status, reason), &mut exchange.record);
    send(&mut exchange, wire, response, false).await
}

async fn exchange(client: &Rc<Client>, wire: &Rc<RefCell<Wire>>, head: RequestHead) -> Next {
    let mut exchange = Exchange::start(client, head);
    let framing = match exchange.head.framing() {
        Ok(framing) => framing,
        Err(malformed) => return Box::pin(refuse(exchange, wire, malformed)).await,
    };
    wire.borrow_mut().decoder = Decoder::new(framing);
    let upload = Upload::new(framing, || Source::Http1(Rc::clone(wire)));
    if let Some(progress) = upload.progress() {
        let head = &exchange.head;
        let expects =
            head.version == Version::HTTP_11 && head.fields.has_element("expect", "100-continue");
        progress.awaits_continue.set(expects);
    }
    let response = {
        let mut response = pin!(handle::respond(&mut exchange, upload, None));
        poll_fn(|context| match response.as_mut().poll(context) {
            Poll::Ready(response) => Poll::Ready(Some(response)),
            Poll::Pending => poll_departure(&mut wire.borrow_mut(), context).map(|()| None),
        })
        .await
    };
    let Some(response) = response else { return Next::Abort };
    let is_own = !matches!(response.body, Body::Backend(_));
    if is_own && response.head.status == NO_RESPONSE {
        return Next::Abort;
    } else if response.head.status == StatusCode::SWITCHING_PROTOCOLS {
        Box::pin(switch(exchange, wire, response)).await;
        return Next::Abort;
    }
    let is_received = {
        let Wire { decoder, input, .. } = &mut *wire.borrow_mut();
        // No backend wants the body, so what has already arrived of it can be skipped.
        while is_own && matches!(decoder.decode(input), Ok(Some(_))) {}
        decoder.is_done()
    };
    // With some of the body still to come, the client must learn that this connection will close.
    let keeps_alive = is_received && exchange.head.keeps_alive() && !client.worker.is_draining();
    send(&mut exchange, wire, response, keeps_alive).await
}

/// Completes if the client closes its connection. Input that belongs to a body or to a pipelined
/// request is left alone.
fn poll_departure(wire: &mut Wire, context: &mut Context<'_>) -> Poll<()> {
    if !wire.decoder.is_done() || !wire.input.is_empty() {
        return Poll::Pending;
    }
    match wire.poll_fill(context, HEAD_READ) {
        Poll::Ready(Ok(false) | Err(_)) => Poll::Ready(()),
        Poll::Ready(Ok(true)) | Poll::Pending => Poll::Pending,
    }
}

async fn switch(
    mut exchange: Exchange,
    wire: &RefCell<Wire>,
    Response { mut head, body }: Response,
) {
    let Body::Backend(download) = body else { return };
    let Some(backend) = download.into_wire() else { return };
    let mut client = wire.replace(Wire::new(tokio::io::empty()));
    head.fields.append("Connection", "upgrade");
    head.write(Framing::None, &mut client.output);
    let idle_max = exchange.record.policy.as_ref().map(|policy| policy.upstream.timeouts.read);
    tunnel::run(&mut exchange.record, [client, backend], idle_max.unwrap_or_default(), false).await;
}

async fn send(
    exchange: &mut Exchange,
    wire: &RefCell<Wire>,
    response: Response,
    may_keep: bool,
) -> Next {
    let (Response { mut head, body }, request) = (response, &exchange.head);
    let framing = match head.len {
        _ if !head.has_body(&request.method) => Framing::None,
        Some(len) => Framing::Length(len),
        None if request.version == Version::HTTP_11 => Framing::Chunked,
        None => Framing::UntilClose,
    };
    let mut next =
        if may_keep && framing != Framing::UntilClose { Next::KeepAlive } else { Next::Close };
    if !head.fields.contains("date") {
        head.fields.append("Date", &*exchange.client.worker.date.borrow());
    }
    if next == Next::Close {
        head.fields.append("Connection", "close");
    } else if request.version == Version::HTTP_10 {
        head.fields.append("Connection", "keep-alive");
    }
    head.write(framing, &mut wire.borrow_mut().output);
    // An interim response cannot follow.
    exchange.upload.iter().for_each(|upload| upload.awaits_continue.set(false));
    let mut body = Some(body).filter(|_| framing != Framing::None);
    poll_fn(|context| {
        loop {
            let mut is_starved = false;
            while let Some(source) =
                body.as_mut().filter(|_| wire.borrow().output.len() < BODY_READ)
            {
                let Poll::Ready(part) = source.poll_part(context) else {
                    is_starved = true;
                    break;
                };
                let output = &mut wire.borrow_mut().output;
                match part {
                    Ok(Some(Part::Data(data))) => {
                        exchange.record.bytes += data.len() as u64;
                        body::write_data(framing, &data, output);
                        continue;
                    }
                    Ok(Some(Part::Trailers(trailers))) => {
                        body::write_end(framing, &trailers, output);
                    }
                    Ok(None) => body::write_end(framing, &Fields::default(), output),
                    Err(error) => {
                        exchange.record.reason =
                            Some(format!("the response is incomplete: {error}").into());
                        next = Next::Abort;
                    }
                }
                body = None;
            }
            let mut wire = wire.borrow_mut();
            let sent = wire.poll_send(context);
            exchange.set_unread(sent.is_pending());
            if ready!(sent).is_err()
                || (is_starved && poll_departure(&mut wire, context).is_ready())
            {
                exchange
                    .record
                    .reason
                    .get_or_insert_with(|| "the client closed the connection".into());
                return Poll::Ready(Next::Abort);
            } else if is_starved {
                return Poll::Pending;
            } else if body.is_none() {
                wire.shrink();
                return Poll::Ready(next);
            }
        }
    })
    .await
}
