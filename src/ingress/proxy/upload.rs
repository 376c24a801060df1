//! A request body on its way to a backend.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use crate::ingress::routing::decide::too_large;
use crate::ingress::routing::request::Reply;

/// How long the rest of an HTTP/2 body is discarded after an early response. Dropping it resets the
/// stream, and some clients then lose the response.
const LINGER: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    WaitsForClient,
    WaitsForBackend,
    Sent,
    TooLarge,
    Broken,
}

/// The stage of an upload and the time of its last progress.
pub(super) type Progress = Rc<Cell<(Stage, Instant)>>;

impl Stage {
    /// Returns the reply if the client is at fault.
    pub(super) fn fault(self) -> Option<Reply> {
        match self {
            Self::TooLarge => Some(too_large()),
            Self::Broken => Some(Reply::new(
                StatusCode::BAD_REQUEST,
                "the request body is incomplete or invalid",
            )),
            Self::WaitsForClient | Self::WaitsForBackend | Self::Sent => None,
        }
    }
}

/// The default is no body.
#[derive(Default)]
pub(super) struct Upload(Option<Box<Streaming>>);

struct Streaming {
    body: Incoming,
    /// The number of bytes that may still come.
    room: u64,
    progress: Progress,
    is_http2: bool,
}

impl Upload {
    pub(super) fn new(body: Incoming, is_http2: bool, now: Instant) -> Self {
        let progress = || Rc::new(Cell::new((Stage::WaitsForBackend, now)));
        Self(
            (!body.is_end_stream())
                .then(|| Box::new(Streaming { body, room: 0, progress: progress(), is_http2 })),
        )
    }

    /// Allows `len_max` bytes to pass.
    pub(super) fn allow(mut self, len_max: u64) -> Self {
        self.0.iter_mut().for_each(|streaming| streaming.room = len_max);
        self
    }

    pub(super) fn progress(&self) -> Option<Progress> {
        self.0.as_ref().map(|streaming| Rc::clone(&streaming.progress))
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let unfinished = self.0.take().filter(|it| it.is_http2 && !it.body.is_end_stream());
        if let Some(mut rest) = unfinished.filter(|_| tokio::runtime::Handle::try_current().is_ok())
        {
            tokio::task::spawn_local(tokio::time::timeout(LINGER, async move {
                while let Some(Ok(_)) =
                    poll_fn(|context| Pin::new(&mut rest.body).poll_frame(context)).await
                {
                }
            }));
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(Streaming { body, room, progress, .. }) = self.0.as_deref_mut() else {
            return Poll::Ready(None);
        };
        progress.update(|(_, at)| (Stage::WaitsForClient, at));
        let frame = ready!(Pin::new(&mut *body).poll_frame(context));
        let len =
            frame.iter().flatten().filter_map(Frame::data_ref).map(|data| data.len() as u64).sum();
        let (stage, frame) = match frame {
            None => (Stage::Sent, None),
            Some(Err(_)) => (Stage::Broken, Some(Err("the client aborted the request"))),
            Some(Ok(_)) if *room < len => {
                (Stage::TooLarge, Some(Err("the request body is too large")))
            }
            Some(Ok(frame)) if frame.is_trailers() || body.is_end_stream() => {
                (Stage::Sent, Some(Ok(frame)))
            }
            Some(Ok(frame)) => (Stage::WaitsForBackend, Some(Ok(frame))),
        };
        *room = room.saturating_sub(len);
        progress.set((stage, Instant::now()));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|streaming| streaming.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0
            .as_ref()
            .map_or_else(|| SizeHint::with_exact(0), |streaming| streaming.body.size_hint())
    }
}
