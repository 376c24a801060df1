//! A simulated node: the real switch, with simulated hosts as pods and a queue as the tunnel.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use crossbeam::utils::CachePadded;

use super::Host;
use crate::config::Config;
use crate::counters::{Counters, PortTotals, Totals, WorkerCounters};
use crate::flows::FlowTable;
use crate::frame::{BATCH_MAX, Batch, Frame, Ingress, Pool};
use crate::offload::Segmenter;
use crate::pipeline::switch::Switch;
use crate::port::{Context, NodeIx, PortIx};
use crate::tables::Tables;
use crate::verdict::{Egress, Reason};
use crate::wire;

/// The real [`Switch`] with a [`Host`] on each port.
///
/// [`SwitchSim::run`] does all work possible at one instant. Take frames for other nodes with
/// [`SwitchSim::send_wire`], and deliver theirs with [`SwitchSim::receive`]. To simulate the tunnel
/// too, use [`SwitchSim::take_wire`], [`SwitchSim::forward_batch`] and [`SwitchSim::context`],
/// which match a worker's interface.
#[derive(Debug)]
pub struct SwitchSim {
    switch: Switch,
    tables: Tables,
    pool: Pool,
    counters: Counters,
    worker: Arc<CachePadded<WorkerCounters>>,
    hosts: BTreeMap<PortIx, Host>,
    batch: Batch,
    out: Vec<(Egress, Frame)>,
    wire: VecDeque<(NodeIx, Frame)>,
}

/// Flow limit of a simulated node, kept low because one process may have hundreds.
const FLOWS_MAX: u32 = 4096;

impl SwitchSim {
    /// Creates a node without hosts.
    pub fn new(config: &Config, tables: Tables, now: Instant) -> Self {
        let counters = Counters::new(1, usize::from(config.ports_max));
        let flows_max = config.flows_max.min(FLOWS_MAX);
        let flows = Arc::new(FlowTable::new(flows_max, 0, now));
        Self {
            switch: Switch::with_flows(config, now, flows),
            tables,
            pool: Pool::new(usize::from(config.buffers)),
            worker: counters.worker(0),
            counters,
            hosts: BTreeMap::new(),
            batch: Batch::with_capacity(BATCH_MAX),
            out: Vec::with_capacity(2 * BATCH_MAX),
            wire: VecDeque::new(),
        }
    }

    /// Replaces the tables between batches, as in a worker. Frames queued for other nodes are
    /// dropped, because their node indexes refer to the old tables.
    pub fn set_tables(&mut self, tables: Tables) {
        while let Some((_, frame)) = self.wire.pop_front() {
            self.worker.count_drop(Reason::NodeGone, frame.packets());
            self.pool.put(frame);
        }
        self.tables = tables;
    }

    /// The active tables.
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Attaches a host to a port and returns the previous one. The port must also be in the tables.
    pub fn attach(&mut self, port: PortIx, host: Host) -> Option<Host> {
        self.hosts.insert(port, host)
    }

    /// Detaches the host from a port.
    pub fn detach(&mut self, port: PortIx) -> Option<Host> {
        self.hosts.remove(&port)
    }

    /// The host on a port.
    ///
    /// # Panics
    /// If there is none.
    pub fn host(&mut self, port: PortIx) -> &mut Host {
        self.hosts.get_mut(&port).expect("a host is attached to the port")
    }

    /// All hosts, by port.
    pub fn hosts(&mut self) -> impl Iterator<Item = (PortIx, &mut Host)> {
        self.hosts.iter_mut().map(|(port, host)| (*port, host))
    }

    /// Polls the hosts and forwards their frames until there is no more work at this instant.
    ///
    /// If frames queued for other nodes use up the buffers, the remaining frames stay queued in the
    /// hosts.
    pub fn run(&mut self, now: Instant) {
        while self.turn(now) {}
    }

    /// Polls the hosts once and forwards one batch. Returns whether there may be more work at this
    /// instant. A simulated tunnel that drains [`SwitchSim::take_wire`] after each turn never
    /// exhausts the buffers.
    pub fn turn(&mut self, now: Instant) -> bool {
        let mut moved = false;
        for host in self.hosts.values_mut() {
            moved |= host.poll(now);
        }
        let collected = self.collect();
        if collected {
            self.forward(now);
        }
        let is_starved = !collected && self.hosts.values().any(Host::is_sending);
        collected || (moved && !is_starved)
    }

    /// When a host next needs polling, unless a frame arrives first.
    pub fn next_at(&mut self, now: Instant) -> Option<Instant> {
        self.hosts.values_mut().filter_map(|host| host.poll_at(now)).min()
    }

    /// Counts a frame as received, forwards it and delivers the result. Its metadata gives the
    /// ingress; see [`SwitchSim::make_frame`].
    pub fn inject(&mut self, now: Instant, frame: Frame) {
        let context = self.context();
        match frame.meta.ingress {
            Ingress::Port(port) => context.count_received(port, &frame),
            Ingress::Node(_) | Ingress::Switch => count_received(context.counters, &frame),
        }
        self.batch.push(frame);
        self.forward(now);
    }

    /// Forwards and delivers frames. Unlike [`SwitchSim::inject`], this does not count them as
    /// received: the caller does that through [`SwitchSim::context`], as a tunnel would.
    pub fn forward_batch(&mut self, now: Instant, batch: &mut Batch) {
        self.batch.append(batch);
        self.forward(now);
    }

