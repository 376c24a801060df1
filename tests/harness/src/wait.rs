//! Polling with a deadline.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// Waits until `holds`.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    within(Duration::from_secs(20), || holds().then_some(()).ok_or(what));
}

/// Waits until `check` succeeds, and otherwise fails with its last error.
#[track_caller]
pub fn within<T, E: Display>(limit: Duration, mut check: impl FnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < limit, "timed out after {limit:?}: {error}"),
        }
        pause(start.elapsed());
    }
}

/// The state of other processes has to be polled. Each check costs them CPU time, so a long wait
/// checks less often.
#[allow(clippy::disallowed_methods)]
fn pause(waited: Duration) {
    std::thread::sleep((waited / 10).clamp(Duration::from_millis(20), Duration::from_millis(200)));
}
