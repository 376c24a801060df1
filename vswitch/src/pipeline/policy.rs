//! The policy enforcement stage, which checks a packet against the policies of both ends.
//!
//! ```text
//!  packet ─┬─ flow allowed by the active policies ──────────────► pass
//!          ├─ other flow ── re-evaluate ─┬─ allow: record ──────► pass
//!          │                             └─ deny: record ───────► drop
//!          └─ no flow ───── evaluate ────┬─ allow: insert flow ─► pass
//!                                        └─ deny ───────────────► drop
//! ```
//!
//! The stage runs after Service load balancing and before the packet is rewritten, so it sees the
//! real client and endpoint. Each node enforces the rules of its own pods: egress at the sender's
//! node and ingress at the receiver's. There are two exceptions. When this node applies SNAT
//! towards a remote pod (an external client using a NodePort), only this node sees the client, so
//! it enforces that pod's ingress rules. The pod's node then allows traffic from the SNAT address,
//! which it accepts only from the node that owns it. When a remote pod sends to a port of this node
//! (a `Local` NodePort or a host port), its own node has not seen the endpoint, so this node also
//! enforces the sender's egress rules.
//!
//! | case | handling |
//! |---|---|
//! | a flow | Evaluated in its original direction, and tagged with the policy generation. After a change, its next packet in either direction is re-evaluated ([`Established::Recheck`]). |
//! | a flow that is now denied | Stays tracked, so that further packets are not mistaken for a new flow or a reply to one. Once its client is silent, the server's datagrams may open a flow. |
//! | a connection request | Never counts as a reply. A SYN, INIT or echo request in the reply direction is evaluated separately. |
//! | an untracked TCP segment | Starts a flow, whatever its flags. Older connections are adopted beforehand ([`connections`]). |
//! | an untracked datagram | Starts a flow, unless its destination is the [opener](flows::Openers) of an older one. |
//! | an ICMP error | Follows the flow of the quoted packet. Without one, it is evaluated as a packet without ports. |
//! | later fragments | Follow the first fragment, and are dropped without it. The switch repeats those that were early. |
//! | a rule with domain names | Matches the addresses that the pod has looked up ([`domains`]). A flow that it has allowed outlives the lookup. |
//! | the pod's own node | Always reaches the pod. The pod's egress rules apply to all of its ports, except that of the DNS server. |
//! | a prefix behind a local guest | Is subject to the guest's rules. As a peer, it matches no selector. |
//! | an unknown pod | Matches no selector. If that could bypass a label-based deny rule, its packets are dropped ([`Reason::PolicyPending`]). |
//! | a pod with a reused address | The same happens between it and the nodes that may take it for its predecessor. |

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::flows::{
    self, Direction as FlowDirection, FlowProtocol, FlowTable, Hit, NewFlow, Refused, TRANSFER,
    Ticks, Tuple,
};
use crate::frame::Frame;
#[cfg(doc)]
use crate::pipeline::connections;
use crate::pipeline::service::{Translated, fragment_key};
use crate::pipeline::{domains, metering, nat};
use crate::policy::denial::Denial;
use crate::policy::{
    DNS_PORT, Direction, DirectionVerdict, Enforcement, Established, PolicyTable, PolicyVerdict,
    Question, Traffic, Why, evaluate_ingress, judge_side,
};
use crate::tables::{Route, Tables};
use crate::verdict::Reason;
use crate::wire::{Fragment, Ip, Transport, icmp, sctp, tcp, udp};

/// A datagram that comes this long after the last request of a denied flow is not taken for a reply.
const REPLY_DELAY_MAX_S: u32 = 3;

/// Inputs of the stage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stage<'t> {
    pub(crate) tables: &'t Tables,
    pub(crate) flows: &'t FlowTable,
    pub(crate) now: Ticks,
}

/// A packet with the results of the earlier stages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Packet<'p> {
    pub(crate) frame: &'p Frame,
    /// The IP header before translation.
    pub(crate) ip: &'p Ip,
    pub(crate) translated: Option<&'p Translated>,
    /// The packet's flow or, for an ICMP error, that of the quoted packet.
    pub(crate) hit: Option<&'p Hit>,
}

/// The real source and destination: before SNAT and after DNAT.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ends {
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
    pub(super) protocol: FlowProtocol,
    /// The destination port.
    pub(super) port: u16,
    /// The destination before DNAT, if it is known to differ.
    pub(super) frontend: Option<SocketAddr>,
    /// Whether this node translated the packet.
    pub(super) is_translated: bool,
    /// Whether this node applies SNAT.
    pub(super) is_masqueraded: bool,
}

