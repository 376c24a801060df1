//! The routes for pods with an egress address.
//!
//! ```text
//!  pod ─► its node's switch ═ tunnel ═► the holder's switch ─► host: SNAT ─► external network
//! ```
//!
//! Such packets have an external address inside the tunnel, which the other stages reject. Both
//! switches track the connection, and accept external sources only in its replies.

use super::routing::waits_for_node;
use super::sender::{Sender, is_martian};
use crate::flows::{self, Direction, FlowTable, Ticks, Tuple};
use crate::frame::Frame;
use crate::pipeline::icmp_error::Error;
use crate::pipeline::nat;
use crate::pipeline::service::{Translated, fragment_key};
use crate::port::PortIx;
use crate::tables::{EgressPath, Gate, Route, Tables};
use crate::verdict::{Egress, Reason};
use crate::wire::{Fragment, Ip};

/// The route of a selected pod's external packet.
pub(super) enum Steered {
    Out(Egress, Gate),
    Drop(Reason),
    /// Dropped, with an error to the pod.
    Refuse(Error),
}

/// A packet before NAT, with the state that routes it.
#[derive(Clone, Copy)]
pub(super) struct Packet<'p> {
    pub(super) tables: &'p Tables,
    pub(super) flows: &'p FlowTable,
    pub(super) now: Ticks,
    pub(super) sender: Sender<'p>,
    pub(super) frame: &'p Frame,
    pub(super) ip: &'p Ip,
}

impl Packet<'_> {
    /// Routes a selected pod's packet that would otherwise go to the host, unless it is exempt.
    #[cold]
    #[inline(never)]
    pub(super) fn steer(&self, translated: Option<&Translated>) -> Option<Steered> {
        let Self { tables, sender, ip, .. } = *self;
        let destination = translated.map_or(ip.destination, |to| to.destination().0);
        Some(match tables.egress_path(ip.source, destination).filter(|_| !self.is_reply())? {
            EgressPath::Host if waits_for_node(tables, sender, ip, translated) => {
                Steered::Drop(Reason::Awaited)
            }
            EgressPath::Host => Steered::Out(Egress::Port(PortIx::HOST), Gate::STEERED),
            EgressPath::Node(holder) => match tables.peer_by_underlay(holder) {
                Some(node) => Steered::Out(Egress::Node(node), Gate::STEERED),
                None => Steered::Drop(Reason::NatPorts),
            },
            EgressPath::NoHolder => Steered::Drop(Reason::NatPorts),
            EgressPath::Pending => Steered::Drop(Reason::PolicyPending),
            EgressPath::NoAddress => Steered::Refuse(Error::NetUnreachable),
        })
    }

    /// On the holder, routes a packet between another node's pod and an external host.
    #[cold]
    #[inline(never)]
    pub(super) fn relay(&self) -> Option<Egress> {
        let Self { tables, ip, .. } = *self;
        if self.sender.is_host() {
            let Route::Node(node) = tables.route(ip.destination) else { return None };
            let is_held = tables.egress_paths(ip.destination).any(|path| path == EgressPath::Host);
            return (is_held && self.is_from_outside()).then_some(Egress::Node(node));
        }
        let is_held = tables.egress_path(ip.source, ip.destination) == Some(EgressPath::Host);
        (is_held && !is_martian(tables, ip.destination)).then_some(Egress::Port(PortIx::HOST))
    }

    /// Whether the holder of a local pod's address returns a reply to that pod.
    #[cold]
    #[inline(never)]
    pub(super) fn is_from_holder(&self) -> bool {
        let Sender::Node(node) = self.sender else { return false };
        let sender = self.tables.peer(node).map(|peer| EgressPath::Node(peer.underlay.ip()));
        self.tables.egress_paths(self.ip.destination).any(|path| Some(path) == sender)
            && self.is_from_outside()
    }

    /// Whether this is a reply with an external source. An ICMP error may come from any router.
    fn is_from_outside(&self) -> bool {
        self.tables.route(self.ip.source) == Route::Outside && self.is_reply()
    }

    /// Whether the packet travels in the reply direction of a tracked connection.
    fn is_reply(&self) -> bool {
        let Self { flows, now, frame, ip, .. } = *self;
        let tuple = if ip.fragment == Fragment::Later {
            fragment_key(frame, ip).and_then(|key| flows.admitted_fragments().find(&key, now))
        } else if let Some(quoted) = nat::quoted(frame.data(), ip) {
            Some(quoted.tuple.inverse()).filter(|tuple| tuple.destination.0 == ip.destination)
        } else {
            let opens = |tuple: &Tuple| {
                flows::opens(tuple.protocol, flows::mark(frame, ip)) || ip.is_echo_request()
            };
            Tuple::of(ip).or_else(|| Tuple::of_portless(frame.data(), ip)).filter(|t| !opens(t))
        };
        let hit = tuple.and_then(|tuple| flows.find(&tuple, now));
        hit.is_some_and(|hit| hit.direction == Direction::Reply)
    }
}
