//! Worker load measurement, which decides when sources move between workers.
//!
//! One thread has lower latency than two that hand packets to each other, but two have higher
//! throughput. At low load, the first (*primary*) worker therefore polls the sources of the others,
//! which sleep. It returns the sources as soon as it is saturated, unless the others would only
//! get a stream's acknowledgments and no CPU is spare.
//!
//! Sources move between batches, so flows stay in order. On two CPUs, a single worker had the same latency
//! but lower single-stream throughput, and a third worker made no difference. CPU pinning either made no
//! difference or increased latency.
//!
//! The caller supplies the time.

use std::time::{Duration, Instant};

/// The load measurement window.
pub const WINDOW: Duration = Duration::from_millis(2);

/// A worker hands its sources to the primary worker when their combined load, in percent of one
/// CPU, is at most this.
pub const REST_MAX: u8 = 60;

/// The primary worker returns the sources after being continuously busy for this long, which is a
/// few batches.
pub const STREAK_MAX: Duration = Duration::from_micros(200);

/// The load of one worker.
#[derive(Debug)]
pub struct Load {
    window: Instant,
    /// Idle time in this window.
    idle: Duration,
    /// When the worker was last idle.
    last_idle: Instant,
}

impl Load {
    /// Starts with an idle worker.
    pub fn new(now: Instant) -> Self {
        Self { window: now, idle: Duration::ZERO, last_idle: now }
    }

    /// Records a wait of `idle` that ended at `now`. At the end of a window, returns the load in
    /// percent.
    pub fn waited(&mut self, idle: Duration, now: Instant) -> Option<u8> {
        if !idle.is_zero() {
            self.last_idle = now;
            self.idle += idle;
        }
        let elapsed = now.saturating_duration_since(self.window);
        if elapsed < WINDOW {
            return None;
        }
        let busy = elapsed.saturating_sub(self.idle);
        (self.window, self.idle) = (now, Duration::ZERO);
        let percent = busy.as_nanos() * 100 / elapsed.as_nanos().max(1);
        Some(u8::try_from(percent).unwrap_or(100))
    }

    /// Whether the worker has been busy for longer than [`STREAK_MAX`].
    pub fn is_saturated(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_idle) > STREAK_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MICRO: Duration = Duration::from_micros(1);

    #[test]
    fn load_is_busy_fraction() {
        let start = Instant::now();
        for (idle, percent) in [(0, 100), (20, 50), (30, 25), (40, 0)] {
            let mut load = Load::new(start);
            let reported =
                (1..=50).find_map(|step| load.waited(idle * MICRO, start + step * 40 * MICRO));
            assert_eq!(reported, Some(percent), "idle for {idle} of every 40 us");
        }
    }

    #[test]
    fn each_window_is_reported_once() {
        let start = Instant::now();
        let mut load = Load::new(start);
        let reported = (1..=500).filter_map(|step| load.waited(MICRO, start + step * 40 * MICRO));
        assert_eq!(reported.count(), 10);
    }

    #[test]
    fn idle_time_ends_saturation() {
        let start = Instant::now();
        let mut load = Load::new(start);
        let long = start + STREAK_MAX + MICRO;
        load.waited(Duration::ZERO, long);
        assert!(load.is_saturated(long));
        load.waited(MICRO, long);
        assert!(!load.is_saturated(long));
    }
}
