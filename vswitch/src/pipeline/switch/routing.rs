//! The route stage, and the properties of the egress that it selects.

use super::sender::{Sender, is_martian};
use crate::flows::{Hit, Tuple};
use crate::frame::{Frame, GsoKind};
use crate::mac::Mac;
use crate::pipeline::icmp_error::Error;
use crate::pipeline::service::{Translated, target_of};
use crate::port::PortIx;
use crate::tables::{Awaited, Gate, Port, PortKind, Route, Tables};
use crate::verdict::{Egress, Reason};
use crate::wire::{self, ETHERNET_LEN, Fragment, Ip, Transport, udp};
use std::net::IpAddr;

/// The result of the route stage.
pub(super) enum RouteResult {
    Out(Egress),
    /// To the switch itself.
    Router,
    /// Drop silently.
    Nowhere(Reason),
    /// Drop with an ICMP error.
    Unreachable(Error),
}

#[inline(always)]
pub(super) fn route(tables: &Tables, sender: Sender<'_>, ip: &Ip) -> RouteResult {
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
        (Route::Host, _) => RouteResult::Out(HOST),
        (Route::Nobody, _) => route_unassigned(tables, ip.destination),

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

/// Whether a client's packet has to wait for the tunnel to an absent node. The host would masquerade
/// it, and the node would reset the connection. New TCP connections are tracked as detoured and pass.
/// Untracked packets of other protocols show no beginning, so they wait only during the grace period.
#[inline]
pub(super) fn waits_for_node(
    tables: &Tables,
    sender: Sender<'_>,
    ip: &Ip,
    translated: Option<&Translated>,
) -> bool {
    if tables.guards_absent_nodes() && sender.is_pod() && evades_policies(tables, ip, translated) {
        return true;
    }

    let is_tcp = matches!(ip.transport, Transport::Tcp { .. });
    let may_wait = is_tcp || tables.who_is_awaited() != Awaited::Nobody;
    match translated {
        None => may_wait && sender.is_pod() && tables.is_absent_node(ip.destination),
        Some(translated) => {
            may_wait
                && translated.is_original()
                && tables.is_absent_node(translated.destination().0)
                && !translated.is_for_host(tables)
        }
    }
}

/// Whether a pod's packet would reach another pod through an absent node, which would see only the SNAT address.
#[cold]
fn evades_policies(tables: &Tables, ip: &Ip, translated: Option<&Translated>) -> bool {
    let request = match translated {
        None => Tuple::of(ip),
        Some(translated) => translated.hit().filter(|_| translated.is_original()).map(Hit::to),
    };
    request.is_some_and(|request| tables.is_frontend_of_absent_node(target_of(&request)))
}

fn route_unassigned(tables: &Tables, destination: IpAddr) -> RouteResult {
    // The link may return, as after a restart of its gateway.
    if tables.is_linked(destination) {
        return RouteResult::Nowhere(Reason::Awaited);
    }

    match tables.who_is_awaited() {
        Awaited::Nobody => RouteResult::Unreachable(Error::HostUnreachable),
        Awaited::Nodes | Awaited::All => RouteResult::Nowhere(Reason::Awaited),
    }
}

/// Routes a translated packet, whose destination was chosen by the switch.
#[inline(always)]
pub(super) fn route_translated(tables: &Tables, destination: IpAddr) -> RouteResult {
    const HOST: Egress = Egress::Port(PortIx::HOST);
    match tables.route(destination) {
        Route::Port(port) => RouteResult::Out(Egress::Port(port)),
        Route::Node(node) => RouteResult::Out(Egress::Node(node)),
        Route::Host => RouteResult::Out(HOST),
        Route::Outside if tables.port(PortIx::HOST).is_some() => RouteResult::Out(HOST),
        Route::Nobody => route_unassigned(tables, destination),
        Route::Outside => RouteResult::Unreachable(Error::HostUnreachable),
        Route::Router => RouteResult::Nowhere(Reason::NoService),
    }
}

/// Whether to decrement the TTL. The switch and the host count as one router.
#[inline(always)]
pub(super) fn is_hop(sender: Sender<'_>, egress: Egress) -> bool {
    !sender.is_host() && egress != Egress::Port(PortIx::HOST)
}

/// Properties of the egress that the last stages need.
pub(super) struct Next {
    pub(super) mtu: u16,
    source: Mac,
    destination: Mac,
    pub(super) gate: Gate,
}

impl Next {
    #[inline(always)]
    pub(super) fn find(tables: &Tables, egress: Egress) -> Result<Self, Reason> {
        match egress {
            Egress::Port(port) => {
                let Port { entry, gate, destination } =
                    tables.gated_port(port).ok_or(Reason::PortGone)?;
                Ok(Self {
                    mtu: entry.mtu,
                    source: Mac::ROUTER,
                    destination: *destination,
                    gate: *gate,
                })
            }
            Egress::Node(node) => {
                let peer = tables.peer(node).ok_or(Reason::NodeGone)?;
                let source = tables.node.vtep_mac;
                let (destination, gate) = (peer.vtep_mac, Gate::OPEN);
                Ok(Self { mtu: peer.mtu, source, destination, gate })
            }
        }
    }

    pub(super) fn address(&self, frame: &mut [u8]) {
        wire::set_macs(frame, self.destination, self.source);
    }
}

/// Length of the IP packet or, for a GSO frame, of its longest segment.
#[inline(always)]
pub(super) fn packet_len_max(frame: &Frame, ip: &Ip) -> Result<usize, Reason> {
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
