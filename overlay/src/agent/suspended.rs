//! Detection of system suspend. [`Instant`](std::time::Instant) does not advance during suspend, so
//! remote changes would appear instantaneous (`CLOCK_MONOTONIC` and `CLOCK_BOOTTIME` in
//! clock_gettime(2)).

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Tolerance for reading the two clocks at different moments.
const NOISE: Duration = Duration::from_secs(1);

/// The total suspend time since boot that has already been reported.
#[derive(Debug)]
pub(super) struct Suspended(Duration);

impl Suspended {
    pub(super) fn new() -> Self {
        Self(since_boot())
    }

    /// Returns the time spent suspended since the last report, if any.
    pub(super) fn take(&mut self) -> Option<Duration> {
        self.update(since_boot())
    }

    fn update(&mut self, since_boot: Duration) -> Option<Duration> {
        let gap = since_boot.saturating_sub(self.0);
        (gap > NOISE).then(|| {
            self.0 = since_boot;
            gap
        })
    }
}

fn since_boot() -> Duration {
    let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    let awake = read(ClockId::Monotonic);
    read(ClockId::Boottime).saturating_sub(awake)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_suspend_is_reported_once() {
        let mut suspended = Suspended(Duration::from_secs(40));
        assert_eq!(
            suspended.update(Duration::from_millis(40_020)),
            None,
            "within the clock tolerance"
        );
        assert_eq!(suspended.update(Duration::from_secs(3640)), Some(Duration::from_secs(3600)));
        assert_eq!(suspended.update(Duration::from_secs(3640)), None);
        assert_eq!(Suspended::new().take(), None, "this machine is awake");
    }
}
