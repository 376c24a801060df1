//! The recent growth of a counter, for problems that only dropped traffic reveals.

use std::time::{Duration, Instant};

/// A counter's recent increase.
#[derive(Debug, Default)]
pub struct RecentCount {
    /// The counter's last reading. It may start again from zero.
    counted: u64,
    recent: u64,
    last_increase: Option<Instant>,
}

impl RecentCount {
    /// Applies a reading of the counter, and returns its growth since it last stood still for `expiry`.
    pub fn update(&mut self, counted: u64, expiry: Duration, now: Instant) -> u64 {
        if self.last_increase.is_some_and(|last| now >= last + expiry) {
            self.recent = 0;
        }

        if counted > self.counted {
            self.recent += counted - self.counted;
            self.last_increase = Some(now);
        }
        self.counted = counted;

        self.recent
    }

    /// Forgets the growth up to this reading.
    pub fn restart_at(&mut self, counted: u64) {
        *self = Self { counted, ..Self::default() };
    }
}
