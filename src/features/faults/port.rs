//! The wire in front of a port of the switch.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use vswitch::counters::WorkerCounters;
use vswitch::flows::{FlowTable, Tuple};
use vswitch::frame::{Frame, Ingress, Pool};
use vswitch::offload::Segmenter;
use vswitch::port::{Context, PortIx, Sink};
use vswitch::runtime::engine::{Engine, Port};
use vswitch::tables::Tables;
use vswitch::verdict::Reason;
use vswitch::wire::{self, Headers, Network};

use crate::packet::{Packet, Party, Route};
use crate::schedule::Fate;
use crate::{Outlet, Wire};

impl Wire {
    /// Puts the wire in front of a port, and takes one of its sinks for that.
    #[must_use]
    pub fn before(&self, engine: &Engine, ix: PortIx, mut port: Port) -> Port {
        let Some(sink) = port.sinks.pop() else { return port };
        let outlet: Arc<dyn Outlet> = Arc::new(PortOutlet {
            writer: Mutex::new(Writer { sink, pool: Pool::new(1) }),
            ix,
            tables: Box::new(engine.tables_loader()),
            counters: WorkerCounters::new(0),
        });

        let wrap = |sink| -> Box<dyn Sink> {
            Box::new(WireSink {
                wire: self.clone(),
                flows: Arc::clone(engine.flows()),
                ix,
                sink,
                outlet: Arc::clone(&outlet),
                segment: Frame::new(),
            })
        };
        Port { source: port.source, sinks: port.sinks.into_iter().map(wrap).collect() }
    }
}

/// A sink that any thread can use.
struct PortOutlet {
    writer: Mutex<Writer>,
    ix: PortIx,
    tables: Box<dyn Fn() -> Arc<Tables> + Send + Sync>,
    /// Its own, because the switch has counted the packets as delivered.
    counters: WorkerCounters,
}

impl fmt::Debug for PortOutlet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PortOutlet").field("ix", &self.ix).finish_non_exhaustive()
    }
}

struct Writer {
    sink: Box<dyn Sink>,
    pool: Pool,
}

impl Outlet for PortOutlet {
    fn write(&self, bytes: &[u8]) -> bool {
        let Writer { sink, pool } =
            &mut *self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(mut frame) = pool.take() else { return false };
        if !frame.append(bytes) {
            pool.put(frame);
            return false;
        }

        let delivered = self.counters.delivered.get();
        let tables = (self.tables)();
        let mut context = Context { tables: &tables, pool, counters: &self.counters };
        sink.send(&mut context, frame);
        sink.flush(&mut context);
        self.counters.delivered.get() > delivered
    }

    fn report_loss(&self, frame: &[u8]) {
        (self.tables)().observe_fault(frame, Ingress::Switch, self.ix);
    }
}

/// One worker's sink.
#[derive(Debug)]
struct WireSink {
    wire: Wire,
    flows: Arc<FlowTable>,
    ix: PortIx,
    sink: Box<dyn Sink>,
    outlet: Arc<dyn Outlet>,
    segment: Frame,
}

impl Sink for WireSink {
    fn send(&mut self, context: &mut Context<'_>, frame: Frame) {
        if context.tables.has_offloads() && self.wire.is_idle() {
            return self.sink.send(context, frame);
        }
        let Ok(headers @ Headers { network: Network::Ip(ip), .. }) = wire::parse(frame.data())
        else {
            return self.sink.send(context, frame);
        };
        let segmenter = match Segmenter::new(&frame, &headers) {
            Ok(segmenter) => segmenter,
            Err(reason) => return context.finish_dropped(self.ix, reason, frame),
        };

        // NAT has hidden the sender of a Service's reply. An answer to the packet would go to it.
        let now = self.flows.ticks(Instant::now());
        let answer = Tuple::of(&ip).and_then(|tuple| self.flows.find(&tuple.inverse(), now));
        let real = answer.map(|hit| hit.to().destination);
        let route = Route {
            sender: Party::Address(real.map_or(ip.source, |(address, _)| address)),
            source_port: real.map(|(_, port)| port),
            receiver: Party::Address(ip.destination),
        };

        for number in 0..segmenter.segments() {
            let len = segmenter.write(number, self.segment.spare_mut(0));
            self.segment.set_len(len);
            let bytes = self.segment.data();
            let packet = Packet::new(bytes, &route);

            // The wire may write at once, and must not overtake what the sink has queued.
            self.sink.flush(context);
            match self.wire.pass(&packet, &self.outlet) {
                Fate::Unaffected => send_copy(&mut *self.sink, context, self.ix, bytes),
                Fate::Taken => context.count_delivered(self.ix, 1, len as u64),
                Fate::Lost => {
                    context.count_delivered(self.ix, 1, len as u64);
                    context.tables.observe_fault(bytes, frame.meta.ingress, self.ix);
                }
            }
        }
        context.pool.put(frame);
    }

    fn flush(&mut self, context: &mut Context<'_>) {
        self.sink.flush(context);
    }
}

fn send_copy(sink: &mut dyn Sink, context: &mut Context<'_>, port: PortIx, bytes: &[u8]) {
    let Some(mut frame) = context.pool.take() else {
        return context.count_dropped(port, Reason::PoolEmpty, 1);
    };

    frame.spare_mut(0)[..bytes.len()].copy_from_slice(bytes);
    frame.set_len(bytes.len());
    sink.send(context, frame);
}
