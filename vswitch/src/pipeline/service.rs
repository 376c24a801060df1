//! The Service load balancing stage, which selects an endpoint and decides on DNAT and SNAT.
//!
//! ```text
//!  packet ─┬─ no flow, not a Service ──────────────────────────► unchanged (a few instructions)
//!          ├─ tracked flow ─┬─ reply ──────────────────────────► reverse NAT
//!          │                └─ from the client ─┬─ still valid ► NAT
//!          │                                    └─ stale: remove the flow
//!          │                                         │
//!          └─ to a Service ── decide ◄───────────────┘
//!                               ├─ select endpoint, insert flow ► NAT
//!                               └───────────────────────────────► reject
//! ```
//!
//! A packet of a flow that was validated against the active Services needs only one flow lookup:
//! see [`Stage::serve`]. All others take [`Stage::serve_slowly`], which would give the same result.
//!
//! **Revalidation.** Each flow records the Service generation that last validated it. After a
//! change, the client's next packet is checked again ([`Stage::is_right`]):
//!
//! | flow | keeps its endpoint |
//! |---|---|
//! | UDP, or unreplied TCP and SCTP | while the endpoint is in the Service, is ready or draining, and is allowed by the traffic policy |
//! | a new TCP SYN or SCTP INIT on an old flow | while the endpoint is eligible and the old connection is not closing |
//! | a TFTP transfer | always |
//! | established TCP and SCTP | always, as with kube-proxy. If the endpoint's address is no longer assigned, TCP is reset immediately |
//!
//! Otherwise the flow is removed and the packet starts a new one, which may go to another endpoint,
//! be rejected, or match no Service.
//!
//! **Direct connections.** A client may use the same source port for a Service and for a direct
//! connection to its endpoint. The replies would have the same tuple, so the direct connection is
//! tracked too, and the later of the two gets a different source port. If the direct connection
//! came first, it is detected when the endpoint's reply does not answer the connection request
//! ([`Stage::track_direct`]). A node's connection from a port that is also a frontend is tracked
//! for the same reason.
//!
//! **DNAT on the host.** Traffic from pods and other nodes normally bypasses the host. If the host
//! forwards it, as from another node's host to a NodePort, the flow is tracked and its replies go to the host.
//!
//! Policies are enforced after this stage, on the real client and endpoint
//! ([`crate::pipeline::policy`]). Both stages use the same flow table, so the lookup result is
//! passed on.

mod opening;
mod portless;
mod tftp;

use std::net::IpAddr;

use crate::flows::{
    self, APART, BESIDE_TUNNEL, Direction, FlowProtocol, FlowTable, FragmentKey, HANDED_ON, Hit,
    PLAIN, Packed, TRANSFER, Ticks, Tuple, VIA_HOST,
};
use crate::frame::Frame;
use crate::pipeline::nat::{self, Quoted};
use crate::service::{
    Choice, Class, Decision, EndpointState, Refusal, Target, TrafficPolicy, decide, is_handed_on,
};
use crate::tables::{Awaited, PortKind, Route, Tables};
use crate::verdict::Reason;
use crate::wire::{self, Fragment, Ip, Transport, sctp, tcp};

/// Inputs of the stage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stage<'t> {
    pub(crate) tables: &'t Tables,
    pub(crate) flows: &'t FlowTable,
    pub(crate) now: Ticks,
    /// The kind of ingress port, or `None` for tunnel traffic. The sending node has already load
    /// balanced that, except for frontends that only this node serves.
    pub(crate) client: Option<PortKind>,
    /// A per-packet counter for random choices. It is predictable.
    pub(crate) chance: u64,
}

/// The result of the stage. It is large, so it is borrowed instead of moved.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Served {
    /// The packet needs no NAT. It may belong to a tracked flow.
    Plain(Option<Hit>),
    /// The packet needs NAT.
    Translated(Translated),
    /// The packet is rejected or dropped.
    Refused(Rejection),
}

/// Why and how a packet is rejected.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rejection {
    pub(crate) reason: Reason,
    /// Whether the sender gets a reset or an ICMP error.
    pub(crate) is_told: bool,
}

/// A packet that belongs to a flow to a Service.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Translated {
    /// A packet of the flow, with its ports.
    Packet(Hit),
    /// A later fragment, with its translated addresses but no flow reference.
    Fragment { to: Packed, is_for_host: bool },
    /// An ICMP error that quotes a packet of the flow's opposite direction.
    Error(Quoted, Hit),
}

