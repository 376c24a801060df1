//! The stages that a frame passes.

use super::egress::{self, Steered};
use super::replies::speaker;
use super::routing::{
    Next, RouteResult, is_hop, packet_len_max, route, route_translated, waits_for_node,
};
use super::sender::{
    Sender, admit, check_link, find_sender, is_diverted_datagram, is_for_tunnel, is_group,
    is_link_local, is_link_local_request, is_tunnel,
};
use super::{Round, Switch};
use crate::flows::{Hit, Tuple};
use crate::frame::Frame;
use crate::pipeline::icmp_error::Error;
use crate::pipeline::service::{Rejection, Served, Stage, Translated};
use crate::pipeline::{autoconf, dhcp, fragment, fragment_ipv6, neighbor, policy};
use crate::port::PortIx;
use crate::tables::{Awaited, Gate, Tables};
use crate::verdict::{Egress, Reason, Verdict};
use crate::wire::{self, ETHERNET_LEN, Fragment, Headers, Ip, Network, Transport};

/// The verdict of a stage that ends a frame's way early.
pub(super) struct Stop(Verdict);

impl Stop {
    #[inline(always)]
    pub(super) fn verdict(self) -> Verdict {
        self.0
    }
}

impl From<Reason> for Stop {
    #[inline(always)]
    fn from(reason: Reason) -> Self {
        Self(Verdict::Drop(reason))
    }
}

/// A unicast IP packet as its sender wrote it.
#[derive(Clone, Copy)]
struct Packet<'p> {
    sender: Sender<'p>,
    headers: &'p Headers,
    ip: &'p Ip,
}

/// What the Services and the flow table know about a packet.
#[derive(Clone, Copy)]
struct Flow<'f> {
    translated: Option<&'f Translated>,
    hit: Option<&'f Hit>,
}

/// Where a packet leaves.
#[derive(Clone, Copy)]
struct Way {
    egress: Egress,
    /// The connection tracking that is needed whatever the policies are.
    tracking: Gate,
}

impl Switch {
    /// Runs the pipeline for one frame. On [`Verdict::Answered`], `frame` holds the reply for the
    /// sender. ICMP errors are appended directly to the round's output.
    #[inline(always)]
    pub(super) fn decide(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &mut Frame,
    ) -> Result<Egress, Stop> {
        let tables = round.context.tables;
        let sender = find_sender(tables, frame.meta.ingress)?;
        let parsed = wire::parse(frame.data());
        let headers = parsed.as_ref().map_err(|reason| *reason)?;
        if let Err(reason) = check_link(tables, sender, headers) {
            return Ok(self.send_to_gateway(round, frame, sender, headers, reason)?);
        }
        let ip = answer_neighbors(tables, sender, headers, frame)?;

        let found = self.flows.find_packet(ip, round.ticks);
        if let Some(hit) = &found
            && let Some(egress) = self.forward_cached(round, sender, frame, ip, hit)
        {
            return Ok(egress);
        }

        let packet = Packet { sender, headers, ip };
        let tracking = match self.admit(round, frame, packet) {
            Ok(tracking) => tracking,
            Err(reason) => return Ok(self.send_to_client(round, frame, sender, ip, reason)?),
        };
        if ip.fragment != Fragment::Whole {
            self.keep_early_fragment(round, frame, ip);
        }

        let served = self.serve(round, frame, packet, found.as_ref());
        let flow = self.unless_refused(round, frame, packet, &served)?;
        let way = self.route(round, frame, packet, flow, tracking)?;
        let next = Next::find(tables, way.egress)?;
        let gate = self.gate(round, frame, packet, flow, next.gate.and(way.tracking))?;
        let is_hop = self.check_ttl(round, frame, packet, flow, way.egress)?;
        let fragment_len = self.check_mtu(round, frame, packet, flow, next.mtu)?;

        if ip.fragment != Fragment::Whole {
            let needed_nothing = flow.translated.is_none() && gate.is_open();
            self.release_early_fragments(round, frame, ip, needed_nothing);
        }

        // All checks have passed. The headers change before fragmenting, so that all fragments get them.
        rewrite(frame, ip, flow, is_hop, &next)?;
        if let Some(mtu) = fragment_len {
            let fragment =
                if ip.source.is_ipv4() { fragment::fragment } else { fragment_ipv6::fragment };
            fragment(frame, ip, mtu, round.context.pool, &mut self.later_fragments)?;
        }

        if let Some(hit) = &found {
            self.cache_egress(round, frame.meta.ingress, way.egress, gate, hit);
        }
        Ok(way.egress)
    }

