//! A daemon's switch, one packet at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use vswitch::config::Config;
use vswitch::counters::WorkerCounters;
use vswitch::flows::{FlowTable, Openers, SavedAffinity, SavedFlow, SavedLookup, SavedOpener};
use vswitch::frame::{Batch, Frame, Ingress, Pool};
use vswitch::mac::Mac;
use vswitch::pipeline::cache::Checker;
use vswitch::pipeline::switch;
use vswitch::port::Context;
use vswitch::tables::Tables;
use vswitch::verdict::Egress;

use crate::packet::Packet;

const FLOWS_MAX: u32 = 16_384;

/// A packet and its error reply.
const FRAMES_MAX: usize = 2;

pub(crate) struct Switch {
    inner: switch::Switch,
    booted: Instant,
    pool: Pool,
    counters: WorkerCounters,
    /// These are empty between packets, and only save allocations.
    bytes: Vec<u8>,
    batch: Batch,
    out: Vec<(Egress, Frame)>,
}

/// What a daemon leaves in the run directory.
pub(crate) struct SavedFlows {
    at: Instant,
    flows: Vec<SavedFlow>,
    lookups: Vec<SavedLookup>,
    affinity: Vec<SavedAffinity>,
    openers: Vec<SavedOpener>,
    uptime: Duration,
}

impl Switch {
    pub(crate) fn new(saved: Option<SavedFlows>, seed: u64, now: Instant) -> Self {
        let flows = Arc::new(FlowTable::new(FLOWS_MAX, seed, now));
        let uptime = saved.as_ref().map_or(Duration::ZERO, |saved| saved.uptime + (now - saved.at));
        flows.start_openers(Openers::memory(), uptime, now);
        if let Some(saved) = saved {
            flows.openers().unwrap().resume(&saved.openers);
            let age = now - saved.at;
            flows.resume(&saved.flows, now);
            flows.lookups().resume(&saved.lookups, age, flows.ticks(now));
            flows.affinity().resume(&saved.affinity, age, flows.ticks(now));
        }

        Self {
            inner: switch::Switch::with_flows(&Config::default(), now, flows),
            booted: now.checked_sub(uptime).unwrap(),
            pool: Pool::new(FRAMES_MAX),
            counters: WorkerCounters::new(0),
            bytes: Vec::new(),
            batch: Batch::new(),
            out: Vec::new(),
        }
    }

    pub(crate) fn flows(&self) -> &Arc<FlowTable> {
        self.inner.flows()
    }

    pub(crate) fn save(&self, tables: &Tables, now: Instant) -> SavedFlows {
        let flows = self.flows();
        SavedFlows {
            at: now,
            flows: Checker { tables, flows, now }.flows_to_save(),
            lookups: flows.lookups().save(flows.ticks(now)),
            affinity: flows.affinity().save(flows.ticks(now)),
            openers: flows.openers().unwrap().save(flows.ticks(now)),
            uptime: now - self.booted,
        }
    }

    /// Returns the forwarded packet, or the reset that answers it.
    pub(crate) fn forward(
        &mut self,
        tables: &Tables,
        ingress: Ingress,
        packet: Packet,
        now: Instant,
    ) -> Option<(Egress, Packet)> {
        match ingress {
            Ingress::Port(port) => {
                packet.write(tables.port(port)?.mac, Mac::ROUTER, &mut self.bytes);
            }
            Ingress::Node(node) => {
                packet.write(tables.peer(node)?.vtep_mac, tables.node.vtep_mac, &mut self.bytes);
            }
            Ingress::Switch => unreachable!("only the switch itself has this ingress"),
        }
        let mut frame = self.pool.take().unwrap();
        assert!(frame.append(&self.bytes));
        self.bytes.clear();
        frame.meta.ingress = ingress;

        self.batch.push(frame);
        let mut context = Context { tables, pool: &mut self.pool, counters: &self.counters };
        self.inner.forward(&mut context, now, &mut self.batch, &mut self.out);

        let (egress, frame) = self.out.pop()?;
        let packet = Packet::of_frame(frame.data());
        self.pool.put(frame);
        Some((egress, packet?))
    }
}