impl Translated {
    /// The destination after DNAT. It includes the port, so that a pod cannot use a Service to
    /// reach a blocked one.
    #[inline(always)]
    pub(crate) fn destination(&self) -> (IpAddr, u16) {
        let to = match self {
            Self::Packet(hit) | Self::Error(_, hit) => hit.packed(),
            Self::Fragment { to, .. } => to,
        };
        (to.destination(), to.destination_port())
    }

    /// The flow, except for a later fragment.
    #[inline]
    pub(crate) fn hit(&self) -> Option<&Hit> {
        match self {
            Self::Packet(hit) | Self::Error(_, hit) => Some(hit),
            Self::Fragment { .. } => None,
        }
    }

    /// The quoted packet, if this is an ICMP error.
    pub(crate) fn quoted(&self) -> Option<&Quoted> {
        match self {
            Self::Error(quoted, _) => Some(quoted),
            Self::Packet(_) | Self::Fragment { .. } => None,
        }
    }

    /// Whether the packet must pass through the host, whatever its destination.
    #[inline(always)]
    pub(crate) fn is_for_host(&self, tables: &Tables) -> bool {
        match self {
            Self::Packet(hit) | Self::Error(_, hit) => is_for_host(tables, hit),
            Self::Fragment { is_for_host, .. } => *is_for_host,
        }
    }

    /// Whether the packet is from the client.
    pub(crate) fn is_original(&self) -> bool {
        matches!(self, Self::Packet(hit) if hit.direction == Direction::Original)
    }

    /// Writes the new addresses and ports into the packet.
    #[inline(always)]
    pub(crate) fn apply(&self, frame: &mut Frame, ip: &Ip) -> Result<(), Reason> {
        let to = match self {
            Self::Packet(hit) => hit.packed(),
            Self::Fragment { to, .. } => to,
            Self::Error(quoted, hit) => {
                nat::translate_error(frame, ip, quoted, hit.direction, &hit.to());
                return Ok(());
            }
        };
        nat::translate(frame, ip, to)
    }
}

impl<'t> Stage<'t> {
    /// Load balances the packet in `frame`. `found` is its flow, if it is unfragmented and has
    /// ports.
    #[inline(always)]
    pub(crate) fn serve(&self, frame: &Frame, ip: &Ip, found: Option<&Hit>) -> Served {
        match found {
            // Most packets take this arm or the next.
            None if !self.may_be_asked(ip)
                && !self.may_be_about_flow(frame, ip)
                && !self.may_need_flow_from_host(ip) =>
            {
                Served::Plain(None)
            }
            Some(hit) if self.goes_on(hit, frame, ip) && !self.has_changed_path(hit, ip) => {
                if hit.is_plain() {
                    return Served::Plain(Some(*hit));
                }
                self.note(hit, frame, ip);
                Served::Translated(Translated::Packet(*hit))
            }
            found => self.serve_slowly(frame, ip, found),
        }
    }

    /// Whether the packet may relate to a flow despite a lookup miss: as a fragment, as an ICMP
    /// error, or because its replies would collide with the flow's.
    #[inline(always)]
    fn may_be_about_flow(&self, frame: &Frame, ip: &Ip) -> bool {
        let opens = match ip.transport {
            Transport::Tcp { .. } => {
                match flows::mark(frame, ip) & (tcp::flag::SYN | tcp::flag::FIN) {
                    0 => false,
                    tcp::flag::FIN => {
                        self.flows.note_closed(ip, self.now);
                        false
                    }
                    _ => true,
                }
            }
            Transport::Sctp { .. } => flows::mark(frame, ip) == sctp::chunk::INIT,
            Transport::Udp { .. } | Transport::Icmp { .. } | Transport::Other => false,
        };
        if self.tables.has_flannel_nodes()
            && [ip.source, ip.destination].iter().any(|end| self.tables.is_flannel_node(*end))
        {
            return true;
        }
        if self.flows.is_empty() {
            return opens
                && (self.tables.may_be_service(ip.source)
                    || self.tables.is_absent(ip.destination));
        }
        opens
            || ip.fragment != Fragment::Whole
            || match ip.transport {
                Transport::Tcp { .. } | Transport::Sctp { .. } => {
                    self.may_have_entered_tunnel(ip.source)
                }
                Transport::Udp { .. } if self.is_snat_address(ip.destination) => true,
                Transport::Udp { .. } => Packed::of(ip)
                    .is_some_and(|own| self.flows.find_packed(&own.inverse(), self.now).is_some()),
                Transport::Icmp { .. } | Transport::Other => true,
            }
    }

