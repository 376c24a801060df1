//! A lab under traffic, to which the model's operations are applied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::DerefMut;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use lab::{Admin, Namespace, WORLD};
use model::cluster::{Cluster, Feature, Node};
use model::judge::Judge;
use model::objects::PodId;
use model::operation::Operation;
use model::route::Host;
use model::scenario::Scenario;
use model::tenants::History;
use model::violation::Violation;
use model::world::World;
use model_drivers::Driver;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::addresses::Addresses;
use crate::common::{IP, NFT, SYSCTL, TestLab, require_fast_path, require_programs};
use crate::network;
use crate::objects::Objects;
use crate::pods::Sandboxes;
use crate::traffic::Traffic;

/// How long a daemon may take to start, to stop or to obey a command on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

/// Skips the test unless the machine can run every scenario. Call it before starting a thread.
pub(crate) fn require_prerequisites() {
    require_fast_path();
    require_programs(&[IP, NFT, SYSCTL, ("tc", "iproute2"), ("ss", "iproute2")]);
    harness::require_namespaces();

    // Each route has a socket.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
}

/// What the operations share with the traffic.
pub(crate) struct Shared {
    pub(crate) judge: Mutex<Judge>,
    pub(crate) addresses: RwLock<Addresses>,
}

/// The fields are dropped in this order, so the lab goes last.
pub(crate) struct Testbed {
    pub(crate) cluster: Cluster,
    pub(crate) shared: Arc<Shared>,
    created: Instant,
    /// When the open connections were last renewed.
    pub(crate) settled_at: SystemTime,
    pub(crate) traffic: Traffic,
    pub(crate) daemons: BTreeMap<Node, Daemon>,
    pub(crate) proxy: Option<Daemon>,
    pub(crate) tenants: History,
    /// The nodes that have not been upgraded yet.
    pub(crate) released: BTreeSet<Node>,
    pub(crate) objects: Objects,
    pub(crate) sandboxes: Sandboxes,
    pub(crate) lab: TestLab,
}