/// The lookups that count for rules with domain names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lookups {
    /// None, for a verdict that is cached without an expiry.
    Ignored,
    Current,
    /// Also expired ones, for a flow that was allowed before or predates the policies.
    All,
}

impl Lookups {
    fn for_flow(hit: &Hit) -> Self {
        if hit.was_admitted() || hit.is_established() { Self::All } else { Self::Current }
    }
}

/// The verdicts for the directions that this node enforces.
#[derive(Debug, Clone, Copy)]
struct Sides<'t> {
    egress: Option<DirectionVerdict<'t>>,
    ingress: Option<DirectionVerdict<'t>>,
    /// Whether the verdict depends on a pod that is not known yet.
    is_pending: bool,
}

impl Sides<'_> {
    fn verdict(&self) -> Result<(), Reason> {
        let denies =
            |side: &Option<DirectionVerdict<'_>>| side.is_some_and(|ruling| !ruling.passes());
        if self.is_pending {
            Err(Reason::PolicyPending)
        } else if denies(&self.egress) {
            Err(Reason::PolicyDeniedEgress)
        } else if denies(&self.ingress) {
            Err(Reason::PolicyDeniedIngress)
        } else {
            Ok(())
        }
    }
}

impl<'t> Stage<'t> {
    /// Checks whether policies allow the packet.
    #[inline]
    pub(crate) fn admit(&self, packet: &Packet<'_>) -> Result<(), Reason> {
        if let Some(hit) = packet.hit
            && self.stays(hit)
            && self.goes_on(packet, hit)
        {
            return Ok(());
        }
        self.admit_slowly(packet).inspect_err(|reason| {
            metering::count_denial(self.flows, packet.frame, packet.hit, *reason);
        })
    }

    /// Whether the flow is allowed without evaluating any rule.
    #[inline]
    pub(crate) fn stays(&self, hit: &Hit) -> bool {
        hit.is_admitted(self.policies().generation())
            || (self.tables.established() == Established::Keep && hit.was_admitted())
    }

    /// Whether the next packet of a cached flow would pass. `tuple` and `hit` are those of the
    /// client's packets.
    ///
    /// The switch will not see that packet if it passes, so its rules are counted and audited here.
    /// A denial is left to the switch.
    pub(super) fn allows(&self, hit: &Hit, tuple: &Tuple) -> bool {
        if self.stays(hit) {
            return true;
        }
        let ends = Ends::of_flow(tuple, hit);
        let sides = self.sides(&ends, Lookups::for_flow(hit));
        let passes = sides.verdict().is_ok();
        if passes {
            // A closed connection has no next packet to count.
            if !(hit.is_over() && hit.was_admitted()) {
                self.report(&ends, &sides, 1);
            }
            self.flows.set_admitted(hit, self.policies().generation());
        }
        passes
    }

    /// Whether a new connection would pass, whatever its client has looked up. Nothing is counted.
    pub(super) fn would_allow(&self, ends: &Ends) -> bool {
        self.sides(ends, Lookups::Ignored).verdict().is_ok()
    }

