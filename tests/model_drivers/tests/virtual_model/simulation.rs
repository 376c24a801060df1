//! A cluster in virtual time, to which the model's operations are applied.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::ops::DerefMut;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::LeasePhase;
use conf::cluster::parse::parse;
use model::cluster::{Cluster, Feature, Node, Site};
use model::judge::Judge;
use model::operation::{DaemonEvent, Operation, Outage, StateFile};
use model::route::Host;
use model::scenario::Scenario;
use model::violation::Violation;
use model_drivers::addresses::{Addresses, FLOATING, on_underlay};
use model_drivers::explain::wrong_explanations;
use model_drivers::{Driver, manifests};
use overlay::gossip::PersistedState;
use overlay::node_id::NodeId;
use plan::inputs::Handover;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use crate::daemon::{Daemon, File, Published};
use crate::link;
use crate::machine::{MTU, Machine, with_subnet};
use crate::nat::Nat;
use crate::probes::Sockets;

/// The time in which a datagram of gossip arrives.
const STEP: Duration = Duration::from_millis(50);

/// The number of routes that get a probe in a step, except in a check.
const PROBES_PER_STEP: usize = 6;

/// A daemon notices new objects within this many steps.
const READ_STEPS_MAX: u32 = 6;

/// The probes of the daemons have a result after this many steps.
const OBSERVATION_STEPS: u32 = 4;

/// How long a daemon may take to become ready.
const PATIENCE: Duration = Duration::from_secs(90);

struct Datagram {
    from: SocketAddr,
    to: SocketAddr,
    bytes: Vec<u8>,
}

pub(crate) struct Simulation {
    pub(crate) cluster: Cluster,
    pub(crate) judge: Judge,
    pub(crate) addresses: Addresses,
    pub(crate) machines: BTreeMap<Node, Machine>,
    pub(crate) daemons: BTreeMap<Node, Daemon>,
    pub(crate) routers: BTreeMap<Site, Nat>,
    /// The node that has last answered ARP for each announced address.
    pub(crate) announced: BTreeMap<IpAddr, Node>,
    pub(crate) sockets: Sockets,
    pub(crate) random: StdRng,
    pub(crate) now: Instant,
    steps: u32,
    in_flight: Vec<Datagram>,
    published: Published,
    /// The contents of the published files.
    objects: BTreeMap<String, Value>,
    /// The step in which each daemon reads them.
    read_at: BTreeMap<Node, u32>,
}

impl Driver for Simulation {
    const TEST: &str = "virtual_model";
    const CLUSTERS_PER_CPU: usize = 1;
    const LACKS: &[Feature] =
        &[Feature::Applied, Feature::Kubernetes, Feature::FastPath, Feature::FlowLog];

    fn can_apply(operation: Operation) -> bool {
        !matches!(
            operation,
            Operation::Damage(..)
                | Operation::Adjust(..)
                | Operation::Daemon(
                    _,
                    DaemonEvent::Upgrade
                        | DaemonEvent::SwitchDataPath
                        | DaemonEvent::LoseFile(StateFile::NodeId | StateFile::Sites)
                )
        )
    }

    fn create(scenario: &Scenario) -> Self {
        let cluster = &scenario.cluster;
        let mut random = StdRng::seed_from_u64(scenario.setup.len() as u64);
        let machines = cluster
            .nodes()
            .map(|node| (node, Machine::new(cluster, node, NodeId(random.random()))));
        let machines = BTreeMap::from_iter(machines);

        let mut addresses = Addresses::new(cluster, machines.values().map(Machine::underlay));
        addresses.linked_pod = Some(link::POD);
        addresses.import = Some(link::IMPORT);

        Self {
            cluster: cluster.clone(),
            judge: Judge::new(cluster.clone()),
            addresses,
            machines,
            daemons: BTreeMap::new(),
            routers: BTreeMap::new(),
            announced: BTreeMap::new(),
            sockets: Sockets::default(),
            random,
            now: Instant::now(),
            steps: 0,
            in_flight: Vec::new(),
            published: Published::default(),
            objects: BTreeMap::new(),
            read_at: BTreeMap::new(),
        }
    }

