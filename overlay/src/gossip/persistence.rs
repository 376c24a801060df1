//! The schedule of saves, and the counters that they reserve on disk.
//!
//! Failed writes are retried with backoff from 1 s to 10 s. Meanwhile the node stays silent if it needs an
//! incarnation that it has not reserved.

use std::time::{Duration, Instant};

use super::PersistedState;

/// Initial and maximum backoff for retrying a failed save.
const SAVE_RETRY: Duration = Duration::from_secs(1);
const SAVE_RETRY_MAX: Duration = Duration::from_secs(10);

/// Backoff state after a failed save.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SaveBackoff {
    retry_at: Instant,
    pause: Duration,
}

#[derive(Debug)]
pub(super) struct Persistence {
    /// The highest version usable without a new reservation on disk.
    pub(super) reserved: u64,
    /// Highest counter reserved on disk. No higher value is ever sent.
    pub(super) on_disk: u64,
    /// Whether there are unsaved changes.
    pub(super) unsaved: bool,
    /// The state currently being saved.
    saving: Option<PersistedState>,
    backoff: Option<SaveBackoff>,
}

impl Persistence {
    pub(super) fn new(reserved: u64, on_disk: u64) -> Self {
        Self { reserved, on_disk, unsaved: true, saving: None, backoff: None }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.backoff.is_some()
    }

    /// Returns when a failed save is retried.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.unsaved.then_some(self.backoff?.retry_at)
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.unsaved
            && self.saving.is_none()
            && self.backoff.is_none_or(|backoff| backoff.retry_at <= now)
    }

    pub(super) fn begin(&mut self, state: PersistedState) {
        (self.unsaved, self.saving) = (false, Some(state));
    }

    /// Ends the pending save, and returns what it has stored.
    pub(super) fn succeed(&mut self) -> Option<PersistedState> {
        let saved = self.saving.take()?;
        (self.backoff, self.on_disk) = (None, saved.counter);
        Some(saved)
    }

    pub(super) fn fail(&mut self, now: Instant) {
        (self.unsaved, self.saving) = (true, None);
        let pause =
            self.backoff.map_or(SAVE_RETRY, |backoff| (backoff.pause * 2).min(SAVE_RETRY_MAX));
        self.backoff = Some(SaveBackoff { retry_at: now + pause, pause });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_saves_back_off_and_reserve_nothing() {
        let (mut persistence, now) = (Persistence::new(9, 1), Instant::now());
        let state = PersistedState { counter: 9, ..PersistedState::default() };
        for seconds in [1, 2, 4, 8, 10, 10] {
            persistence.begin(state.clone());
            persistence.fail(now);
            assert_eq!(persistence.poll_timeout(), Some(now + Duration::from_secs(seconds)));
            assert!(!persistence.is_due(now) && persistence.on_disk == 1);
        }
        persistence.begin(state);
        assert!(
            persistence.succeed().is_some()
                && !persistence.is_failing()
                && persistence.on_disk == 9
        );
    }
}
