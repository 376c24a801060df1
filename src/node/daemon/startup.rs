//! Reports the progress of a start to systemd, which would otherwise kill a daemon on a slow host.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use plumbing::activity::{Activity, SLOW_MAX};
use sd_notify::NotifyState;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long systemd waits after the last sign of work, in microseconds.
const EXTENSION_US: u32 = 60_000_000;

/// Extends systemd's start timeout for as long as this value exists and the daemon is working.
pub(super) struct Startup {
    /// Dropping it ends the thread.
    _in_progress: Sender<()>,
}

impl Startup {
    pub(super) fn begin() -> Result<Self> {
        let (sender, ended) = mpsc::channel();
        let deadline = Instant::now() + SLOW_MAX;

        let extend = move || {
            while ended.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && Instant::now() < deadline
            {
                if Activity::of_other_threads() != Activity::Idle {
                    notify(NotifyState::ExtendTimeoutUsec(EXTENSION_US));
                }
            }
        };
        let thread = thread::Builder::new().name("startup".to_owned());
        thread.spawn(extend).context("cannot start a thread")?;

        Ok(Self { _in_progress: sender })
    }
}

/// Names the current step in the log and in `systemctl status`.
pub(super) fn step(text: &str) {
    tracing::info!("{text}");
    notify(NotifyState::Status(text));
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!("cannot report the progress of the start to systemd: {error}");
    }
}
