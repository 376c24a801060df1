//! The host's DNAT for frontends, as its rules and conntrack do it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use plan::outputs::stale_flows::{Change, Flow};
use vswitch::service::{ServiceTable, TrafficPolicy};

use crate::packet::{Kind, Packet, Tuple};

#[derive(Debug, Default)]
pub(crate) struct Dnat {
    services: Option<Arc<ServiceTable>>,
    /// The endpoint of each connection.
    requests: BTreeMap<Tuple, SocketAddr>,
    /// The frontend of its replies.
    replies: BTreeMap<Tuple, SocketAddr>,
}

/// What the rules do with a packet.
pub(crate) enum Verdict {
    NoFrontend,
    Translated(Packet),
    Refused,
}

impl Dnat {
    pub(crate) fn has_services(&self) -> bool {
        self.services.is_some()
    }

    pub(crate) fn set_services(&mut self, after: &Arc<ServiceTable>) {
        let Some(before) = self.services.replace(Arc::clone(after)) else { return };
        let change = Change { before, after: Arc::clone(after) };

        let pair = |socket: SocketAddr| (socket.ip(), socket.port());
        self.requests.retain(|tuple, endpoint| {
            !change.is_stale(&Flow {
                protocol: tuple.protocol,
                client: tuple.from.ip(),
                destination: pair(tuple.to),
                server: pair(*endpoint),
                seen_as: pair(tuple.from),
                is_answered: true,
            })
        });
        self.replies.retain(|reply, frontend| {
            let request = Tuple { from: reply.to, to: *frontend, ..*reply };
            self.requests.get(&request) == Some(&reply.from)
        });
    }

    /// The traffic policy does not restrict the host's own connections.
    pub(crate) fn translate(&mut self, packet: Packet, is_own: bool) -> Verdict {
        let is_request = packet.segment.is_some_and(|segment| segment.kind == Kind::Syn);
        if let Some(endpoint) = self.requests.get(&packet.tuple()).filter(|_| !is_request) {
            return Verdict::Translated(Packet { to: *endpoint, ..packet });
        }

        let Packet { from, to, .. } = packet;
        let services = self.services.as_ref();
        let service = services.and_then(|all| all.exposed(to.ip(), to.port(), packet.protocol()));
        let Some(service) = service else { return Verdict::NoFrontend };

        let is_local = !is_own && service.spec().external_policy == TrafficPolicy::Local;
        let pool = if is_local { service.local() } else { service.cluster() };
        let position = usize::from(from.port()) % pool.len().max(1);
        let Some(endpoint) = service.members(pool).nth(position) else { return Verdict::Refused };

        let translated = Packet { to: SocketAddr::new(endpoint.address, endpoint.port), ..packet };
        self.requests.insert(packet.tuple(), translated.to);
        self.replies.insert(translated.reply(packet.segment, None).tuple(), to);
        Verdict::Translated(translated)
    }

    /// Returns the packet with its frontend as the source, if it is a reply.
    pub(crate) fn restore(&self, packet: Packet) -> Option<Packet> {
        Some(Packet { from: *self.replies.get(&packet.tuple())?, ..packet })
    }
}
