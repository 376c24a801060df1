//! Threads for tasks that must not share the daemon's runtime, because they can be slow or have
//! deadlines.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use vswitch::runtime::slice::Turn;

/// Runs a task that must last as long as the daemon, and fails if it returns.
pub(super) async fn endless(name: &str, task: impl Future<Output = ()>) -> anyhow::Result<()> {
    task.await;
    anyhow::bail!("the {name} exited unexpectedly")
}

/// Sleeps without depending on the async runtime.
#[allow(clippy::disallowed_methods)]
pub(super) fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// A runtime that can be dropped inside another one. That cancels its tasks.
#[derive(Debug)]
pub(super) struct Executor {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Executor {
    /// Starts `threads` ordinary threads.
    pub(super) fn new(name: &str, threads: usize) -> io::Result<Self> {
        Self::start(Builder::new_multi_thread().thread_name(name).worker_threads(threads))
    }

    /// Starts one thread with the priority of an urgent worker.
    pub(super) fn urgent(name: &str) -> io::Result<Self> {
        let raise_priority = || {
            // The workers meet the same refusal, and report it as a problem.
            if let Err(error) = Turn::shorten().and_then(|mut turn| turn.set_urgent(true)) {
                tracing::debug!("cannot raise a thread's priority: {error}");
            }
        };
        let mut builder = Builder::new_multi_thread();
        Self::start(builder.thread_name(name).worker_threads(1).on_thread_start(raise_priority))
    }

    fn start(builder: &mut Builder) -> io::Result<Self> {
        let runtime = builder.enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
