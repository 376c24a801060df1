//! A watchdog that aborts a hung daemon, so that its supervisor or a standby daemon takes over.
//!
//! systemd's watchdog is unsuitable because it tracks one daemon, and a node has two during an
//! update. A completely frozen process is left to the kubelet's probe, which checks the heartbeat
//! file ([`super::health_file`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, process, thread};

use plumbing::activity::{Activity, Patience};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};

use super::executor::pause;
use super::health_file::{Health, HealthFile};

/// Interval between liveness checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long the daemon may be idle without feeding the watchdog. Checks are counted instead of timed,
/// because the clock jumps when a virtual machine is paused.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The limit during startup, which may reattach hundreds of pods.
const START_IDLE_MAX: Duration = Duration::from_secs(90);

/// Consecutive checks in uninterruptible sleep after which the daemon is reported as not ready.
const BLOCKED_CHECKS: u32 = 2;

/// A handle that the daemon must feed periodically.
#[derive(Debug)]
pub(super) struct Watchdog(Arc<AtomicBool>);

impl Watchdog {
    /// Starts the watchdog. It marks `health` as not ready while the daemon is blocked in the
    /// kernel.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(super) fn start(health: Arc<HealthFile>) -> io::Result<Self> {
        let alive = Arc::new(AtomicBool::new(false));
        let fed = Arc::clone(&alive);
        thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
            let mut watch = Watch::new(START_IDLE_MAX);
            loop {
                pause(CHECK_INTERVAL);
                if fed.swap(false, Ordering::Relaxed) {
                    watch = Watch::new(IDLE_MAX);
                    continue;
                }

                let verdict = watch.missed(Activity::of_other_threads());
                if verdict == Verdict::Hangs {
                    break;
                }
                if verdict == Verdict::Blocked {
                    let health = Arc::clone(&health);
                    spawn_detached(move || {
                        health.set(Health::NotReady);
                        tracing::warn!(
                            "weftd is waiting for the kernel; /proc/pressure shows whether the \
                             CPUs, the memory or a disk hold it up"
                        );
                    });
                }
            }
            spawn_detached(|| tracing::error!("weftd hangs; aborting"));
            pause(Duration::from_secs(1));
            // Writing a core dump would keep the pods' devices from the next daemon.
            let _best_effort = set_dumpable_behavior(DumpableBehavior::NotDumpable);
            // PID 1 of a container ignores signals that it sends to itself, but `abort` still ends
            // it.
            process::abort();
        })?;
        Ok(Self(alive))
    }

    /// Signals that the daemon is alive.
    pub(super) fn feed(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `work`, such as logging, on its own thread because it may hang too. Skips it if no thread
/// can be spawned.
fn spawn_detached(work: impl FnOnce() + Send + 'static) {
    let _best_effort = thread::Builder::new().spawn(work);
}

/// The checks since the watchdog was last fed.
struct Watch {
    patience: Patience,
    /// Consecutive checks that found the daemon blocked in the kernel.
    blocked: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Wait,
    Blocked,
    Hangs,
}

impl Watch {
    fn new(idle_max: Duration) -> Self {
        Self { patience: Patience::new(idle_max), blocked: 0 }
    }

    fn missed(&mut self, activity: Activity) -> Verdict {
        // An abort would neither end such a process nor free its resources, and the workers may still
        // be carrying traffic.
        if activity == Activity::InKernel {
            self.blocked = self.blocked.saturating_add(1);
            return if self.blocked == BLOCKED_CHECKS { Verdict::Blocked } else { Verdict::Wait };
        }

        self.blocked = 0;
        match self.patience.lasts_after(CHECK_INTERVAL, activity) {
            true => Verdict::Wait,
            false => Verdict::Hangs,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds until `verdict`, if it comes within an hour.
    fn seconds_until(verdict: Verdict, activity: Activity) -> Option<u64> {
        let mut watch = Watch::new(IDLE_MAX);
        let checks = (1..720).find(|_| watch.missed(activity) == verdict)?;
        Some(checks * CHECK_INTERVAL.as_secs())
    }

    #[test]
    fn an_idle_daemon_is_aborted_long_before_a_slow_one() {
        assert_eq!(seconds_until(Verdict::Hangs, Activity::Idle), Some(30));
        assert_eq!(seconds_until(Verdict::Hangs, Activity::Running), Some(300));
    }

    #[test]
    fn a_daemon_that_is_blocked_in_the_kernel_is_only_reported() {
        assert_eq!(seconds_until(Verdict::Blocked, Activity::InKernel), Some(10));
        assert_eq!(seconds_until(Verdict::Hangs, Activity::InKernel), None);
    }
}
