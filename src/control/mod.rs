//! The node's control side: it knows what is declared, what the cluster says and which pods are here, and
//! from all that it makes the switch's tables.
//!
//! ```text
//!   set_lease ─┐
//!   set_map ───┤                    publish
//!   set_underlay ─► Control (fields) ──────► compile (pure) ─► Arc<Tables> ─► Engine
//!   cni ───────┤
//!   add_device ┘
//! ```
//!
//! Every change ends in [`Control::publish`], which makes the tables whole again. Methods may block for
//! milliseconds (they sync files and talk to the kernel); they are called from blocking threads.

mod attach;
mod balancers;
mod capabilities;
mod cni_verbs;
mod connections;
mod deletions;
pub mod device;
mod enforce;
mod exceptions;
mod held_lease;
mod host;
pub mod ipam_report;
mod kernel_drops;
mod leases;
mod map_pods;
mod name_server;
mod objects;
mod paths;
#[path = "host_ports.rs"]
mod pod_host_ports;
mod ports;
mod problems;
mod refused;
mod report;
mod returning;
mod saved_flows;
mod service_views;
mod services_host;
mod shared;
mod underlay;
mod write_back;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use conf::NodeConfig;
use ipam::{Attachment, Ipam, Policy};
use overlay::node_id::NodeId;
use overlay::path::monitor::PathMonitor;
use overlay::path::probe::Finding;
use overlay::subnet::SubnetMap;
use overlay::tunnel::TunnelStatus;
use overlay::underlay::Underlay;
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::sync::{mpsc, watch};
use vswitch::policy::PolicyTable;
use vswitch::runtime::engine::Engine;
use vswitch::service::ServiceTable;
use vswitch::tables::{Node, TablesBuilder};

pub use self::attach::AttachError;
use self::attach::Attached;
pub(crate) use self::attach::now_unix_s;
use self::balancers::Balancers;
use self::capabilities::Capabilities;
use self::exceptions::Exceptions;
pub use self::held_lease::HeldLease;
use self::held_lease::{OwnLease, gateway_v4, gateway_v6};
use self::host::HostTable;
use self::kernel_drops::KernelDrops;
use self::map_pods::KnownPods;
pub use self::map_pods::{MapPods, PodNumbers};
use self::name_server::NameServer;
use self::objects::Objects;
pub use self::objects::SharedCluster;
pub(crate) use self::paths::is_up;
use self::ports::PortNumbers;
pub use self::problems::Topic;
use self::refused::Refused;
pub use self::report::Report;
use self::returning::Returning;
pub use self::saved_flows::SavedFlows;
pub use self::service_views::ServiceViews;
pub use self::shared::SharedControl;
pub use self::write_back::WriteBack;
use crate::api::ProblemTopic;
use crate::dns;
// Paths of release 0.1.0.
#[doc(hidden)]
pub use crate::compile::{
    self, endpoints, exposure, facts, host_ports, policies, ranges, services,
};
use crate::events::EventLog;
use crate::host::Host;

/// A worker that has not breathed for this long hangs: idle ones breathe every second.
const BREATH_MAX: Duration = Duration::from_secs(10);

/// Who this node is, fixed for the life of the daemon.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Identity, kept across restarts.
    pub id: NodeId,
    /// Name for people.
    pub name: String,
    /// The kernel's boot id: namespaces do not outlive a boot.
    pub boot_id: String,
}

/// The control side of one node.
#[derive(Debug)]
pub struct Control {
    // Who this is.
    config: Arc<NodeConfig>,
    identity: Identity,
    started: Instant,

    // What is known, from which the tables are made.
    lease: OwnLease,
    exceptions: Exceptions,
    map: Arc<SubnetMap>,
    known_pods: KnownPods,
    objects: Objects,
    services: Arc<ServiceTable>,
    policies: Arc<PolicyTable>,
    returning: Returning,
    /// Of the tables in force; each has another.
    generation: u64,

    // The data path, and what is attached to it.
    engine: Engine,
    ipam: Ipam,
    attached: BTreeMap<Attachment, Attached>,
    /// When it was last looked for pods that are gone.
    gone_looked: Instant,
    numbers: PortNumbers,
    underlay: Option<Underlay>,
    tunnel: Option<TunnelStatus>,
    host: Option<Host>,
    host_table: HostTable,
    capabilities: Capabilities,

