//! The Service stage of the pipeline: to whom a packet really goes, and as whom.
//!
//! ```text
//!                      ┌── of a flow? ── reply ──────────────────────────────► translated back
//!  packet ─ may it be ─┤        └─ from the client ── still right? ── yes ───► translated
//!           to Service ┤                                  └─ no: forgotten
//!           or a flow  └── to a Service ◄──────────────────┘
//!              │                └─ decide ── choose ── flow entered ─────────► translated
//!              │ no                    └────────────────────────────────────► refused
//!              ▼
//!            plain, after a handful of instructions
//! ```
//!
//! For a packet of a flow that was found right by the Services in force, one look at the table of flows is all: see
//! [`Stage::serve`]. All others take [`Stage::serve_slowly`], which would find the same.
//!
//! **No stale state.** A flow says by which generation of Services it was last found right. With any other, its next
//! packet from the client is judged anew ([`Stage::is_right`]):
//!
//! | the flow | stays with its endpoint |
//! |---|---|
//! | UDP, or TCP and SCTP not answered yet | while the Service has it, it serves (ready or draining), and the traffic policy allows it |
//! | a new TCP SYN or SCTP INIT on an old flow | while it may be chosen, and the old connection has not begun to close |
//! | TCP and SCTP, answered | always, as with kube-proxy. If nobody has the endpoint's address any more, TCP is reset at once |
//!
//! Otherwise it is forgotten, and the packet is the first of a new flow: it goes to another endpoint, is
//! refused, or is nobody's.
//!
//! **Past a Service**, straight to an endpoint, a client may use the port that it uses through the Service: its kernel sees two
//! destinations, and the endpoint's one client. The replies to both would look the same, so the connection past it is a flow,
//! too, and whichever is the later one has a port of its own towards the endpoint. If that is the one through the Service, the
//! earlier one is found out by the endpoint's answer, which is none to a request ([`Stage::make_way`]).
//!
//! Policies on who may reach whom are asked behind this stage, about who really sends and receives ([`crate::pipeline::policy`]).
//! The flows that they follow are in the same table, so what is found here is handed on.

use std::net::IpAddr;

use crate::flows::{
    self, APART, Direction, FlowProtocol, FlowTable, FragmentKey, HANDED_ON, Hit, Last, NewFlow,
    Packed, Refused, Ticks, Tuple,
};
use crate::frame::Frame;
use crate::pipeline::nat::{self, Quoted};
use crate::service::{
    Choice, Class, Decision, EndpointState, Pick, Refusal, Service, Target, TrafficPolicy, decide,
    is_handed_on, must_masquerade,
};
use crate::tables::{PortKind, Tables};
use crate::verdict::Reason;
use crate::wire::{self, Fragment, Ip, Transport, sctp, tcp};

/// What the stage works with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stage<'t> {
    pub(crate) tables: &'t Tables,
    pub(crate) flows: &'t FlowTable,
    pub(crate) now: Ticks,
    /// Whose port the packet comes in by; `None` for what other nodes send, who have decided already save about
    /// what only this node can.
    pub(crate) client: Option<PortKind>,
    /// A number that differs from packet to packet. It may be foreseen.
    pub(crate) chance: u64,
}

/// What the stage finds. It is large, so it is looked at where it is, and not moved.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Served {
    /// The packet is what it seems. It may be of a flow that is followed.
    Plain(Option<Hit>),
    /// It goes elsewhere, or comes from elsewhere.
    Translated(Translated),
    /// It ends here.
    Refused(Turned),
}

/// How a packet is turned away.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turned {
    pub(crate) reason: Reason,
    /// Whether its sender is told.
    pub(crate) is_told: bool,
}

/// A packet that belongs to a flow to a Service.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Translated {
    /// A packet of the flow, with its ports.
    Packet(Hit),
    /// A later fragment of one, with its new addresses: it does not know the flow.
    Fragment(Packed),
    /// An ICMP error about a packet that answers those of the flow.
    Error(Quoted, Hit),
}

