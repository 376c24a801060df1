//! Upkeep of the [`HostGuard`] in the kernel, and of the file from which the next boot loads it.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use conf::{EncryptionMode, NodeConfig};
use kernel::host::host_guard;
use kernel::host::reconciler::Reconciler;
use overlay::state_file;
use plan::outputs::host_guard::HostGuard;

/// The name of the file in the state directory.
pub(crate) const FILE: &str = "host-guard.json";

/// Loads the guard that the last daemon has saved. It lasts until the next daemon replaces it.
pub(crate) fn guard_host(config: &NodeConfig) -> Result<()> {
    let guard = read(config)?;
    if guard.is_empty() {
        return Ok(());
    }
    host_guard::load_for_boot(&guard).context("cannot load the nftables table weft.guard")
}

fn read(config: &NodeConfig) -> Result<HostGuard> {
    if config.secondary || config.encryption.mode != EncryptionMode::Require {
        return Ok(HostGuard::default());
    }

    let path = config.paths.state.join(FILE);
    let context = || format!("cannot read {}", path.display());
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(HostGuard::default()),
        bytes => serde_json::from_slice(&bytes.with_context(context)?).with_context(context),
    }
}

#[derive(Debug)]
pub(super) struct Keeper {
    file: PathBuf,
    /// `None` until a guard is known.
    wanted: Option<HostGuard>,
    is_loaded: bool,
    is_saved: bool,
    may_have_boot_table: bool,
}

impl Keeper {
    /// Loads the saved guard if the host has no rules, because the plan may have to wait for an API server.
    pub(super) fn start(config: &NodeConfig, reconciler: &Reconciler) -> Self {
        if !reconciler.has_table()
            && let Err(error) = guard_host(config)
        {
            tracing::warn!("{error:#}");
        }

        Self {
            file: config.paths.state.join(FILE),
            wanted: None,
            is_loaded: false,
            is_saved: false,
            may_have_boot_table: true,
        }
    }

    pub(super) fn set(&mut self, guard: HostGuard, reconciler: &mut Reconciler) {
        if self.wanted.as_ref() == Some(&guard) {
            return;
        }

        self.wanted = Some(guard);
        self.is_loaded = false;
        self.is_saved = false;

        // The previous daemon may still own the table, so only a failure of `complete` is a problem.
        if let Err(error) = self.load(reconciler) {
            tracing::debug!("retrying: {error:#}");
        }
    }

    /// Does what is left to do. Call this once a second.
    pub(super) fn complete(&mut self, reconciler: &mut Reconciler) -> Result<()> {
        let loaded = self.load(reconciler);
        self.save()
            .context("after a boot, the host's packets for other nodes' ports would be readable")?;
        loaded
    }

    fn load(&mut self, reconciler: &mut Reconciler) -> Result<()> {
        let Some(guard) = self.wanted.as_ref().filter(|_| !self.is_loaded) else { return Ok(()) };

        let applied = reconciler.apply_host_guard(guard);
        if self.may_have_boot_table {
            host_guard::remove_boot_table()
                .context("cannot delete the nftables table weft.guard")?;
            self.may_have_boot_table = false;
        }

        applied.context(
            "after `nft flush ruleset`, the host's packets for other nodes' ports would be readable, \
             because the table weft.guard is missing. It needs Linux 5.12",
        )?;
        self.is_loaded = true;
        Ok(())
    }

    fn save(&mut self) -> Result<()> {
        let Some(guard) = self.wanted.as_ref().filter(|_| !self.is_saved) else { return Ok(()) };

        if !guard.is_empty() {
            state_file::write(&self.file, &serde_json::to_vec(guard)?)?;
        } else if self.file.exists() {
            let context = || format!("cannot remove {}", self.file.display());
            fs::remove_file(&self.file).with_context(context)?;
        }
        self.is_saved = true;
        Ok(())
    }
}
