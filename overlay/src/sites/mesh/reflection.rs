//! The public address of a node that reaches only its neighbors.
//!
//! Behind a router, that is the neighbors' address. In a cloud, each machine may have its own. The node
//! therefore probes a neighbor at its public endpoint, and the gateway's NAT loopback reveals the address.
//! The router may also be a node itself, which never sees the translation.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::{DIAL_PAUSE, Mesh};
use crate::alias::{is_alias, is_private};
use crate::sites::peer::Peer;
use crate::sites::probe::Role;
use crate::sites::routes::Hop;
use crate::sites::wire::Leg;

/// Number of probes at short intervals, and the interval of the later ones.
const EARLY_PROBES: u32 = 3;
const PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Reflection {
    /// The neighbor's public endpoint.
    mirror: Option<SocketAddr>,
    /// This node's endpoint as it was seen there, unless that has the neighbor's address or a private one.
    pub(super) own: Option<SocketAddr>,
    probes: u32,
    probed: Option<Instant>,
}

impl Reflection {
    /// Applies a fresh response from `source`.
    pub(super) fn learn(&mut self, source: SocketAddr, seen: SocketAddr) {
        if self.mirror == Some(source) {
            self.own = Some(seen).filter(|seen| seen.ip() != source.ip() && !is_private(seen.ip()));
        }
    }
}

impl Mesh {
    /// Returns the public endpoint of a reachable node on this node's private network.
    pub(super) fn public_of_neighbor(&self) -> Option<SocketAddr> {
        let own = self.local.socket;
        let mut neighbors = self.peers.iter().filter(|(address, peer)| {
            is_alias(**address) && peer.role > Role::Hidden && peer.is_neighbor(own)
        });
        neighbors.find_map(|(_, peer)| peer.public[0]).filter(|_| is_private(own.ip()))
    }

    /// Returns the public address of a node that must be this one's router: it sees this node's private
    /// address, which a node behind NAT cannot reach.
    pub(super) fn routing_node(&self) -> Option<IpAddr> {
        let is_hidden = !is_alias(self.address())
            && is_private(self.address())
            && self.peers.values().any(Peer::has_only_been_relayed);
        if !is_hidden {
            return None;
        }

        let mut neighbors =
            self.peers.iter().filter(|(_, peer)| peer.is_neighbor(self.local.socket));
        let public = neighbors.find(|(address, _)| !is_alias(**address) && !is_private(**address));
        public.map(|(address, _)| *address)
    }

    /// Sends the probe that is due, unless another peer sees this node from the outside.
    pub(super) fn reflect(&mut self, now: Instant) {
        let mirror = self.public_of_neighbor();
        if mirror != self.reflection.mirror {
            self.reflection = Reflection { mirror, ..Reflection::default() };
        }

        let Reflection { own, probes, probed, .. } = self.reflection;
        let pause = if probes < EARLY_PROBES { DIAL_PAUSE } else { PAUSE };
        let is_needed = self.public[0].is_none() || self.public[0] == own;
        let is_due = probed.is_none_or(|at| now >= at + pause);
        let Some(endpoint) = mirror.filter(|_| is_needed && is_due) else { return };

        self.reflection.probes = probes.saturating_add(1);
        self.reflection.probed = Some(now);
        let probe = self.dial_probe(endpoint, now);
        self.send(&probe, None, Hop { endpoint, leg: Leg::Direct });
    }
}
