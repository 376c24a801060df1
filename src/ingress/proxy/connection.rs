//! A client connection: its TLS handshake, its HTTP server and its timeouts.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use super::client_io::{ClientIo, HEAD_MAX, Phase, Stream, Wire};
use super::exchange::Client;
use super::headers::Peer;
use super::stats::{self, Failure};
use super::{Accepted, LocalExecutor, Worker, handle};

/// Seconds for the TLS handshake and the first request head, and for each later head.
const HEAD_S: u32 = 10;

/// Seconds that a connection may have no request.
const IDLE_S: u32 = 75;

/// The same during shutdown. A busier connection is closed with its next response, which unlike
/// closing it while idle cannot cross a request.
const DRAINING_IDLE_S: u32 = 2;

/// Seconds that a client may accept no response data.
const STALL_S: u32 = 60;

/// Seconds that a client has to close a connection that the proxy has ended.
const LINGER_S: u32 = 5;

/// Maximum number of concurrent streams of an HTTP/2 connection.
const STREAMS_MAX: u32 = 100;

/// Maximum numbers of streams that a client may reset before they are accepted, and that may be
/// reset for its errors.
const EARLY_RESETS_MAX: usize = 100;
const ERROR_RESETS_MAX: usize = 1024;

/// HTTP/2 receive window of a connection in bytes. One stream may use half of it.
const WINDOW: u32 = 512 << 10;

/// Serves a connection until it ends, times out or is displaced.
pub(super) async fn supervise(worker: Rc<Worker>, accepted: Accepted) {
    let Accepted { stream, peer, is_tls, permit } = accepted;
    let client = Rc::new(Client {
        peer: Peer::new(peer.ip(), is_tls, &worker.shared.settings.trusted),
        worker,
        wire: Wire::default(),
        is_http2: Cell::new(false),
        requests: Cell::new(0),
        unread: Cell::new(0),
        progress: Cell::new(0),
        tunnel: RefCell::new(None),
    });
    let stats = &client.worker.stats;
    stats::add(&stats.opened, 1);
    let (close, closed) = oneshot::channel();
    // As a task of its own, it does not poll the timer and the revocation for each request.
    let mut task = spawn_local(serve(Rc::clone(&client), stream, is_tls, closed));
    let failure = tokio::select! {
        ended = &mut task => ended.unwrap_or(Err(Failure::Protocol)).err(),
        () = permit.revocation.wait() => Some(Failure::Displaced),
        failure = watch(&client, close) => failure,
    };
    task.abort();
    // The tunnel refers to the client.
    client.tunnel.take();
    failure.into_iter().for_each(|failure| stats.fail(failure));
    stats::add(&stats.closed, 1);
}

/// Checks the timeouts every second. Returns when the connection must be dropped.
async fn watch(client: &Client, close: oneshot::Sender<()>) -> Option<Failure> {
    let (mut close, mut progress) = (Some(close), 0);
    let (mut quiet_s, mut head_s, mut closing_s) = (0, 0, 0);
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let is_quiet = std::mem::replace(&mut progress, client.progress.get()) == progress;
        let mut wire = client.wire.lock();
        let (is_idle, is_draining) = (client.requests.get() == 0, client.worker.is_draining());
        let has_head = wire.phase == Phase::Waiting && !wire.head.is_empty();
        quiet_s = if is_quiet { quiet_s + 1 } else { 0 };
        head_s = if is_quiet && has_head { head_s + 1 } else { 0 };
        closing_s +=
            u32::from(wire.phase == Phase::Lingering || (close.is_none() && is_idle && is_quiet));
        if client.unread.get() > 0 && quiet_s >= STALL_S {
            return Some(Failure::SlowClient);
        } else if closing_s > LINGER_S {
            return None;
        }
        let idle_max_s = match (is_draining, progress == 0 && wire.phase == Phase::Waiting) {
            (true, _) => DRAINING_IDLE_S,
            (false, true) => HEAD_S,
            (false, false) => IDLE_S,
        };
        let is_over = is_idle && !has_head && quiet_s >= idle_max_s;
        if head_s >= HEAD_S {
            wire.phase = Phase::Expired;
            client.worker.stats.fail(Failure::SlowClient);
        } else if !(is_over || (is_draining && client.is_http2.get())) {
            continue;
        }
        // Sending fails if the server has already finished.
        let _ = close.take().map(|close| close.send(()));
    }
}

async fn serve(
    client: Rc<Client>,
    stream: std::net::TcpStream,
    is_tls: bool,
    mut close: oneshot::Receiver<()>,
) -> Result<(), Failure> {
    let stream = register(stream).map_err(|_| Failure::Accept)?;
    let stream: Box<dyn Stream> = match is_tls {
        false => Box::new(stream),
        true => tokio::select! {
            stream = Box::pin(client.worker.shared.tls.acceptor.accept(stream)) => Box::new(stream.map_err(|_| Failure::Handshake)?),
            _ = &mut close => return Err(Failure::Handshake),
        },
    };
    let mut builder = Builder::new(LocalExecutor);
    // Copying a response into one buffer costs less than a vectored write.
    builder.http1().writev(false).max_buf_size(HEAD_MAX).header_read_timeout(None);
    builder
        .http2()
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(EARLY_RESETS_MAX)
        .max_local_error_reset_streams(ERROR_RESETS_MAX)
        .max_header_list_size(u32::try_from(HEAD_MAX).unwrap_or(u32::MAX))
        .max_send_buf_size(HEAD_MAX)
        .initial_connection_window_size(WINDOW)
        .initial_stream_window_size(WINDOW / 2);
    let io = TokioIo::new(ClientIo { stream, wire: client.wire.clone() });
    let service = service_fn(|request| handle::respond(&client, request).map(Ok::<_, Infallible>));
    let mut connection = pin!(builder.serve_connection_with_upgrades(io, service));
    let ended = tokio::select! {
        biased;
        ended = &mut connection => ended,
        _ = close => {
            if client.wire.lock().phase != Phase::Expired {
                connection.as_mut().graceful_shutdown();
            }
            connection.await
        }
    };
    match (ended, client.tunnel.take()) {
        (Ok(()), Some(tunnel)) => tunnel.await,
        (Err(error), _) if error.downcast_ref().is_some_and(hyper::Error::is_parse) => {
            return Err(Failure::Protocol);
        }
        // The client went away. A request that this interrupted is in the access log.
        (Ok(()) | Err(_), _) => {}
    }
    Ok(())
}

fn register(stream: std::net::TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    TcpStream::from_std(stream)
}
