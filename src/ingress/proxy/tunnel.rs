//! The relay of a WebSocket or another upgraded connection.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::time::Duration;

use futures_util::FutureExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::time::{Instant, sleep_until};

use super::exchange::Exchange;
use super::upstream::Download;

/// Size of the buffer for each direction, in bytes.
const BUFFER_LEN: usize = 16 << 10;

/// Relays between a client and a backend until both have closed, or neither has sent anything
/// within the read timeout.
pub(super) async fn run(
    mut exchange: Exchange,
    [client, mut backend]: [OnUpgrade; 2],
    mut download: Download,
) {
    let idle_max = exchange.policy.as_ref().map_or(Duration::ZERO, |policy| policy.timeouts.read);
    let (active_at, sent) = (Cell::new(Instant::now()), [Cell::new(0), Cell::new(0)]);
    let both_ways = async {
        let backend = poll_fn(|context| {
            download.drive(context);
            backend.poll_unpin(context)
        });
        let (from_backend, to_backend) =
            split(TokioIo::new(backend.await.map_err(io::Error::other)?));
        let (from_client, to_client) = split(TokioIo::new(client.await.map_err(io::Error::other)?));
        tokio::try_join!(
            relay(from_backend, to_client, &active_at, &sent[0]),
            relay(from_client, to_backend, &active_at, &sent[1])
        )
    };
    let idle = async {
        while Instant::now() < active_at.get() + idle_max {
            sleep_until(active_at.get() + idle_max).await;
        }
    };
    tokio::select! {
        ended = both_ways => ended.err().into_iter().for_each(|error| exchange.set_reason(error.to_string())),
        () = idle => exchange.set_reason("proxy-read-timeout expired"),
    }
    exchange.bytes = sent[0].get();
}

async fn relay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    active_at: &Cell<Instant>,
    sent: &Cell<u64>,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_LEN);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        to.flush().await?;
        active_at.set(Instant::now());
        sent.update(|bytes| bytes + buffer.len() as u64);
        buffer.clear();
    }
    to.shutdown().await
}
