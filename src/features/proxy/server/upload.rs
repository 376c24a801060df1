//! A request body on its way to a backend.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use h2::RecvStream;
use http::StatusCode;
use tokio::sync::oneshot;

use super::convert;
use super::spool::{DiskUse, Spool};
use super::wire::Wire;
use crate::message::body::Part;
use crate::message::head::Framing;
use crate::routing::reply::Reply;

/// How long a client may send nothing of its request body.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the rest of an HTTP/2 body is discarded after an early response. Dropping it resets the
/// stream, and some clients then lose the response.
const LINGER: Duration = Duration::from_secs(5);

/// Maximum size in bytes of a body that is buffered although its length is known.
const REPEATABLE_MAX: u64 = 1 << 20;

/// Maximum size in bytes of a body that is copied for a mirror.
const COPY_MAX: usize = 256 << 10;

/// Why a body cannot be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error("the body exceeds proxy-body-size")]
    TooLarge,
    #[error("the request body is incomplete or invalid")]
    Broken,
    #[error("the request body stalled")]
    Stalled,
    #[error("cannot read the buffered request body")]
    Storage,
}

impl From<Fault> for Reply {
    fn from(fault: Fault) -> Self {
        let status = match fault {
            Fault::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Fault::Broken => StatusCode::BAD_REQUEST,
            Fault::Stalled => StatusCode::REQUEST_TIMEOUT,
            Fault::Storage => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, fault.to_string())
    }
}

/// The state of a body that is still arriving. For an HTTP/2 backend, another task reads it.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// When data last arrived.
    pub(super) at: Cell<Option<Instant>>,
    pub(super) fault: Cell<Option<Fault>>,
    /// Whether the client waits for `100 Continue`.
    pub(super) awaits_continue: Cell<bool>,
    reader: AtomicWaker,
}

impl Progress {
    /// Stops the reading, so that the connection can be closed or read for the next request.
    pub(super) fn cancel(&self) {
        self.fault.update(|fault| fault.or(Some(Fault::Broken)));
        self.reader.wake();
    }
}

pub(super) enum Source {
    Http1(Rc<RefCell<Wire>>),
    Http2(RecvStream),
}

/// The default is no body.
#[derive(Default)]
pub(super) struct Upload {
    pub(super) framing: Framing,
    /// The part that a backend has refused. It comes first.
    start: Option<Bytes>,
    /// The part that has been buffered, and how much of it has been read.
    stored: Option<(Rc<Spool>, u64)>,
    /// The part that the client is still to send.
    rest: Option<Box<Arriving>>,
}

struct Arriving {
    source: Source,
    /// The number of bytes that may still come.
    room: u64,
    progress: Rc<Progress>,
    /// What has arrived so far, for each mirror.
    copies: Vec<(Vec<u8>, oneshot::Sender<Vec<u8>>)>,
}

impl Upload {
    pub(super) fn new(framing: Framing, source: impl FnOnce() -> Source) -> Self {
        let is_empty = matches!(framing, Framing::None | Framing::Length(0));
        let arriving =
            || Arriving { source: source(), room: 0, progress: Rc::default(), copies: Vec::new() };
        Self { framing, start: None, stored: None, rest: (!is_empty).then(|| Box::new(arriving())) }
    }

    pub(super) fn whole(data: Bytes) -> Self {
        Self {
            framing: Framing::Length(data.len() as u64),
            start: Some(data).filter(|data| !data.is_empty()),
            stored: None,
            rest: None,
        }
    }

    /// Returns a copy once all of this unread body has passed, or `None` if it is too large or broken.
    pub(super) fn copy(&mut self) -> impl Future<Output = Option<Self>> + use<> {
        let (at_hand, (sender, arrived)) = (self.try_clone(), oneshot::channel());
        if let Some(rest) = &mut self.rest {
            rest.copies.push((Vec::new(), sender));
        }
        async move {
            match at_hand {
                Some(copy) => Some(copy),
                None => Some(Self::whole(arrived.await.ok()?.into())),
            }
        }
    }

    /// Returns the whole body, which can still be sent afterwards.
    pub(super) async fn receive(&mut self, len_max: usize) -> Result<Bytes, Reply> {
        let mut all = Vec::new();
        while !self.is_done() {
            let part =
                tokio::time::timeout(CLIENT_TIMEOUT, poll_fn(|context| self.poll_part(context)));
            if let Some(Part::Data(data)) = part.await.map_err(|_| Fault::Stalled)?? {
                all.extend_from_slice(&data);
            }
            if all.len() > len_max {
                return Err(Reply::new(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "the body exceeds forwardBody.maxSize",
                ));
            }
        }
        let all = Bytes::from(all);
        if self.framing != Framing::None {
            *self = Self::whole(all.clone());
        }
        Ok(all)
    }

    /// Allows `len_max` bytes to pass.
    pub(super) fn allow(&mut self, len_max: u64) {
        self.rest.iter_mut().for_each(|rest| rest.room = len_max);
    }

    pub(super) fn progress(&self) -> Option<Rc<Progress>> {
        self.rest.as_ref().map(|rest| Rc::clone(&rest.progress))
    }