    fn start(&mut self) -> Result<()> {
        self.publish();
        self.cluster.nodes().for_each(|node| self.launch(node, None));

        for node in self.cluster.nodes() {
            self.wait_until_ready(node)?;
            self.addresses.nodes.get_mut(&node).unwrap().subnets =
                self.machines[&node].lease.subnets();
        }
        Ok(())
    }

    fn apply(&mut self, operation: Operation) -> Result<()> {
        if let Operation::AddPod { node, .. } | Operation::Daemon(node, DaemonEvent::HandOver) =
            operation
        {
            self.wait_until_ready(node)?;
        }
        let before = self.judge.world().clone();
        self.judge.begin(operation);

        #[allow(
            clippy::wildcard_enum_match_arm,
            reason = "the others change only objects or outages"
        )]
        match operation {
            Operation::AddPod { .. } | Operation::RemovePod(_) => self.update_pods(),
            Operation::Daemon(node, event) => self.disturb_daemon(node, event),
            Operation::Reboot(node) => self.reboot(node),
            Operation::ToggleMtu(node) => {
                let is_narrow = self.judge.world().narrow.contains(&node);
                self.change_underlay(node, |machine| {
                    machine.mtu = if is_narrow { 1400 } else { MTU }
                });
            }
            Operation::Renumber(node) => self.renumber(node),
            Operation::MoveAddress(node) => {
                self.machines
                    .values_mut()
                    .for_each(|machine| machine.kernel.remove_address(FLOATING));
                self.machines.get_mut(&node).unwrap().kernel.links.push(with_subnet(FLOATING));
            }
            Operation::ResetNat(node) => {
                self.routers.remove(&self.machines[&node].site.unwrap());
            }
            Operation::Link => {
                let link = link::record();
                self.published.links.insert(link.id, link);
            }
            Operation::Unlink => {
                let (_, link) = self.published.links.pop_first().unwrap();
                self.published.removed_links = link.local_ranges().collect();
            }
            Operation::Diagnose => self.judge.start_check(),
            Operation::Settle => before.stopped.iter().for_each(|node| self.launch(*node, None)),
            _ => {}
        }

        self.publish();
        self.follow_routes();

        // No other node has heard of the operation yet.
        self.probe_every(1);
        Ok(())
    }

    fn pass(&mut self, length: Duration) {
        let end = self.now + length;
        while self.now < end {
            self.step();
        }
    }

    fn elapsed(&self) -> Duration {
        STEP * self.steps
    }

    fn sweep_time(&self) -> Duration {
        STEP * self.sweep_steps()
    }

    fn judge(&mut self) -> impl DerefMut<Target = Judge> {
        &mut self.judge
    }

    fn wrong_reports(&self) -> Vec<Violation> {
        let reports = Vec::from_iter(self.cluster.nodes().map(|node| self.report(node)));
        self.judge.world().check_reports(&reports)
    }

    fn wrong_answers(&self) -> Vec<Violation> {
        self.look_up_external();

        let topologies =
            BTreeMap::from_iter(self.cluster.nodes().map(|node| (node, self.topology(node))));
        wrong_explanations(self.judge.world(), &self.addresses, |node, query| {
            self.explain(node, &topologies[&node], query)
        })
    }

    fn unexplained_outage(&self) -> Vec<Violation> {
        self.look_up_external();

        let has_problem = self.cluster.nodes().any(|node| !self.problems(node).is_empty());
        if has_problem { Vec::new() } else { self.judge.outages() }
    }

    fn save_evidence(&self, dir: &Path) {
        fs::create_dir_all(dir).unwrap();
        for (node, daemon) in &self.daemons {
            fs::write(dir.join(format!("{node}.plan")), format!("{:#?}", daemon.plan)).unwrap();
        }
    }
}

/// Time.
impl Simulation {
    fn step(&mut self) {
        self.steps += 1;
        self.now += STEP;

        for Datagram { from, to, bytes } in std::mem::take(&mut self.in_flight) {
            let receiver = self.machines.values().find(|machine| machine.gossip_address() == to);
            if let Some(daemon) = receiver.and_then(|machine| self.daemons.get_mut(&machine.node)) {
                daemon.gossip.handle_datagram(from, &bytes, self.now);
            }
        }
        if self.steps.is_multiple_of(OBSERVATION_STEPS) {
            self.observe();
        }
        self.cluster.nodes().for_each(|node| self.poll(node));

        self.probe_every(if self.judge.is_checking() {
            OBSERVATION_STEPS
        } else {
            self.sweep_steps()
        });
    }

