//! Construction, startup and shutdown.
//!
//! Startup has three stages: compile the objects, resume forwarding, and only then compare the host with its
//! desired state. This keeps slow work out of the pause between two daemons.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use api::check::NO_PRIORITY;
use conf::NodeConfig;
use ipam::{Attachment, Ipam, Policy};
use kernel::fast_path::Loaded;
use overlay::node_id::NodeId;
use overlay::path::monitor::PathMonitor;
use overlay::path::probe::PathEvent;
use plan::inputs::{Handover, HeldLease, Identity, Run};
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::sync::{mpsc, watch};
use vswitch::runtime::engine::Engine;
use vswitch::tables::{Node, TablesBuilder};

use super::cluster::ClusterView;
use super::context::{Context, now_unix_s};
use super::diagnostics::Subject;
use super::host::HostNetwork;
use super::lookups::LookupRecorder;
use super::node::NodeState;
use super::pods::{AttachError, LocalPods, host_ports};
use super::saved_flows::SavedFlows;
use super::{
    Control, applied, containers, departures, encryption, foreign, observe, ports, readiness,
    stored,
};

/// How much of its work `reconcile` does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Only compiles objects. Another daemon may still own the node.
    Loading,
    /// Also opens devices and publishes tables. The previous run's routes and rules stay.
    Attaching,
    Running,
}

/// A worker without a heartbeat for this long is hung. Idle workers send one every second.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// Lifecycle.
impl Control {
    /// Starts the switch without ports. [`Control::reattach`] restores the previous run's pods.
    ///
    /// # Errors
    /// Fails if the workers cannot be started.
    pub fn new(config: NodeConfig, identity: Identity, mut ipam: Ipam) -> anyhow::Result<Self> {
        configure_ipam(&mut ipam, &config);
        let held = lease_of(&ipam);
        let node = Node {
            vtep_mac: identity.id.vtep_mac(),
            gateway_v4: None,
            gateway_v6: None,
            underlay: None,
            vxlan_port: config.overlay.vxlan_port,
            gossip_port: config.overlay.gossip_port,
        };
        let empty = TablesBuilder::new(0, node, &config.lease.ranges).build();
        let engine = Engine::start(&config.switch, Arc::new(empty))?;
        let started = Instant::now();
        let random = || SysRng.try_next_u64().context("cannot get a random number from the kernel");
        let paths = PathMonitor::new(
            identity.id.vtep_mac(),
            engine.prober_counters(),
            config.overlay.idle_probes_per_s,
            random()?,
        );
        let lifetime_min_s = config.domain_policy.lifetime_min_s;
        let lookups = Arc::new(LookupRecorder::new(
            Arc::clone(engine.flows()),
            lifetime_min_s,
            config.flow_log.enabled,
        ));
        let mut cx = Context::new(config, identity);
        stored::load_addresses(&mut cx);
        cx.wire = super::faults::start(&cx.config)?;
        let links = encryption::open_links(&mut cx)?;
        let cluster = ClusterView::new(&cx, Some(Arc::clone(&lookups)), random()?, started);
        let host = HostNetwork::new(&mut cx, started);
        cluster.set_subnets(host.subnets());
        Ok(Self {
            node: NodeState::new(&cx.config, held, paths, links)
                .with_sites(crate::sites::open(&cx.config)),
            cluster,
            pods: LocalPods::new(ipam, cx.config.switch.ports_max, started),
            host,
            ports: ports::Ports::default(),
            observers: observe::Observers::default(),
            applied: applied::Applied::default(),
            readiness: readiness::Readiness::default(),
            docker: containers::DockerState::default(),
            pod_changes: watch::Sender::default(),
            speaker: announce::bgp::Speaker::default(),
            foreign: foreign::ForeignPeers::default(),
            departures: departures::Departures::default(),
            egress: super::egress::EgressState::default(),
            unrestricted_pods: super::pod_routes::Bypasses::default(),
            unencrypted_pods: super::pod_routes::Bypasses::default(),
            sites: super::sites::SitesState::default(),
            links: super::links::LinksState::default(),
            flow_log: None,
            check: None,
            lookups,
            next_lookup_tidy: started,
            link_routes: super::link_routes::LinkRoutes::default(),
            cx,
            engine,
            started,
            stage: Stage::Running,
            is_reattached: false,
            run: Run::new(held != HeldLease::default(), started),
            kernel_routes: None,
            next_growth: started,
        })
    }

