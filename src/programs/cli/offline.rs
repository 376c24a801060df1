//! Offline evaluation of manifests, without a daemon.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use clap::Args;
use conf::NodeConfig;
use conf::source::Listing;

/// Arguments for offline evaluation.
#[derive(Debug, Args)]
pub(super) struct OfflineArgs {
    /// Evaluate the manifests in DIR offline
    #[arg(long, value_name = "DIR", conflicts_with_all = ["socket", "network", "lab", "node"])]
    pub(super) manifests: Option<PathBuf>,

    /// With --manifests: configuration file to use [default: built-in defaults]
    #[arg(long, value_name = "FILE", requires = "manifests")]
    pub(super) config: Option<PathBuf>,
}

/// Loads the configuration file, or returns the defaults if there is none.
pub(super) fn configuration(file: Option<&Path>) -> Result<NodeConfig> {
    match file {
        Some(file) => conf::load(file).map_err(|errors| anyhow!("{errors}")),
        None => Ok(NodeConfig::new("", Vec::new())),
    }
}

/// Warns on standard error if the manifests contain errors.
pub(super) fn warn_of_refused(listing: &Listing, manifests: &Path) {
    let count = listing.refused.len() + listing.problems.len();
    if count > 0 {
        let manifests = manifests.display();
        eprintln!(
            "weft: {count} error(s) in {manifests}: invalid objects are skipped, and an invalid \
             policy denies traffic for the pods it selects; run `weft validate {manifests}` for \
             details"
        );
    }
}