    /// Sends a probe on one in `period` routes, which changes with each step.
    fn probe_every(&mut self, period: u32) {
        let first = (self.steps % period) as usize;
        let due = self.sockets.clients.keys().skip(first).step_by(period as usize);
        for route in Vec::from_iter(due.copied()) {
            self.probe(route);
        }
    }

    fn sweep_steps(&self) -> u32 {
        u32::try_from(self.sockets.clients.len() / PROBES_PER_STEP + 1).unwrap()
    }

    fn poll(&mut self, node: Node) {
        let unix_s = self.elapsed().as_secs();
        let Some(daemon) = self.daemons.get_mut(&node) else { return };
        let machine = self.machines.get_mut(&node).unwrap();

        if self.read_at.get(&node).is_some_and(|step| *step <= self.steps) {
            self.read_at.remove(&node);
            daemon.read(&self.published, self.now);
        }
        if daemon.gossip.poll_timeout().is_some_and(|due| due <= self.now) {
            daemon.gossip.handle_timeout(self.now);
        }
        daemon.poll(machine, unix_s, self.now);
        self.flush_gossip(node);
    }

    /// Saves gossip's state, and sends its datagrams.
    fn flush_gossip(&mut self, node: Node) {
        let gossip = &mut self.daemons.get_mut(&node).unwrap().gossip;
        let machine = self.machines.get_mut(&node).unwrap();
        while let Some(memory) = gossip.poll_memory() {
            machine.gossip = memory;
            gossip.handle_saved(self.now);
        }
        while gossip.poll_event().is_some() {}

        let from = machine.gossip_address();
        for (to, bytes) in Vec::from_iter(std::iter::from_fn(|| gossip.poll_transmit())) {
            let receiver = self.machines.values().find(|machine| machine.gossip_address() == to);
            if receiver.is_some_and(|it| self.carries_gossip(node, it.node)) && !self.is_lost() {
                self.in_flight.push(Datagram { from, to, bytes });
            }
        }
    }

    /// Behind NAT, gossip uses the tunnel's port.
    fn carries_gossip(&self, from: Node, to: Node) -> bool {
        let is_direct = self.cluster.is_public(from) && self.cluster.is_public(to);
        self.carries(from, to) && (is_direct || !self.has(Outage::BlockTunnel(from)))
    }

    fn wait_until_ready(&mut self, node: Node) -> Result<()> {
        let deadline = self.now + PATIENCE;
        while self.daemons[&node].phase != LeasePhase::Held {
            ensure!(self.now < deadline, "{node} is not ready: {:?}", self.problems(node));
            self.step();
        }
        Ok(())
    }
}

/// Operations.
impl Simulation {
    /// The first node has the second as its seed once it has a lease, so that it can rejoin.
    fn seed_of(&self, node: Node) -> Option<SocketAddr> {
        let is_founder = node == Node::FIRST && self.machines[&node].lease.subnets().is_empty();
        let seed = if node == Node::FIRST { Node(2) } else { Node::FIRST };
        let port = self.machines[&seed].config.overlay.gossip_port;
        (self.cluster.is_public(seed) && !is_founder)
            .then(|| SocketAddr::new(on_underlay(seed.0), port))
    }

    fn launch(&mut self, node: Node, handover: Option<Handover>) {
        let seed = self.seed_of(node);
        let machine = self.machines.get_mut(&node).unwrap();
        let mut daemon = Daemon::start(machine, seed, handover, &mut self.random, self.now);
        daemon.read(&self.published, self.now);
        self.daemons.insert(node, daemon);
        self.poll(node);
    }

    fn leave_gossip(&mut self, node: Node) {
        let Some(daemon) = self.daemons.get_mut(&node) else { return };
        daemon.gossip.leave(self.now);
        self.flush_gossip(node);
    }