impl Translated {
    /// Where the packet goes. The port, too: a pod must not reach what it may not by way of a Service.
    #[inline]
    pub(crate) fn destination(&self) -> (IpAddr, u16) {
        let to = match self {
            Self::Packet(hit) | Self::Error(_, hit) => hit.packed(),
            Self::Fragment(to) => to,
        };
        (to.destination(), to.destination_port())
    }

    /// The flow, if this is a packet of it that knows, or an error about one.
    #[inline]
    pub(crate) fn hit(&self) -> Option<&Hit> {
        match self {
            Self::Packet(hit) | Self::Error(_, hit) => Some(hit),
            Self::Fragment(_) => None,
        }
    }

    /// What the error quotes that this is.
    pub(crate) fn quoted(&self) -> Option<&Quoted> {
        match self {
            Self::Error(quoted, _) => Some(quoted),
            Self::Packet(_) | Self::Fragment(_) => None,
        }
    }

    /// Whether the packet is a client's.
    pub(crate) fn is_original(&self) -> bool {
        matches!(self, Self::Packet(hit) if hit.direction == Direction::Original)
    }

    /// Writes the new addresses and ports into the packet.
    #[inline(always)]
    pub(crate) fn apply(&self, frame: &mut Frame, ip: &Ip) -> Result<(), Reason> {
        let to = match self {
            Self::Packet(hit) => hit.packed(),
            Self::Fragment(to) => to,
            Self::Error(quoted, hit) => {
                nat::translate_error(frame, ip, quoted, hit.direction, &hit.to());
                return Ok(());
            }
        };
        nat::translate(frame, ip, to)
    }
}

impl<'t> Stage<'t> {
    /// Finds out what becomes of the packet in `frame`. `found` is its flow, if it has ports and is whole.
    #[inline]
    pub(crate) fn serve(&self, frame: &Frame, ip: &Ip, found: Option<&Hit>) -> Served {
        match found {
            // Most packets end here, or with the next one.
            None if !self.may_be_asked(ip)
                && !self.may_be_about_flow(frame, ip)
                && !self.may_be_handed_on(ip) =>
            {
                Served::Plain(None)
            }
            Some(hit) if self.goes_on(hit, frame, ip) => {
                if hit.is_plain() {
                    return Served::Plain(Some(*hit));
                }
                self.note(hit, frame, ip);
                Served::Translated(Translated::Packet(*hit))
            }
            found => self.serve_slowly(frame, ip, found),
        }
    }

    /// Whether the packet may have to do with a flow although its own addresses and ports do not say so: as a fragment
    /// of one of its packets, as an error about one, or because the replies to both look the same.
    #[inline(always)]
    fn may_be_about_flow(&self, frame: &Frame, ip: &Ip) -> bool {
        if self.flows.is_empty() {
            return false;
        }
        ip.fragment != Fragment::Whole
            || match ip.transport {
                Transport::Tcp { .. } => flows::mark(frame, ip) & tcp::flag::SYN != 0,
                Transport::Sctp { .. } => flows::mark(frame, ip) == sctp::chunk::INIT,
                Transport::Udp { .. } => false,
                Transport::Icmp { .. } | Transport::Other => true,
            }
    }

    /// Whether the packet may be to a Service. Seldom wrong if it says yes, and never if it says no.
    #[inline(always)]
    fn may_be_asked(&self, ip: &Ip) -> bool {
        let may_ask = self.client.is_some() || self.tables.services().decides_for_peers();
        may_ask && self.tables.may_be_service(ip.destination)
    }

    #[inline(always)]
    fn may_be_handed_on(&self, ip: &Ip) -> bool {
        self.client == Some(PortKind::Host) && is_handed_on(self.tables, ip.source, ip.destination)
    }

    /// Whether a packet goes where its flow went so far, as far as that can be said at once.
    #[inline]
    fn goes_on(&self, hit: &Hit, frame: &Frame, ip: &Ip) -> bool {
        let is_checked = hit.is_checked(self.tables.services().generation());
        match (hit.is_plain(), hit.direction) {
            (true, _) => is_checked || !self.may_be_asked(ip),
            (false, Direction::Reply) => !hit.is_requesting(),
            (false, Direction::Original) => {
                let protocol = hit.packed().protocol();
                is_checked && !flows::opens(protocol, flows::mark(frame, ip))
            }
        }
    }

