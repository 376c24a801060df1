//! Interruptible polling with a deadline.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Bounds of the interval between checks of a condition, which is a tenth of the time waited so far.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// A cancellation flag that aborts all waits. Set by Ctrl-C.
#[derive(Debug, Clone, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Sets the flag permanently.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether it is set.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Fails if it is set.
    ///
    /// # Errors
    /// [`Interrupted`].
    pub fn check(&self) -> Result<(), Interrupted> {
        if self.is_set() { Err(Interrupted) } else { Ok(()) }
    }

    /// Calls `poll` until it returns [`Wait::Done`], and returns the value.
    ///
    /// # Errors
    /// Fails if `poll` fails, if interrupted, or after `limit` with the last pending reason.
    pub fn wait_for<T>(
        &self,
        limit: Duration,
        mut poll: impl FnMut() -> anyhow::Result<Wait<T>>,
    ) -> anyhow::Result<T> {
        let start = Instant::now();
        loop {
            self.check()?;
            match poll()? {
                Wait::Done(value) => return Ok(value),
                Wait::NotYet(why) if start.elapsed() >= limit => {
                    anyhow::bail!("timed out after {:.1} s: {why}", limit.as_secs_f64())
                }
                Wait::NotYet(_) => pause(start.elapsed()),
            }
        }
    }
}

/// The result of polling a condition.
#[derive(Debug)]
pub enum Wait<T> {
    /// The condition holds.
    Done(T),
    /// The condition does not hold yet, for the given reason.
    NotYet(String),
}

/// The work was interrupted.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("interrupted")]
pub struct Interrupted;

/// Sleeps between polls. The state of other processes offers no event to wait on.
#[allow(clippy::disallowed_methods)]
fn pause(waited: Duration) {
    std::thread::sleep((waited / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_returns_value_timeout_or_interrupt() {
        let interrupt = Interrupt::default();
        let mut polls = 0;
        let third = interrupt.wait_for(Duration::from_secs(5), || {
            polls += 1;
            Ok(if polls == 3 { Wait::Done(polls) } else { Wait::NotYet("too early".to_owned()) })
        });
        assert_eq!(third.unwrap(), 3);

        let never: anyhow::Result<()> =
            interrupt.wait_for(Duration::ZERO, || Ok(Wait::NotYet("no lease".to_owned())));
        assert_eq!(never.unwrap_err().to_string(), "timed out after 0.0 s: no lease");

        interrupt.set();
        let interrupted = interrupt.wait_for(Duration::from_secs(5), || Ok(Wait::Done(())));
        assert!(interrupted.unwrap_err().is::<Interrupted>());
    }
}
