//! The relay of a WebSocket, of another upgraded connection, or of TLS or TCP.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::AsyncWrite as _;
use tokio::time::{Instant, sleep};

use super::exchange::Record;
use super::wire::{BODY_READ, HEAD_READ, Wire};

/// Relays between a client and a backend until both have closed, or neither has sent anything for
/// `idle_max`. `passes_resets` is for protocols that may not mark their own end.
pub(super) async fn run(
    record: &mut Record,
    [mut client, mut backend]: [Wire; 2],
    idle_max: Duration,
    passes_resets: bool,
) {
    let (mut upstream, mut downstream) = (Direction::default(), Direction::default());
    let (mut timer, mut transfers) = (Box::pin(sleep(idle_max)), 0);
    let ended = poll_fn(|context| {
        let up = upstream.poll(&mut client, &mut backend, context)?;
        let down = downstream.poll(&mut backend, &mut client, context)?;
        record.bytes = downstream.bytes;
        if up.is_ready() && down.is_ready() {
            return Poll::Ready(Ok(()));
        }
        if std::mem::replace(&mut transfers, client.transfers + backend.transfers) != transfers {
            timer.as_mut().reset(Instant::now() + idle_max);
        }
        timer.as_mut().poll(context).map(|()| Err(io::Error::other("proxy-read-timeout expired")))
    });
    if let Err(error) = ended.await {
        // The other side must not take a broken stream for a complete one. A side that has got the
        // end of its stream may still have to read it, and a reset would discard that.
        let open = [(client, downstream), (backend, upstream)]
            .into_iter()
            .filter(|(_, direction)| !direction.is_closed);
        let aborted = open
            .filter(|_| passes_resets && error.raw_os_error().is_some())
            .try_for_each(|(wire, _)| wire.abort());
        record.reason = Some(aborted.err().unwrap_or(error).to_string().into());
    }
}

#[derive(Debug, Default)]
struct Direction {
    bytes: u64,
    /// Whether the last read filled a small buffer.
    is_busy: bool,
    has_input_ended: bool,
    is_closed: bool,
}

impl Direction {
    /// Moves data. Completes when the end of the input has been passed on.
    fn poll(
        &mut self,
        from: &mut Wire,
        to: &mut Wire,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.is_closed {
            ready!(to.poll_send(context))?;
            if !from.input.is_empty() {
                self.bytes += from.input.len() as u64;
                self.is_busy = from.input.len() >= HEAD_READ / 2;
                to.output.extend_from_slice(&from.input);
                from.input.clear();
            } else if self.has_input_ended {
                // The other direction reports it if the peer has gone.
                drop(ready!(Pin::new(&mut *to).poll_shutdown(context)));
                self.is_closed = true;
            } else {
                let room = if self.is_busy { BODY_READ } else { HEAD_READ };
                self.has_input_ended = !ready!(from.poll_fill(context, room))?;
            }
        }
        Poll::Ready(Ok(()))
    }
}
