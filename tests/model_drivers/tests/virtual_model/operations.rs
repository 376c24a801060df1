//! What the model's operations do to the cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use conf::cluster::parse::parse;
use model::cluster::{Feature, Node};
use model::objects::PodId;
use model::operation::{DaemonEvent, StateFile};
use model::route::Host;
use model_drivers::addresses::on_underlay;
use model_drivers::{Driver, manifests};
use overlay::gossip::PersistedState;
use plan::inputs::Handover;
use rand::RngExt as _;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::link;
use crate::machine::{File, Machine, Sandbox, with_subnet};

use crate::simulation::Simulation;

/// A daemon notices new objects within this many steps.
pub(crate) const READ_STEPS_MAX: u32 = 6;

impl Simulation {
    /// The first node has the second as its seed once it has a lease, so that it can rejoin.
    fn seed_of(&self, node: Node) -> Option<SocketAddr> {
        let is_founder = node == Node::FIRST && self.machines[&node].lease.subnets().is_empty();
        let seed = if node == Node::FIRST { Node(2) } else { Node::FIRST };
        let port = self.machines[&seed].config.overlay.gossip_port;
        (self.cluster.is_public(seed) && !is_founder)
            .then(|| SocketAddr::new(on_underlay(seed.0), port))
    }

    pub(crate) fn launch(&mut self, node: Node, handover: Option<Handover>) {
        let seed = self.seed_of(node);
        let machine = self.machines.get_mut(&node).unwrap();
        let mut daemon = Daemon::start(machine, seed, handover, &mut self.random, self.now);
        daemon.replay_history(machine, &self.published);
        daemon.read(machine, &self.published, self.now);
        self.daemons.insert(node, daemon);
        self.poll(node);
    }

    fn leave_gossip(&mut self, node: Node) {
        let Some(daemon) = self.daemons.get_mut(&node) else { return };
        daemon.gossip.leave(self.now);
        self.flush_gossip(node);
    }

    pub(crate) fn disturb_daemon(&mut self, node: Node, event: DaemonEvent) {
        if !matches!(event, DaemonEvent::Kill | DaemonEvent::Crash | DaemonEvent::HandOver) {
            self.leave_gossip(node);
        }

        let daemon = self.daemons.remove(&node).unwrap();
        let machine = self.machines.get_mut(&node).unwrap();
        machine.flows = Some(daemon.switch.save(daemon.plan.tables(), self.now));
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

    pub(crate) fn reboot(&mut self, node: Node) {
        self.daemons.remove(&node);
        self.machines.get_mut(&node).unwrap().reboot();
        self.close_sockets(Host::Node(node));
        self.follow_routes();

        // The network is up before the daemon starts.
        self.pass(self.sweep_time());
        self.launch(node, None);
    }

    pub(crate) fn renumber(&mut self, node: Node) {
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

    pub(crate) fn change_underlay(&mut self, node: Node, change: impl FnOnce(&mut Machine)) {
        self.leave_gossip(node);
        let seed = self.seed_of(node);
        let machine = self.machines.get_mut(&node).unwrap();
        change(machine);

        if let Some(daemon) = self.daemons.get_mut(&node) {
            daemon.rejoin(machine, seed, &mut self.random, self.now);
        }
    }

    /// Removes and adds pods until they are those of the model.
    pub(crate) fn update_pods(&mut self) {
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

    pub(crate) fn restart_pod(&mut self, name: u8) {
        let id = self.judge.world().pods[&name].id;
        self.sandboxes(id.node).get_mut(&id).unwrap().is_stopping = true;
        self.advertise_pods();

        let stopped = self.sandboxes(id.node).remove(&id).unwrap();
        self.close_sockets(Host::Pod(id));
        self.advertise_pods();

        let started = Sandbox { is_stopping: false, created: self.now, ..stopped };
        self.sandboxes(id.node).insert(id, started);
        self.advertise_pods();
    }

    fn sandboxes(&mut self, node: Node) -> &mut BTreeMap<PodId, Sandbox> {
        &mut self.machines.get_mut(&node).unwrap().pods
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
    pub(crate) fn publish(&mut self) {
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