    #[inline(always)]
    fn is_snat_address(&self, address: IpAddr) -> bool {
        self.tables.masquerade().for_family_of(address) == Some(address)
    }

    /// Whether the packet may be addressed to a Service. False positives are rare, and there are no
    /// false negatives.
    #[inline(always)]
    fn may_be_asked(&self, ip: &Ip) -> bool {
        let may_ask = self.client.is_some() || self.tables.services().decides_for_peers();
        may_ask && self.tables.may_be_service(ip.destination)
    }

    #[inline(always)]
    fn may_need_flow_from_host(&self, ip: &Ip) -> bool {
        self.client == Some(PortKind::Host)
            && (is_handed_on(self.tables, ip.source, ip.destination)
                || self.is_via_host(ip.source, ip.destination))
    }

    /// Whether the host forwarded a packet whose replies would not return to it by their address.
    #[inline]
    fn is_via_host(&self, source: IpAddr, destination: IpAddr) -> bool {
        let tables = self.tables;
        self.client == Some(PortKind::Host)
            && match (tables.route(source), tables.route(destination)) {
                (Route::Port(_) | Route::Node(_), Route::Port(_))
                | (Route::Port(_), Route::Node(_)) => true,
                (Route::Nobody | Route::Outside, Route::Port(_)) => {
                    tables.is_other_host(source) || tables.is_absent_node(source)
                }
                _ => false,
            }
    }

    /// Whether the host forwarded a pod's packet, as after its own DNAT.
    fn is_forwarded_pod(&self, source: IpAddr) -> bool {
        self.client == Some(PortKind::Host)
            && matches!(self.tables.route(source), Route::Port(_) | Route::Node(_))
            && !self.tables.is_node(source)
    }

    /// Whether a client's packet took another path than the flow that has its tuple. The client has
    /// then reused a source port, once directly and once through the host, or has begun to encrypt.
    #[inline]
    fn has_changed_path(&self, hit: &Hit, ip: &Ip) -> bool {
        hit.direction == Direction::Original
            && match hit.service {
                VIA_HOST => self.client != Some(PortKind::Host),
                PLAIN => self.is_via_host(ip.source, ip.destination),
                APART => false,
                _ => self.is_tunnelled_host(ip.source) && !hit.is_tunnelled(),
            }
    }

    /// Whether the packet came through the tunnel from another node's host.
    #[inline]
    fn is_tunnelled_host(&self, source: IpAddr) -> bool {
        self.client.is_none() && self.tables.is_other_host(source)
    }

    /// Whether the packet's connection may have begun in plaintext, before its host had Weft's rules.
    #[inline]
    fn may_have_entered_tunnel(&self, source: IpAddr) -> bool {
        self.tables.requires_encryption() && self.is_tunnelled_host(source)
    }

    /// Removes the flow that would keep sending the replies to `tuple` beside the tunnel. The client's own
    /// node translates its connection now.
    fn end_plaintext_flow(&self, tuple: &Tuple) {
        let reply = self.flows.find(&tuple.inverse(), self.now);
        if let Some(reply) = reply.filter(|hit| {
            hit.direction == Direction::Reply
                && hit.service != VIA_HOST
                && is_for_host(self.tables, hit)
        }) {
            self.flows.remove(&reply);
        }
    }

    /// A quick check that the packet can use its flow without revalidation.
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

