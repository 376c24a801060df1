//! The body of a request to an HTTP/2 backend, which can be sent again if the backend refuses the
//! stream.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

use super::convert;
use super::upload::{Fault, Upload};
use crate::message::body::Part;
use crate::message::head::Framing;

/// Maximum number of bytes that are kept to repeat a request.
const KEPT_MAX: usize = 64 << 10;

/// A body that hyper reads, and that the request can take back. Clones share it.
#[derive(Clone)]
pub(super) struct Replay(Rc<RefCell<State>>);

struct State {
    /// `None` once it has been taken back.
    upload: Option<Upload>,
    /// All that has been read, or `None` if the request can no longer be repeated.
    kept: Option<Vec<u8>>,
}

impl Replay {
    pub(super) fn new(upload: Upload) -> Self {
        Self(Rc::new(RefCell::new(State { upload: Some(upload), kept: Some(Vec::new()) })))
    }

    /// Stops keeping data, once the backend has responded.
    pub(super) fn forget(self) {
        self.0.borrow_mut().kept = None;
    }

    /// Returns the body from its start, unless too much of it has been read.
    pub(super) fn take_back(self) -> Option<Upload> {
        let mut state = self.0.borrow_mut();
        let kept = state.kept.take()?;
        Some(state.upload.take()?.with_start(kept))
    }
}

impl Body for Replay {
    type Data = Bytes;
    type Error = Fault;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Fault>>> {
        let State { upload, kept } = &mut *self.0.borrow_mut();
        let part = ready!(upload.as_mut().ok_or(Fault::Broken)?.poll_part(context))?;
        match (&part, kept.as_mut()) {
            (Some(Part::Data(data)), Some(kept)) if kept.len() + data.len() <= KEPT_MAX => {
                kept.extend_from_slice(data);
            }
            (Some(_), _) => *kept = None,
            (None, _) => {}
        }
        Poll::Ready(part.map(|part| convert::to_frame(part).map_err(|_| Fault::Broken)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.borrow().upload.as_ref().is_some_and(Upload::is_done)
    }

    fn size_hint(&self) -> SizeHint {
        match self.0.borrow().upload.as_ref().map(|upload| upload.framing) {
            Some(Framing::None) => SizeHint::with_exact(0),
            Some(Framing::Length(len)) => SizeHint::with_exact(len),
            Some(Framing::Chunked | Framing::UntilClose) | None => SizeHint::default(),
        }
    }
}
