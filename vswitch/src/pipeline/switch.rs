//! The forwarding pipeline, with its stages in execution order.
//!
//! ```text
//!  parse ─► link ─► neighbor ─► admit ─► guard ─► serve ─► route ─► gate ─► TTL ─► MTU ─► rewrite
//! ```
//!
//! Any stage may drop a frame, some with an ICMP error, and the neighbor stage may answer it. After
//! that stage, packets of established flows may skip the rest: see `fast_path`.
//!
//! [`Switch::forward`] drains a batch and updates the counters, and `decide` runs the stages for
//! one frame. Nothing here allocates or logs, only captures read the clock, and only flow table
//! updates and fragment or affinity lookups take a lock.
//!
//! Per-frame functions are always inlined, because the call overhead would equal their work.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use crate::config::Config;
use crate::flows::{self, Entrance, FlowTable, Hit, Ticks};
use crate::frame::{BATCH_MAX, Batch, Frame, GsoKind, Ingress, Meta};
use crate::mac::Mac;
use crate::observe::Record;
use crate::pipeline::icmp_error::{self, Ends, Error, ErrorBudget};
use crate::pipeline::service::{Rejection, Served, Stage, Translated};
use crate::pipeline::{autoconf, dhcp, fragment, nat, neighbor, policy, reset};
use crate::port::{Context, NodeIx, PortIx};
use crate::tables::{
    Awaited, Gate, OBSERVERS_MAX, Port, PortEntry, PortKind, ROUTER_V4, ROUTER_V6, Route, Tables,
};
use crate::verdict::{Egress, Reason, Verdict};
use crate::wire::{self, ETHERNET_LEN, Fragment, Headers, Ip, Network, Transport, checksum, udp};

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
        let ticks = self.flows.ticks(now);
        let mut round = Round { context, now, ticks, out };
        if !round.context.tables.observers.is_empty() {
            return self.forward_observed(&mut round, batch);
        }
        for mut frame in batch.drain(..) {
            self.chances = self.chances.wrapping_add(1);
            let (ingress, packets) = (frame.meta.ingress, frame.packets());
            let verdict = self.decide(&mut round, &mut frame);
            self.apply_verdict(&mut round, verdict, ingress, packets, frame);
        }
    }

    /// Like [`Switch::forward`], and passes each frame and its verdict to the observers.
    #[cold]
    #[inline(never)]
    fn forward_observed(&mut self, round: &mut Round<'_, '_>, batch: &mut Batch) {
        let tables = round.context.tables;
        for mut frame in batch.drain(..) {
            self.chances = self.chances.wrapping_add(1);
            let (ingress, packets) = (frame.meta.ingress, frame.packets());
            let mut record = Record::begin(tables, &frame, Instant::now());
            let copies: [_; OBSERVERS_MAX] =
                std::array::from_fn(|ix| tables.observers.get(ix)?.copy(&frame));
            let verdict = self.decide(round, &mut frame);
            record.finish(tables, &frame, verdict);
            for (observer, copy) in tables.observers.iter().zip(copies) {
                observer.offer(tables, &record, copy);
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

        // Fast path: use the cached egress of an established flow.
        let found = self.flows.find_packet(ip, round.ticks);
        if let Some(hit) = &found
            && let Some(egress) = self.fast_path(round, sender, frame, ip, hit)
        {
            return Verdict::Forward(egress);
        }

        // Admit: validate the source address.
        let mut tracking = Gate::OPEN;
        if let Err(reason) = admit(tables, sender, ip) {
            if !is_link_local_request(tables, sender, ip) {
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
                if translated.is_none() && sender.is_pod() && waits_for_node(tables, ip) =>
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
        let too_long = match packet_len_max(frame, ip) {
            Ok(len) => len > usize::from(next.mtu),
            Err(reason) => return Verdict::Drop(reason),
        };
        if too_long && (ip.dont_fragment || frame.meta.gso.is_some()) {
            let error = Error::TooBig { mtu: next.mtu };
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
        }
        next.address(data);
        if too_long {
            let (pool, later) = (&mut *round.context.pool, &mut self.later_fragments);
            if let Err(reason) = fragment::fragment(frame, ip, next.mtu, pool, later) {
                return Verdict::Drop(reason);
            }
        }
        if let Some(hit) = &found {
            self.cache_egress(round, frame.meta.ingress, egress, gate, hit);
        }
        Verdict::Forward(egress)
    }

    /// The established-flow fast path: forwards an ordinary packet to its flow's cached egress.
    ///
    /// The stages from admit to gate depend only on the tables, the ingress and the flow, all of
    /// which match the cache entry. Per-packet conditions are checked here. This never drops a
    /// packet; it returns `None` to run the full pipeline instead.
    #[inline(always)]
    fn fast_path(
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

    /// Caches the egress of a packet that passed every stage, for the [fast path](Self::fast_path).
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
        if let Some(entrance) = Entrance::new(tables.stamp(), ingress).filter(|_| stays) {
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

    /// Rejects the packet with a TCP reset or ICMP port unreachable from its original destination.
    fn reject(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        ip: &Ip,
        reason: Reason,
    ) -> Verdict {
        if matches!(ip.transport, Transport::Tcp { .. }) {
            self.reset(round, frame, ip);
            return Verdict::Drop(reason);
        }
        let speaker = Some(ip.destination);
        self.refuse_as(round, frame, headers, reason, Error::PortUnreachable, speaker)
    }

    /// Handles a translated packet whose destination no longer exists.
    fn lose(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        written: &Ip,
        translated: &Translated,
    ) -> Verdict {
        if translated.is_original() && matches!(written.transport, Transport::Tcp { .. }) {
            // The pod keeps running while its node's daemon is down, so the client retransmits.
            if translated.hit().is_some_and(Hit::is_established)
                && round.context.tables.is_absent(translated.destination().0)
            {
                return Verdict::Drop(Reason::Awaited);
            }
            if let Some(hit) = translated.hit() {
                self.flows.remove(hit);
            }
            self.reset(round, frame, written);
            return Verdict::Drop(Reason::EndpointGone);
        }
        let speaker = speaker(Some(translated), written);
        let error = Error::HostUnreachable;
        self.refuse_as(round, frame, headers, Reason::NoSuchAddress, error, speaker)
    }

    /// Sends a reset for the segment in `frame`, from its original destination.
    fn reset(&mut self, round: &mut Round<'_, '_>, frame: &Frame, ip: &Ip) {
        let egress = return_egress(round.context.tables, ip.source);
        let Ok(next) = Next::find(round.context.tables, egress) else { return };
        if !icmp_error::may_answer(ip) || !self.errors.take(ip.source, round.now) {
            return;
        }
        let Some(mut reply) = round.context.pool.take() else { return };
        if reset::write(&mut reply, frame, ip) {
            next.address(reply.data_mut());
            round.context.counters.originated.add(1);
            round.out.push((egress, reply));
        } else {
            round.context.pool.put(reply);
        }
    }

    /// Handles a packet addressed to the switch. Echo requests and DHCP get a reply, and other TCP
    /// and UDP packets get an ICMP error.
    fn answer(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &mut Frame,
        headers: &Headers,
        ip: &Ip,
        sender: Sender<'_>,
    ) -> Verdict {
        match ip.transport {
            Transport::Icmp { .. } if is_echo_request(ip) => match write_echo_reply(frame, ip) {
                Ok(()) => Verdict::Answered,
                Err(reason) => Verdict::Drop(reason),
            },
            Transport::Tcp { .. } | Transport::Udp { .. } => {
                if let Sender::Port(asker) = sender
                    && dhcp::is_question(asker, ip)
                {
                    return dhcp::answer(round.context.tables, asker, ip, frame);
                }
                self.refuse(round, frame, headers, Reason::NoService, Error::PortUnreachable)
            }
            Transport::Sctp { .. } | Transport::Icmp { .. } | Transport::Other => {
                Verdict::Drop(Reason::NoService)
            }
        }
    }

    /// Drops the packet and sends an ICMP error if allowed. `frame` must be unmodified.
    fn refuse(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        reason: Reason,
        error: Error,
    ) -> Verdict {
        self.refuse_as(round, frame, headers, reason, error, None)
    }

    /// Like `refuse`, with `speaker` as the error's source address.
    fn refuse_as(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        reason: Reason,
        error: Error,
        speaker: Option<IpAddr>,
    ) -> Verdict {
        if let Some((egress, reply)) = self.make_error(round, frame, headers, error, speaker) {
            round.context.counters.originated.add(1);
            round.out.push((egress, reply));
        }
        Verdict::Drop(reason)
    }

    fn make_error(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        error: Error,
        speaker: Option<IpAddr>,
    ) -> Option<(Egress, Frame)> {
        let (tables, pool) = (round.context.tables, &mut *round.context.pool);
        let Network::Ip(ip) = &headers.network else { return None };
        if !icmp_error::may_answer(ip) {
            return None;
        }
        let egress = return_egress(tables, ip.source);
        let next = Next::find(tables, egress).ok()?;
        let ends = match speaker {
            Some(speaker) => Ends::new(speaker, ip.source)?,
            None => error_ends(tables, egress, ip.source)?,
        };
        if !self.errors.take(ip.source, round.now) {
            return None;
        }
        let mut quote = pool.take()?;
        let reply = match icmp_error::copy_first_packet(frame, headers, &mut quote) {
            Ok(()) => pool.take(),
            Err(_) => None,
        };
        let reply = reply.map(|mut reply| {
            icmp_error::write(&mut reply, error, ends, &quote.data()[ETHERNET_LEN..]);
            next.address(reply.data_mut());
            (egress, reply)
        });
        pool.put(quote);
        reply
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

/// The frame's sender, according to its ingress.
#[derive(Debug, Clone, Copy)]
enum Sender<'a> {
    Port(&'a Port),
    Node(NodeIx),
}

impl Sender<'_> {
    fn is_pod(self) -> bool {
        matches!(self, Sender::Port(port) if port.entry.kind == PortKind::Pod)
    }

    fn is_host(self) -> bool {
        matches!(self, Sender::Port(port) if port.entry.kind == PortKind::Host)
    }

    fn gate(self) -> Gate {
        match self {
            Sender::Port(port) => port.gate,
            Sender::Node(_) => Gate::OPEN,
        }
    }
}

fn find_sender(tables: &Tables, ingress: Ingress) -> Result<Sender<'_>, Reason> {
    match ingress {
        Ingress::Port(port) => tables.gated_port(port).map(Sender::Port).ok_or(Reason::PortGone),
        Ingress::Node(node) => {
            tables.peer(node).map(|_| Sender::Node(node)).ok_or(Reason::NodeGone)
        }
        // Frames generated by the switch never re-enter the pipeline.
        Ingress::Switch => Err(Reason::PortGone),
    }
}

/// Whether to decrement the TTL. The switch and the host count as one router.
#[inline(always)]
fn is_hop(sender: Sender<'_>, egress: Egress) -> bool {
    !sender.is_host() && egress != Egress::Port(PortIx::HOST)
}

fn check_link(tables: &Tables, sender: Sender<'_>, headers: &Headers) -> Result<(), Reason> {
    let destination = headers.destination;
    match sender {
        Sender::Node(node) if destination != tables.node.vtep_mac => check_other_vtep(tables, node),
        Sender::Node(_) => Ok(()),
        Sender::Port(entry) if entry.kind == PortKind::Pod && headers.source != entry.mac => {
            Err(Reason::Spoofed)
        }
        Sender::Port(_) if destination == Mac::ROUTER || destination.is_multicast() => Ok(()),
        Sender::Port(_) => Err(Reason::NotForRouter),
    }
}

/// A peer that does not run Weft cannot learn that a reinstalled node has a new MAC address.
#[cold]
#[inline(never)]
fn check_other_vtep(tables: &Tables, node: NodeIx) -> Result<(), Reason> {
    let is_foreign =
        tables.peer(node).is_some_and(|peer| tables.is_foreign_node(peer.underlay.ip()));
    if is_foreign { Ok(()) } else { Err(Reason::VxlanVtep) }
}

/// Admits a source address that is not the port's own, if it is routed to the port.
#[cold]
#[inline(never)]
fn admit_routed(tables: &Tables, entry: &PortEntry, ip: &Ip) -> Result<(), Reason> {
    if tables.is_behind(entry, ip.source) { Ok(()) } else { Err(Reason::Spoofed) }
}

/// Whether the sender may use the packet's source address.
#[inline(always)]
fn admit(tables: &Tables, sender: Sender<'_>, ip: &Ip) -> Result<(), Reason> {
    match sender {
        Sender::Node(node) if tables.route(ip.source) == Route::Node(node) => Ok(()),
        Sender::Node(_) => Err(Reason::VxlanSource),
        Sender::Port(_) if is_to_router_on_link(ip) => Ok(()),
        Sender::Port(entry) => match entry.kind {
            PortKind::Pod if entry.addresses.contains(&ip.source) => Ok(()),
            PortKind::Pod => admit_routed(tables, entry, ip),
            PortKind::Host if is_martian(tables, ip.source) => Err(Reason::Martian),
            PortKind::Host if !tables.host_validates_sources() && is_of_pods(tables, ip.source) => {
                Err(Reason::Spoofed)
            }
            PortKind::Host => Ok(()),
        },
    }
}

/// Whether `address` is a local pod's, or in another node's subnet.
#[cold]
fn is_of_pods(tables: &Tables, address: IpAddr) -> bool {
    matches!(tables.route(address), Route::Port(_) | Route::Node(_)) && !tables.is_node(address)
}

/// Whether the packet is from a link-local address to the switch's own, as in `ping fe80::1`.
fn is_to_router_on_link(ip: &Ip) -> bool {
    ip.destination == ROUTER_V6 && is_link_local(ip.source)
}

/// Whether the packet is from the host to a local pod, with an IPv4 link-local source. Service
/// meshes SNAT health probes to such an address without assigning it to the node. The flow is
/// tracked, so that the pod can reply but cannot open a connection to that address.
#[cold]
fn is_link_local_request(tables: &Tables, sender: Sender<'_>, ip: &Ip) -> bool {
    sender.is_host()
        && ip.source.is_ipv4()
        && is_link_local(ip.source)
        && matches!(tables.route(ip.destination), Route::Port(_))
}

/// Whether the address is unroutable. An assigned address is always routable, since pods may use a
/// link-local address of the node, such as a DNS cache at 169.254.20.10.
fn is_martian(tables: &Tables, address: IpAddr) -> bool {
    let never = match address {
        IpAddr::V4(v4) => {
            v4.octets()[0] == 0
                || v4.octets()[0] >= 240
                || v4.is_loopback()
                || v4.is_link_local()
                || v4.is_multicast()
        }
        IpAddr::V6(v6) => {
            v6.is_unspecified()
                || v6.is_loopback()
                || v6.is_unicast_link_local()
                || v6.is_multicast()
                || v6.to_ipv4_mapped().is_some()
        }
    };
    never && tables.route(address) == Route::Outside && !tables.routes_link_local(address)
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}

fn is_group(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_multicast() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_multicast(),
    }
}

/// Whether the packet is, or may turn out to be, for a node's VXLAN or gossip port.
///
/// Later fragments pass, because they are harmless without the first fragment, which has the ports.
/// A first fragment that is too short for its ports is blocked. ([`wire::parse`] already rejects
/// those for IPv6, as well as truncated extension header chains.)
#[inline(always)]
fn is_for_tunnel(tables: &Tables, ip: &Ip) -> bool {
    let port = if let Transport::Udp { destination, .. } = ip.transport { destination } else { 0 };
    is_tunnel(tables, ip, ip.destination, port)
}

/// Like `is_for_tunnel`, for the destination after DNAT.
#[inline(always)]
fn is_tunnel(tables: &Tables, ip: &Ip, address: IpAddr, port: u16) -> bool {
    let suspicious = match ip.transport {
        Transport::Udp { .. } => {
            port == tables.node.vxlan_port
                || port == tables.node.gossip_port
                || port == tables.segment_port
        }
        Transport::Other => ip.protocol == udp::PROTOCOL && ip.fragment != Fragment::Later,
        Transport::Tcp { .. } | Transport::Sctp { .. } | Transport::Icmp { .. } => false,
    };
    // An external address may belong to a node that is not known yet. The host would masquerade the
    // packet, and that node would accept it as coming from this node.
    suspicious && may_be_node(tables, address)
}

#[inline(never)]
fn may_be_node(tables: &Tables, address: IpAddr) -> bool {
    match tables.route(address) {
        Route::Host | Route::Outside => true,
        Route::Node(_) => tables.is_node(address),
        Route::Port(_) | Route::Router | Route::Nobody => false,
    }
}

/// The result of the route stage.
enum RouteResult {
    Out(Egress),
    /// To the switch itself.
    Router,
    /// Drop silently.
    Nowhere(Reason),
    /// Drop with an ICMP error.
    Unreachable(Error),
}

#[inline(always)]
fn route(tables: &Tables, sender: Sender<'_>, ip: &Ip) -> RouteResult {
    match (tables.route(ip.destination), sender) {
        (Route::Port(port), _) => RouteResult::Out(Egress::Port(port)),
        (Route::Node(node), Sender::Port(entry)) if entry.kind == PortKind::Pod => {
            RouteResult::Out(Egress::Node(node))
        }
        (route, sender) => route_uncommon(tables, sender, ip, route),
    }
}

/// The less common cases of `route`.
#[inline(never)]
fn route_uncommon(tables: &Tables, sender: Sender<'_>, ip: &Ip, route: Route) -> RouteResult {
    const HOST: Egress = Egress::Port(PortIx::HOST);
    match (route, sender) {
        (Route::Port(port), _) => RouteResult::Out(Egress::Port(port)),
        // The host steers NodePort traffic here. Until Services are loaded, returning it would make
        // the host reject the connection.
        (Route::Host, Sender::Port(entry))
            if entry.kind == PortKind::Host && tables.who_is_awaited() == Awaited::All =>
        {
            RouteResult::Nowhere(Reason::Awaited)
        }
        (Route::Host, _) => RouteResult::Out(HOST),
        (Route::Nobody, _) => route_unassigned(tables),

        // Tunnel traffic is never forwarded through this node.
        (Route::Node(_) | Route::Router | Route::Outside, Sender::Node(_)) => {
            RouteResult::Nowhere(Reason::NotForUs)
        }

        (Route::Node(node), Sender::Port(entry)) => match entry.kind {
            PortKind::Pod => RouteResult::Out(Egress::Node(node)),
            // Peers drop tunnel packets whose inner source does not belong to this node.
            PortKind::Host => match tables.route(ip.source) {
                Route::Host | Route::Port(_) => RouteResult::Out(Egress::Node(node)),
                Route::Node(_) | Route::Router | Route::Nobody | Route::Outside => {
                    RouteResult::Nowhere(Reason::ForeignSource)
                }
            },
        },
        (Route::Router, Sender::Port(_)) => RouteResult::Router,
        (Route::Outside, Sender::Port(_)) if is_martian(tables, ip.destination) => {
            RouteResult::Nowhere(Reason::Martian)
        }
        (Route::Outside, Sender::Port(entry)) => match entry.kind {
            PortKind::Pod if tables.port(PortIx::HOST).is_some() => RouteResult::Out(HOST),
            // The host is the only external route, so do not loop its own packets back to it.
            PortKind::Pod | PortKind::Host => RouteResult::Unreachable(Error::NetUnreachable),
        },
    }
}

/// Whether a pod's untracked packet has to wait for the tunnel to an absent node. The host would
/// masquerade it, and the node would reset the connection. New TCP connections are tracked and pass.
/// Other protocols show no beginning, so they wait only during the restart grace period.
#[inline]
fn waits_for_node(tables: &Tables, ip: &Ip) -> bool {
    tables.is_absent_node(ip.destination)
        && (matches!(ip.transport, Transport::Tcp { .. })
            || tables.who_is_awaited() != Awaited::Nobody)
}

fn route_unassigned(tables: &Tables) -> RouteResult {
    match tables.who_is_awaited() {
        Awaited::Nobody => RouteResult::Unreachable(Error::HostUnreachable),
        Awaited::Nodes | Awaited::All => RouteResult::Nowhere(Reason::Awaited),
    }
}

/// Routes a translated packet, whose destination was chosen by the switch.
#[inline(always)]
fn route_translated(tables: &Tables, destination: IpAddr) -> RouteResult {
    const HOST: Egress = Egress::Port(PortIx::HOST);
    match tables.route(destination) {
        Route::Port(port) => RouteResult::Out(Egress::Port(port)),
        Route::Node(node) => RouteResult::Out(Egress::Node(node)),
        Route::Host => RouteResult::Out(HOST),
        Route::Outside if tables.port(PortIx::HOST).is_some() => RouteResult::Out(HOST),
        Route::Nobody => route_unassigned(tables),
        Route::Outside => RouteResult::Unreachable(Error::HostUnreachable),
        Route::Router => RouteResult::Nowhere(Reason::NoService),
    }
}

/// The source for an ICMP error to a Service's client: the Service address, since the client does
/// not know the endpoint.
fn speaker(translated: Option<&Translated>, written: &Ip) -> Option<IpAddr> {
    translated.filter(|translated| translated.is_original()).map(|_| written.destination)
}

/// The egress for an error to `sender`.
fn return_egress(tables: &Tables, sender: IpAddr) -> Egress {
    match tables.route(sender) {
        Route::Port(port) => Egress::Port(port),
        Route::Node(node) => Egress::Node(node),
        Route::Host | Route::Router | Route::Nobody | Route::Outside => Egress::Port(PortIx::HOST),
    }
}

/// Returns the addresses for an ICMP error, or `None` if the switch has none in that family.
///
/// The gateway address belongs to the host, which drops packets from its own address. Errors to the
/// host therefore use the switch's next-hop address.
fn error_ends(tables: &Tables, egress: Egress, sender: IpAddr) -> Option<Ends> {
    let to_host = egress == Egress::Port(PortIx::HOST);
    Some(match sender {
        IpAddr::V4(target) => {
            let source = if to_host { ROUTER_V4 } else { tables.node.gateway_v4? };
            Ends::V4 { source, target }
        }
        IpAddr::V6(target) => {
            let source = if to_host { ROUTER_V6 } else { tables.node.gateway_v6? };
            Ends::V6 { source, target }
        }
    })
}

/// Properties of the egress that the last stages need.
struct Next {
    mtu: u16,
    source: Mac,
    destination: Mac,
    gate: Gate,
}

impl Next {
    #[inline(always)]
    fn find(tables: &Tables, egress: Egress) -> Result<Self, Reason> {
        match egress {
            Egress::Port(port) => {
                let Port { entry, gate } = tables.gated_port(port).ok_or(Reason::PortGone)?;
                let (source, destination) = (Mac::ROUTER, entry.mac);
                Ok(Self { mtu: entry.mtu, source, destination, gate: *gate })
            }
            Egress::Node(node) => {
                let peer = tables.peer(node).ok_or(Reason::NodeGone)?;
                let source = tables.node.vtep_mac;
                let (destination, gate) = (peer.vtep_mac, Gate::OPEN);
                Ok(Self { mtu: peer.mtu, source, destination, gate })
            }
        }
    }

    fn address(&self, frame: &mut [u8]) {
        wire::set_macs(frame, self.destination, self.source);
    }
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

fn is_echo_request(ip: &Ip) -> bool {
    let request = if ip.source.is_ipv4() { V4_ECHO_REQUEST } else { V6_ECHO_REQUEST };
    ip.fragment == Fragment::Whole
        && matches!(ip.transport, Transport::Icmp { kind, code: 0 } if kind == request)
}

/// Turns an echo request into its reply in place (RFC 792 p. 14, RFC 4443 §4.2).
fn write_echo_reply(frame: &mut Frame, ip: &Ip) -> Result<(), Reason> {
    checksum::complete(frame)?;
    let data = frame.data_mut();
    data.copy_within(6..12, 0);
    data[6..12].copy_from_slice(&Mac::ROUTER.0);
    let (header, message) = data[ETHERNET_LEN..].split_at_mut(ip.transport_offset - ETHERNET_LEN);
    let reply = match ip.source {
        IpAddr::V4(_) => {
            let (source, destination) = header[12..20].split_at_mut(4);
            source.swap_with_slice(destination);
            header[8] = REPLY_TTL;
            checksum::set_ipv4_header(header);
            V4_ECHO_REPLY
        }
        IpAddr::V6(_) => {
            let (source, destination) = header[8..40].split_at_mut(16);
            source.swap_with_slice(destination);
            header[7] = REPLY_TTL;
            V6_ECHO_REPLY
        }
    };
    // Update the checksum incrementally, so that a corrupt request does not get a valid reply.
    let before = u16::from_be_bytes([message[0], message[1]]);
    message[0] = reply;
    let after = u16::from_be_bytes([message[0], message[1]]);
    let sum = checksum::update(u16::from_be_bytes([message[2], message[3]]), before, after);
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    frame.meta = Meta { ingress: Ingress::Switch, gso: None, checksum: frame.meta.checksum };
    Ok(())
}

// RFC 792.
const V4_ECHO_REQUEST: u8 = 8;
const V4_ECHO_REPLY: u8 = 0;

// RFC 4443 §4.
const V6_ECHO_REQUEST: u8 = 128;
const V6_ECHO_REPLY: u8 = 129;

const REPLY_TTL: u8 = 64;
