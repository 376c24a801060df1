//! The removal of what a network has left under its former name.
//!
//! The fast path's devices and filters are named after the network. A daemon would not take the former
//! ones for its own, and they would keep the tunnel's port and the pods' traffic.

use std::fs;
use std::io::ErrorKind;

use anyhow::{Context as _, Result};
use conf::NodeConfig;
use ipam::Ipam;
use kernel::fast_path;
use overlay::state_file;

use crate::control::device;

/// The file in the state directory with the name under which a daemon last started.
const FILE: &str = "network";

/// Removes the fast path of the former name, if there is one, and records the name. `ipam` holds the lock.
pub(super) fn follow(config: &NodeConfig, ipam: &Ipam) -> Result<()> {
    let path = config.paths.state.join(FILE);
    let former = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read.with_context(|| format!("cannot read {}", path.display()))?),
    };

    if let Some(former) = former {
        let former = String::from_utf8_lossy(former.trim_ascii_end());
        if former == config.network {
            return Ok(());
        }
        remove_fast_path(&former, config, ipam)?;
    }

    // A full disk must not prevent a start.
    if let Err(error) = state_file::write(&path, format!("{}\n", config.network).as_bytes()) {
        tracing::warn!("{error}");
    }
    Ok(())
}

fn remove_fast_path(former: &str, config: &NodeConfig, ipam: &Ipam) -> Result<()> {
    tracing::info!("the network was named {former:.64?}; removing its fast path");
    let mut config = config.clone();
    former.clone_into(&mut config.network);

    let pairs = ipam.iter().filter_map(|held| device::fast_pair(former, held));
    fast_path::remove(&config, pairs)
        .with_context(|| format!("cannot remove the fast path of the network {former:.64?}"))
}
