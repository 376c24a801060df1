//! The faults that `[testing]` allows, and the file that keeps them through a restart.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ::faults::Wire;
use anyhow::{Context as _, Result, anyhow, ensure};
use api::faults::{Fault, FaultStatus, FaultsRequest};
use conf::Settings;
use overlay::state_file;
use serde::{Deserialize, Serialize};

use super::context::Context;

/// Its name in the run directory, so that no fault outlasts a boot.
pub(crate) const FILE: &str = "faults.json";
const VERSION: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
struct Saved {
    version: u32,
    faults: Vec<Fault>,
}

/// Returns the wire with the previous daemon's faults, if the configuration needs one.
pub(super) fn start(config: &Settings) -> Result<Option<Wire>> {
    if !config.testing.is_active() {
        return Ok(None);
    }

    let wire = Wire::start().context("cannot start the thread for faults")?;
    let path = path_in(config);
    if config.testing.faults
        && let Err(error) = restore(&wire, &path)
    {
        tracing::warn!("ignoring {}: {error:#}", path.display());
    }
    Ok(Some(wire))
}

fn path_in(config: &Settings) -> PathBuf {
    config.paths.run.join(FILE)
}

fn restore(wire: &Wire, path: &Path) -> Result<()> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        bytes => bytes?,
    };
    let Saved { version, faults } = serde_json::from_slice(&bytes)?;
    ensure!(version == VERSION, "it has version {version}");

    wire.set(&FaultsRequest { faults, discard: false }).map(drop).map_err(|why| anyhow!(why))
}

/// Replaces the faults. Returns those that have ended.
pub(super) fn replace(cx: &Context, request: FaultsRequest) -> Result<Vec<FaultStatus>> {
    let wire = cx.wire.as_ref().filter(|_| cx.config.testing.faults);
    let wire = wire.context("this node accepts no faults: set `faults = true` under [testing]")?;
    let ended = wire.set(&request).map_err(|why| anyhow!(why))?;

    let saved = Saved { version: VERSION, faults: request.faults };
    state_file::write(&path_in(&cx.config), &serde_json::to_vec(&saved)?)?;
    Ok(ended)
}