    /// Takes the nodes whose frames failed validation in the last batch. See
    /// [`Switch::take_foreign`].
    pub fn take_foreign(&mut self) -> Vec<(NodeIx, Reason)> {
        self.switch.take_foreign().collect()
    }

    /// Forwards and delivers a frame from `node`. It is counted as dropped if it is too long or no
    /// buffer is available.
    pub fn receive(&mut self, now: Instant, node: NodeIx, bytes: &[u8]) {
        match self.make_frame(Ingress::Node(node), bytes) {
            Ok(frame) => self.inject(now, frame),
            Err(reason) => {
                self.worker.received.add(1);
                self.worker.count_drop(reason, 1);
            }
        }
    }

    /// Creates a frame from this node's pool.
    ///
    /// # Errors
    /// [`Reason::PoolEmpty`] if all buffers are in use, or [`Reason::Malformed`] if `bytes` exceeds
    /// the maximum frame length.
    pub fn make_frame(&mut self, ingress: Ingress, bytes: &[u8]) -> Result<Frame, Reason> {
        let mut frame = self.pool.take().ok_or(Reason::PoolEmpty)?;
        if !frame.append(bytes) {
            self.pool.put(frame);
            return Err(Reason::Malformed);
        }
        frame.meta.ingress = ingress;
        Ok(frame)
    }

    /// Passes each packet queued for another node to `carry`, segmented and with complete
    /// checksums, and counts it as delivered.
    pub fn send_wire(&mut self, mut carry: impl FnMut(NodeIx, &[u8])) {
        let mut packet = Vec::new();
        while let Some((node, frame)) = self.wire.pop_front() {
            let cut = wire::parse(frame.data())
                .and_then(|headers| Segmenter::new(&frame, &headers))
                .map(|cut| {
                    for ix in 0..cut.segments() {
                        packet.resize(cut.segment_len(ix), 0);
                        cut.write(ix, &mut packet);
                        carry(node, &packet);
                    }
                });
            match cut {
                Ok(()) => self.sent(frame),
                Err(reason) => self.dropped(frame, reason),
            }
        }
    }

    /// Takes the oldest frame queued for another node, for a simulated tunnel. It counts as queued
    /// until it is passed to [`SwitchSim::sent`] or [`SwitchSim::dropped`].
    pub fn take_wire(&mut self) -> Option<(NodeIx, Frame)> {
        self.wire.pop_front()
    }

    /// Counts a frame as delivered to its node and releases its buffer.
    pub fn sent(&mut self, frame: Frame) {
        self.worker.delivered.add(frame.packets());
        self.worker.delivered_bytes.add(frame.len() as u64);
        self.pool.put(frame);
    }

    /// Counts a frame as dropped and releases its buffer.
    pub fn dropped(&mut self, frame: Frame, reason: Reason) {
        self.worker.count_drop(reason, frame.packets());
        self.pool.put(frame);
    }

    /// The context for a source, sink or uplink.
    pub fn context(&mut self) -> Context<'_> {
        Context { tables: &self.tables, pool: &mut self.pool, counters: &self.worker }
    }

    /// The connection tracking table.
    pub fn flows(&self) -> &Arc<FlowTable> {
        self.switch.flows()
    }

    /// The node's counters.
    pub fn totals(&self) -> Totals {
        self.counters.sum()
    }

    /// The counters of one port.
    pub fn port_totals(&self, port: PortIx) -> PortTotals {
        self.counters.port(port)
    }

    /// Number of buffers in use, which hold the frames queued for other nodes.
    pub fn buffers_in_use(&self) -> usize {
        self.pool.in_use()
    }

    /// Fills the batch with what hosts have sent; returns whether there was anything.
    fn collect(&mut self) -> bool {
        let context =
            Context { tables: &self.tables, pool: &mut self.pool, counters: &self.worker };
        for (port, host) in &mut self.hosts {
            while self.batch.len() < BATCH_MAX {
                let Some(mut frame) = context.pool.take() else {
                    return !self.batch.is_empty();
                };
                if !host.send(&mut frame) {
                    context.pool.put(frame);
                    break;
                }
                frame.meta.ingress = Ingress::Port(*port);
                context.count_received(*port, &frame);
                self.batch.push(frame);
            }
        }
        !self.batch.is_empty()
    }

    fn forward(&mut self, now: Instant) {
        let mut context =
            Context { tables: &self.tables, pool: &mut self.pool, counters: &self.worker };
        self.switch.forward(&mut context, now, &mut self.batch, &mut self.out);
        for (egress, frame) in self.out.drain(..) {
            match egress {
                Egress::Node(node) => self.wire.push_back((node, frame)),
                Egress::Port(port) => match self.hosts.get_mut(&port) {
                    Some(host) => match host.deliver(&frame) {
                        Ok(()) => context.finish_delivered(port, frame),
                        Err(reason) => context.finish_dropped(port, reason, frame),
                    },
                    None => context.finish_dropped(port, Reason::PortGone, frame),
                },
            }
        }
    }
}

fn count_received(counters: &WorkerCounters, frame: &Frame) {
    counters.received.add(frame.packets());
    counters.received_bytes.add(frame.len() as u64);
}
