//! Delays of a daemon's system calls. They reproduce what a busy host does at random.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lab::Lab;

use crate::common::eventually;

pub(crate) const STRACE: (&str, &str) = ("strace", "strace");

/// Lets `length` pass. `park_timeout` would return at once in a thread that has run scoped ones.
#[expect(clippy::disallowed_methods, reason = "the duration is the test's input")]
pub(crate) fn let_pass(length: Duration) {
    std::thread::sleep(length);
}

/// The threads whose calls are delayed.
#[derive(Clone, Copy)]
pub(crate) enum Threads {
    /// All threads of this process, and the programs that it runs.
    Of(i32),
    Only(i32),
}

impl Threads {
    pub(crate) fn of_daemon(lab: &Lab, node: &str) -> Self {
        Self::Of(daemon_pid(lab, node))
    }

    /// Finds one thread of a node's daemon.
    pub(crate) fn named(lab: &Lab, node: &str, name: &str) -> Self {
        Self::all_named(lab, node, name)[0]
    }

    /// Finds all that have this name, the oldest first.
    pub(crate) fn all_named(lab: &Lab, node: &str, name: &str) -> Vec<Self> {
        let threads = fs::read_dir(format!("/proc/{}/task", daemon_pid(lab, node))).unwrap();
        let named = threads.flatten().filter(|thread| {
            fs::read_to_string(thread.path().join("comm")).is_ok_and(|comm| comm.trim() == name)
        });
        named.map(|it| Self::Only(it.file_name().to_str().unwrap().parse().unwrap())).collect()
    }
}

fn daemon_pid(lab: &Lab, node: &str) -> i32 {
    lab.state().node(node).unwrap().daemon.unwrap().pid
}

/// Delays every call of one kind until it is dropped.
pub(crate) struct SlowCalls {
    strace: Child,
    log: PathBuf,
}

impl SlowCalls {
    #[track_caller]
    pub(crate) fn start(lab: &Lab, threads: Threads, call: &str, delay: Duration) -> Self {
        let mut command = Command::new("strace");
        match threads {
            Threads::Of(pid) => command.args(["-f", "-p", &pid.to_string()]),
            Threads::Only(tid) => command.args(["-p", &tid.to_string()]),
        };
        let log = lab.dir().join(format!("slow-{call}.log"));
        command.arg("-o").arg(&log).arg(format!("--trace={call}"));
        command.arg(format!("--inject={call}:delay_enter={}", delay.as_micros()));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());

        let mut strace = command.spawn().unwrap();
        let mut messages = BufReader::new(strace.stderr.take().unwrap()).lines();
        let first = messages.next().unwrap().unwrap();
        assert!(first.contains("attached"), "{first}");
        // strace also reports each new thread.
        std::thread::spawn(move || messages.for_each(drop));
        Self { strace, log }
    }

    /// Waits until `count` calls have begun whose name or arguments contain `text`.
    #[track_caller]
    pub(crate) fn wait_for(&self, count: usize, text: &str) {
        eventually(&format!("{count} calls with {text} are delayed"), || {
            fs::read_to_string(&self.log).unwrap().matches(text).count() >= count
        });
    }
}

impl Drop for SlowCalls {
    fn drop(&mut self) {
        // The calls that it holds back then proceed.
        self.strace.kill().unwrap();
        self.strace.wait().unwrap();
    }
}