    /// Returns the path monitor and its events, for the task that runs it. Succeeds once.
    pub fn take_paths(&mut self) -> Option<(PathMonitor, mpsc::Receiver<(NodeId, PathEvent)>)> {
        self.node.take_paths()
    }

    /// Returns a handle that saves the flow table to a file.
    pub fn saved_flows(&self) -> SavedFlows {
        let flows = Arc::clone(self.engine.flows());
        SavedFlows::new(flows, &self.cx.config.paths.run, &self.cx.identity.boot_id)
            .with_recorder(Arc::clone(&self.lookups))
    }

    /// Restores the previous daemon's flows. Call this after the Services are loaded and before the
    /// pods are reattached.
    pub fn resume_flows(&self) {
        match self.saved_flows().resume() {
            Ok(0) => {}
            Ok(flows) => tracing::info!(flows, "flows restored"),
            Err(error) => tracing::info!("cannot restore the previous daemon's flows: {error}"),
        }
        if let Some(Err(error)) =
            self.cx.fast_path.as_ref().map(|fast_path| fast_path.resume_flows(self.engine.flows()))
        {
            tracing::warn!(
                "the previous daemon's flows pass the switch until they are cached again: {error:#}"
            );
        }
    }

    /// Frees expired flows. Call this about once a second.
    pub fn tidy_flows(&self) {
        self.engine.flows().tidy(Instant::now());
    }

    /// Checks that the workers are running.
    ///
    /// # Errors
    /// Describes the first worker that has exited or hung.
    pub fn health(&mut self) -> Result<(), String> {
        if self.cx.fast_path.as_ref().is_some_and(|fast_path| !fast_path.is_healthy()) {
            return Err("the flow cache thread has exited".to_owned());
        }
        for (ix, worker) in self.engine.health().into_iter().enumerate() {
            if let Some(why) = worker.ended {
                return Err(format!("worker {ix} has exited: {why}"));
            }
            if worker.last_breath > HEARTBEAT_TIMEOUT {
                return Err(format!("worker {ix} has hung for {:?}", worker.last_breath));
            }
            if let Some(why) = worker.slice_refused {
                let problem = format!(
                    "{NO_PRIORITY}: {why}; latency rises \
                     while the CPUs are busy. Allow weftd a nice value of {} (systemd's \
                     `LimitNICE=`, or the capability CAP_SYS_NICE), and allow `sched_setattr` \
                     in any seccomp filter",
                    vswitch::runtime::slice::URGENT_NICE
                );
                self.raise(Subject::Priority, problem);
            }
        }
        Ok(())
    }

    /// Returns captured pods to the fast path, and notifies the peers if a successor is waiting.
    ///
    /// Returns whether other nodes should wait for the next daemon. They do for the holder of an egress
    /// address, because a stop is usually half of a restart, and a failover would end the connections.
    pub(crate) fn prepare_exit(&mut self, is_handover: bool) -> bool {
        let expects_successor = is_handover || !self.cx.attributes.own.egress.is_empty();
        self.run.handover = expects_successor.then_some(Handover::Giving);
        self.update(|control| control.observation().end_all());
        self.self_test().end();
        expects_successor
    }

    /// Stops the data path. Pods keep their interfaces and addresses. Returns the IPAM store, which
    /// holds the lock that the next daemon waits for.
    ///
    /// # Errors
    /// Fails if a worker does not stop.
    pub fn stop(self) -> anyhow::Result<Ipam> {
        self.engine.stop()?;
        Ok(self.pods.into_ipam())
    }
}

fn configure_ipam(ipam: &mut Ipam, config: &NodeConfig) {
    ipam.set_policy_deferred(Policy {
        reuse_delay_s: config.ipam.reuse_delay_s.into(),
        excluded: config.ipam.exclude.clone(),
        sticky: config.ipam.sticky,
    });
}

fn lease_of(ipam: &Ipam) -> HeldLease {
    let (v4, v6) = ipam.lease();
    HeldLease { v4, v6 }
}