    // What runs beside it.
    dns: NameServer,
    balancers: Balancers,
    paths: PathMonitor,
    /// What the paths' monitor finds out, until somebody takes it.
    findings: Option<mpsc::Receiver<(NodeId, Finding)>>,

    // What is told to people.
    events: EventLog,
    problems: BTreeMap<Topic, String>,
    refused: Refused,
    /// Denials that nobody was told of in detail.
    denials_untold: u64,
    kernel_drops: KernelDrops,
}

impl Control {
    /// Starts the switch with no ports; what the last run remembers of lease and pods is taken up by
    /// [`Control::reattach`].
    ///
    /// # Errors
    /// When the workers cannot be started.
    pub fn new(
        config: Arc<NodeConfig>,
        identity: Identity,
        mut ipam: Ipam,
    ) -> anyhow::Result<Self> {
        ipam.set_policy(Policy {
            reuse_delay_s: config.ipam.reuse_delay_s.into(),
            excluded: config.ipam.exclude.clone(),
            sticky: config.ipam.sticky,
        })?;
        let (v4, v6) = ipam.lease();
        let held = HeldLease { v4, v6 };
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
        let objects = Objects::new(&config, &identity.name, started);
        let seed = SysRng.try_next_u64().context("the kernel gives no random number")?;
        let (paths, findings) = PathMonitor::new(
            identity.id.vtep_mac(),
            engine.prober_counters(),
            config.overlay.idle_probes_per_s,
            seed,
        );
        // What asks for loops must not be guessed.
        let secret = SysRng.try_next_u64().context("the kernel gives no random number")?;
        let ranges = [&config.lease.ranges[..], &config.services.ranges].concat();
        let resolver = || Arc::new(dns::resolver(&config.dns, &ranges, secret));
        let dns = NameServer {
            resolver: config.dns.enabled.then(resolver),
            addresses: watch::Sender::new(objects.tables().names().to_vec()),
        };
        Ok(Self {
            events: EventLog::new(&identity.name),
            numbers: PortNumbers::new(config.switch.ports_max),
            config,
            identity,
            started,
            lease: OwnLease::of_last_run(held),
            exceptions: Exceptions::default(),
            map: Arc::default(),
            known_pods: KnownPods::default(),
            objects,
            services: Arc::new(ServiceTable::empty()),
            // Shut until all policies are known.
            policies: Arc::new(enforce::shut()),
            returning: Returning::new(held != HeldLease::default(), started),
            generation: 0,
            engine,
            ipam,
            attached: BTreeMap::new(),
            gone_looked: started,
            underlay: None,
            tunnel: None,
            host: None,
            host_table: HostTable::default(),
            capabilities: Capabilities::new(started),
            dns,
            balancers: Balancers::default(),
            paths,
            findings: Some(findings),
            problems: BTreeMap::new(),
            refused: Refused::default(),
            denials_untold: 0,
            kernel_drops: KernelDrops::default(),
        })
    }

    /// Who this node is.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Who probes the paths to the other nodes, and what it finds out. For whoever runs it, once.
    pub fn take_paths(&mut self) -> Option<(PathMonitor, mpsc::Receiver<(NodeId, Finding)>)> {
        Some((self.paths.clone(), self.findings.take()?))
    }

    /// How many pods are attached here.
    pub fn pod_count(&self) -> usize {
        self.attached.len()
    }

    /// Where all that happens is told.
    pub fn events(&self) -> &EventLog {
        &self.events
    }

    /// Takes up a new view of the cluster.
    pub fn set_map(&mut self, map: Arc<SubnetMap>) {
        self.map = map;
        self.follow_exceptions();
        self.set_node_facts();
        self.follow_balancers(&BTreeSet::new());
        self.publish();
    }

    /// The copy of all flows, for who keeps it up to date.
    pub fn saved_flows(&self) -> SavedFlows {
        let flows = Arc::clone(self.engine.flows());
        SavedFlows::new(flows, &self.config.paths.run, &self.identity.boot_id)
    }

    /// Goes on with the flows of the last process. To be called before pods have their ports, once the Services are known.
    pub fn resume_flows(&self) {
        match self.saved_flows().resume() {
            Ok(0) => {}
            Ok(flows) => tracing::info!(flows, "flows go on"),
            Err(error) => tracing::info!("the flows of the last process are forgotten: {error}"),
        }
    }

    /// Gives back what flows that are over take. To be called about once a second.
    pub fn tidy_flows(&self) {
        self.engine.flows().tidy(Instant::now());
    }

