//! The faults that `[testing]` allows.

use ::faults::Wire;
use anyhow::{Context as _, Result, anyhow};
use api::faults::{FaultStatus, FaultsRequest};
use conf::Settings;

use super::context::Context;

/// Returns the wire with the previous daemon's faults, if the configuration needs one.
pub(super) fn start(config: &Settings) -> Result<Option<Wire>> {
    if !config.testing.is_active() {
        return Ok(None);
    }

    let wire = Wire::start().context("cannot start the thread for faults")?;
    if config.testing.faults
        && let Err(error) = wire.restore(&config.paths.run)
    {
        tracing::warn!("ignoring the previous faults: {error}");
    }
    Ok(Some(wire))
}

/// Replaces the faults. Returns those that have ended.
pub(super) fn replace(cx: &Context, request: &FaultsRequest) -> Result<Vec<FaultStatus>> {
    let wire = cx.wire.as_ref().filter(|_| cx.config.testing.faults);
    let wire = wire.context("this node accepts no faults: set `faults = true` under [testing]")?;
    let ended = wire.set(request).map_err(|why| anyhow!(why))?;

    wire.save(&cx.config.paths.run)?;
    Ok(ended)
}
