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
    let deadline = Instant::now() + limit;
    loop {
        match check() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "timed out after {limit:?}: {error}"),
        }
        pause();
    }
}

/// The state of other processes has to be polled.
#[allow(clippy::disallowed_methods)]
fn pause() {
    std::thread::sleep(Duration::from_millis(20));
}