    /// Evaluates the rules of both ends. For a connection that `is_open`, expired lookups count too.
    pub(super) fn both_sides(
        &self,
        ends: &Ends,
        is_own_node: bool,
        is_open: bool,
    ) -> PolicyVerdict<'t> {
        let question =
            Question { from: ends.from, to: ends.to, traffic: ends.traffic(), is_own_node };
        let lookups = if is_open { Lookups::All } else { Lookups::Current };
        PolicyVerdict {
            egress: self.egress(&question, ends.frontend, lookups),
            ingress: self.ingress(&question, false),
        }
    }

    /// Whether the packet can only be a reply in a tracked flow, or an ICMP error for one. Later
    /// fragments qualify, because [`Self::admit`] drops them unless their first fragment passed.
    pub(crate) fn is_reply(&self, packet: &Packet<'_>) -> bool {
        let Packet { frame, ip, hit, .. } = *packet;
        if ip.fragment == Fragment::Later {
            return true;
        }
        let Some(tuple) = Tuple::of(ip).or_else(|| Tuple::of_portless(frame.data(), ip)) else {
            return hit.is_some();
        };
        let opens = flows::opens(tuple.protocol, flows::mark(frame, ip)) || ip.is_echo_request();
        let found = self.flows.find(&tuple, self.now);
        !opens && found.is_some_and(|hit| hit.direction == FlowDirection::Reply)
    }

    /// Passes an unfragmented packet of an allowed flow, unless it may open a connection in the
    /// reply direction.
    #[inline]
    fn goes_on(&self, packet: &Packet<'_>, hit: &Hit) -> bool {
        let ip = packet.ip;
        let has_ports = matches!(ip.transport, Transport::Tcp { .. } | Transport::Udp { .. });
        if !has_ports || ip.fragment != Fragment::Whole {
            return false;
        }
        let mark = flows::mark(packet.frame, ip);
        let asks =
            hit.direction == FlowDirection::Reply && flows::opens(hit.packed().protocol(), mark);
        if !asks && hit.is_plain() {
            self.note(packet, hit, mark);
        }
        !asks
    }

    #[inline(never)]
    fn admit_slowly(&self, packet: &Packet<'_>) -> Result<(), Reason> {
        let ip = packet.ip;
        if ip.fragment == Fragment::Later {
            return self.admit_later_fragment(packet);
        }
        if let Some(tuple) = Tuple::of(ip) {
            let admitted = match packet.hit {
                Some(hit) => self.check_tracked(packet, hit, &tuple),
                None if self.is_older_reply(&tuple) => self.adopt(packet, &tuple),
                None => self.begin(packet, &tuple),
            };
            return admitted.inspect(|()| self.note_fragment(packet, tuple));
        }
        if let Some(hit) = packet.hit.filter(|_| ip.echo().is_none()) {
            return self.admit_error(packet, hit);
        }
        self.admit_portless(packet)
    }

    fn admit_later_fragment(&self, packet: &Packet<'_>) -> Result<(), Reason> {
        let key = fragment_key(packet.frame, packet.ip).ok_or(Reason::FragmentUnknown)?;
        let found = self.flows.admitted_fragments().find(&key, self.now);
        found.map(|_| ()).ok_or(Reason::FragmentUnknown)
    }

    fn note_fragment(&self, packet: &Packet<'_>, tuple: Tuple) {
        if let Some(key) = fragment_key(packet.frame, packet.ip) {
            self.flows.admitted_fragments().note(key, tuple, self.now);
        }
    }

    /// Checks a packet of a tracked flow. `tuple` is the packet's own tuple.
    fn check_tracked(&self, packet: &Packet<'_>, hit: &Hit, tuple: &Tuple) -> Result<(), Reason> {
        let mark = flows::mark(packet.frame, packet.ip);
        let opens = flows::opens(tuple.protocol, mark) || packet.ip.is_echo_request();
        if opens && hit.direction == FlowDirection::Reply {
            let ends = Ends {
                from: tuple.source.0,
                to: hit.to().destination.0,
                protocol: tuple.protocol,
                port: hit.to().destination.1,
                frontend: None,
                is_translated: false,
                is_masqueraded: false,
            };
            let is_stopped = hit.is_plain() && !hit.was_admitted();
            if is_stopped && self.sides(&ends, Lookups::Current).verdict().is_ok() {
                // A new connection replaces the one that is now denied.
                self.flows.remove(hit);
                return self.begin(packet, tuple);
            }
            return self.evaluate(&ends, packet.frame.packets());
        }
        if self.outlasts_denied_client(hit, tuple) {
            self.flows.remove(hit);
            return self.begin(packet, tuple);
        }

        self.recheck(packet, hit, tuple)?;
        if hit.is_plain() {
            self.note(packet, hit, mark);
        }
        Ok(())
    }

    /// Whether the server of a denied UDP flow sends of its own accord, and may open a flow.
    fn outlasts_denied_client(&self, hit: &Hit, tuple: &Tuple) -> bool {
        let is_stopped = hit.is_plain() && !hit.was_admitted();
        let is_long = |silence| silence >= Ticks::from_secs(REPLY_DELAY_MAX_S);

        is_stopped
            && hit.direction == FlowDirection::Reply
            && tuple.protocol == FlowProtocol::Udp
            && self.flows.silence_of_client(hit, self.now).is_some_and(is_long)
            && self.sides(&Ends::of(&tuple.inverse()), Lookups::for_flow(hit)).verdict().is_err()
            && self.sides(&Ends::of(tuple), Lookups::Current).verdict().is_ok()
    }

    /// Checks an ICMP error for a flow. The Service stage has verified that it is addressed to the
    /// quoted packet's sender.
    fn admit_error(&self, packet: &Packet<'_>, hit: &Hit) -> Result<(), Reason> {
        let quoted = match packet.translated.and_then(Translated::quoted) {
            Some(quoted) => Some(quoted.tuple),
            None => nat::quoted(packet.frame.data(), packet.ip).map(|quoted| quoted.tuple),
        };
        match quoted {
            Some(tuple) => self.recheck(packet, hit, &tuple.inverse()),
            None => self.admit_portless(packet),
        }
    }

    /// Re-evaluates the flow if policies have changed. `tuple` is the packet's own tuple.
    fn recheck(&self, packet: &Packet<'_>, hit: &Hit, tuple: &Tuple) -> Result<(), Reason> {
        if self.stays(hit) {
            return Ok(());
        }
        let generation = self.policies().generation();
        let ends = match hit.direction {
            FlowDirection::Original => Ends::of_flow(tuple, hit),
            FlowDirection::Reply => Ends {
                from: hit.to().destination.0,
                to: tuple.source.0,
                protocol: tuple.protocol,
                port: judged_port(hit, tuple.source.1),
                frontend: (hit.to().source.0 != tuple.source.0).then(|| hit.to().source.into()),
                is_translated: !hit.is_plain(),
                is_masqueraded: hit.to().destination.0 != tuple.destination.0,
            },
        };
        let sides = self.sides(&ends, Lookups::for_flow(hit));
        self.report(&ends, &sides, packet.frame.packets());
        match sides.verdict() {
            Ok(()) => {
                self.flows.set_admitted(hit, generation);
                Ok(())
            }
            Err(reason) => {
                // Keep the flow, or its next segment could be mistaken for a reply. A NAT entry
                // that has seen no reply is removed so that it does not occupy a slot.
                if hit.is_plain() || hit.is_established() {
                    self.flows.set_denied(hit, self.now);
                } else {
                    self.flows.remove(hit);
                }
                Err(reason)
            }
        }
    }

    /// Whether a datagram answers a flow that began without policies.
    fn is_older_reply(&self, tuple: &Tuple) -> bool {
        tuple.protocol == FlowProtocol::Udp
            && self.flows.openers().is_some_and(|openers| openers.is_reply(tuple, self.now))
    }

    /// Tracks the flow of such a `reply`, and evaluates it in its original direction.
    fn adopt(&self, packet: &Packet<'_>, reply: &Tuple) -> Result<(), Reason> {
        self.flows.adopt_at(&reply.inverse(), self.now);
        let hit = self.flows.find(reply, self.now).ok_or(Reason::FlowsFull)?;
        self.check_tracked(packet, &hit, reply)
    }

    /// Evaluates the first observed packet of a flow, and tracks the flow if it is allowed.
    fn begin(&self, packet: &Packet<'_>, tuple: &Tuple) -> Result<(), Reason> {
        let ends = Ends::of(tuple);
        let sides = self.sides(&ends, Lookups::Current);
        self.report(&ends, &sides, packet.frame.packets());
        sides.verdict()?;
        let services = self.tables.services().generation();
        let new = NewFlow::plain(*tuple, services, self.policies().generation());
        let hit = self.flows.insert(&new, self.now).map_err(|refused| match refused {
            Refused::Full => Reason::FlowsFull,
            Refused::NoPort => Reason::NatPorts,
        })?;
        self.note(packet, &hit, flows::mark(packet.frame, packet.ip));
        Ok(())
    }

    /// Checks a packet without ports that is not an error for a flow. Starts a flow if a reply is
    /// possible.
    fn admit_portless(&self, packet: &Packet<'_>) -> Result<(), Reason> {
        let ip = packet.ip;
        if is_cut(ip) {
            return Err(Reason::FragmentUnknown);
        }
        let tuple = Tuple::of_portless(packet.frame.data(), ip);
        let admitted = match tuple {
            Some(tuple) => match self.flows.find(&tuple, self.now) {
                Some(hit) => self.check_tracked(packet, &hit, &tuple),
                None if ip.echo() == Some(icmp::Echo::Reply) => {
                    self.evaluate(&Ends::of(&tuple), packet.frame.packets())
                }
                None => self.begin(packet, &tuple),
            },
            None => {
                let ends = Ends {
                    from: ip.source,
                    to: ip.destination,
                    protocol: FlowProtocol::Other(ip.protocol),
                    port: 0,
                    frontend: None,
                    is_translated: false,
                    is_masqueraded: false,
                };
                self.evaluate(&ends, packet.frame.packets())
            }
        };
        let anything = || Tuple {
            source: (ip.source, 0),
            destination: (ip.destination, 0),
            protocol: FlowProtocol::Other(ip.protocol),
        };
        admitted.inspect(|()| self.note_fragment(packet, tuple.unwrap_or_else(anything)))
    }

    #[inline]
    fn note(&self, packet: &Packet<'_>, hit: &Hit, mark: u8) {
        let (packets, bytes) = (packet.frame.packets(), packet.frame.len() as u64);
        self.flows.note(hit, self.now, packets, bytes, mark);
    }

    /// Evaluates the rules, then counts and reports the result.
    fn evaluate(&self, ends: &Ends, packets: u64) -> Result<(), Reason> {
        let sides = self.sides(ends, Lookups::Current);
        self.report(ends, &sides, packets);
        sides.verdict()
    }

    /// Evaluates the rules that this node enforces.
    fn sides(&self, ends: &Ends, lookups: Lookups) -> Sides<'t> {
        let (tables, policies) = (self.tables, self.policies());
        let is_here = |address| matches!(tables.route(address), Route::Port(_));
        let (from_here, to_here) = (is_here(ends.from), is_here(ends.to));
        let is_own_node =
            (from_here && tables.is_own(ends.to)) || (to_here && tables.is_own(ends.from));
        let question =
            Question { from: ends.from, to: ends.to, traffic: ends.traffic(), is_own_node };
        let to_elsewhere = ends.is_masqueraded && tables.is_cluster_pod_elsewhere(ends.to);
        // The node that applied SNAT has already evaluated the real client, if it knew the endpoint.
        let is_decided =
            to_here && !ends.is_translated && tables.is_masquerade_elsewhere(ends.from);
        let asks_ingress = to_elsewhere || (to_here && !is_decided);
        // The sender's node only evaluated the address before DNAT.
        let from_elsewhere = ends.is_translated && tables.is_cluster_pod_elsewhere(ends.from);
        let asks_egress = from_here || from_elsewhere;
        let is_pending = (asks_egress && self.waits_for(Direction::Egress, ends.from, ends.to))
            || (asks_ingress && self.waits_for(Direction::Ingress, ends.to, ends.from))
            || (to_elsewhere && policies.subject(ends.to).is_none())
            || (from_elsewhere && policies.subject(ends.from).is_none())
            || tables.is_mistaken(ends.from, ends.to)
            || tables.is_mistaken(ends.to, ends.from);
        Sides {
            egress: asks_egress
                .then(|| self.for_pod(ends.from, self.egress(&question, ends.frontend, lookups))),
            ingress: asks_ingress
                .then(|| self.for_pod(ends.to, self.ingress(&question, to_elsewhere))),
            // Egress addresses use this stage only to track connections.
            is_pending: is_pending && policies.enforcement() != Enforcement::Off,
        }
    }

    /// This node's audit mode must not open a pod whose own node enforces its rules.
    fn for_pod(&self, pod: IpAddr, verdict: DirectionVerdict<'t>) -> DirectionVerdict<'t> {
        DirectionVerdict {
            is_audited: verdict.is_audited && !self.tables.is_on_stricter_node(pod),
            ..verdict
        }
    }

    /// A client of this site must not pass as a machine of the pod's own site.
    fn ingress(&self, question: &Question, to_elsewhere: bool) -> DirectionVerdict<'t> {
        let question = &Question { to: self.tables.policy_address(question.to), ..*question };
        let verdict = evaluate_ingress(self.policies(), question);
        if to_elsewhere
            && !verdict.is_denied
            && let Some(from) = self.tables.stand_in(question.from, question.to)
        {
            return evaluate_ingress(self.policies(), &Question { from, ..*question });
        }
        verdict
    }

    fn egress(
        &self,
        question: &Question,
        frontend: Option<SocketAddr>,
        lookups: Lookups,
    ) -> DirectionVerdict<'t> {
        if question.is_own_node && self.is_dns_query(question) {
            return DirectionVerdict::accepted(Why::OwnNode);
        }

        let question = &Question { from: self.tables.policy_address(question.from), ..*question };
        judge_side(self.policies(), Direction::Egress, question, |rules, selectors| {
            if rules.has_domains()
                && lookups != Lookups::Ignored
                && let Some(client) = domains::Client::find(self.tables, self.flows, question.from)
            {
                let is_open = lookups == Lookups::All;
                return client.find_rule(
                    (rules, selectors),
                    (question, frontend),
                    is_open,
                    self.now,
                );
            }
            rules.find(question.traffic, question.to, selectors)
        })
    }

    /// Whether the traffic is for this node's DNS server, which applies the policies to each name.
    fn is_dns_query(&self, question: &Question) -> bool {
        matches!(question.traffic, Traffic::Port { port: DNS_PORT, .. })
            && self.tables.services().answered().contains(&question.to)
    }

    /// Whether the rules of `own` need the labels of `peer`, which are not known yet.
    fn waits_for(&self, direction: Direction, own: IpAddr, peer: IpAddr) -> bool {
        let subject = self.policies().subject(self.tables.policy_address(own));
        let rules = subject.and_then(|subject| subject.rules(direction));
        rules.is_some_and(|rules| {
            rules.needs_labels()
                && (self.tables.is_cluster_pod_elsewhere(peer) || self.tables.is_linked(peer))
                && self.policies().subject(peer).is_none()
        })
    }

    /// Counts the verdicts and reports denials.
    fn report(&self, ends: &Ends, sides: &Sides<'_>, packets: u64) {
        if sides.is_pending {
            return;
        }
        let egress = sides.egress.map(|ruling| (Direction::Egress, ruling));
        let passes = sides.egress.is_none_or(|ruling| ruling.passes());
        // An egress denial is not counted against the receiver's rules.
        let ingress = sides.ingress.filter(|_| passes).map(|ruling| (Direction::Ingress, ruling));
        for (direction, ruling) in egress.into_iter().chain(ingress) {
            ruling.count(direction, packets);
            if ruling.is_denied && self.flows.denials().has_room(ends.from) {
                self.push_denial(ends, direction, &ruling, packets);
            }
        }
    }

    fn push_denial(
        &self,
        ends: &Ends,
        direction: Direction,
        ruling: &DirectionVerdict<'_>,
        packets: u64,
    ) {
        let of = |address| self.policies().subject(address).map(Arc::clone);
        let (own, peer) = match direction {
            Direction::Egress => (ends.from, ends.to),
            Direction::Ingress => (ends.to, ends.from),
        };
        // A denial implies that the pod is in the table.
        let Some(subject) = of(self.tables.policy_address(own)) else { return };
        self.flows.denials().push(Denial {
            direction,
            from: ends.from,
            to: ends.to,
            protocol: ends.protocol,
            port: ends.port,
            subject,
            peer: of(peer),
            rule: match ruling.why {
                Why::Rule(rule) => Some(Arc::clone(rule)),
                Why::NoRules | Why::Itself | Why::OwnNode | Why::NoMatch | Why::NotIsolated => None,
            },
            is_audited: ruling.is_audited,
            packets,
        });
    }

    fn policies(&self) -> &'t PolicyTable {
        self.tables.policies()
    }
}