    /// Puts back what has been read.
    pub(super) fn with_start(mut self, mut start: Vec<u8>) -> Self {
        start.extend(self.start.take().unwrap_or_default());
        self.start = (!start.is_empty()).then(|| start.into());
        self
    }

    pub(super) fn is_done(&self) -> bool {
        self.start.is_none() && self.stored.is_none() && self.rest.is_none()
    }

    /// Returns a copy, if the whole body is at hand.
    pub(super) fn try_clone(&self) -> Option<Self> {
        let copy = || Self {
            framing: self.framing,
            start: self.start.clone(),
            stored: self.stored.clone(),
            rest: None,
        };
        self.rest.is_none().then(copy)
    }

    /// Whether buffering would change anything: it gives a body its length, and makes a small one
    /// repeatable. A large body with a length is streamed.
    pub(super) fn gains_from_buffering(&self) -> bool {
        self.rest.is_some() && !matches!(self.framing, Framing::Length(len) if len > REPEATABLE_MAX)
    }

    /// Receives the body. If it cannot be stored, returns that error, and the rest is streamed.
    pub(super) async fn buffer(&mut self, disk: DiskUse) -> Result<io::Result<()>, Fault> {
        let (mut spool, mut stored) = (Spool::new(disk), Ok(()));
        while stored.is_ok() {
            let part =
                tokio::time::timeout(CLIENT_TIMEOUT, poll_fn(|context| self.poll_part(context)));
            match part.await.map_err(|_| Fault::Stalled)?? {
                Some(Part::Data(data)) => stored = spool.push(&data),
                Some(Part::Trailers(_)) => {}
                None => {
                    self.framing = Framing::Length(spool.len());
                    break;
                }
            }
        }
        self.stored = (spool.len() > 0).then(|| (Rc::new(spool), 0));
        Ok(stored)
    }

    pub(super) fn poll_part(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Part>, Fault>> {
        if let Some(start) = self.start.take() {
            return Poll::Ready(Ok(Some(Part::Data(start))));
        }
        if let Some((spool, offset)) = &mut self.stored {
            let data = spool.read(*offset).map_err(|_| Fault::Storage)?;
            *offset += data.len() as u64;
            self.stored.take_if(|(spool, offset)| *offset == spool.len());
            return Poll::Ready(Ok(Some(Part::Data(data))));
        }
        let Some(rest) = &mut self.rest else { return Poll::Ready(Ok(None)) };
        let part = ready!(rest.poll_part(context));
        let part = part.inspect_err(|fault| rest.progress.fault.set(Some(*fault)))?;
        rest.progress.at.set(Some(Instant::now()));
        if let Some(ended) = self.rest.take_if(|rest| part.is_none() || rest.source.is_done()) {
            // A mirror that has given up has counted its failure.
            ended.copies.into_iter().for_each(|(copy, mirror)| drop(mirror.send(copy)));
        }
        Poll::Ready(Ok(part))
    }
}

impl Source {
    fn is_done(&self) -> bool {
        match self {
            Self::Http1(wire) => wire.borrow().decoder.is_done(),
            Self::Http2(body) => body.is_end_stream(),
        }
    }
}

impl Arriving {
    fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Part>, Fault>> {
        self.progress.fault.get().map_or(Ok(()), Err)?;
        self.progress.reader.register(context.waker());
        let part = match &mut self.source {
            Source::Http1(wire) => {
                let mut wire = wire.borrow_mut();
                if self.progress.awaits_continue.take() {
                    wire.output.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
                    // What cannot be written now goes out with the response.
                    if let Poll::Ready(Err(_)) = wire.poll_send(context) {
                        return Poll::Ready(Err(Fault::Broken));
                    }
                }
                ready!(wire.poll_part(context)).map_err(|_| Fault::Broken)?
            }
            Source::Http2(body) => ready!(poll_http2(body, context)).map_err(|_| Fault::Broken)?,
        };
        if let Some(Part::Data(data)) = &part {
            self.room = self.room.checked_sub(data.len() as u64).ok_or(Fault::TooLarge)?;
            self.copies.retain(|(copy, mirror)| {
                copy.len() + data.len() <= COPY_MAX && !mirror.is_closed()
            });
            self.copies.iter_mut().for_each(|(copy, _)| copy.extend_from_slice(data));
        }
        Poll::Ready(Ok(part))
    }
}

fn poll_http2(
    body: &mut RecvStream,
    context: &mut Context<'_>,
) -> Poll<Result<Option<Part>, h2::Error>> {
    if let Some(data) = ready!(body.poll_data(context)).transpose()? {
        body.flow_control().release_capacity(data.len())?;
        return Poll::Ready(Ok(Some(Part::Data(data))));
    }

    let trailers = ready!(body.poll_trailers(context))?;
    Poll::Ready(
        Ok(trailers.map(|trailers| Part::Trailers(convert::to_fields(&trailers, |_| true)))),
    )
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(Arriving { source: Source::Http2(mut body), .. }) =
            self.rest.take().map(|rest| *rest)
            && tokio::runtime::Handle::try_current().is_ok()
        {
            tokio::task::spawn_local(tokio::time::timeout(LINGER, async move {
                while let Ok(Some(_)) = poll_fn(|context| poll_http2(&mut body, context)).await {}
            }));
        }
    }
}