    #[inline(always)]
    fn note(&self, hit: &Hit, frame: &Frame, ip: &Ip) {
        let mark = flows::mark(frame, ip);
        self.flows.note(hit, self.now, frame.packets(), frame.len() as u64, mark);
    }

    /// Whom the packet is from.
    fn class(&self, source: IpAddr) -> Class {
        match self.client {
            Some(PortKind::Pod) => Class::Pod,
            Some(PortKind::Host) => Class::of_host(self.tables, source),
            None => Class::Peer,
        }
    }

    #[inline(never)]
    fn serve_slowly(&self, frame: &Frame, ip: &Ip, found: Option<&Hit>) -> Served {
        if ip.fragment == Fragment::Later {
            return self.serve_later_fragment(frame, ip);
        }
        let served = match Tuple::of(ip) {
            Some(tuple) if ip.fragment == Fragment::Whole => {
                self.serve_tuple(frame, ip, tuple, found.copied())
            }
            // Nobody has looked for the flow of a first fragment.
            Some(tuple) => self.serve_tuple(frame, ip, tuple, self.flows.find(&tuple, self.now)),
            None => match nat::quoted(frame.data(), ip) {
                Some(quoted) => self.serve_error(ip, quoted),
                None => self.decide_portless(ip),
            },
        };
        if let (Served::Translated(translated), Some(key)) = (&served, fragment_key(frame, ip))
            && let Some(hit) = translated.hit()
        {
            self.flows.fragments().note(key, hit.to(), self.now);
        }
        served
    }

    fn serve_tuple(&self, frame: &Frame, ip: &Ip, tuple: Tuple, found: Option<Hit>) -> Served {
        let mark = flows::mark(frame, ip);
        let is_known = found.is_some();
        if let Some(hit) = found.filter(Hit::is_plain) {
            let generation = self.tables.services().generation();
            if hit.is_checked(generation) || !self.may_be_asked(ip) {
                return Served::Plain(Some(hit));
            }
            if self.is_no_service(&tuple) {
                // A reply says nothing about the address that its flow was sent to.
                if hit.direction == Direction::Original {
                    self.flows.set_checked(&hit, generation);
                }
                return Served::Plain(Some(hit));
            }
            // The address has become a Service's.
            self.flows.remove(&hit);
        }
        let found = found.filter(|hit| !hit.is_plain()).and_then(|hit| {
            if is_anothers(&hit, &tuple, mark) { self.make_way(&hit, &tuple) } else { Some(hit) }
        });
        let found = found.filter(|hit| {
            let is_right = match hit.direction {
                Direction::Reply => true,
                Direction::Original => self.stays(hit, &tuple, mark),
            };
            if !is_right {
                self.flows.remove(hit);
            }
            is_right
        });
        let hit = match found {
            Some(hit) => hit,
            None => match self.begin(&tuple, flows::opens(tuple.protocol, mark), is_known) {
                Ok(Some(hit)) => hit,
                Ok(None) => return Served::Plain(None),
                Err(turned) => return Served::Refused(turned),
            },
        };
        self.note(&hit, frame, ip);
        Served::Translated(Translated::Packet(hit))
    }

    /// Whether a packet is to no Service.
    fn is_no_service(&self, tuple: &Tuple) -> bool {
        let class = self.class(tuple.source.0);
        matches!(decide(self.tables, class, tuple.source.0, target_of(tuple)), Decision::Pass)
    }

    /// Whether a client's packet still goes where its flow went so far.
    fn stays(&self, hit: &Hit, tuple: &Tuple, mark: u8) -> bool {
        let opens = flows::opens(tuple.protocol, mark);
        let generation = self.tables.services().generation();
        if hit.is_checked(generation) && !opens {
            return true;
        }
        let is_right = self.is_right(hit, tuple, opens);
        if is_right {
            self.flows.set_checked(hit, generation);
        }
        is_right
    }