    /// Classifies the packet's sender.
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
            // First fragments have not been looked up yet.
            Some(tuple) => self.serve_tuple(frame, ip, tuple, self.flows.find(&tuple, self.now)),
            None => match nat::quoted(frame.data(), ip) {
                Some(quoted) => self.serve_error(ip, quoted),
                None => self.serve_portless(frame, ip),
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
        let continues = tuple.protocol != FlowProtocol::Udp && !flows::opens(tuple.protocol, mark);
        if found.is_none() && continues && self.may_have_entered_tunnel(ip.source) {
            self.end_plaintext_flow(&tuple);
        }

        let former = found.map(|hit| hit.to());
        let found = found.filter(|hit| {
            let has_changed_path = self.has_changed_path(hit, ip);
            if has_changed_path {
                self.flows.remove(hit);
            }
            !has_changed_path
        });
        if let Some(hit) = found.filter(Hit::is_plain) {
            let generation = self.tables.services().generation();
            if hit.is_checked(generation) || !self.may_be_asked(ip) {
                return Served::Plain(Some(hit));
            }
            if self.is_no_service(&tuple, hit.direction) {
                // A reply does not validate the flow's original destination.
                if hit.direction == Direction::Original {
                    self.flows.set_checked(&hit, generation);
                }
                return Served::Plain(Some(hit));
            }
            // The address now belongs to a Service.
            self.flows.remove(&hit);
        }
        let mut found = found.filter(|hit| !hit.is_plain());
        if let Some(hit) = found.take_if(|hit| is_for_older_connection(hit, &tuple, mark)) {
            found = self.track_direct(&hit, &tuple);
            // Given the acknowledgment, the client repeats its request at once instead of after a
            // second. The direct connection loses no data by that.
            if found.is_some() && is_bare_ack(ip, mark) {
                return Served::Translated(Translated::Packet(hit));
            }
        }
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
        if found.is_none()
            && continues
            && let Some(hit) = self.resume_egress(&tuple)
        {
            return Served::Plain(Some(hit));
        }

        let hit = match found.or_else(|| self.begin_transfer(&tuple)) {
            Some(hit) => hit,
            None => match self.begin(&tuple, mark, former) {
                Ok(Some(hit)) => hit,
                Ok(None) => return Served::Plain(None),
                Err(rejection) => return Served::Refused(rejection),
            },
        };
        self.note(&hit, frame, ip);
        Served::Translated(Translated::Packet(hit))
    }

    /// Whether a packet of an untranslated flow still needs no NAT.
    fn is_no_service(&self, tuple: &Tuple, direction: Direction) -> bool {
        let class = self.class(tuple.source.0);
        match decide(self.tables, class, tuple.source.0, target_of(tuple)) {
            Decision::Pass => true,
            // The holder of an egress address returns external replies to the pods of other nodes.
            Decision::HandOn => direction == Direction::Reply,
            Decision::Choose(_) | Decision::Refuse(_) => false,
        }
    }

    /// Whether the client's next ordinary packet would use the flow as it is.
    pub(super) fn keeps(&self, hit: &Hit, tuple: &Tuple) -> bool {
        if hit.is_plain() {
            self.is_no_service(tuple, hit.direction)
        } else {
            self.stays(hit, tuple, 0)
        }
    }

    /// The same for a TCP connection request.
    pub(super) fn keeps_for_request(&self, hit: &Hit, tuple: &Tuple) -> bool {
        if hit.is_plain() {
            self.is_no_service(tuple, hit.direction)
        } else {
            self.stays(hit, tuple, tcp::flag::SYN)
        }
    }

    /// Whether a new connection with this tuple would find an endpoint.
    pub(super) fn has_endpoint(&self, tuple: &Tuple) -> bool {
        let (client, target) = (tuple.source.0, target_of(tuple));
        matches!(decide(self.tables, self.class(client), client, target), Decision::Choose(_))
    }

    /// Whether a client's packet keeps its flow's endpoint.
    #[inline(always)]
    fn stays(&self, hit: &Hit, tuple: &Tuple, mark: u8) -> bool {
        let opens = flows::opens(tuple.protocol, mark);
        let generation = self.tables.services().generation();
        if hit.is_checked(generation) && !opens {
            return true;
        }
        if !opens && self.may_be_unknown(hit.to().destination.0) && !self.is_local_only(tuple) {
            return true;
        }
        let is_right = self.is_right(hit, tuple, opens);
        if is_right {
            self.flows.set_checked(hit, generation);
        }
        is_right
    }

    /// Whether a Service may lack this endpoint only because the daemon has just restarted and has
    /// yet to learn the pods of other nodes.
    fn may_be_unknown(&self, endpoint: IpAddr) -> bool {
        (self.tables.who_is_awaited() == Awaited::All || self.tables.is_rejoining())
            && self.tables.policies().subject(endpoint).is_none()
            && match self.tables.route(endpoint) {
                Route::Node(_) => true,
                Route::Nobody => self.tables.is_absent(endpoint),
                Route::Port(_) | Route::Host | Route::Router | Route::Outside => false,
            }
    }

