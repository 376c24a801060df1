//! The forwarding pipeline, with its stages in execution order.
//!
//! ```text
//!  parse ─► link ─► neighbor ─► admit ─► guard ─► serve ─► route ─► gate ─► TTL ─► MTU ─► rewrite
//! ```
//!
//! Any stage may drop a frame, some with an ICMP error, and the neighbor stage may answer it. After
//! that stage, packets of established flows may skip the rest: see `forward_cached`.
//!
//! [`Switch::forward`] drains a batch and updates the counters, and `decide` in [`stages`] runs the stages for
//! one frame. Nothing here allocates or logs, and only captures and new connections read the clock.
//! Only flow table updates, including those from a cache, and fragment or affinity lookups take a lock.
//!
//! Per-frame functions are always inlined, because the call overhead would equal their work.

mod cache;
mod egress;
mod next_hops;
mod reordering;
mod replies;
mod routing;
pub(super) mod sender;
mod stages;

use std::sync::Arc;
use std::time::Instant;

use self::routing::{RouteResult, route, route_translated};
use self::sender::{Sender, is_for_tunnel};
use self::stages::Stop;
use crate::config::Config;
use crate::flows::{EARLY_FRAGMENTS_MAX, FlowTable, Ticks};
use crate::frame::{BATCH_MAX, Batch, Frame, Ingress};
use crate::mac::Mac;
use crate::observe::Record;
use crate::pipeline::icmp_error::ErrorBudget;
use crate::pipeline::metering;
use crate::port::{Context, NodeIx, PortIx};
use crate::tables::{OBSERVERS_MAX, Port, PortEntry, PortKind, Tables};
use crate::verdict::{Egress, Reason, Verdict};
use crate::wire::Ip;

/// The switch of one worker.
#[derive(Debug)]
pub struct Switch {
    errors: ErrorBudget,
    /// Shared with the other workers' switches.
    flows: Arc<FlowTable>,
    /// Frame counter, used as input for random endpoint selection.
    chances: u64,
    /// The current frame's fragments after the first.
    later_fragments: Vec<Frame>,
    /// Fragments that follow the batch, because it had their first one.
    early_fragments: Vec<Frame>,
    /// Nodes whose frames failed source or VTEP validation in the last batch.
    foreign: Vec<(NodeIx, Reason)>,
}

impl Switch {
    /// Creates a switch with its own flow table.
    pub fn new(config: &Config, now: Instant) -> Self {
        Self::with_flows(config, now, Arc::new(FlowTable::new(config.flows_max, 0, now)))
    }

    /// Creates a switch with a shared flow table. Its only other state is the ICMP rate limit; the
    /// tables are passed with each batch.
    pub fn with_flows(config: &Config, now: Instant, flows: Arc<FlowTable>) -> Self {
        Self {
            errors: ErrorBudget::new(config.icmp_errors_per_s, now),
            flows,
            chances: 0,
            later_fragments: Vec::with_capacity(BATCH_MAX),
            early_fragments: Vec::with_capacity(EARLY_FRAGMENTS_MAX),
            foreign: Vec::with_capacity(BATCH_MAX),
        }
    }

    /// Processes and drains `batch`. Forwarded frames are appended to `out` in order. Dropped
    /// frames are counted and returned to the pool.
    ///
    /// Frames in `out` have been counted as received or originated, and not yet as delivered.
    pub fn forward(
        &mut self,
        context: &mut Context<'_>,
        now: Instant,
        batch: &mut Batch,
        out: &mut Vec<(Egress, Frame)>,
    ) {
        self.foreign.clear();
        self.flows.catch_up(now);
        let ticks = self.flows.ticks(now);
        let mut round = Round { context, now, ticks, out };

        while !batch.is_empty() {
            self.forward_batch(&mut round, batch);
            if !self.early_fragments.is_empty() {
                batch.append(&mut self.early_fragments);
            }
        }
    }

    #[inline(always)]
    fn forward_batch(&mut self, round: &mut Round<'_, '_>, batch: &mut Batch) {
        if !round.context.tables.observers.is_empty() || self.flows.meter().is_some() {
            return self.forward_observed(round, batch);
        }
        for mut frame in batch.drain(..) {
            self.chances = self.chances.wrapping_add(1);
            let (ingress, packets) = (frame.meta.ingress, frame.packets());
            let verdict =
                self.decide(round, &mut frame).map_or_else(Stop::verdict, Verdict::Forward);
            self.apply_verdict(round, verdict, ingress, packets, frame);
        }
    }