    /// The rules above, in code.
    fn is_right(&self, hit: &Hit, tuple: &Tuple, opens: bool) -> bool {
        if opens && hit.is_closing() {
            return false;
        }
        let lives_on = !opens && tuple.protocol != FlowProtocol::Udp && hit.is_established();
        let class = self.class(tuple.source.0);
        let choice = match decide(self.tables, class, tuple.source.0, target_of(tuple)) {
            Decision::Choose(choice) => choice,
            Decision::HandOn if hit.service == HANDED_ON => return true,
            Decision::Pass if hit.service == APART => return true,
            Decision::HandOn | Decision::Pass | Decision::Refuse(_) => return lives_on,
        };
        let Choice { service, pool, policy, .. } = choice;
        let (address, port) = hit.to().destination;
        if service.id() != hit.service {
            return lives_on;
        }
        let serves = || {
            service.endpoint(address, port).is_some_and(|endpoint| {
                endpoint.state != EndpointState::Unavailable
                    && (policy == TrafficPolicy::Cluster || endpoint.is_local)
            })
        };
        service.is_member(pool, address, port) || (!opens && (lives_on || serves()))
    }

    /// Enters the flow of a client's first packet; `None` if that is not translated. `opens` says whether it asks for a new
    /// connection, and `is_known` whether there was a flow between the same ends until now.
    fn begin(&self, tuple: &Tuple, opens: bool, is_known: bool) -> Result<Option<Hit>, Turned> {
        let class = self.class(tuple.source.0);
        let client = tuple.source.0;
        let (service, endpoint) = match decide(self.tables, class, client, target_of(tuple)) {
            Decision::Pass if opens && self.is_mistakable(tuple) => (APART, tuple.destination),
            Decision::Pass => return Ok(None),
            Decision::Refuse(refusal) => return Err(refused(&refusal)),
            Decision::HandOn => (HANDED_ON, tuple.destination),
            Decision::Choose(choice) => {
                let endpoint = self.choose(&choice, tuple);
                (choice.service.id(), endpoint.ok_or_else(|| drop(Reason::NoEndpoint))?)
            }
        };
        let masquerade =
            if service != APART && must_masquerade(self.tables, class, client, endpoint.0) {
                let address = self.tables.masquerade().for_family_of(endpoint.0);
                Some(address.ok_or_else(|| drop(Reason::NatPorts))?)
            } else {
                None
            };
        let new = NewFlow {
            original: *tuple,
            endpoint,
            masquerade,
            service,
            opens: opens && !is_known,
            generation: self.tables.services().generation(),
            admitted: None,
        };
        let entered = self.flows.insert(&new, self.now).map_err(|refused| match refused {
            Refused::Full => drop(Reason::FlowsFull),
            Refused::NoPort => drop(Reason::NatPorts),
        });
        entered.map(Some)
    }

    /// Follows the connection past a Service that a reply with `tuple` belongs to, instead of the flow that `hit` says. When that
    /// one's client asks again, its port is taken, and it is given another. `None` if there is no room: the packet is plain, and the
    /// next one may find some.
    fn make_way(&self, hit: &Hit, tuple: &Tuple) -> Option<Hit> {
        self.flows.remove(hit);
        let generation = self.tables.services().generation();
        self.flows.set_apart(&tuple.inverse(), generation, self.now)?;
        self.flows.find(tuple, self.now)
    }

    /// Whether the replies to a client would be taken for those of a flow that is translated: it has come to the same
    /// endpoint through a Service, from the same port. Its kernel sees two destinations, and the endpoint's one client.
    fn is_mistakable(&self, tuple: &Tuple) -> bool {
        let reply = self.flows.find(&tuple.inverse(), self.now);
        reply.is_some_and(|hit| hit.direction == Direction::Reply && !hit.is_plain())
    }

