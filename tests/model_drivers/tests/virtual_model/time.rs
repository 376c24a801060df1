//! The steps in which virtual time passes.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::LeasePhase;
use model::cluster::Node;
use model::operation::Outage;
use model_drivers::Driver;

use crate::simulation::{Datagram, Simulation};

/// The time in which a datagram of gossip arrives.
pub(crate) const STEP: Duration = Duration::from_millis(50);

/// The number of routes that get a probe in a step, except in a check.
const PROBES_PER_STEP: usize = 6;

/// The probes of the daemons have a result after this many steps.
const OBSERVATION_STEPS: u32 = 4;

/// How long a daemon may take to become ready.
const PATIENCE: Duration = Duration::from_secs(90);

impl Simulation {
    pub(crate) fn step(&mut self) {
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
    pub(crate) fn probe_every(&mut self, period: u32) {
        let first = (self.steps % period) as usize;
        for index in (first..self.sockets.clients.len()).step_by(period as usize) {
            self.probe(index);
        }
    }

    pub(crate) fn sweep_steps(&self) -> u32 {
        u32::try_from(self.sockets.clients.len() / PROBES_PER_STEP + 1).unwrap()
    }

    pub(crate) fn poll(&mut self, node: Node) {
        let unix_s = self.elapsed().as_secs();
        let Some(daemon) = self.daemons.get_mut(&node) else { return };
        let machine = self.machines.get_mut(&node).unwrap();

        if self.read_at.get(&node).is_some_and(|step| *step <= self.steps) {
            self.read_at.remove(&node);
            daemon.read(machine, &self.published, self.now);
        }
        if daemon.gossip.poll_timeout().is_some_and(|due| due <= self.now) {
            daemon.gossip.handle_timeout(self.now);
        }
        daemon.poll(machine, unix_s, self.now);
        self.flush_gossip(node);
    }

    /// Saves gossip's state, and sends its datagrams.
    pub(crate) fn flush_gossip(&mut self, node: Node) {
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

    pub(crate) fn wait_until_ready(&mut self, node: Node) -> Result<()> {
        let deadline = self.now + PATIENCE;
        while self.daemons[&node].phase != LeasePhase::Held {
            ensure!(self.now < deadline, "{node} is not ready: {:?}", self.problems(node));
            self.step();
        }
        Ok(())
    }
}
