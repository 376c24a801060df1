//! The control plane's use of the kernel fast path.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use api::fast_path::FastPathStatus;
use conf::FastPathMode;
use kernel::fast_path::{self, FastPath, Loaded};
use plan::inputs::peer_capabilities::{fast_path_software, userspace_software};
use vswitch::runtime::engine::Engine;

use super::context::Context;
use super::diagnostics::refused::REJECTED_LINES_MAX;
use super::diagnostics::{Repaired, Subject};
use super::node::NodeState;
use super::pods::{LocalPods, device};

/// The fast path, with the parts whose state it caches.
pub(crate) struct DataPath<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a mut NodeState,
    pub(super) pods: &'a LocalPods,
    pub(super) engine: &'a Engine,
}

impl DataPath<'_> {
    /// Starts the fast path with `programs`, or removes that of a previous daemon.
    ///
    /// # Errors
    /// Fails if the fast path is required and unavailable.
    pub(super) fn start_fast_path(&mut self, programs: Option<Result<Loaded>>) -> Result<()> {
        let (config, vtep) = (&self.cx.config, self.cx.identity.id.vtep_mac());
        let started =
            programs.map(|loaded| FastPath::start(loaded?, config, vtep, self.engine.flows()));
        match started.transpose() {
            Ok(fast_path) => self.cx.fast_path = fast_path,
            Err(error) if config.fast_path.mode == FastPathMode::Required => {
                self.stop_fast_path();
                return Err(error.context("the fast path is required but unavailable"));
            }
            Err(error) => {
                tracing::info!(
                    "forwarding in userspace, because the fast path is unavailable: {error:#}"
                );
                self.cx.fallback_reason = Some(format!("{error:#}"));
            }
        }
        if self.cx.fast_path.is_none() {
            self.stop_fast_path();
        }
        Ok(())
    }

    /// Removes the programs and frees the tunnel's port.
    pub(crate) fn stop_fast_path(&mut self) {
        self.cx.fast_path = None;
        let pairs = self
            .pods
            .ipam()
            .iter()
            .filter_map(|held| device::fast_pair(&self.cx.config.network, held));
        let problem = match fast_path::remove(&self.cx.config, pairs) {
            Err(error) => Some(format!("cannot remove the eBPF programs of the previous daemon: {error:#}. Restart weftd")),
            Ok(()) => self.cx.config.routing.direct.then(|| {
                "direct routing needs the fast path, so VXLAN is used: set `mode` under [fast_path] \
                 to \"auto\", and see the data path in `weft status`"
                    .to_owned()
            }),
        };
        self.cx.diagnostics.set_problem(Subject::FastPath, problem);
    }

    /// Returns the software version to advertise, which includes this node's data path.
    pub(crate) fn software(&self) -> String {
        let mode = self.cx.config.encryption.mode;
        match self.cx.fast_path {
            // To its peers, a node that encrypts all tunnels has no fast path.
            Some(_) if !mode.ignores_addresses() => {
                fast_path_software(mode, self.cx.config.routing.direct)
            }
            Some(_) | None => userspace_software(mode),
        }
    }

    /// Has the kernel pass the datagrams of the plan's encrypted tunnels to the switch, if it has their port.
    pub(super) fn steer(&mut self) {
        let Context { config, fast_path, plan, diagnostics, .. } = &mut *self.cx;
        let fast_path = fast_path.as_mut().filter(|_| !config.encryption.mode.ignores_addresses());
        let Some((fast_path, underlay)) = fast_path.zip(self.node.underlay_address()) else {
            return;
        };

        let peers = plan.tunnels.sessions.iter().map(|session| session.to.ip());
        let problem = fast_path.steer(underlay, peers).err().map(|error| {
            format!(
                "cannot receive encrypted tunnel packets beside the fast path: {error:#}. Retrying; if \
                 this lasts, set `mode = \"off\"` under [fast_path]"
            )
        });
        diagnostics.set_problem(Subject::TunnelSteering, problem);
    }

    /// Prepares the fast path for the daemon's exit. Returns whether there is one.
    pub(crate) fn wind_down(&mut self) -> bool {
        let Some(fast_path) = &mut self.cx.fast_path else { return false };
        if let Err(error) = fast_path.wind_down(&self.engine.tables(), self.engine.flows()) {
            tracing::warn!("some connections pause until the next daemon runs: {error:#}");
        }
        true
    }

    /// Passes the plan's tables on to the kernel.
    pub(super) fn publish_to_kernel(&mut self) {
        let Context { fast_path, plan, .. } = &mut *self.cx;
        if let (Some(fast_path), Some(routes)) = (fast_path, &plan.kernel) {
            let published = fast_path.publish(Arc::clone(plan.tables()), routes.clone());
            report(self.cx, Subject::FastPathRoutes, published);
        }
    }

    /// Restores the permanent neighbors of the host's interface, which configuring it may have flushed.
    /// The daemon may be killed before the next [`DataPath::maintain`].
    pub(super) fn open_host(&mut self) {
        let Some(fast_path) = &mut self.cx.fast_path else { return };
        match fast_path.open_host(&self.engine.tables()) {
            Ok(has_changed) => self.cx.dirty.kernel |= has_changed,
            Err(error) => report(self.cx, Subject::FastPath, Err(error)),
        }
    }

    /// Runs the fast path's periodic work. Also restores its devices if links have changed.
    pub(super) fn maintain(&mut self, have_links_changed: bool) {
        let Some(fast_path) = &mut self.cx.fast_path else { return };
        let diagnostics = &mut self.cx.diagnostics;
        let tables = self.engine.tables();
        let may_differ = have_links_changed || diagnostics.is_open(Subject::FastPath);
        let mut maintain = || {
            // This comes first, because a failed repair must not keep a new firewall rule from applying.
            let activity = self.node.tunnel().map(|tunnel| &*tunnel.probes().activity);
            let ticked = fast_path.tick(&tables, activity);
            if may_differ && let Some(drift) = fast_path.repair_tunnel()? {
                diagnostics.repaired(Repaired::FastPath, &drift, Instant::now());
            }
            // No notification reports that its permanent neighbors were flushed.
            self.cx.dirty.kernel |= fast_path.open_host(&tables)?;
            self.node.answering = fast_path.answering_nodes();
            self.cx.dirty.kernel |= ticked?;
            diagnostics.set_problem(Subject::DirectRouting, fast_path.direct_problem(&tables));
            let mut lines = REJECTED_LINES_MAX;
            for rejected in fast_path.take_rejected()? {
                diagnostics.refused.note(&rejected, &mut lines, &diagnostics.events);
            }
            self.node.add_kernel_drops(fast_path.take_kernel_drops()?);
            fast_path.stay_first(may_differ)?;
            fast_path.take_cache_error()
        };
        let maintained = maintain();
        report(self.cx, Subject::FastPath, maintained);
    }
}

impl Context {
    /// Returns the state of the kernel fast path.
    pub(super) fn fast_path_status(&self) -> FastPathStatus {
        let mut status = FastPathStatus {
            mode: self.config.fast_path.mode,
            reason: self.fallback_reason.clone(),
            ..FastPathStatus::default()
        };
        self.read_fast_path(|fast_path| fast_path.describe(&mut status));
        status
    }

    /// Reads counters of the fast path, if it is running. A report is still useful without them.
    pub(super) fn read_fast_path(&self, read: impl FnOnce(&FastPath) -> Result<()>) {
        if let Some(Err(error)) = self.fast_path.as_ref().map(read) {
            tracing::warn!("cannot read the counters of the fast path: {error:#}");
        }
    }
}

fn report(cx: &mut Context, subject: Subject, result: Result<()>) {
    let problem = result
        .err()
        .map(|error| format!("the fast path may not forward correctly: {error:#}. Retrying"));
    cx.diagnostics.set_problem(subject, problem);
}
