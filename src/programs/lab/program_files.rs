//! The log, the data and the process of each pod's program, in the lab's directory.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::Serialize;

use super::process::ProcessId;

/// Returns the file with the standard output and error of a pod's program.
pub fn log(dir: &Path, pod: &str) -> PathBuf {
    dir.join(format!("programs/{pod}.log"))
}

pub(super) fn save(dir: &Path, pod: &str, process: ProcessId) -> Result<()> {
    Ok(fs::write(log(dir, pod).with_extension("json"), serde_json::to_vec(&process)?)?)
}

/// Returns the directory that is private to it.
pub fn data(dir: &Path, pod: &str) -> PathBuf {
    log(dir, pod).with_extension("data")
}

pub(super) fn description(dir: &Path, pod: &str) -> PathBuf {
    log(dir, pod).with_extension("program")
}

pub(super) fn process(dir: &Path, pod: &str) -> Result<Option<ProcessId>> {
    match fs::read(log(dir, pod).with_extension("json")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

/// Returns whether a pod's program is running, or `None` if it has none.
pub fn is_running(dir: &Path, pod: &str) -> Result<Option<bool>> {
    Ok(process(dir, pod)?.map(ProcessId::is_alive))
}

/// The state of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProgramState {
    /// Its process runs.
    Running,
    /// The lab has frozen it.
    Paused,
    /// It has ended.
    Exited,
}

impl ProgramState {
    /// Returns its name in tables and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Exited => "exited",
        }
    }
}

/// Returns the state of a pod's program, or `None` if it has none.
pub fn state(dir: &Path, pod: &str) -> Result<Option<ProgramState>> {
    Ok(is_running(dir, pod)?.map(|is_running| match is_running {
        true if pause_marker(dir, pod).exists() => ProgramState::Paused,
        true => ProgramState::Running,
        false => ProgramState::Exited,
    }))
}

pub(super) fn set_paused(dir: &Path, pod: &str, is_paused: bool) -> Result<()> {
    let marker = pause_marker(dir, pod);
    if is_paused {
        fs::write(marker, "")?;
    } else if marker.exists() {
        fs::remove_file(marker)?;
    }
    Ok(())
}

fn pause_marker(dir: &Path, pod: &str) -> PathBuf {
    log(dir, pod).with_extension("paused")
}
