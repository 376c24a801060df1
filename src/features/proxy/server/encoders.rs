//! The limit on a worker's concurrent compression.

use std::rc::Rc;

/// Maximum number of responses that one worker compresses at a time. Each needs about 350 kB.
const ENCODERS_MAX: usize = 128;

/// Counts a worker's encoders, as the references to it.
#[derive(Debug, Default)]
pub(super) struct Encoders(Rc<()>);

impl Encoders {
    /// Returns a slot that is taken until it is dropped, or `None` if all are taken.
    pub(super) fn reserve(&self) -> Option<Rc<()>> {
        (Rc::strong_count(&self.0) <= ENCODERS_MAX).then(|| Rc::clone(&self.0))
    }
}