    /// Chooses an endpoint, the one that the client had last if it is to keep that.
    fn choose(&self, choice: &Choice<'_>, tuple: &Tuple) -> Option<(IpAddr, u16)> {
        let Choice { service, pool, .. } = *choice;
        let timeout = service.spec().affinity.map(Ticks::from_duration);
        let client = tuple.source.0;
        let last = timeout
            .map(|timeout| self.flows.affinity().find(service.id(), client, timeout, self.now));
        let chosen = match last {
            Some(Last::Has(had)) if service.is_member(pool, had.0, had.1) => had,
            Some(Last::Has(_) | Last::Unknown) => self.choose_anew(choice, tuple, true)?,
            None | Some(Last::Over) => self.choose_anew(choice, tuple, false)?,
        };
        if timeout.is_some() {
            self.flows.affinity().note(service.id(), client, chosen, self.now);
        }
        Some(chosen)
    }

    /// Chooses by the client's address alone, if that is wanted and the algorithm goes by it at all.
    fn choose_anew(
        &self,
        choice: &Choice<'_>,
        tuple: &Tuple,
        by_address: bool,
    ) -> Option<(IpAddr, u16)> {
        let service: &Service = choice.service;
        let pick = Pick {
            client: tuple.source,
            frontend: tuple.destination,
            by_address,
            chance: self.flows.chance(tuple, self.chance),
        };
        let connections = |endpoint: &crate::service::Endpoint| {
            self.flows.connections((endpoint.address, endpoint.port))
        };
        let endpoint = service.choose(choice.pool, &pick, connections)?;
        Some((endpoint.address, endpoint.port))
    }

    /// An error about a packet of a flow goes where the packets go that answer that one.
    fn serve_error(&self, ip: &Ip, quoted: Quoted) -> Served {
        let tuple = quoted.tuple.inverse();
        let is_its_sender = ip.destination == tuple.destination.0;
        match self.flows.find(&tuple, self.now).filter(|_| is_its_sender) {
            Some(hit) if hit.is_plain() => Served::Plain(Some(hit)),
            Some(hit) => Served::Translated(Translated::Error(quoted, hit)),
            None => self.decide_portless(ip),
        }
    }

    fn serve_later_fragment(&self, frame: &Frame, ip: &Ip) -> Served {
        let found =
            fragment_key(frame, ip).and_then(|key| self.flows.fragments().find(&key, self.now));
        match found {
            Some(to) => Served::Translated(Translated::Fragment(to.packed())),
            None => match self.decide_portless(ip) {
                Served::Refused(_) => Served::Refused(drop(Reason::FragmentUnknown)),
                Served::Plain(_) | Served::Translated(_) => Served::Plain(None),
            },
        }
    }

    /// What becomes of a packet without ports: addresses of Services have nothing but ports.
    fn decide_portless(&self, ip: &Ip) -> Served {
        let class = self.class(ip.source);
        let target = Target { address: ip.destination, port: None };
        match decide(self.tables, class, ip.source, target) {
            Decision::Refuse(refusal) => Served::Refused(refused(&refusal)),
            Decision::Pass | Decision::HandOn | Decision::Choose(_) => Served::Plain(None),
        }
    }
}

/// Whether a reply answers something else than the request that its flow began with: the endpoint goes on with an earlier
/// connection between the same ports. From the switch's address, no client has any past a Service.
fn is_anothers(hit: &Hit, tuple: &Tuple, mark: u8) -> bool {
    let answers = mark & (tcp::flag::SYN | tcp::flag::RST) != 0;
    let is_tcp = tuple.protocol == FlowProtocol::Tcp;
    let is_masqueraded = hit.to().destination.0 != tuple.destination.0;
    let is_asked = hit.direction == Direction::Reply && hit.is_requesting();
    is_tcp && is_asked && !answers && !is_masqueraded
}

fn target_of(tuple: &Tuple) -> Target {
    let (address, port) = tuple.destination;
    Target { address, port: tuple.protocol.service().map(|protocol| (protocol, port)) }
}

fn refused(refusal: &Refusal<'_>) -> Turned {
    Turned { reason: refusal.reason, is_told: refusal.is_told }
}

fn drop(reason: Reason) -> Turned {
    Turned { reason, is_told: false }
}

pub(crate) fn fragment_key(frame: &Frame, ip: &Ip) -> Option<FragmentKey> {
    let id = wire::fragment_id(frame.data(), ip)?;
    Some(FragmentKey { source: ip.source, destination: ip.destination, id })
}