    /// Like [`Switch::forward`], and passes each frame and its verdict to the observers and the meter.
    #[inline(never)]
    fn forward_observed(&mut self, round: &mut Round<'_, '_>, batch: &mut Batch) {
        let tables = round.context.tables;
        for mut frame in batch.drain(..) {
            self.chances = self.chances.wrapping_add(1);
            let (ingress, packets) = (frame.meta.ingress, frame.packets());
            let observed = (!tables.observers.is_empty()).then(|| {
                let copies: [_; OBSERVERS_MAX] =
                    std::array::from_fn(|ix| tables.observers.get(ix)?.copy(frame.data()));
                (Record::begin(tables, frame.data(), ingress, Instant::now()), copies)
            });
            let metered = self.flows.meter().and_then(|_| metering::sample(&frame));
            let verdict =
                self.decide(round, &mut frame).map_or_else(Stop::verdict, Verdict::Forward);
            if let Some((mut record, copies)) = observed {
                record.finish(tables, &frame, verdict);
                for (observer, copy) in tables.observers.iter().zip(copies) {
                    observer.offer(tables, &record, copy);
                }
            }
            if let (Some(meter), Some(sample)) = (self.flows.meter(), metered) {
                metering::count(meter, &sample, &frame, verdict);
            }
            self.apply_verdict(round, verdict, ingress, packets, frame);
        }
    }

    /// Takes the nodes whose frames failed source or VTEP validation in the last batch, with each
    /// drop reason. At most [`BATCH_MAX`] are recorded per batch.
    pub fn take_foreign(&mut self) -> impl Iterator<Item = (NodeIx, Reason)> {
        self.foreign.drain(..)
    }

    /// The connection tracking table.
    pub fn flows(&self) -> &Arc<FlowTable> {
        &self.flows
    }

    fn note_foreign(&mut self, node: NodeIx, reason: Reason) {
        let is_foreign = matches!(reason, Reason::VxlanSource | Reason::VxlanVtep);
        if is_foreign && self.foreign.len() < BATCH_MAX {
            self.foreign.push((node, reason));
        }
    }

    /// Applies the verdict and updates the counters.
    #[inline(always)]
    fn apply_verdict(
        &mut self,
        round: &mut Round<'_, '_>,
        verdict: Verdict,
        ingress: Ingress,
        packets: u64,
        frame: Frame,
    ) {
        let counters = round.context.counters;
        match (verdict, ingress) {
            (Verdict::Forward(egress), _) => {
                round.out.push((egress, frame));
                // Even an empty drain costs several instructions.
                if self.later_fragments.is_empty() {
                    return;
                }
                for fragment in self.later_fragments.drain(..) {
                    counters.originated.add(1);
                    round.out.push((egress, fragment));
                }
            }
            (Verdict::Answered, Ingress::Port(port)) => {
                counters.answered.add(packets);
                counters.originated.add(1);
                round.out.push((Egress::Port(port), frame));
            }
            (Verdict::Answered, Ingress::Node(node)) => {
                counters.answered.add(packets);
                counters.originated.add(1);
                round.out.push((Egress::Node(node), frame));
            }
            (Verdict::Answered, Ingress::Switch) => {
                counters.answered.add(packets);
                round.context.pool.put(frame);
            }
            (Verdict::Drop(reason), ingress) => {
                counters.count_drop(reason, packets);
                match ingress {
                    Ingress::Port(port) => {
                        if let Some(counters) = counters.port(port) {
                            counters.dropped.add(packets);
                        }
                    }
                    Ingress::Node(node) => self.note_foreign(node, reason),
                    Ingress::Switch => {}
                }
                round.context.pool.put(frame);
            }
        }
    }
}

/// The predicted outcome of the stages after load balancing.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Prediction {
    /// Forwarded, with a description of the egress.
    Forwarded(&'static str),
    /// Dropped with an error to the sender.
    Refused(Reason),
    /// Dropped silently.
    Dropped(Reason),
}

/// Predicts the outcome of the stages after load balancing, for a packet from a `kind` port.
pub(crate) fn predict(tables: &Tables, kind: PortKind, ip: &Ip, is_translated: bool) -> Prediction {
    let entry = PortEntry { kind, mac: Mac::HOST, mtu: u16::MAX, addresses: Vec::new() };
    let port = Port::new(entry);
    let sender = Sender::Port(&port);
    if sender.is_pod() && is_for_tunnel(tables, ip) {
        return Prediction::Dropped(Reason::TunnelPort);
    }
    let routed = if is_translated {
        route_translated(tables, ip.destination)
    } else {
        route(tables, sender, ip)
    };
    match routed {
        RouteResult::Out(Egress::Port(PortIx::HOST)) => {
            Prediction::Forwarded("to the node, or routed through it")
        }
        RouteResult::Out(Egress::Port(_)) => Prediction::Forwarded("to a pod on this node"),
        RouteResult::Out(Egress::Node(_)) => {
            Prediction::Forwarded("to another node, or a pod on it")
        }
        RouteResult::Router => Prediction::Refused(Reason::NoService),
        RouteResult::Nowhere(reason) => Prediction::Dropped(reason),
        RouteResult::Unreachable(_) => Prediction::Refused(Reason::NoSuchAddress),
    }
}

/// State shared by all frames of a batch.
struct Round<'r, 'c> {
    context: &'r mut Context<'c>,
    now: Instant,
    /// `now` in the flow table's time base.
    ticks: Ticks,
    out: &'r mut Vec<(Egress, Frame)>,
}
