//! A watchdog that aborts a hung daemon, so that its supervisor or a standby daemon takes over.
//!
//! systemd's watchdog is unsuitable because it tracks one daemon, and a node has two during an
//! update. A completely frozen process is left to the kubelet's probe, which checks the heartbeat
//! file ([`super::health_file`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use rustix::process::{DumpableBehavior, set_dumpable_behavior};

use super::executor::pause;
use super::health_file::{Health, HealthFile};

/// Interval between liveness checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Consecutive missed checks that abort the daemon. Checks are counted instead of timed, because
/// the clock jumps when a virtual machine is paused.
const MISSED_MAX: u32 = 6;

/// The limit during startup, which may reattach hundreds of pods.
const START_MAX: u32 = 18;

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
            let mut budget = MissBudget(START_MAX);
            // Consecutive checks that found the daemon blocked in the kernel.
            let mut blocked: u32 = 0;
            loop {
                pause(CHECK_INTERVAL);
                let alive = fed.swap(false, Ordering::Relaxed);
                blocked = if !alive && waits_for_kernel() { blocked.saturating_add(1) } else { 0 };
                // Checks do not count as missed while the daemon is blocked in the kernel.
                if blocked == 0 && !budget.check(alive) {
                    break;
                }
                // Brief I/O waits are normal.
                if blocked == BLOCKED_CHECKS {
                    let health = Arc::clone(&health);
                    spawn_detached(move || {
                        health.set(Health::NotReady);
                        tracing::warn!("weftd is blocked in the kernel; check for a hung disk");
                    });
                }
            }
            spawn_detached(|| tracing::error!("weftd hangs; aborting"));
            pause(Duration::from_secs(1));
            // Writing a core dump would keep the pods' devices from the next daemon.
            let _best_effort = set_dumpable_behavior(DumpableBehavior::NotDumpable);
            // PID 1 of a container ignores signals that it sends to itself, but `abort` still ends
            // it.
            std::process::abort();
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

/// Returns whether a thread is in uninterruptible sleep (state `D` in proc_pid_stat(5)), as on a
/// hung disk. An abort would then neither end the process nor free its resources, and the workers
/// may still be carrying traffic.
fn waits_for_kernel() -> bool {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let mut stats =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.any(|stat| state(&stat) == Some('D'))
}

/// Parses the state that follows the thread name, which may contain any character.
fn state(stat: &str) -> Option<char> {
    stat.rsplit_once(") ")?.1.chars().next()
}

/// The number of checks that may still be missed.
struct MissBudget(u32);

impl MissBudget {
    /// Records a check. Returns `false` when the limit is reached.
    fn check(&mut self, alive: bool) -> bool {
        self.0 = if alive { MISSED_MAX } else { self.0.saturating_sub(1) };
        self.0 > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_parsed_after_the_thread_name() {
        assert_eq!(state("4711 (a) R (b) D 1 4711 4711 0 -1"), Some('D'));
        assert_eq!(state(""), None);
        assert!(state(&fs::read_to_string("/proc/thread-self/stat").unwrap()).is_some());
    }

    #[test]
    fn only_consecutive_misses_abort() {
        let mut budget = MissBudget(START_MAX);
        let silence = |budget: &mut MissBudget| (1..).find(|_| !budget.check(false)).unwrap();
        assert_eq!(silence(&mut budget), START_MAX, "a start may take longer");
        for _ in 0..100 {
            assert!(budget.check(true) && budget.check(false) && budget.check(false));
        }
        assert!(budget.check(true));
        assert_eq!(silence(&mut budget), MISSED_MAX);
    }
}
