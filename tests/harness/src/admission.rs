//! The decision when the next test may start.
//!
//! Some tests keep two CPUs busy, and others wait for a timer for a minute. Any fixed number of
//! parallel tests overloads the machine with the first kind, or leaves it idle with the second. So a
//! few tests always run, and more start only while CPU time is left over.

use std::fs;
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

const TESTS_PER_CPU_MIN: usize = 2;
const TESTS_PER_CPU_MAX: usize = 5;

/// Tests also compete for kernel locks and memory, so a large machine runs fewer per CPU.
const SHARED_TESTS_MAX: usize = 12;

/// At most one additional test starts per interval, so that its load is seen before the next.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(700);

/// The CPU time that must be left over, in CPUs.
const SPARE_CPUS_MIN: f64 = 0.3;

/// The unit of the times in `/proc` (`USER_HZ`).
pub(crate) const TICKS_PER_SECOND: f64 = 100.0;

/// Limits the number of running tests.
pub(crate) struct Admission {
    /// This many run regardless of the load.
    tests_min: usize,
    pub(crate) tests_max: usize,
    running: Mutex<usize>,
    ended: Condvar,
    /// Held by the test that is next.
    turn: Mutex<()>,
}

/// A running test.
pub(crate) struct Admitted<'a>(&'a Admission);

impl Admission {
    /// Runs `tests` at a time.
    pub(crate) fn fixed(tests: usize) -> Self {
        Self::between(tests, tests)
    }

    /// Follows the load of the machine.
    pub(crate) fn adaptive() -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let tests = |per_cpu| cpus.max(SHARED_TESTS_MAX.min(per_cpu * cpus));
        Self::between(tests(TESTS_PER_CPU_MIN), tests(TESTS_PER_CPU_MAX))
    }

    fn between(tests_min: usize, tests_max: usize) -> Self {
        Self {
            tests_min,
            tests_max,
            running: Mutex::new(0),
            ended: Condvar::new(),
            turn: Mutex::new(()),
        }
    }

    /// Waits until another test may start. The caller's number of threads enforces `tests_max`.
    pub(crate) fn admit(&self) -> Admitted<'_> {
        let _turn = self.turn.lock().expect("admission does not panic");
        loop {
            let start = Instant::now();
            let spare_before = spare_seconds();
            let running = self.running.lock().expect("admission does not panic");
            let (mut running, wait) = self
                .ended
                .wait_timeout_while(running, SAMPLE_INTERVAL, |running| *running >= self.tests_min)
                .expect("admission does not panic");

            let spare = spare_seconds().zip(spare_before).map_or(0.0, |(now, before)| now - before);
            if !wait.timed_out() || spare >= SPARE_CPUS_MIN * start.elapsed().as_secs_f64() {
                *running += 1;
                return Admitted(self);
            }
        }
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        *self.0.running.lock().expect("admission does not panic") -= 1;
        self.0.ended.notify_one();
    }
}

/// The time that all CPUs have spent idle or on niced processes, which yield to tests.
fn spare_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    // proc_stat(5).
    let ["cpu", _user, nice, _system, idle, iowait, ..] =
        Vec::from_iter(stat.lines().next()?.split_whitespace())[..]
    else {
        return None;
    };
    let ticks: Option<f64> = [nice, idle, iowait].iter().map(|it| it.parse::<f64>().ok()).sum();
    Some(ticks? / TICKS_PER_SECOND)
}