    /// Whether the traffic policy keeps this client from the endpoints of other nodes.
    #[cold]
    fn is_local_only(&self, tuple: &Tuple) -> bool {
        let client = tuple.source.0;
        match decide(self.tables, self.class(client), client, target_of(tuple)) {
            Decision::Choose(choice) => choice.policy == TrafficPolicy::Local,
            Decision::Refuse(refusal) => refusal.reason == Reason::NoLocalEndpoint,
            Decision::Pass | Decision::HandOn => false,
        }
    }

    /// Implements the revalidation table in the module documentation.
    #[inline(always)]
    fn is_right(&self, hit: &Hit, tuple: &Tuple, opens: bool) -> bool {
        if opens && hit.is_closing() {
            return false;
        }
        if hit.service == TRANSFER {
            return true;
        }
        let lives_on = !opens && tuple.protocol != FlowProtocol::Udp && hit.is_established();
        let class = self.class(tuple.source.0);
        let choice = match decide(self.tables, class, tuple.source.0, target_of(tuple)) {
            Decision::Choose(choice) => choice,
            Decision::HandOn if hit.service == HANDED_ON => return true,
            Decision::Pass if is_direct(hit.service) => return true,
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
}

/// Whether a reply belongs to an earlier connection on the same ports instead of answering the
/// flow's connection request. This cannot happen with SNAT, because direct connections never use
/// the SNAT address.
fn is_for_older_connection(hit: &Hit, tuple: &Tuple, mark: u8) -> bool {
    let answers = mark & (tcp::flag::SYN | tcp::flag::RST) != 0;
    let is_tcp = tuple.protocol == FlowProtocol::Tcp;
    let is_masqueraded = hit.to().destination.0 != tuple.destination.0;
    let is_asked = hit.direction == Direction::Reply && hit.is_requesting();
    is_tcp && is_asked && !answers && !is_masqueraded
}

fn is_bare_ack(ip: &Ip, mark: u8) -> bool {
    let Transport::Tcp { header_len, .. } = ip.transport else { return false };
    mark == tcp::flag::ACK && ip.transport_offset + header_len == wire::ETHERNET_LEN + ip.len
}

/// Unless it encrypts, another node's host reaches NodePorts beside the tunnel. Replies take the path
/// of the requests, because conntrack, reverse path filters and NAT gateways need both.
#[inline(always)]
pub(super) fn is_for_host(tables: &Tables, hit: &Hit) -> bool {
    match hit.direction {
        Direction::Original => {
            (hit.is_detoured() && !tables.is_withheld_host(hit.packed().destination()))
                || (tables.has_flannel_nodes() && is_datagram_to_flannel_node(tables, &hit.to()))
        }
        Direction::Reply => {
            let client = hit.packed().destination();
            hit.is_via_host()
                || (!hit.is_plain()
                    && hit.service != APART
                    && tables.is_other_host(client)
                    && !hit.is_tunnelled())
        }
    }
}

/// Through the tunnel, a server on the wildcard address would answer from that of `flannel.1`.
#[inline(never)]
fn is_datagram_to_flannel_node(tables: &Tables, to: &Tuple) -> bool {
    to.protocol == FlowProtocol::Udp && tables.is_flannel_node(to.destination.0)
}

/// Whether a pseudo Service ID stands for a flow that keeps both of its addresses.
fn is_direct(service: u64) -> bool {
    matches!(service, APART | VIA_HOST | BESIDE_TUNNEL)
}

pub(super) fn target_of(tuple: &Tuple) -> Target {
    let (address, port) = tuple.destination;
    Target { address, port: tuple.protocol.service().map(|protocol| (protocol, port)) }
}

fn refused(refusal: &Refusal<'_>) -> Rejection {
    Rejection { reason: refusal.reason, is_told: refusal.is_told }
}

fn drop(reason: Reason) -> Rejection {
    Rejection { reason, is_told: false }
}

pub(crate) fn fragment_key(frame: &Frame, ip: &Ip) -> Option<FragmentKey> {
    let id = wire::fragment_id(frame.data(), ip)?;
    Some(FragmentKey { source: ip.source, destination: ip.destination, id })
}