/// Stages.
impl Control {
    /// Like [`Control::new`], but leaves the node alone until [`Control::activate`].
    /// `ipam` may be read-only.
    pub(crate) fn loading(
        config: NodeConfig,
        identity: Identity,
        ipam: Ipam,
    ) -> anyhow::Result<Self> {
        let mut control = Self::new(config, identity, ipam)?;
        control.stage = Stage::Loading;
        control.load_applied()?;
        // Host ports take precedence over Services, so they come first.
        control.pods.restore_host_ports(&mut control.cluster);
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
        let is_handover = locked.is_some();
        if let Some(mut ipam) = locked {
            configure_ipam(&mut ipam, &self.cx.config);
            *self.pods.ipam_mut() = ipam;
            // The other daemon may have stored objects meanwhile.
            self.load_applied()?;
        }
        self.data_path().start_fast_path(programs)?;

        let held = lease_of(self.pods.ipam());
        self.node.restart(held);
        self.run = Run {
            is_starting: true,
            handover: is_handover.then_some(Handover::Taken),
            ..Run::new(held != HeldLease::default(), Instant::now())
        };
        self.host.read_addresses(&mut self.cx);

        self.release_previous();
        for attachment in loaded {
            let held = self.pods.ipam().get(&attachment);
            if held.is_none_or(|held| held.record.extras.host_ports.is_empty()) {
                host_ports::remove(&mut self.cluster, &attachment);
            }
        }
        self.pods.restore_host_ports(&mut self.cluster);
        self.stage = Stage::Attaching;
        if let Err(why) = self.readiness.health.load(&self.cx.config.paths.run, Instant::now()) {
            tracing::warn!("containers count as healthy until their next report: {why:#}");
        }
        if let Err(why) = self.departures.load(&self.cx.config, Instant::now()) {
            tracing::warn!(
                "the pods of nodes without a daemon are unknown until it returns: {why:#}"
            );
        }
        self.pass_on_absent_containers();

        // The plans so far knew only what the previous daemon had stored while it was running.
        stored::load_addresses(&mut self.cx);
        self.egress().load();
        if !self.cx.stored.egress_claims.is_empty() {
            self.run.handover = Some(Handover::Taken);
        }
        self.cx.plan = Arc::default();

        self.ports().load();
        self.devices().maintain();
        self.advertise_pods();
        Ok(())
    }

    /// Configures the host and the pods' interfaces.
    pub(crate) fn finish_startup(&mut self) {
        if mem::replace(&mut self.stage, Stage::Running) != Stage::Running {
            self.reconcile();
            self.configure_due();
            // The previous daemon may have died before it removed their conntrack entries.
            let released = self.pods.ipam().resting(now_unix_s()).map(|(address, ..)| address);
            self.host.forget(&self.cx, released);
            self.run = Run { is_starting: false, started: Instant::now(), ..self.run };
            if self.cx.config.flow_log.enabled {
                let log = super::flow_log::FlowLog::start(
                    &self.cx,
                    &self.engine,
                    self.cluster(),
                    self.pods.servers(),
                );
                self.flow_log = Some(Arc::new(log));
            }
            if let Some(fast_path) = &mut self.cx.fast_path {
                fast_path.finish_startup(&self.engine.tables());
            }
        }
    }

    /// Releases the pods of the previous run that no longer exist, and restores the host ports of
    /// the others. Call this before the objects are loaded, which rebuilds the nftables table.
    ///
    /// # Errors
    /// None at present: the release is saved later, so that a full disk does not prevent a start.
    pub fn recover_allocations(&mut self) -> Result<(), AttachError> {
        self.release_previous();
        self.pods.restore_host_ports(&mut self.cluster);
        self.reconcile();
        Ok(())
    }

    fn load_applied(&mut self) -> anyhow::Result<()> {
        let has_pods = self.pods.ipam().iter().next().is_some();
        self.applied().load(has_pods)?;
        self.links().load()
    }

    fn release_previous(&mut self) {
        self.apply_deletions();
        let released = self.pods.recover_allocations(&self.cx.identity.boot_id);
        self.docker.load_former_addresses(&self.cx.config.paths.state);
        self.docker.remember(&released, &self.cx.config.paths.state);

        for gone in released {
            self.host.forget(&self.cx, gone.addresses());
            self.log_gone(&gone.attachment);
        }
    }

    /// Reattaches the pods of the previous run.
    pub fn reattach(&mut self) {
        self.advertise_pods();
        self.devices().maintain();
        self.plug_missing();
        self.is_reattached = true;
        self.cx.dirty.kernel = true;
        self.reconcile();
        self.configure_due();
        self.pods.report_free_addresses(&mut self.cx);
    }
}