    /// Validates the source address. Returns the tracking that an exception needs.
    #[inline(always)]
    fn admit(
        &self,
        round: &Round<'_, '_>,
        frame: &Frame,
        Packet { sender, ip, .. }: Packet<'_>,
    ) -> Result<Gate, Reason> {
        let tables = round.context.tables;
        let Err(reason) = admit(tables, sender, ip) else { return Ok(Gate::OPEN) };
        std::hint::cold_path();

        let is_exception = is_link_local_request(tables, sender, ip)
            || self.for_egress(round, sender, frame, ip).is_from_holder();
        if is_exception { Ok(Gate::JUDGED) } else { Err(reason) }
    }

    /// Load balances Services, without changing the frame.
    #[inline(always)]
    fn serve(
        &self,
        round: &Round<'_, '_>,
        frame: &Frame,
        packet: Packet<'_>,
        found: Option<&Hit>,
    ) -> Served {
        let stage = Stage {
            tables: round.context.tables,
            flows: &self.flows,
            now: round.ticks,
            client: match packet.sender {
                Sender::Port(entry) => Some(entry.kind),
                Sender::Node(_) => None,
            },
            chance: self.chances,
        };
        stage.serve(frame, packet.ip, found)
    }

    /// Rejects a packet that a Service has refused.
    #[inline(always)]
    fn unless_refused<'f>(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        Packet { headers, ip, .. }: Packet<'_>,
        served: &'f Served,
    ) -> Result<Flow<'f>, Stop> {
        match served {
            Served::Plain(hit) => Ok(Flow { translated: None, hit: hit.as_ref() }),
            Served::Translated(translated) => {
                Ok(Flow { translated: Some(translated), hit: translated.hit() })
            }
            Served::Refused(Rejection { reason, is_told: false }) => Err((*reason).into()),
            Served::Refused(_) if round.context.tables.who_is_awaited() == Awaited::All => {
                Err(Reason::Awaited.into())
            }
            Served::Refused(Rejection { reason, is_told: true }) => {
                Err(Stop(self.reject(round, frame, headers, ip, *reason)))
            }
        }
    }

    /// Finds the egress. Egress addresses may change the one that the routes give.
    #[inline(always)]
    fn route(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &mut Frame,
        packet: Packet<'_>,
        Flow { translated, hit }: Flow<'_>,
        tracking: Gate,
    ) -> Result<Way, Stop> {
        let tables = round.context.tables;
        let Packet { sender, headers, ip } = packet;

        match look_up(tables, packet, translated)? {
            RouteResult::Out(Egress::Port(PortIx::HOST))
                if sender.gate().is_steered()
                    && let Some(steered) =
                        self.for_egress(round, sender, frame, ip).steer(translated) =>
            {
                match steered {
                    Steered::Out(egress, tracking) => Ok(Way { egress, tracking }),
                    Steered::Drop(reason) => Err(reason.into()),
                    Steered::Refuse(error) => {
                        Err(Stop(self.refuse(round, frame, headers, Reason::NatPorts, error)))
                    }
                }
            }
            RouteResult::Out(Egress::Port(PortIx::HOST))
                if waits_for_node(tables, sender, ip, translated) =>
            {
                Err(Reason::Awaited.into())
            }
            RouteResult::Out(egress) => Ok(Way { egress, tracking }),
            RouteResult::Router => Err(Stop(self.answer(round, frame, headers, ip, sender))),
            RouteResult::Nowhere(Reason::Martian)
                if self.is_link_local_reply(round, sender, frame, ip, hit) =>
            {
                Ok(Way { egress: Egress::Port(PortIx::HOST), tracking: Gate::JUDGED })
            }
            RouteResult::Nowhere(Reason::NotForUs | Reason::ForeignSource)
                if let Some(egress) = self.for_egress(round, sender, frame, ip).relay() =>
            {
                Ok(Way { egress, tracking: Gate::JUDGED })
            }
            RouteResult::Nowhere(reason) => Err(reason.into()),
            RouteResult::Unreachable(error) => Err(Stop(match translated {
                None => self.refuse(round, frame, headers, Reason::NoSuchAddress, error),
                Some(translated) => self.lose(round, frame, headers, ip, translated),
            })),
        }
    }

    /// Enforces the policies of both ends. Returns the gates of the whole way, combined.
    #[inline(always)]
    fn gate(
        &self,
        round: &Round<'_, '_>,
        frame: &Frame,
        Packet { sender, ip, .. }: Packet<'_>,
        Flow { translated, hit }: Flow<'_>,
        of_egress: Gate,
    ) -> Result<Gate, Reason> {
        let of_service =
            translated.map_or(Gate::OPEN, |_| round.context.tables.gate_of_translated());
        let gate = sender.gate().and(of_egress).and(of_service);
        if !gate.is_open() {
            self.pass(round, gate, &policy::Packet { frame, ip, translated, hit })?;
        } else if matches!(ip.transport, Transport::Udp { .. })
            && translated.is_none()
            && let Some(openers) = self.flows.openers()
            && let Some(tuple) = Tuple::of(ip)
        {
            openers.note(&tuple, round.ticks);
        }
        Ok(gate)
    }

    /// Refuses a packet whose TTL would expire. Returns whether the switch counts as a hop.
    #[inline(always)]
    fn check_ttl(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        Packet { sender, headers, ip }: Packet<'_>,
        flow: Flow<'_>,
        egress: Egress,
    ) -> Result<bool, Stop> {
        let is_hop = is_hop(sender, egress);
        if !is_hop || ip.ttl > 1 {
            return Ok(is_hop);
        }

        let error = Error::TimeExceeded;
        let speaker = speaker(flow.translated, ip);
        Err(Stop(self.refuse_as(round, frame, headers, Reason::TtlExpired, error, speaker)))
    }

    /// Refuses an oversize packet, or returns the MTU to fragment it for.
    #[inline(always)]
    fn check_mtu(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        Packet { sender, headers, ip }: Packet<'_>,
        flow: Flow<'_>,
        of_egress: u16,
    ) -> Result<Option<u16>, Stop> {
        let len = packet_len_max(frame, ip)?;
        if len <= usize::from(of_egress) {
            return Ok(None);
        }
        std::hint::cold_path();

        let to = flow.translated.map_or(ip.destination, |translated| translated.destination().0);
        let mtu = round.context.tables.link_mtu(to).unwrap_or(of_egress);
        if len <= usize::from(mtu) {
            return Ok(None);
        }
        let may_fragment =
            !ip.dont_fragment || is_diverted_datagram(round.context.tables, sender, ip);
        if may_fragment && frame.meta.gso.is_none() {
            return Ok(Some(mtu));
        }

        let error = Error::TooBig { mtu };
        let speaker = speaker(flow.translated, ip);
        Err(Stop(self.refuse_as(round, frame, headers, Reason::TooBig, error, speaker)))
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
    pub(super) fn pass(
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
}

/// Answers ARP, ND and DHCP, and drops other multicast. Returns the header of any other packet.
#[inline(always)]
fn answer_neighbors<'h>(
    tables: &Tables,
    sender: Sender<'_>,
    headers: &'h Headers,
    frame: &mut Frame,
) -> Result<&'h Ip, Stop> {
    let ip = match (&headers.network, sender) {
        (Network::Arp, Sender::Port(asker)) => {
            return Err(Stop(neighbor::answer_arp(tables, asker, frame)));
        }
        (Network::Ip(ip), Sender::Port(asker)) if neighbor::is_discovery(ip) => {
            return Err(Stop(neighbor::answer_discovery(tables, asker, ip, frame)));
        }
        (Network::Ip(ip), Sender::Node(node)) if neighbor::is_discovery(ip) => {
            return Err(Stop(neighbor::answer_peer(tables, node, headers, frame)));
        }
        (Network::Arp, Sender::Node(node)) => {
            return Err(Stop(neighbor::answer_peer(tables, node, headers, frame)));
        }
        (Network::Ip(ip), Sender::Port(_) | Sender::Node(_)) => ip,
    };

    if headers.destination.is_multicast() || is_group(ip.destination) {
        return Err(Stop(match sender {
            Sender::Port(asker) if dhcp::is_question(asker, ip) => {
                dhcp::answer(tables, asker, ip, frame)
            }
            Sender::Port(asker) => autoconf::answer(tables, asker, ip, frame),
            Sender::Node(_) => Verdict::Drop(Reason::Multicast),
        }));
    }

    // Strip link-layer padding, which could make a short packet exceed the MTU.
    frame.set_len(ETHERNET_LEN + ip.len);
    Ok(ip)
}

