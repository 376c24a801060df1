//! Execution of `nft` and `iptables` with a deadline.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, thread};

use plumbing::activity::{Activity, Patience};
use rustix::process::{Pid, Signal, kill_process};

/// Interval for checking whether a program is still working.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `command` with `input` on its standard input and captures its output.
///
/// # Errors
/// Fails with [`io::ErrorKind::NotFound`] if the program is not installed, and with
/// [`io::ErrorKind::TimedOut`] if it had to be killed after `timeout` without progress.
pub fn run(command: &mut Command, input: String, timeout: Duration) -> io::Result<Output> {
    let spawned =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    // The search reports an unreadable directory in PATH in place of a missing program.
    let mut child =
        spawned.map_err(|error| match error.kind() == io::ErrorKind::PermissionDenied {
            true => io::Error::new(io::ErrorKind::NotFound, error),
            false => error,
        })?;
    let id = child.id();
    let pid = Pid::from_child(&child);
    let (sender, receiver) = mpsc::channel();
    // The thread also reaps a killed child, however long the kernel takes to release it.
    thread::Builder::new().name("command".to_owned()).spawn(move || {
        let written =
            child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input.as_bytes()));
        let result = child.wait_with_output().and_then(|output| match output.status.success() {
            true => written.map(|()| output),
            // A program that fails before it has read its input reports the cause itself.
            false => Ok(output),
        });
        // The receiver is gone after a timeout.
        sender.send(result).is_ok()
    })?;

    let interval = timeout.min(CHECK_INTERVAL);
    let mut patience = Patience::new(timeout);
    let mut waited = Duration::ZERO;
    loop {
        if let Ok(result) = receiver.recv_timeout(interval) {
            return result;
        }

        waited += interval;
        if !patience.lasts_after(interval, Activity::of(id)) {
            kill_process(pid, Signal::KILL)?;
            let why = format!("killed after {} s, because it hangs", waited.as_secs());
            return Err(io::Error::new(io::ErrorKind::TimedOut, why));
        }
    }
}

/// Returns the directories in `PATH`, followed by the `sbin` beside each `bin`, which an ordinary
/// user's `PATH` may lack.
pub fn search_dirs() -> Vec<PathBuf> {
    with_sbin(&env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into()))
}

fn with_sbin(path: &OsStr) -> Vec<PathBuf> {
    let bins = env::split_paths(path).filter(|dir| dir.ends_with("bin"));
    env::split_paths(path).chain(bins.map(|dir| dir.with_file_name("sbin"))).collect()
}

/// Returns the standard error of a failed program as one line.
pub fn stderr_line(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_captured() {
        let output = run(&mut Command::new("cat"), "text".to_owned(), Duration::from_secs(60));
        assert_eq!(output.unwrap().stdout, b"text");
    }

    #[test]
    fn only_the_sbin_beside_a_bin_is_added() {
        let dirs = with_sbin("/usr/bin:/opt/tools".as_ref());
        assert_eq!(dirs, ["/usr/bin", "/opt/tools", "/usr/sbin"].map(PathBuf::from));
    }

    #[test]
    fn a_program_that_works_outlasts_the_timeout() {
        let mut busy = Command::new("bash");
        busy.args(["-c", "while ((SECONDS < 3)); do :; done"]);

        let output = run(&mut busy, String::new(), Duration::from_secs(1));
        assert!(output.unwrap().status.success());
    }

    #[test]
    fn program_that_never_reads_its_input_is_killed() {
        let input = "x".repeat(1 << 20);
        let error = run(Command::new("sleep").arg("600"), input, Duration::from_millis(50));
        assert_eq!(error.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
