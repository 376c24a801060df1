//! The stages of startup. They keep slow work out of the pause between two daemons: objects are
//! compiled before it, and the host is compared with its desired state after it.

use std::mem;
use std::time::Instant;

use conf::Settings;
use ipam::{Attachment, Ipam};

use super::pods::{AttachError, host_ports};
use super::{Control, Identity, configure_ipam, lease_of};
use crate::fast_path::Loaded;

/// How much of its work `reconcile` does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Only compiles objects. Another daemon may still own the node.
    Loading,
    /// Also opens devices and publishes tables. The previous run's routes and rules stay.
    Attaching,
    Running,
}

impl Control {
    /// Like [`Control::with_settings`], but leaves the node alone until [`Control::activate`].
    /// `ipam` may be read-only.
    pub(crate) fn loading(
        config: Settings,
        identity: Identity,
        ipam: Ipam,
    ) -> anyhow::Result<Self> {
        let mut control = Self::with_settings(config, identity, ipam)?;
        control.stage = Stage::Loading;
        control.load_applied()?;
        // Host ports take precedence over Services, so they come first.
        control.pods.restore_host_ports(&mut control.cx, &mut control.cluster);
        control.advertise_pods();
        Ok(control)
    }

    /// Takes ownership of the node. `locked` replaces read-only allocations, and `programs` are
    /// those of the fast path, unless it is off.
    pub(crate) fn activate(
        &mut self,
        locked: Option<Ipam>,
        programs: Option<anyhow::Result<Loaded>>,
    ) -> anyhow::Result<()> {
        let loaded: Vec<Attachment> =
            self.pods.ipam().iter().map(|held| held.attachment.clone()).collect();
        if let Some(mut ipam) = locked {
            configure_ipam(&mut ipam, &self.cx.config);
            *self.pods.ipam_mut() = ipam;
            // The other daemon may have stored objects meanwhile.
            self.load_applied()?;
        }
        self.data_path().start_fast_path(programs)?;
        self.node.restart(lease_of(self.pods.ipam()));
        self.encryption().update_links();
        self.node_addresses().update();
        self.release_previous();
        for attachment in loaded {
            let held = self.pods.ipam().get(&attachment);
            if held.is_none_or(|held| held.record.extras.host_ports.is_empty()) {
                host_ports::remove(&mut self.cx, &mut self.cluster, &attachment);
            }
        }
        self.pods.restore_host_ports(&mut self.cx, &mut self.cluster);
        self.stage = Stage::Attaching;
        if let Err(why) = self.readiness.health.load(&self.cx.config.paths.run, Instant::now()) {
            tracing::warn!("containers count as healthy until their next report: {why:#}");
        }
        self.ports().load();
        self.advertise_pods();
        Ok(())
    }

    /// Configures the host and the pods' interfaces.
    pub(crate) fn finish_startup(&mut self) {
        if mem::replace(&mut self.stage, Stage::Running) != Stage::Running {
            self.reconcile();
            self.configure_due();
        }
    }

    /// Releases the pods of the previous run that no longer exist, and restores the host ports of
    /// the others. Call this before the objects are loaded, which rebuilds the nftables table.
    ///
    /// # Errors
    /// None at present: the release is saved later, so that a full disk does not prevent a start.
    pub fn recover_allocations(&mut self) -> Result<(), AttachError> {
        self.release_previous();
        self.pods.restore_host_ports(&mut self.cx, &mut self.cluster);
        self.reconcile();
        Ok(())
    }

    #[doc(hidden)]
    pub fn take_stock(&mut self) -> Result<(), AttachError> {
        self.recover_allocations()
    }

    fn load_applied(&mut self) -> anyhow::Result<()> {
        let has_pods = self.pods.ipam().iter().next().is_some();
        self.applied().load(has_pods)
    }

    fn release_previous(&mut self) {
        self.apply_deletions();
        for gone in self.pods.recover_allocations(&self.cx.identity.boot_id) {
            self.host.forget(&self.cx, gone.addresses());
            self.log_gone(&gone.attachment);
        }
    }

    /// Reattaches the pods of the previous run.
    pub fn reattach(&mut self) {
        self.advertise_pods();
        self.ports().maintain();
        self.plug_missing();
        self.is_reattached = true;
        self.cx.dirty.tables = true;
        self.reconcile();
        self.configure_due();
        self.pods.report_free_addresses(&mut self.cx);
    }
}
