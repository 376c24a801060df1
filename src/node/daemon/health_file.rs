//! The health file of this process.
//!
//! During an update a node has two daemons, and the socket and HTTP port reach only the active one.

use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};
use std::{io, thread};

use anyhow::Context as _;
use overlay::state_file;

use super::executor::pause;

/// Name of the heartbeat file next to the health file. Its modification time reveals a completely
/// frozen process, in which even [`super::watchdog`] cannot run.
const ALIVE: &str = "alive";

/// Interval between heartbeats.
const BEAT: Duration = Duration::from_secs(5);

/// The state in the health file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    /// Pods cannot be attached, or another daemon is still active.
    NotReady,
    /// Pods can be attached.
    Ready,
    /// Another daemon has taken over. This one resumes if that one exits.
    Standby,
}

impl Health {
    /// The line in the file.
    fn line(self) -> &'static str {
        match self {
            Self::NotReady => "not ready\n",
            Self::Ready => "ready\n",
            Self::Standby => "standby\n",
        }
    }
}

/// The health file, if one is configured.
#[derive(Debug)]
pub(super) struct HealthFile {
    path: Option<PathBuf>,
    written: Mutex<Written>,
}

#[derive(Debug, Default)]
struct Written {
    /// The content of the file; `None` after a failed write.
    health: Option<Health>,
    error: Option<String>,
}

impl HealthFile {
    /// Writes `health` and starts the heartbeat. A write failure does not stop the daemon, because
    /// pod traffic does not depend on these files: see [`HealthFile::problem`].
    ///
    /// # Errors
    /// Fails if the heartbeat thread cannot be started.
    pub(super) fn new(path: Option<PathBuf>, health: Health) -> anyhow::Result<Self> {
        let file = Self { path, written: Mutex::default() };
        file.set(health);
        if let Some(path) = &file.path {
            start_heartbeat(path.with_file_name(ALIVE)).context("cannot start the heartbeat")?;
        }
        Ok(file)
    }

    /// Writes `health` if it has changed or the last write failed.
    pub(super) fn set(&self, health: Health) {
        let Some(path) = &self.path else { return };
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        if written.health == Some(health) {
            return;
        }
        match state_file::write(path, health.line().as_bytes()) {
            Ok(()) => *written = Written { health: Some(health), error: None },
            Err(error) => {
                // Probes must not read an outdated state. On a read-only file system this fails
                // too, and the outdated heartbeat fails the probes instead.
                let _read_only = fs::remove_file(path);
                if written.error.is_none() {
                    tracing::warn!("health probes will fail: {error}");
                }
                *written = Written { health: None, error: Some(error.to_string()) };
            }
        }
    }

    /// Why the file cannot be written, and the fix.
    pub(super) fn problem(&self) -> Option<String> {
        let written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let error = written.error.as_ref()?;
        Some(format!("{error}. Health probes fail until that directory is writable and has space"))
    }
}

/// Updates the modification time of `alive` periodically.
fn start_heartbeat(alive: PathBuf) -> io::Result<()> {
    let touch = move || {
        // A failure shows as a missing heartbeat, and the next beat retries.
        let _missed = File::create(&alive).and_then(|file| file.set_modified(SystemTime::now()));
    };
    touch();
    let beat = move || {
        loop {
            pause(BEAT);
            touch();
        }
    };
    thread::Builder::new().name("heartbeat".to_owned()).spawn(beat)?;
    Ok(())
}
