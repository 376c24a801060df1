//! Process handles that can be persisted and are safe against PID reuse.

use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};

use super::wait::{Interrupt, Wait};

/// A PID and start time, which together identify a process even if the PID is reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    /// The process ID.
    pub pid: i32,
    /// When it started, in clock ticks since boot.
    pub start_time: u64,
}

impl ProcessId {
    /// Looks up the running process `pid`.
    ///
    /// # Errors
    /// Fails if there is no such process.
    pub fn of(pid: u32) -> io::Result<Self> {
        let pid = i32::try_from(pid).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        let (_, start_time) = stat(pid)?;
        Ok(Self { pid, start_time })
    }

    /// This process.
    ///
    /// # Errors
    /// When `/proc` cannot be read.
    pub fn own() -> io::Result<Self> {
        Self::of(std::process::id())
    }

    /// Whether any thread of the process is still running. If none is, its files are closed and
    /// its locks released, although it may not have been reaped yet.
    pub fn is_alive(self) -> bool {
        stat(self.pid).is_ok_and(|(state, start_time)| {
            start_time == self.start_time && !has_ended(state, || threads(self.pid))
        })
    }

    /// Sends a signal. Succeeds if the process has already exited.
    ///
    /// # Errors
    /// Fails if `kill` fails.
    pub fn signal(self, signal: Signal) -> io::Result<()> {
        let Some(pid) = Pid::from_raw(self.pid).filter(|_| self.is_alive()) else { return Ok(()) };
        match rustix::process::kill_process(pid, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// Fails if it is still running after `limit`.
    pub fn wait_for_end(self, limit: Duration) -> anyhow::Result<()> {
        Interrupt::default().wait_for(limit, || {
            Ok(match self.is_alive() {
                false => Wait::Done(()),
                true => Wait::NotYet(format!("process {} is still running", self.pid)),
            })
        })
    }
}

/// Lists all other processes in the network namespaces with these inode numbers.
pub(super) fn inside(inodes: &[u64]) -> Vec<ProcessId> {
    others(|pid| {
        fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|link| {
            let text = link.to_string_lossy();
            let inode = text.strip_prefix("net:[").and_then(|rest| rest.strip_suffix(']'));
            inode.and_then(|inode| inode.parse().ok()).is_some_and(|ino| inodes.contains(&ino))
        })
    })
}

/// Lists the processes that are `wanted`, without this one.
pub(super) fn others(wanted: impl Fn(u32) -> bool) -> Vec<ProcessId> {
    let own = std::process::id();
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| *pid != own && wanted(*pid))
        .filter_map(|pid| ProcessId::of(pid).ok())
        .collect()
}

/// Waits until a process group has no running member.
pub(super) fn wait_for_group(group: Pid, limit: Duration) -> anyhow::Result<()> {
    // The group is the third field after the name.
    let is_member = |pid: u32| {
        let text = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let field =
            text.rsplit_once(')').and_then(|(_, rest)| rest.split_ascii_whitespace().nth(2));
        field.and_then(|number| number.parse().ok()) == Some(group.as_raw_nonzero())
    };
    Interrupt::default().wait_for(limit, || {
        Ok(match others(is_member).into_iter().find(|process| process.is_alive()) {
            None => Wait::Done(()),
            Some(process) => Wait::NotYet(format!("process {} is still running", process.pid)),
        })
    })
}

/// Whether a process whose main thread is in `state` has exited. The main thread of a killed
/// process often becomes a zombie while other `threads` still hold its files open.
fn has_ended(state: char, threads: impl FnOnce() -> usize) -> bool {
    matches!(state, 'Z' | 'X') && threads() <= 1
}

/// Counts the threads of a process, including a zombie main thread.
fn threads(pid: i32) -> usize {
    fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count)
}

/// State and start time of a process: fields 3 and 22 of `/proc/PID/stat` (proc_pid_stat(5)).
fn stat(pid: i32) -> io::Result<(char, u64)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    parse_stat(&text).ok_or_else(|| io::Error::other(format!("cannot parse /proc/{pid}/stat")))
}

/// The second field, the program's name, may contain anything; it ends at the last `)`.
fn parse_stat(text: &str) -> Option<(char, u64)> {
    let (_, rest) = text.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    let start_time = fields.nth(18)?.parse().ok()?;
    Some((state, start_time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn liveness_detects_exit_and_pid_reuse() {
        let mut child =
            std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let id = ProcessId::of(child.id()).unwrap();
        assert!(id.is_alive());
        assert!(!ProcessId { start_time: id.start_time + 1, ..id }.is_alive());
        id.signal(Signal::KILL).unwrap();
        id.wait_for_end(Duration::from_secs(5)).unwrap();
        child.wait().unwrap();
        assert!(!id.is_alive());
        id.signal(Signal::KILL).unwrap();
    }

    #[test]
    fn process_ends_with_its_last_thread() {
        assert!(!has_ended('S', || 1));
        assert!(!has_ended('Z', || 2), "another thread still holds its files");
        assert!(has_ended('Z', || 1));
        assert!(has_ended('Z', || 0), "already reaped");
        let own = i32::try_from(std::process::id()).unwrap();
        let before = threads(own);
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let thread = std::thread::spawn(move || stopped.recv());
        assert!(before >= 1 && threads(own) >= 2);
        drop(stop);
        assert!(thread.join().unwrap().is_err());
    }

    #[test]
    fn parses_stat_with_parentheses_in_name() {
        let text = "7 (a) b) S 1 7 7 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 1 0 4242 10 20";
        assert_eq!(parse_stat(text), Some(('S', 4242)));
        assert_eq!(parse_stat("7 (short) S 1"), None);
    }
}