/// A process that is killed when it is dropped.
pub(crate) struct Daemon(pub(crate) Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

impl Driver for Testbed {
    const TEST: &str = "netns_model";
    // A cluster mostly waits.
    const CLUSTERS_PER_CPU: usize = 2;
    const LACKS: &[Feature] = &[];

    /// A lab's pods have no runtime that restarts them.
    fn can_apply(operation: Operation) -> bool {
        !matches!(operation, Operation::RestartPod(_))
    }

    /// Creates the hosts and their networks.
    fn create(scenario: &Scenario) -> Self {
        let cluster = &scenario.cluster;
        let lab = network::create(cluster).unwrap();
        let shared = Arc::new(Shared {
            judge: Mutex::new(
                Judge::new(cluster.clone()).with_release(!scenario.released_nodes().is_empty()),
            ),
            addresses: RwLock::new(Addresses::new(
                cluster,
                lab.nodes().iter().map(|node| node.underlay),
            )),
        });

        Self {
            cluster: cluster.clone(),
            traffic: Traffic::new(Arc::clone(&shared)),
            shared,
            created: Instant::now(),
            settled_at: SystemTime::now(),
            daemons: BTreeMap::new(),
            proxy: None,
            tenants: History::default(),
            released: scenario.released_nodes(),
            objects: Objects::new(cluster, &lab).unwrap(),
            sandboxes: Sandboxes::new().unwrap(),
            lab,
        }
    }

    /// Starts the daemons, the servers and the observation of the wires.
    fn start(&mut self) -> Result<()> {
        for name in network::routers(&self.cluster) {
            self.traffic.observe(name, &self.lab.namespace(name)?)?;
        }

        self.traffic.serve(Host::External, &self.lab.namespace(WORLD)?)?;
        for node in self.cluster.nodes() {
            self.traffic.serve(Host::Node(node), &self.namespace(node))?;
        }

        self.start_daemons()?;
        self.add_linked_pod()
    }

    fn apply(&mut self, operation: Operation) -> Result<()> {
        let before = self.world();
        self.judge().begin(operation);

        match operation {
            Operation::AddPod { .. } | Operation::RemovePod(_) => self.update_pods()?,
            Operation::RestartPod(_) => unreachable!("`can_apply` excludes it"),
            // Publishing the objects is all that these need.
            Operation::Relabel { .. }
            | Operation::SetService(..)
            | Operation::SetBackend(..)
            | Operation::SetPolicy(..)
            | Operation::SetEgress(_)
            | Operation::Delete(_)
            | Operation::Invalidate(_)
            | Operation::ToggleTenant(_)
            | Operation::Wait(_) => {}
            Operation::Proxy(event) => self.disturb_proxy(event)?,
            Operation::ToggleFirewall => {
                self.cluster.nodes().try_for_each(|node| self.load_firewall(node))?;
            }
            Operation::Daemon(node, event) => self.disturb_daemon(node, event)?,
            Operation::Reboot(node) => self.reboot(node)?,
            Operation::Damage(node, damage) => self.damage(node, damage)?,
            Operation::Adjust(node, adjustment) => self.adjust(node, adjustment)?,
            Operation::ToggleMtu(node) => self.toggle_mtu(node)?,
            Operation::Renumber(node) => self.renumber(node)?,
            Operation::MoveAddress(node) => self.move_address(before.floating, node)?,
            Operation::Outage(outage) => self.begin_outage(outage)?,
            Operation::ResetNat(node) | Operation::RenumberNat(node) => self.reset_nat(node)?,
            Operation::Link => self.link()?,
            Operation::Unlink => self.unlink()?,
            Operation::LinkOverNetwork => self.link_over_network()?,
            Operation::Diagnose => self.judge().start_check(),
            Operation::Settle => {
                before.outages.iter().try_for_each(|outage| self.end_outage(*outage))?;
                before.stopped.iter().try_for_each(|node| self.launch(*node))?;
                self.clean_up_hosts()?;
            }
        }

        self.publish()?;
        self.traffic.follow(&self.world());
        Ok(())
    }

    fn pass(&mut self, length: Duration) {
        pause(length);
    }

    fn elapsed(&self) -> Duration {
        self.created.elapsed()
    }

    fn sweep_time(&self) -> Duration {
        self.traffic.sweep_time()
    }

    fn judge(&mut self) -> impl DerefMut<Target = Judge> {
        self.lock_judge()
    }

    fn settle(&mut self) {
        self.judge().settle();
        let assignments = self.assignments(Node::FIRST).unwrap();
        self.tenants.settle(&self.world(), assignments);
        self.settled_at = SystemTime::now();
    }

    fn wrong_reports(&self) -> Vec<Violation> {
        self.check_reports()
    }

    fn wrong_answers(&self) -> Vec<Violation> {
        let mut violations = self.check_answers();
        violations.extend(self.check_proxy());
        violations
    }

    fn unexplained_outage(&self) -> Vec<Violation> {
        self.check_diagnosis()
    }

    fn save_evidence(&self, dir: &Path) {
        self.lab.save_evidence(dir);
    }
}

impl Testbed {
    pub(crate) fn lock_judge(&self) -> MutexGuard<'_, Judge> {
        self.shared.judge.lock().unwrap()
    }

    pub(crate) fn world(&self) -> World {
        self.lock_judge().world().clone()
    }

    pub(crate) fn addresses(&self) -> Addresses {
        self.shared.addresses.read().unwrap().clone()
    }

    pub(crate) fn edit_addresses(&self, edit: impl FnOnce(&mut Addresses)) {
        edit(&mut self.shared.addresses.write().unwrap());
    }

    pub(crate) fn namespace(&self, node: Node) -> Namespace {
        self.lab.namespace(&node.to_string()).unwrap()
    }

    pub(crate) fn admin(&self, node: Node) -> Admin {
        self.lab.admin(&node.to_string()).unwrap()
    }

    /// Returns the pods that have a sandbox.
    pub(crate) fn running_pods(&self) -> Vec<PodId> {
        self.sandboxes.pods().collect()
    }

    /// Runs `weft` for a node's daemon, and returns its output.
    pub(crate) fn weft(&self, node: Node, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(self.lab.dir().join("bin/weft"));
        output(command.args(arguments).arg("--socket").arg(self.admin(node).socket()))
    }
}

/// Runs shell commands in a namespace, up to the first that fails.
pub(crate) fn shell(namespace: &Namespace, script: &str) -> Result<()> {
    let mut command = Command::new("sh");
    namespace.start_inside(command.args(["-ec", script]), false)?;
    output(&mut command).map(drop)
}

pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    let stdout = String::from_utf8(output.stdout)?;
    ensure!(
        output.status.success(),
        "{command:?}: {stdout}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(stdout)
}

/// Repeats `attempt` until it succeeds. Unlike in other tests, a timeout is a result and not a panic.
pub(crate) fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        let result = attempt();
        if result.is_ok() || started.elapsed() > PATIENCE {
            return result;
        }
        pause(Duration::from_millis(50));
    }
}

/// Lets the traffic run.
#[allow(
    clippy::disallowed_methods,
    reason = "operations take time, and the daemons have to be polled"
)]
pub(crate) fn pause(length: Duration) {
    thread::sleep(length);
}