/// Looks up the route to the destination, or to the endpoint that replaces it. Pods must not reach the
/// nodes' VXLAN and gossip ports.
#[inline(always)]
fn look_up(
    tables: &Tables,
    Packet { sender, ip, .. }: Packet<'_>,
    translated: Option<&Translated>,
) -> Result<RouteResult, Reason> {
    let Some(translated) = translated else {
        if sender.is_pod() && is_for_tunnel(tables, ip) {
            return Err(Reason::TunnelPort);
        }
        return Ok(route(tables, sender, ip));
    };

    let (address, port) = translated.destination();
    if sender.is_pod() && is_tunnel(tables, ip, address, port) {
        return Err(Reason::TunnelPort);
    }

    Ok(match translated.is_for_host(tables) {
        true => RouteResult::Out(Egress::Port(PortIx::HOST)),
        false => route_translated(tables, address),
    })
}

/// Translates the addresses, lowers the TTL and sets the MAC addresses.
#[inline(always)]
fn rewrite(
    frame: &mut Frame,
    ip: &Ip,
    flow: Flow<'_>,
    is_hop: bool,
    next: &Next,
) -> Result<(), Reason> {
    if let Some(translated) = flow.translated {
        translated.apply(frame, ip)?;
    }

    let data = frame.data_mut();
    if is_hop {
        wire::decrement_ttl(data);
    }
    next.address(data);
    Ok(())
}
