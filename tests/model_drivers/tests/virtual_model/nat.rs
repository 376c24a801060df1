//! Source NAT, as conntrack does it on a host or a router.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::packet::{Packet, Tuple};

#[derive(Debug, Default)]
pub(crate) struct Nat {
    /// The new source of each connection.
    requests: BTreeMap<Tuple, SocketAddr>,
    /// The original destination of its replies.
    replies: BTreeMap<Tuple, SocketAddr>,
}

/// The addresses of a translated connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) client: IpAddr,
    pub(crate) server: IpAddr,
    /// What the server sees instead of the client's.
    pub(crate) source: IpAddr,
}

impl Nat {
    /// Returns the source address that the packet's connection already has.
    pub(crate) fn source_of(&self, packet: &Packet) -> Option<IpAddr> {
        self.requests.get(&packet.tuple()).map(SocketAddr::ip)
    }

    /// Gives the packet's connection the `source` address, and keeps its port if that is free.
    pub(crate) fn translate(&mut self, packet: Packet, source: IpAddr) -> Packet {
        let reply_to = |own| Packet { from: own, ..packet }.reply(packet.segment, None).tuple();

        let known = self.requests.get(&packet.tuple()).copied().filter(|own| own.ip() == source);
        let own = known.unwrap_or_else(|| {
            let mut candidates = (packet.from.port()..).map(|port| SocketAddr::new(source, port));
            candidates.find(|own| !self.replies.contains_key(&reply_to(*own))).unwrap()
        });

        self.requests.insert(packet.tuple(), own);
        self.replies.insert(reply_to(own), packet.from);
        Packet { from: own, ..packet }
    }

    /// Returns the packet with its original destination, if it is a reply.
    pub(crate) fn restore(&self, packet: Packet) -> Option<Packet> {
        Some(Packet { to: *self.replies.get(&packet.tuple())?, ..packet })
    }

    pub(crate) fn forget(&mut self, is_stale: impl Fn(Entry) -> bool) {
        self.requests.retain(|tuple, own| {
            !is_stale(Entry { client: tuple.from.ip(), server: tuple.to.ip(), source: own.ip() })
        });
        self.replies.retain(|tuple, client| {
            !is_stale(Entry { client: client.ip(), server: tuple.from.ip(), source: tuple.to.ip() })
        });
    }
}
