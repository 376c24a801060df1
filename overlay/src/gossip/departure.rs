//! The progress of a graceful leave.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Number of times the leave message is sent, and the interval between sends.
const LEAVE_REPEATS: u32 = 3;
const LEAVE_INTERVAL: Duration = Duration::from_millis(80);

/// Number of members that receive each leave message.
pub(super) const LEAVE_FANOUT: usize = 8;

#[derive(Debug)]
pub(super) struct Departure {
    repeats: u32,
    next: Instant,
    /// The members that got the first message. They get the repetitions too.
    pub(super) targets: Vec<SocketAddr>,
}

impl Departure {
    pub(super) fn new(now: Instant) -> Self {
        Self { repeats: LEAVE_REPEATS, next: now, targets: Vec::new() }
    }

    /// Returns when the next message is due, unless all have been sent.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        (self.repeats > 0).then_some(self.next)
    }

    pub(super) fn note_sent(&mut self, targets: Vec<SocketAddr>, now: Instant) {
        *self =
            Self { repeats: self.repeats.saturating_sub(1), next: now + LEAVE_INTERVAL, targets };
    }
}