    /// Takes up all Services. The table's generation must differ from that of every other one before it.
    pub fn set_services(&mut self, services: Arc<ServiceTable>) {
        self.services = services;
        self.publish();
        self.follow_exposure();
    }

    /// Tries again what did not work, and makes anew what vanished. Called once a second.
    pub fn repair(&mut self) {
        if let Some(lease) = self.lease.unsaved {
            self.set_lease(lease);
        }
        if let (None, Some(underlay)) = (&self.tunnel, &self.underlay) {
            let address = underlay.address;
            if let Err(error) = self.open_tunnel(address) {
                tracing::debug!("the tunnel is still closed: {error:#}");
            }
        }
        let is_of_host = |topic: &Topic| {
            use ProblemTopic::{Host, Masquerade};
            matches!(topic, Topic::Node(Host | Masquerade) | Topic::Sysctl(_))
        };
        if !self.has_host() || self.problems.keys().any(is_of_host) {
            self.set_up_host();
        } else if self.problems.contains_key(&services_host::ROUTES) {
            self.route_balancers();
        }
        if self.returning.ends(Instant::now()) {
            self.publish();
        }
        self.take_up_deletions();
        self.look_for_gone();
        self.look_for_pairs();
        self.plug_missing();
        self.look_for_refused();
    }

    /// Makes the tables anew and puts them in force.
    fn publish(&mut self) {
        self.generation += 1;
        let own_mtu = self.underlay.as_ref().map_or(0, |underlay| underlay.mtu);
        let peers = match &self.underlay {
            Some(_) if self.lease.phase.is_at_home() => self.map.peers(self.identity.id, own_mtu),
            Some(_) | None => Vec::new(),
        };
        let peers = self.follow_paths(peers, own_mtu);
        let now = Instant::now();
        self.returning.set_peers(peers.len(), now);
        let inputs = compile::Inputs {
            generation: self.generation,
            node: Node {
                vtep_mac: self.identity.id.vtep_mac(),
                gateway_v4: self.lease.held.v4.map(gateway_v4),
                gateway_v6: self.lease.held.v6.map(gateway_v6),
                underlay: self.underlay.as_ref().map(|underlay| underlay.address),
                vxlan_port: self.config.overlay.vxlan_port,
                gossip_port: self.config.overlay.gossip_port,
            },
            ranges: self.config.lease.ranges.clone(),
            awaited: self.returning.awaited(self.lease.phase.is_at_home(), now),
            host_mtu: self.host.as_ref().map(|_| self.pod_mtu()),
            pods: self
                .attached
                .values()
                .map(|pod| pod.to_table(&self.exceptions.cut_off))
                .collect(),
            peers,
            services: Arc::clone(&self.services),
            policies: Arc::clone(&self.policies),
            established: self.config.policy.established,
        };
        let (tables, left_out) = compile::compile(inputs);
        self.follow_connections(&tables);
        self.engine.publish(Arc::new(tables));
        match left_out {
            0 => self.clear(&Topic::Node(ProblemTopic::Tables)),
            n => self.raise(
                Topic::Node(ProblemTopic::Tables),
                format!("{n} nodes do not fit the tables (65536 do)"),
            ),
        }
    }

    /// Whether the data path is alive.
    ///
    /// # Errors
    /// What is wrong, in words.
    pub fn health(&mut self) -> Result<(), String> {
        for (ix, worker) in self.engine.health().into_iter().enumerate() {
            if let Some(why) = worker.ended {
                return Err(format!("worker {ix} has ended: {why}"));
            }
            if worker.last_breath > BREATH_MAX {
                return Err(format!("worker {ix} has hung for {:?}", worker.last_breath));
            }
            if let Some(why) = worker.slice_refused {
                let problem = format!(
                    "the workers cannot have short time slices and priority: {why}; packets wait longer \
                     while the CPUs are busy. Allow weftd a nice value of {} (`LimitNICE=` of systemd, or the \
                     capability CAP_SYS_NICE), and `sched_setattr` where a seccomp filter forbids it",
                    vswitch::runtime::slice::URGENT_NICE
                );
                self.raise(Topic::Priority, problem);
            }
        }
        Ok(())
    }

    /// Takes the data path down. Pods keep their interfaces and addresses. Returns what holds the lock that the next daemon
    /// waits for.
    ///
    /// # Errors
    /// When a worker does not stop.
    pub fn stop(self) -> anyhow::Result<Ipam> {
        self.engine.stop()?;
        Ok(self.ipam)
    }
}
