//! A response on its way to a client, and the compression of its body.

use std::io::{self, Write as _};
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::encoders::Encoders;
use super::link::LinkError;
use super::upstream::Download;
use crate::message::body::Part;
use crate::message::head::ResponseHead;

pub(super) struct Response {
    pub(super) head: ResponseHead,
    pub(super) body: Body,
}

#[derive(Default)]
pub(super) enum Body {
    #[default]
    Empty,
    Text(Bytes),
    Backend(Download),
    Compressed(Box<Encoder>),
}

impl Body {
    pub(super) fn poll_part(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Part>, LinkError>> {
        match self {
            Self::Empty => Poll::Ready(Ok(None)),
            Self::Text(text) => {
                let part = Part::Data(std::mem::take(text));
                *self = Self::Empty;
                Poll::Ready(Ok(Some(part)))
            }
            Self::Backend(download) => download.poll_part(context),
            Self::Compressed(encoder) => encoder.poll_part(context),
        }
    }

    /// Whether no further part follows.
    pub(super) fn is_done(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Text(text) => text.is_empty(),
            Self::Backend(download) => download.is_done(),
            Self::Compressed(encoder) => encoder.is_finished,
        }
    }

    /// Compresses the body with gzip, unless too many are being compressed. Returns whether it does.
    pub(super) fn compress(&mut self, level: u32, encoders: &Encoders) -> bool {
        let Some(slot) = encoders.reserve() else { return false };
        *self = Self::Compressed(Box::new(Encoder {
            plain: std::mem::take(self),
            gzip: GzEncoder::new(Vec::new(), Compression::new(level)),
            holds_data: false,
            is_finished: false,
            _slot: slot,
        }));
        true
    }
}

/// A body that is compressed as it streams.
pub(super) struct Encoder {
    plain: Body,
    gzip: GzEncoder<Vec<u8>>,
    /// Whether some input is not in the output yet.
    holds_data: bool,
    is_finished: bool,
    /// Counts this encoder against the worker's limit.
    _slot: Rc<()>,
}

impl Encoder {
    fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Part>, LinkError>> {
        // gzip may consume several parts before it produces any output.
        while self.gzip.get_ref().is_empty() {
            if self.is_finished {
                return Poll::Ready(Ok(None));
            }
            let part = self.plain.poll_part(context)?;
            if part.is_pending() && !self.holds_data {
                return Poll::Pending;
            }
            self.feed(part)?;
        }
        Poll::Ready(Ok(Some(Part::Data(std::mem::take(self.gzip.get_mut()).into()))))
    }

    fn feed(&mut self, part: Poll<Option<Part>>) -> io::Result<()> {
        self.holds_data = part.is_ready();
        match part {
            Poll::Ready(Some(Part::Data(data))) => self.gzip.write_all(&data),
            Poll::Ready(Some(Part::Trailers(_))) => Ok(()),
            Poll::Ready(None) => {
                self.is_finished = true;
                self.gzip.try_finish()
            }
            // A client of a streaming response must not wait for the backend's next part.
            Poll::Pending => self.gzip.flush(),
        }
    }
}