impl Ends {
    /// The ends of an untranslated packet.
    fn of(tuple: &Tuple) -> Self {
        let (to, port) = tuple.destination;
        let port = if tuple.protocol.service().is_some() { port } else { 0 };
        let (is_translated, is_masqueraded) = (false, false);
        let (from, protocol) = (tuple.source.0, tuple.protocol);
        Self { from, to, protocol, port, frontend: None, is_translated, is_masqueraded }
    }

    /// The ends of a flow, given the tuple and lookup result of its client's packets.
    fn of_flow(tuple: &Tuple, hit: &Hit) -> Self {
        let Tuple { source, destination: (to, port), protocol } = hit.to();
        let port = judged_port(hit, port);
        let (from, is_translated) = (tuple.source.0, !hit.is_plain());
        let frontend = (tuple.destination.0 != to).then(|| tuple.destination.into());
        Self { from, to, protocol, port, frontend, is_translated, is_masqueraded: source.0 != from }
    }

    fn traffic(&self) -> Traffic {
        match self.protocol.service() {
            Some(protocol) => Traffic::Port { protocol, port: self.port },
            None => Traffic::Portless,
        }
    }
}

/// Returns the port by which policies judge a flow to the endpoint's `port`. A TFTP transfer counts as its request.
fn judged_port(hit: &Hit, port: u16) -> u16 {
    if hit.service == TRANSFER { udp::TFTP_PORT } else { port }
}

/// Whether the first fragment ends before its ports or ICMP type.
fn is_cut(ip: &Ip) -> bool {
    let own_icmp = if ip.source.is_ipv4() { icmp::PROTOCOL_V4 } else { icmp::PROTOCOL_V6 };
    ip.transport == Transport::Other
        && [tcp::PROTOCOL, udp::PROTOCOL, sctp::PROTOCOL, own_icmp].contains(&ip.protocol)
}
