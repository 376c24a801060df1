//! What a failed run keeps: logs, status and packets. It has no key.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use lab::{Lab, program_files};
use serde::Serialize;

use super::recorder::Recorder;
use crate::lab::Report;

/// Writes them to `dir`, or else to a new directory for temporary files. Returns its absolute path.
pub(super) fn save(
    lab: &Lab,
    report: Result<Report>,
    recorder: &Recorder,
    dir: Option<PathBuf>,
) -> Result<PathBuf> {
    let is_chosen = dir.is_some();
    let name = format!("weft-{}-{}", lab.state().config.name, Timestamp::now().as_millisecond());
    let dir = std::path::absolute(dir.unwrap_or_else(|| std::env::temp_dir().join(name)))?;
    // Another user could have prepared a directory in /tmp, so that one has to be new.
    let created = DirBuilder::new().recursive(is_chosen).mode(0o700).create(&dir);
    created.with_context(|| format!("cannot create {}", dir.display()))?;

    write_json(&dir.join("lab.json"), report)?;
    fs::write(dir.join("packets.pcapng"), recorder.pcapng())?;

    for node in lab.nodes() {
        let file = |suffix: &str| dir.join(format!("{}.{suffix}", node.name));
        let admin = lab.admin(&node.name)?;
        fs::copy(lab.log_path(&node.name), file("log"))?;
        write_json(&file("status.json"), admin.status())?;
        write_json(&file("counters.json"), admin.counters())?;
    }

    for (_, pod) in lab.state().pods() {
        let log = program_files::log(lab.dir(), &pod.name);
        if log.exists() {
            fs::copy(log, dir.join(format!("{}.log", pod.name)))?;
        }
    }
    Ok(dir)
}

/// A daemon that does not answer is evidence too.
fn write_json(path: &Path, value: Result<impl Serialize>) -> Result<()> {
    let text = match value {
        Ok(value) => serde_json::to_vec_pretty(&value)?,
        Err(error) => serde_json::to_vec(&api::ErrorBody { error: format!("{error:#}") })?,
    };
    Ok(fs::write(path, text)?)
}
