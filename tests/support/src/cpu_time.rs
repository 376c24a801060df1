//! Thread CPU time, which is unaffected by other load on the machine.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A reading of the current thread's CPU clock.
pub struct CpuTime(Duration);

impl CpuTime {
    pub fn now() -> Self {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        let (seconds, nanos) = (time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs());
        Self(Duration::from_secs(seconds) + Duration::from_nanos(nanos))
    }

    pub fn elapsed(&self) -> Duration {
        Self::now().0 - self.0
    }
}
