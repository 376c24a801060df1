//! The file that keeps a node's faults and their progress through a restart.

use std::path::Path;
use std::{fs, io};

use overlay::state_file;
use serde::{Deserialize, Serialize};

use crate::Wire;
use crate::schedule::Running;

/// Its name in the run directory, so that no fault outlasts a boot.
pub const FILE: &str = "faults.json";
const VERSION: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
struct Saved<F> {
    version: u32,
    faults: F,
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// It cannot be read.
    #[error("cannot read {FILE}: {0}")]
    Read(#[from] io::Error),
    /// It cannot be written.
    #[error(transparent)]
    Write(#[from] overlay::error::Error),
    /// It has another form.
    #[error("{FILE} is malformed: {0}")]
    Malformed(#[from] serde_json::Error),
    /// Another release has written it.
    #[error("{FILE} has version {0}")]
    Version(u32),
    /// One of its faults is invalid.
    #[error("{FILE} is invalid: {0}")]
    Invalid(String),
}

impl Wire {
    /// Continues the faults that were saved in the directory `run`, if any were.
    ///
    /// # Errors
    /// Nothing is changed then.
    pub fn restore(&self, run: &Path) -> Result<(), StoreError> {
        let bytes = match fs::read(run.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            bytes => bytes?,
        };
        let saved: Saved<Vec<Running>> = serde_json::from_slice(&bytes)?;
        if saved.version != VERSION {
            return Err(StoreError::Version(saved.version));
        }

        self.shared().lock().schedule.resume(saved.faults).map_err(StoreError::Invalid)
    }

    /// Saves the faults in the directory `run`, without the packets that are waiting.
    ///
    /// # Errors
    /// The previous file remains then.
    pub fn save(&self, run: &Path) -> Result<(), StoreError> {
        let state = self.shared().lock();
        let bytes =
            serde_json::to_vec(&Saved { version: VERSION, faults: state.schedule.faults() });
        drop(state);

        Ok(state_file::write_volatile(&run.join(FILE), &bytes?)?)
    }
}
