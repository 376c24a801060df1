//! The simulation as a driver of the model.

use std::collections::BTreeMap;
use std::fs;
use std::ops::DerefMut;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use model::cluster::Feature;
use model::judge::Judge;
use model::operation::{DaemonEvent, Operation, StateFile};
use model::scenario::Scenario;
use model::violation::Violation;
use model_drivers::Driver;
use model_drivers::addresses::{Addresses, FLOATING};
use model_drivers::explain::wrong_explanations;
use overlay::node_id::NodeId;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::daemon::Published;
use crate::link;
use crate::machine::{MTU, Machine, with_subnet};
use crate::probes::Sockets;

use crate::operations::READ_STEPS_MAX;
use crate::simulation::Simulation;
use crate::time::STEP;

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
                | Operation::ToggleFirewall
                | Operation::ToggleTenant(_)
                | Operation::Proxy(_)
                | Operation::LinkOverNetwork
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
        // Only a version that a daemon has read can be its last valid one.
        if let Operation::Invalidate(_) = operation {
            self.pass(STEP * READ_STEPS_MAX);
        }

        let before = self.judge.world().clone();
        self.judge.begin(operation);

        #[allow(
            clippy::wildcard_enum_match_arm,
            reason = "the others change only objects or outages"
        )]
        match operation {
            Operation::AddPod { .. } | Operation::RemovePod(_) => self.update_pods(),
            Operation::RestartPod(name) => self.restart_pod(name),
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
            Operation::ResetNat(node) | Operation::RenumberNat(node) => {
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

        // No other node has heard of the operation yet. An edit has reached none, so it has no effect.
        let is_idle = operation.edits_objects()
            || matches!(operation, Operation::Wait(_))
            || (operation == Operation::Settle
                && before.outages.is_empty()
                && before.stopped.is_empty());
        if !is_idle {
            self.probe_every(1);
        }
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
            self.explain(node, &topologies, query)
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
