//! The log and the process of each pod's program, in the lab's directory.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::process::ProcessId;

/// Returns the file with the standard output and error of a pod's program.
pub fn log(dir: &Path, pod: &str) -> PathBuf {
    dir.join(format!("programs/{pod}.log"))
}

pub(super) fn save(dir: &Path, pod: &str, process: ProcessId) -> Result<()> {
    Ok(fs::write(log(dir, pod).with_extension("json"), serde_json::to_vec(&process)?)?)
}

/// Returns whether a pod's program is running, or `None` if it has none.
pub fn is_running(dir: &Path, pod: &str) -> Result<Option<bool>> {
    match fs::read(log(dir, pod).with_extension("json")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice::<ProcessId>(&bytes?)?.is_alive())),
    }
}
