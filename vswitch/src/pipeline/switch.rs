//! The forwarding pipeline, with its stages in execution order.
//!
//! ```text
//!  parse ─► link ─► neighbor ─► admit ─► guard ─► serve ─► route ─► gate ─► TTL ─► MTU ─► rewrite
//! ```
//!
//! Any stage may drop a frame, some with an ICMP error, and the neighbor stage may answer it. After
//! that stage, packets of established flows may skip the rest: see `forward_cached`.
//!
//! [`Switch::forward`] drains a batch and updates the counters, and `decide` runs the stages for
//! one frame. Nothing here allocates or logs, and only captures and new connections read the clock.
//! Only flow table updates, including those from a cache, and fragment or affinity lookups take a lock.
//!
//! Per-frame functions are always inlined, because the call overhead would equal their work.

mod egress;
mod replies;
mod routing;
pub(super) mod sender;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use self::egress::Steered;
use self::replies::speaker;
use self::routing::{Next, RouteResult, is_hop, route, route_translated, waits_for_node};
use self::sender::{
    Sender, admit, check_link, find_sender, is_for_tunnel, is_group, is_link_local,
    is_link_local_request, is_tunnel,
};
use crate::config::Config;
use crate::flows::{self, Entrance, FlowTable, Hit, Ticks};
use crate::frame::{BATCH_MAX, Batch, Frame, GsoKind, Ingress};
use crate::mac::Mac;
use crate::observe::Record;
use crate::pipeline::icmp_error::{Error, ErrorBudget};
use crate::pipeline::service::{Rejection, Served, Stage};
use crate::pipeline::{autoconf, dhcp, fragment, metering, nat, neighbor, policy};
use crate::port::{Context, NodeIx, PortIx};
use crate::tables::{Awaited, Gate, OBSERVERS_MAX, Port, PortEntry, PortKind, Tables};
use crate::verdict::{Egress, Reason, Verdict};
use crate::wire::{self, ETHERNET_LEN, Fragment, Ip, Network, Transport, udp};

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
        if !round.context.tables.observers.is_empty() || self.flows.meter().is_some() {
            return self.forward_observed(&mut round, batch);
        }
        for mut frame in batch.drain(..) {
            self.chances = self.chances.wrapping_add(1);
            let (ingress, packets) = (frame.meta.ingress, frame.packets());
            let verdict = self.decide(&mut round, &mut frame);
            self.apply_verdict(&mut round, verdict, ingress, packets, frame);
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
                    std::array::from_fn(|ix| tables.observers.get(ix)?.copy(&frame));
                (Record::begin(tables, &frame, Instant::now()), copies)
            });
            let metered = self.flows.meter().and_then(|_| metering::sample(&frame));
            let verdict = self.decide(round, &mut frame);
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

    /// Runs the pipeline for one frame. On [`Verdict::Answered`], `frame` holds the reply for the
    /// sender. ICMP errors are appended directly to the round's output.
    #[inline(always)]
    fn decide(&mut self, round: &mut Round<'_, '_>, frame: &mut Frame) -> Verdict {
        let tables = round.context.tables;
        let sender = match find_sender(tables, frame.meta.ingress) {
            Ok(sender) => sender,
            Err(reason) => return Verdict::Drop(reason),
        };

        // Parse: read each header once. Offsets are valid from here on.
        let parsed = wire::parse(frame.data());
        let headers = match &parsed {
            Ok(headers) => headers,
            Err(reason) => return Verdict::Drop(*reason),
        };

        // Link: validate the source and destination MAC addresses.
        if let Err(reason) = check_link(tables, sender, headers) {
            return Verdict::Drop(reason);
        }

        // Neighbor: answer ARP, ND and DHCP, and drop other multicast.
        let ip = match (&headers.network, sender) {
            (Network::Arp, Sender::Port(asker)) => {
                return neighbor::answer_arp(tables, asker, frame);
            }
            (Network::Ip(ip), Sender::Port(asker)) if neighbor::is_discovery(ip) => {
                return neighbor::answer_discovery(tables, asker, ip, frame);
            }
            (Network::Ip(ip), Sender::Node(node)) if neighbor::is_discovery(ip) => {
                return neighbor::answer_peer(tables, node, headers, frame);
            }
            (Network::Arp, Sender::Node(node)) => {
                return neighbor::answer_peer(tables, node, headers, frame);
            }
            (Network::Ip(ip), Sender::Port(_) | Sender::Node(_)) => ip,
        };
        if headers.destination.is_multicast() || is_group(ip.destination) {
            return match sender {
                Sender::Port(asker) if dhcp::is_question(asker, ip) => {
                    dhcp::answer(tables, asker, ip, frame)
                }
                Sender::Port(asker) => autoconf::answer(tables, asker, ip, frame),
                Sender::Node(_) => Verdict::Drop(Reason::Multicast),
            };
        }
        // Strip link-layer padding, which could make a short packet exceed the MTU.
        frame.set_len(ETHERNET_LEN + ip.len);

        // Shortcut: use the cached egress of an established flow.
        let found = self.flows.find_packet(ip, round.ticks);
        if let Some(hit) = &found
            && let Some(egress) = self.forward_cached(round, sender, frame, ip, hit)
        {
            return Verdict::Forward(egress);
        }

        // Admit: validate the source address.
        let mut tracking = Gate::OPEN;
        if let Err(reason) = admit(tables, sender, ip) {
            if !is_link_local_request(tables, sender, ip)
                && !self.for_egress(round, sender, frame, ip).is_from_holder()
            {
                return Verdict::Drop(reason);
            }
            tracking = Gate::JUDGED;
        }

        // Guard: block pods from the nodes' VXLAN and gossip ports.
        if sender.is_pod() && is_for_tunnel(tables, ip) {
            return Verdict::Drop(Reason::TunnelPort);
        }

        // Serve: load balance Services. The frame is not rewritten until all checks have passed.
        let served = self.serve(round, sender, frame, ip, found.as_ref());
        let (translated, hit) = match &served {
            Served::Plain(hit) => (None, hit.as_ref()),
            Served::Translated(translated) => (Some(translated), translated.hit()),
            Served::Refused(Rejection { reason, is_told: false }) => return Verdict::Drop(*reason),
            Served::Refused(_) if tables.who_is_awaited() == Awaited::All => {
                return Verdict::Drop(Reason::Awaited);
            }
            Served::Refused(Rejection { reason, is_told: true }) => {
                return self.reject(round, frame, headers, ip, *reason);
            }
        };

        // Route: find the egress.
        let routed = match translated {
            None => route(tables, sender, ip),
            Some(translated) => {
                let (address, port) = translated.destination();
                if sender.is_pod() && is_tunnel(tables, ip, address, port) {
                    return Verdict::Drop(Reason::TunnelPort);
                }
                match translated.is_for_host(tables) {
                    true => RouteResult::Out(Egress::Port(PortIx::HOST)),
                    false => route_translated(tables, address),
                }
            }
        };
        let egress = match routed {
            RouteResult::Out(Egress::Port(PortIx::HOST))
                if sender.gate().is_steered()
                    && let Some(steered) =
                        self.for_egress(round, sender, frame, ip).steer(translated) =>
            {
                match steered {
                    Steered::Out(egress, gate) => {
                        tracking = gate;
                        egress
                    }
                    Steered::Drop(reason) => return Verdict::Drop(reason),
                    Steered::Refuse(error) => {
                        return self.refuse(round, frame, headers, Reason::NatPorts, error);
                    }
                }
            }
            RouteResult::Out(Egress::Port(PortIx::HOST))
                if waits_for_node(tables, sender, ip, translated) =>
            {
                return Verdict::Drop(Reason::Awaited);
            }
            RouteResult::Out(egress) => egress,
            RouteResult::Router => return self.answer(round, frame, headers, ip, sender),
            RouteResult::Nowhere(Reason::Martian)
                if self.is_link_local_reply(round, sender, frame, ip, hit) =>
            {
                tracking = Gate::JUDGED;
                Egress::Port(PortIx::HOST)
            }
            RouteResult::Nowhere(Reason::NotForUs | Reason::ForeignSource)
                if let Some(egress) = self.for_egress(round, sender, frame, ip).relay() =>
            {
                tracking = if sender.is_host() { Gate::JUDGED } else { Gate::FOR_SNAT };
                egress
            }
            RouteResult::Nowhere(reason) => return Verdict::Drop(reason),
            RouteResult::Unreachable(error) => {
                let Some(translated) = translated else {
                    return self.refuse(round, frame, headers, Reason::NoSuchAddress, error);
                };
                return self.lose(round, frame, headers, ip, translated);
            }
        };
        let next = match Next::find(tables, egress) {
            Ok(next) => next,
            Err(reason) => return Verdict::Drop(reason),
        };

        // Gate: enforce the policies of both ends.
        let of_service = translated.map_or(Gate::OPEN, |_| tables.gate_of_translated());
        let gate = sender.gate().and(next.gate).and(of_service).and(tracking);
        if !gate.is_open() {
            let packet = policy::Packet { frame, ip, translated, hit };
            if let Err(reason) = self.pass(round, gate, &packet) {
                return Verdict::Drop(reason);
            }
        }

        // TTL: check for expiry.
        let is_hop = is_hop(sender, egress);
        if is_hop && ip.ttl <= 1 {
            return self.refuse_as(
                round,
                frame,
                headers,
                Reason::TtlExpired,
                Error::TimeExceeded,
                speaker(translated, ip),
            );
        }

        // MTU: reject an oversize packet before NAT, or fragment it below.
        let mut mtu = next.mtu;
        let too_long = match packet_len_max(frame, ip) {
            Ok(len) if len > usize::from(mtu) => {
                let to = translated.map_or(ip.destination, |translated| translated.destination().0);
                mtu = tables.link_mtu(to).unwrap_or(mtu);
                len > usize::from(mtu)
            }
            Ok(_) => false,
            Err(reason) => return Verdict::Drop(reason),
        };
        if too_long && (ip.dont_fragment || frame.meta.gso.is_some()) {
            let error = Error::TooBig { mtu };
            let speaker = speaker(translated, ip);
            return self.refuse_as(round, frame, headers, Reason::TooBig, error, speaker);
        }

        // Rewrite: update the headers before fragmenting, so that all fragments get them.
        if let Some(translated) = translated
            && let Err(reason) = translated.apply(frame, ip)
        {
            return Verdict::Drop(reason);
        }
        let data = frame.data_mut();
        if is_hop {
            wire::decrement_ttl(data);
        } else if gate.is_for_snat() {
            egress::disarm(data, ip);
        }
        next.address(data);
        if too_long {
            let (pool, later) = (&mut *round.context.pool, &mut self.later_fragments);
            if let Err(reason) = fragment::fragment(frame, ip, mtu, pool, later) {
                return Verdict::Drop(reason);
            }
        }
        if let Some(hit) = &found {
            self.cache_egress(round, frame.meta.ingress, egress, gate, hit);
        }
        Verdict::Forward(egress)
    }

    /// Forwards an ordinary packet to its flow's cached egress.
    ///
    /// The stages from admit to gate depend only on the tables, the ingress and the flow, all of
    /// which match the cache entry. Per-packet conditions are checked here. This never drops a
    /// packet; it returns `None` to run the full pipeline instead.
    #[inline(always)]
    fn forward_cached(
        &self,
        round: &Round<'_, '_>,
        sender: Sender<'_>,
        frame: &mut Frame,
        ip: &Ip,
        hit: &Hit,
    ) -> Option<Egress> {
        let tables = round.context.tables;
        let egress = hit.egress(Entrance::new(tables.stamp(), frame.meta.ingress)?)?;
        let next = Next::find(tables, egress).ok()?;
        let is_hop = is_hop(sender, egress);
        let is_unusual = flows::may_begin_or_end(frame, ip)
            || (is_hop && ip.ttl <= 1)
            || packet_len_max(frame, ip).unwrap_or(usize::MAX) > usize::from(next.mtu);
        if is_unusual || (!hit.is_plain() && nat::translate(frame, ip, hit.packed()).is_err()) {
            return None;
        }
        self.flows.note_more(hit, round.ticks, frame.packets(), frame.len() as u64);
        let data = frame.data_mut();
        if is_hop {
            wire::decrement_ttl(data);
        }
        next.address(data);
        Some(egress)
    }

    /// Caches the egress of a packet that passed every stage, for [`Self::forward_cached`].
    #[inline(never)]
    fn cache_egress(
        &self,
        round: &Round<'_, '_>,
        ingress: Ingress,
        egress: Egress,
        gate: Gate,
        hit: &Hit,
    ) {
        let tables = round.context.tables;
        let stage = policy::Stage { tables, flows: &self.flows, now: round.ticks };
        // A flow that no longer needs NAT or policies is not refreshed, so do not cache it.
        let stays = if gate.is_open() { !hit.is_plain() } else { stage.stays(hit) };
        if let Some(entrance) =
            Entrance::new(tables.stamp(), ingress).filter(|_| stays && !gate.is_for_snat())
        {
            self.flows.set_shortcut(hit, entrance, egress);
        }
    }

    #[inline(always)]
    fn serve(
        &self,
        round: &Round<'_, '_>,
        sender: Sender<'_>,
        frame: &Frame,
        ip: &Ip,
        found: Option<&Hit>,
    ) -> Served {
        let tables = round.context.tables;
        let stage = Stage {
            tables,
            flows: &self.flows,
            now: round.ticks,
            client: match sender {
                Sender::Port(entry) => Some(entry.kind),
                Sender::Node(_) => None,
            },
            chance: self.chances,
        };
        stage.serve(frame, ip, found)
    }

    #[inline(always)]
    fn for_egress<'p>(
        &'p self,
        round: &'p Round<'_, '_>,
        sender: Sender<'p>,
        frame: &'p Frame,
        ip: &'p Ip,
    ) -> egress::Packet<'p> {
        let tables = round.context.tables;
        egress::Packet { tables, flows: &self.flows, now: round.ticks, sender, frame, ip }
    }

    /// Whether a pod's packet answers one that passed [`is_link_local_request`].
    #[cold]
    fn is_link_local_reply(
        &self,
        round: &Round<'_, '_>,
        sender: Sender<'_>,
        frame: &Frame,
        ip: &Ip,
        hit: Option<&Hit>,
    ) -> bool {
        let stage =
            policy::Stage { tables: round.context.tables, flows: &self.flows, now: round.ticks };
        sender.is_pod()
            && ip.destination.is_ipv4()
            && is_link_local(ip.destination)
            && stage.is_reply(&policy::Packet { frame, ip, translated: None, hit })
    }

    /// Runs the policy stage.
    #[inline]
    fn pass(
        &self,
        round: &Round<'_, '_>,
        gate: Gate,
        packet: &policy::Packet<'_>,
    ) -> Result<(), Reason> {
        if gate.is_shut() {
            return Err(Reason::PolicyPending);
        }
        let stage =
            policy::Stage { tables: round.context.tables, flows: &self.flows, now: round.ticks };
        stage.admit(packet)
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
    let port = Port { entry, gate: Gate::OPEN };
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

/// Length of the IP packet or, for a GSO frame, of its longest segment.
#[inline(always)]
fn packet_len_max(frame: &Frame, ip: &Ip) -> Result<usize, Reason> {
    let Some(gso) = frame.meta.gso else {
        return Ok(ip.len);
    };
    let header_len = match (gso.kind, ip.transport, ip.source) {
        (GsoKind::Tcp4, Transport::Tcp { header_len, .. }, IpAddr::V4(_))
        | (GsoKind::Tcp6, Transport::Tcp { header_len, .. }, IpAddr::V6(_)) => header_len,
        (GsoKind::Udp, Transport::Udp { .. }, _) => udp::HEADER_LEN,
        (GsoKind::Tcp4 | GsoKind::Tcp6 | GsoKind::Udp, _, _) => return Err(Reason::BadOffload),
    };
    if ip.fragment != Fragment::Whole || gso.size == 0 {
        return Err(Reason::BadOffload);
    }
    let headers_len = ip.transport_offset - ETHERNET_LEN + header_len;
    Ok(ip.len.min(headers_len + usize::from(gso.size)))
}
