//! How the settings configure the paths to nodes behind NAT.

use std::sync::Arc;

use conf::{EncryptionMode, NatMode, Settings};
use overlay::agent::{AliasPolicy, SitesOptions};
use overlay::sites::{self, Sites};

const BYTES_PER_MBIT: u64 = 125_000;

/// Returns `None` unless encryption is required.
pub(crate) fn open(config: &Settings) -> Option<Arc<Sites>> {
    let capacity = u64::from(config.sites.relay_mbit_max) * BYTES_PER_MBIT;
    (config.encryption.mode == EncryptionMode::Require).then(|| Arc::new(Sites::new(capacity)))
}

/// Returns gossip's options. A node that `has_public_address` advertises that instead of an alias.
pub(crate) fn options(
    config: &Settings,
    sites: &Arc<Sites>,
    has_public_address: bool,
) -> SitesOptions {
    let policy = match config.sites.nat {
        NatMode::Always => AliasPolicy::Always,
        NatMode::Auto if !has_public_address => AliasPolicy::Detect,
        NatMode::Auto | NatMode::Never => AliasPolicy::Never,
    };
    SitesOptions::new(Arc::clone(sites), config.paths.state.join(sites::FILE), policy)
}
