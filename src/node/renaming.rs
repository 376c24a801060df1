//! The removal of what a network has left under its former name.
//!
//! The fast path's devices and filters are named after the network. A daemon would not take the former
//! ones for its own, and they would keep the tunnel's port and the pods' traffic.

use std::fs;
use std::io::ErrorKind;

use anyhow::{Context as _, Result};
use cni::link::Pair;
use conf::NodeConfig;
use ipam::Ipam;
use kernel::fast_path;
use overlay::state_file;

use crate::control::device;

/// The file in the state directory with the name under which a daemon last started.
const FILE: &str = "network";

/// Removes the fast path of the former name, if there is one, and records the name. `ipam` holds the lock.
pub(crate) fn follow(config: &NodeConfig, ipam: &Ipam) -> Result<()> {
    let last = last_name(config)?;
    if last.as_ref() == Some(&config.network) {
        return Ok(());
    }

    if let Some(former) = last {
        let pairs = ipam.iter().filter_map(|held| device::fast_pair(&former, held));
        remove_fast_path(&former, config, pairs)?;
    }

    // A full disk must not prevent a start.
    let line = format!("{}\n", config.network);
    if let Err(error) = state_file::write(&config.paths.state.join(FILE), line.as_bytes()) {
        tracing::warn!("{error}");
    }
    Ok(())
}

/// Removes the fast path of the former name from a node that has no pods any more.
pub(crate) fn clean_up(config: &NodeConfig) -> Result<()> {
    match last_name(config)? {
        Some(former) if former != config.network => remove_fast_path(&former, config, []),
        Some(_) | None => Ok(()),
    }
}

fn last_name(config: &NodeConfig) -> Result<Option<String>> {
    let path = config.paths.state.join(FILE);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    Ok(Some(String::from_utf8_lossy(bytes.trim_ascii_end()).into_owned()))
}

fn remove_fast_path(
    former: &str,
    config: &NodeConfig,
    pairs: impl IntoIterator<Item = Pair>,
) -> Result<()> {
    tracing::info!("the network was named {former:.64?}; removing its fast path");
    let mut config = config.clone();
    former.clone_into(&mut config.network);

    fast_path::remove(&config, pairs)
        .with_context(|| format!("cannot remove the fast path of the network {former:.64?}"))
}
