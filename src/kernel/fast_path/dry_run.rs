//! The programs without devices, for tests that compare them with the switch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use aya::programs::{TestRun as _, TestRunOptions};
use plan::outputs::kernel::{KernelRoutes, PacketForms};
use plan::outputs::ruleset::source_validation::VALIDATED;
use vswitch::flows::FlowTable;
use vswitch::mac::Mac;
use vswitch::port::PortIx;
use vswitch::tables::Tables;

use super::abi::{self, Config, Limits};
use super::cache::{Cache, Update};
use super::capacities::Capacities;
use super::host_settings;
use super::observer::Observer;
use super::programs::{Hook, Loaded, Maps, Programs};
use super::routes::Routes;
use super::shared::Answers;

/// The interface index of a test run: that of the loopback device.
const LOOPBACK: u32 = 1;

/// Loaded programs that run on single frames (`BPF_PROG_TEST_RUN`).
pub struct DryRun {
    programs: Programs,
    maps: Maps,
    routes: Routes,
    cache: Cache,
    observer: Arc<Observer>,
    flows: Arc<FlowTable>,
    watched_nodes: BTreeSet<Mac>,
}

impl std::fmt::Debug for DryRun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DryRun").finish_non_exhaustive()
    }
}

impl DryRun {
    /// Loads the programs for a switch with these flows.
    ///
    /// # Errors
    /// Fails if the kernel or the privileges do not allow it.
    pub fn new(flows: &Arc<FlowTable>) -> Result<Self> {
        Ok(Self::attach(load(None)?, flows))
    }

    /// Loads the programs of a restarted daemon, which takes over these maps.
    ///
    /// # Errors
    /// Fails if the programs cannot be loaded with those maps.
    pub fn successor(&self, flows: &Arc<FlowTable>, now: Instant) -> Result<Self> {
        let mut loaded = load(Some(self.programs.id(Hook::Vxlan)))?;
        ensure!(loaded.shares_maps, "the maps were not taken over");

        loaded.routes.inherit(None, now)?;
        loaded.observer.connections.inherit(flows, now);
        Ok(Self { watched_nodes: self.watched_nodes.clone(), ..Self::attach(loaded, flows) })
    }

    fn attach(loaded: Loaded, flows: &Arc<FlowTable>) -> Self {
        let Loaded { programs, maps, routes, cache, observer, .. } = loaded;
        flows.set_observer(Arc::clone(&observer) as _);

        let flows = Arc::clone(flows);
        Self { programs, maps, routes, cache, observer, flows, watched_nodes: BTreeSet::new() }
    }

    /// Lets the node with this tunnel MAC address count as one that forwards without its daemon.
    pub fn watch_node(&mut self, node: Mac) {
        self.watched_nodes.insert(node);
    }

    /// Whether the programs count on a daemon. [`DryRun::publish`] and [`DryRun::serve_requests`] renew that.
    pub fn has_daemon(&self) -> bool {
        self.cache.shared.is_alive()
    }

    /// Applies tables for VNI 1. The pod at `sender` is the ingress of [`DryRun::receive_from_pod`].
    ///
    /// # Errors
    /// Fails if a map cannot be written.
    pub fn publish(&mut self, tables: Arc<Tables>, sender: PortIx, now: Instant) -> Result<()> {
        let config = Config {
            underlay: abi::address(tables.node.underlay.context("the node has no underlay")?),
            vni: 1,
            vtep: tables.node.vtep_mac.0,
            port: tables.node.vxlan_port.to_be_bytes(),
            may_bypass: 1,
            vxlan_index: LOOPBACK,
            ..Config::default()
        };
        self.maps.config.set(0, config, 0)?;
        self.maps.limits.set(
            0,
            Limits { bypass_until: u64::MAX, accept_until: u64::MAX, ..Limits::default() },
            0,
        )?;
        self.maps.partners.insert(LOOPBACK, LOOPBACK, 0)?;
        let pods = tables.ports().map(|(ix, _)| ix).filter(|ix| *ix != PortIx::HOST);
        let veths = pods.map(|ix| (ix, LOOPBACK + u32::from(ix != sender))).collect();
        let watched_nodes = self.watched_nodes.clone();
        let links = KernelRoutes { veths, watched_nodes, ..KernelRoutes::default() };
        self.routes.table.settle(now);
        self.routes.update(&tables, &links, &PacketForms::default(), now)?;
        let host = tables.port(PortIx::HOST).map(|_| LOOPBACK);
        self.maps.set_host(host_settings::of(&tables, host, Vec::new()))?;
        let view = self.routes.table.view(tables, host.is_some(), &PacketForms::default());
        let [frontends, verdicts] = [Answers::Frontends, Answers::Verdicts]
            .map(|answers| self.cache.shared.wanted(answers, true));
        self.cache.set(Update { view, frontends, verdicts }, &self.flows, now);
        self.cache.check(&self.flows, now)
    }

    /// Serves the programs' requests for flows, and returns the number of cached flows.
    ///
    /// # Errors
    /// Fails if a map cannot be written.
    pub fn serve_requests(&mut self, now: Instant) -> Result<usize> {
        self.cache.current.as_ref().context("no tables were published")?;
        self.cache.shared.beat();
        if self.observer.has_removal() {
            self.cache.check(&self.flows, now)?;
        }
        self.cache.serve_requests(&self.flows, now)?;
        Ok(self.cache.connections.len())
    }

    /// Returns a pod's frame as the program leaves it. An unchanged frame goes to the switch.
    ///
    /// # Errors
    /// Fails if the kernel rejects the frame.
    pub fn receive_from_pod(&self, frame: &[u8]) -> Result<Vec<u8>> {
        self.run(Hook::Pod, frame)
    }

    /// The same for a frame on the underlay, whose destination MAC address must be zero.
    ///
    /// # Errors
    /// Fails if the kernel rejects the frame.
    pub fn receive_from_underlay(&self, frame: &[u8]) -> Result<Vec<u8>> {
        self.run(Hook::Underlay, frame)
    }

    /// The same for a frame of the host.
    ///
    /// # Errors
    /// Fails if the kernel rejects the frame.
    pub fn receive_from_host(&self, frame: &[u8]) -> Result<Vec<u8>> {
        self.run(Hook::Host, frame)
    }

    fn run(&self, hook: Hook, frame: &[u8]) -> Result<Vec<u8>> {
        let mut out = vec![0; frame.len() + 128];
        // `struct __sk_buff` up to its priority.
        let context = [&[0; 32][..], &VALIDATED.to_ne_bytes()].concat();
        let options = TestRunOptions {
            ctx_in: Some(&context),
            data_in: Some(frame),
            data_out: Some(&mut out),
            ..TestRunOptions::new()
        };
        let len = self.programs.get(hook)?.test_run(options)?.data_size_out;
        out.truncate(len as usize);
        Ok(out)
    }
}

fn load(predecessor: Option<u32>) -> Result<Loaded> {
    Loaded::new(64, false, Capacities::new(u32::MAX), predecessor)
}