    fn disturb_daemon(&mut self, node: Node, event: DaemonEvent) {
        if !matches!(event, DaemonEvent::Kill | DaemonEvent::Crash | DaemonEvent::HandOver) {
            self.leave_gossip(node);
        }

        let daemon = self.daemons.remove(&node).unwrap();
        let machine = self.machines.get_mut(&node).unwrap();
        machine.flows = Some(daemon.switch.save(self.now));
        if event == DaemonEvent::LoseFile(StateFile::Gossip) {
            machine.gossip = PersistedState::default();
        }
        if event == DaemonEvent::LoseFile(StateFile::Egress) {
            machine.stored.egress_claims.clear();
        }

        if event == DaemonEvent::HandOver {
            self.launch(node, Some(Handover::Taken));
        } else if !matches!(event, DaemonEvent::Stop | DaemonEvent::Kill) {
            self.step();
            self.launch(node, None);
        }
    }

    fn reboot(&mut self, node: Node) {
        self.daemons.remove(&node);
        self.machines.get_mut(&node).unwrap().reboot();
        self.close_sockets(Host::Node(node));
        self.follow_routes();

        // The network is up before the daemon starts.
        self.pass(self.sweep_time());
        self.launch(node, None);
    }

    fn renumber(&mut self, node: Node) {
        let old = self.machines[&node].underlay();
        let first = on_underlay(node.0);
        let new = if old == first { on_underlay(node.0 + 10) } else { first };

        let addresses = self.addresses.nodes.get_mut(&node).unwrap();
        addresses.others.extend([old, new]);
        addresses.underlay = new;
        self.change_underlay(node, |machine| {
            machine.kernel.remove_address(old);
            machine.kernel.links.insert(0, with_subnet(new));
        });
    }

    fn change_underlay(&mut self, node: Node, change: impl FnOnce(&mut Machine)) {
        self.leave_gossip(node);
        let seed = self.seed_of(node);
        let machine = self.machines.get_mut(&node).unwrap();
        change(machine);

        if let Some(daemon) = self.daemons.get_mut(&node) {
            daemon.rejoin(machine, seed, &mut self.random, self.now);
        }
    }

    /// Removes and adds pods until they are those of the model.
    fn update_pods(&mut self) {
        let world = self.judge.world().clone();
        let is_sticky = self.cluster.has(Feature::StickyAddresses);

        for (node, machine) in &mut self.machines {
            let mut daemon = self.daemons.get_mut(node);
            for (id, _) in machine.pods.extract_if(.., |id, _| world.pod(*id).is_none()) {
                daemon.iter_mut().for_each(|daemon| daemon.set_host_ports(id, &[]));
            }
        }
        self.advertise_pods();

        for pod in world
            .pods
            .values()
            .filter(|pod| !self.addresses.pods.contains_key(&pod.id))
            .collect::<Vec<_>>()
        {
            let machine = self.machines.get_mut(&pod.id.node).unwrap();
            let addresses = machine.add_pod(pod.id, pod.app, is_sticky, self.now);
            self.daemons.get_mut(&pod.id.node).unwrap().set_host_ports(pod.id, addresses);
            self.addresses.pods.insert(pod.id, addresses.to_vec());
        }
        self.advertise_pods();
    }

    /// A CNI call returns only after the tables have changed.
    fn advertise_pods(&mut self) {
        for node in self.cluster.nodes() {
            let Some(daemon) = self.daemons.get_mut(&node) else { continue };
            let machine = &self.machines[&node];
            daemon.advertise(machine, self.now);
            self.poll(node);
        }
    }

    /// Makes the published objects those of the model.
    fn publish(&mut self) {
        let world = self.judge.world();
        let mut objects = manifests::all(world, &self.addresses, &[]);
        objects.extend(world.is_linked.then(link::import).into_iter().flatten());

        let name = |object: &Value| format!("{}-{}", object["kind"], object["metadata"]["name"]);
        let objects =
            BTreeMap::from_iter(objects.into_iter().map(|object| (name(&object), object)));
        if objects == self.objects {
            return;
        }

        self.published.files.retain(|name, _| objects.get(name) == self.objects.get(name));
        for (name, object) in &objects {
            self.published.files.entry(name.clone()).or_insert_with(|| {
                let text = object.to_string();
                Arc::new(File { parsed: parse(&text), text })
            });
        }
        self.objects = objects;

        for node in self.cluster.nodes() {
            let step = self.steps + self.random.random_range(1..=READ_STEPS_MAX);
            self.read_at.entry(node).or_insert(step);
        }
    }
}
