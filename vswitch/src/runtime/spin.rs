//! Adaptive busy-polling: whether an idle worker polls again or sleeps.
//!
//! Waking a thread on another CPU takes much longer than forwarding a frame, so a worker that
//! expects a frame soon busy-polls. It yields between polls, but still uses CPU time, so polling is
//! limited:
//!
//! - A worker polls for at most [`LOOK_MAX`] after its last frame, so an idle node does not spin.
//! - It polls only if recent frames were close together ([`GAP_MAX`]).
//! - If nothing arrives, or frames arrive too late to be worth it ([`PAYS_MAX`]), it doubles the
//!   number of sleeps before the next attempt, up to [`SLEEPS_MAX`].
//! - If a yield takes long ([`AWAY_MAX`]), the CPU is contended and the worker sleeps instead,
//!   because the scheduler favors threads that have slept.
//!
//! Unbounded polling would waste CPU time on idle nodes and compete with pods on busy ones.
//!
//! The caller supplies the time.

use std::time::{Duration, Instant};

/// Maximum time to busy-poll for the next frame. It covers a round trip in which every hop sleeps,
/// so that the first attempt can succeed.
pub const LOOK_MAX: Duration = Duration::from_micros(200);

/// Maximum gap between frames that starts busy-polling.
pub const GAP_MAX: Duration = Duration::from_micros(250);

/// Polling for longer than this costs more than the sleep that it avoids.
pub const PAYS_MAX: Duration = Duration::from_micros(60);

/// Number of consecutive polls that may exceed [`PAYS_MAX`]. This gives the other hops time to
/// start polling too, which shortens the round trip.
pub const PATIENCE: u32 = 32;

/// A yield that takes longer than this indicates CPU contention.
pub const AWAY_MAX: Duration = Duration::from_micros(100);

/// Maximum number of sleeps between polling attempts.
pub const SLEEPS_MAX: u32 = 256;

/// What an idle worker does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idle {
    /// Yield the CPU, then poll again.
    Look,
    /// Sleep until a frame arrives.
    Sleep,
}

/// A worker's busy-polling state.
#[derive(Debug)]
pub struct Spin {
    /// When the worker last had work.
    worked: Instant,
    /// Whether the worker is busy-polling.
    looks: bool,
    /// Remaining slow polls before backing off.
    patience: u32,
    /// Number of sleeps if this attempt fails.
    sleeps_next: u32,
    /// Remaining sleeps before the next attempt.
    sleeps_left: u32,
}

impl Spin {
    /// Starts asleep.
    pub fn new(now: Instant) -> Self {
        Self { worked: now, looks: false, patience: PATIENCE, sleeps_next: 1, sleeps_left: 0 }
    }

    /// Records that work arrived at `now`.
    pub fn work(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(self.worked);
        self.worked = now;
        if !self.looks {
            self.looks = gap < GAP_MAX && self.sleeps_left == 0;
            return;
        }
        if gap <= PAYS_MAX {
            (self.patience, self.sleeps_next) = (PATIENCE, 1);
        } else if self.patience == 0 {
            self.give_up();
        } else {
            self.patience -= 1;
        }
    }

    /// Decides what to do when there is no work at `now`.
    pub fn idle(&mut self, now: Instant) -> Idle {
        if self.looks && now.saturating_duration_since(self.worked) < LOOK_MAX {
            return Idle::Look;
        }
        if self.looks {
            self.give_up();
        } else {
            self.sleeps_left = self.sleeps_left.saturating_sub(1);
        }
        Idle::Sleep
    }

    /// Records a yield from `before` to `after`, and returns whether the CPU is contended.
    pub fn back(&mut self, before: Instant, after: Instant) -> bool {
        let is_busy = after.saturating_duration_since(before) > AWAY_MAX;
        if self.looks && is_busy {
            self.give_up();
        }
        is_busy
    }

    fn give_up(&mut self) {
        self.looks = false;
        self.patience = PATIENCE;
        self.sleeps_left = self.sleeps_next;
        self.sleeps_next = (self.sleeps_next * 2).min(SLEEPS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A simulated worker on an uncontended CPU.
    struct Bench {
        spin: Spin,
        now: Instant,
    }

    impl Bench {
        fn new() -> Self {
            let now = Instant::now();
            Self { spin: Spin::new(now), now }
        }

        /// Delivers a frame after `gap`, and returns how long the worker polled.
        fn frame_after(&mut self, gap: Duration) -> Duration {
            let (start, step) = (self.now, Duration::from_micros(1));
            let mut looked = Duration::ZERO;
            while self.now < start + gap && self.spin.idle(self.now) == Idle::Look {
                self.now += step;
                looked += step;
            }
            self.now = start + gap;
            self.spin.work(self.now);
            looked
        }

        /// The fraction of time spent polling when a frame arrives every `gap`.
        fn share(&mut self, gap: Duration) -> f64 {
            const FRAMES: u32 = 10_000;
            let looked: Duration = (0..FRAMES).map(|_| self.frame_after(gap)).sum();
            looked.as_secs_f64() / (gap * FRAMES).as_secs_f64()
        }
    }

    const MICRO: Duration = Duration::from_micros(1);

    #[test]
    fn polls_when_frames_are_frequent() {
        let mut bench = Bench::new();
        bench.frame_after(100 * MICRO);
        for _ in 0..1000 {
            assert_eq!(bench.frame_after(40 * MICRO), 40 * MICRO);
        }
    }

    #[test]
    fn polling_starts_from_sleeping_round_trip() {
        let mut bench = Bench::new();
        bench.frame_after(120 * MICRO);
        assert_eq!(bench.frame_after(120 * MICRO), 120 * MICRO, "the first try");
        assert_eq!(bench.frame_after(45 * MICRO), 45 * MICRO);
    }

    #[test]
    fn polling_backs_off_when_unprofitable() {
        for gap in [70, 150, 190, 240] {
            let share = Bench::new().share(gap * MICRO);
            assert!(share < 0.15, "frames every {gap} us: polling share {share:.3}");
        }
        for gap in [260, 1000, 100_000] {
            let share = Bench::new().share(gap * MICRO);
            assert!(share == 0.0, "frames every {gap} us: polling share {share:.3}");
        }
    }

    #[test]
    fn sleeps_when_traffic_stops() {
        let mut bench = Bench::new();
        bench.frame_after(10 * MICRO);
        assert!(bench.frame_after(Duration::from_secs(1)) <= LOOK_MAX);
        assert_eq!(bench.spin.idle(bench.now), Idle::Sleep);
    }

    #[test]
    fn sleeps_under_cpu_contention() {
        let mut bench = Bench::new();
        bench.frame_after(10 * MICRO);
        let away = bench.now + AWAY_MAX + MICRO;
        assert_eq!(bench.spin.idle(bench.now), Idle::Look);
        assert!(!bench.spin.back(bench.now, bench.now + AWAY_MAX));
        assert!(bench.spin.back(bench.now, away));
        assert_eq!(bench.spin.idle(away), Idle::Sleep);
    }

    #[test]
    fn polling_resumes_after_failed_attempt() {
        let mut bench = Bench::new();
        bench.frame_after(10 * MICRO);
        bench.frame_after(Duration::from_secs(1));
        let tries = (0..600).filter(|_| bench.frame_after(20 * MICRO) > Duration::ZERO).count();
        assert!(tries > 500, "{tries}");
    }
}
