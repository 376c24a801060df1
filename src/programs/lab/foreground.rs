//! Running a command in place of this process, so that each signal reaches it exactly once.
//!
//! A signal for a process group would reach the command both directly and forwarded, so the command gets a
//! group of its own. In the foreground of a terminal it cannot, and the terminal's signals are not forwarded.

// Neither rustix nor tokio says who has sent a signal.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus};

use libc::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, c_int, sigset_t};

use super::namespace::die_with_parent;

/// Runs `command`, which dies with this process. Call this while there is no other thread.
///
/// # Errors
/// Fails if it cannot be started.
pub fn run_in_foreground(mut command: Command) -> io::Result<ExitStatus> {
    let signals = Signals::new(&[SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM]);
    let shares_group = has_terminal();
    if !shares_group {
        command.process_group(0);
    }
    die_with_parent(&mut command);
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(move || signals.mask(libc::SIG_UNBLOCK)) };

    // They stay blocked, so that none aborts the cleanup that follows.
    signals.mask(libc::SIG_BLOCK)?;
    let mut child = command.spawn()?;
    let pid = child.id().cast_signed();

    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }

        let Some(signal) = signals.next() else { continue };
        let has_arrived = shares_group && signal.si_code == libc::SI_KERNEL;
        if signal.si_signo != SIGCHLD && !has_arrived {
            // SAFETY: takes numbers only. It fails if the command has just ended, which the next turn sees.
            unsafe { libc::kill(if shares_group { pid } else { -pid }, signal.si_signo) };
        }
    }
}

/// Whether this process is in the foreground of a terminal.
fn has_terminal() -> bool {
    // SAFETY: both calls take numbers only.
    File::open("/dev/tty")
        .is_ok_and(|tty| unsafe { libc::tcgetpgrp(tty.as_raw_fd()) == libc::getpgrp() })
}

#[derive(Clone, Copy)]
struct Signals(sigset_t);

impl Signals {
    fn new(numbers: &[c_int]) -> Self {
        // SAFETY: a set is plain integers, and the calls write only to it.
        unsafe {
            let mut set = std::mem::zeroed();
            libc::sigemptyset(&raw mut set);
            for number in numbers {
                libc::sigaddset(&raw mut set, *number);
            }
            Self(set)
        }
    }

    fn mask(&self, how: c_int) -> io::Result<()> {
        // SAFETY: the set outlives the call, and the old mask may be null.
        match unsafe { libc::pthread_sigmask(how, &raw const self.0, std::ptr::null_mut()) } {
            0 => Ok(()),
            error => Err(io::Error::from_raw_os_error(error)),
        }
    }

    /// Waits for one of them. Returns `None` if the wait was interrupted.
    fn next(&self) -> Option<libc::siginfo_t> {
        // SAFETY: `siginfo_t` is plain integers and pointers, and both values outlive the call.
        unsafe {
            let mut signal = std::mem::zeroed();
            (libc::sigwaitinfo(&raw const self.0, &raw mut signal) > 0).then_some(signal)
        }
    }
}
