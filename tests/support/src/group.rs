//! Process groups that are killed when the test ends.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid,
};

/// A process group, standing in for a container.
#[derive(Debug)]
pub struct Group(Child);

impl Group {
    /// Starts a command with null stdio. Inherited pipes would block the reader of the test output
    /// until the command exits.
    pub fn start(command: &mut Command) -> Self {
        Self::start_logging(command, Stdio::null())
    }

    /// Starts a command with the given stderr.
    pub fn start_logging(command: &mut Command, log: impl Into<Stdio>) -> Self {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
        Self(command.spawn().unwrap())
    }

    /// The group leader.
    pub fn id(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    /// Stops the command gracefully, as a container runtime does, and waits for it.
    pub fn stop(mut self) -> ExitStatus {
        kill_process(self.id(), Signal::TERM).unwrap();
        // The PID cannot be reused until the process is reaped.
        waitid(WaitId::Pid(self.id()), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        kill_process_group(self.id(), Signal::KILL).unwrap();
        self.0.wait().unwrap()
    }

    /// Whether the group leader is still running.
    pub fn runs(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The PID of a reaped process may have been reused.
        if let Ok(None) = self.0.try_wait() {
            let _ = kill_process_group(self.id(), Signal::KILL);
            let _ = self.0.wait();
        }
    }
}
