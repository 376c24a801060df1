//! Tells a slow process from one that hangs, so that a timeout does not end work on a slow host.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long any work may go on. This ends a busy loop, which looks like slow work.
pub const SLOW_MAX: Duration = Duration::from_mins(5);

/// What a process and its children are doing. A later variant takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// It waits for an event, is stopped or has exited.
    Idle,
    /// It runs, or waits for a CPU.
    Running,
    /// It is in uninterruptible sleep, as when it waits for a disk.
    InKernel,
}

impl Activity {
    /// Samples the process `pid`. A worker of the switch that runs shows traffic, not progress, and so
    /// counts as idle.
    pub fn of(pid: u32) -> Self {
        Self::of_threads(threads_of(&pid.to_string()))
    }

    /// Samples this process, apart from the calling thread.
    pub fn of_other_threads() -> Self {
        let own = fs::read_link("/proc/thread-self").unwrap_or_default();
        Self::of_threads(threads_of("self").filter(|thread| thread.file_name() != own.file_name()))
    }

    fn of_threads(threads: impl Iterator<Item = PathBuf>) -> Self {
        threads.map(|thread| Self::of_thread(&thread)).max().unwrap_or(Self::Idle)
    }

    fn of_thread(thread: &Path) -> Self {
        let stat = fs::read_to_string(thread.join("stat")).unwrap_or_default();
        let children = fs::read_to_string(thread.join("children")).unwrap_or_default();

        let children = children.split_whitespace().filter_map(|pid| pid.parse().ok());
        children.map(Self::of).fold(Self::from_stat(&stat), Self::max)
    }

    /// Reads proc_pid_stat(5). The state follows the thread's name, which may contain any character.
    fn from_stat(stat: &str) -> Self {
        let Some((start, fields)) = stat.rsplit_once(") ") else { return Self::Idle };
        let worker = start.split_once(" (weft-");
        let is_worker = worker.is_some_and(|(_, number)| number.parse::<u32>().is_ok());

        match fields.chars().next() {
            Some('D') => Self::InKernel,
            Some('R') if !is_worker => Self::Running,
            Some(_) | None => Self::Idle,
        }
    }
}

/// A process may exit at any time, so one that cannot be read has no threads.
fn threads_of(process: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten();
    entries.flatten().map(|entry| entry.path())
}

/// A timeout that only counts the time for which a process is idle, up to [`SLOW_MAX`] in all.
#[derive(Debug)]
pub struct Patience {
    idle_left: Duration,
    total_left: Duration,
}

impl Patience {
    /// Allows the process to be idle for `timeout`.
    pub fn new(timeout: Duration) -> Self {
        Self { idle_left: timeout, total_left: SLOW_MAX }
    }

    /// Counts `time` that was spent in `activity`. Returns whether to wait any longer.
    pub fn lasts_after(&mut self, time: Duration, activity: Activity) -> bool {
        self.total_left = self.total_left.saturating_sub(time);
        if activity == Activity::Idle {
            self.idle_left = self.idle_left.saturating_sub(time);
        }
        !self.idle_left.is_zero() && !self.total_left.is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_follows_the_threads_name() {
        for (stat, expected) in [
            ("4711 (a) R (b) D 1 4711 4711 0 -1", Activity::InKernel),
            ("4711 (nft) R 1 4711", Activity::Running),
            ("4711 (weft-manifests) R 1 4711", Activity::Running),
            ("4711 (weft-0) R 1 4711", Activity::Idle),
            ("4711 (weftd) T 1 4711", Activity::Idle),
            ("", Activity::Idle),
        ] {
            assert_eq!(Activity::from_stat(stat), expected, "{stat}");
        }
    }

    #[test]
    fn work_gets_five_minutes_and_idling_gets_the_timeout() {
        let seconds_in = |activity| {
            let mut patience = Patience::new(Duration::from_secs(10));
            (1..).find(|_| !patience.lasts_after(Duration::from_secs(1), activity))
        };

        assert_eq!(seconds_in(Activity::Idle), Some(10));
        assert_eq!(seconds_in(Activity::Running), Some(300));
        assert_eq!(seconds_in(Activity::InKernel), Some(300));
    }
}
