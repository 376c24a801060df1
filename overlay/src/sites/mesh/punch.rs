//! Hole punching, with two precautions for routers that run Linux.
//!
//! Without a firewall, such a router tracks a probe that arrives before its own node has sent, and then has
//! to take another port for the node's probe. The initiator therefore opens its NAT with probes whose TTL is
//! 2, which expire on the way. Its peer then probes, and finally the initiator does.
//!
//! After any such clash, the router uses the new port for all new destinations, while the relays still see
//! the old one. A node whose attempt has failed therefore learns its current port by probing its relay's
//! gossip port.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use super::Mesh;
use crate::seal::KeyId;
use crate::sites::peer::PUNCH_PAUSE_MAX;
use crate::sites::probe::{Probe, Step};
use crate::sites::report::DropReason;
use crate::sites::routes::{Hop, Path};
use crate::sites::wire::{Header, Leg, PROBE};

#[derive(Debug, Default)]
pub(super) struct Mapping {
    endpoint: Option<SocketAddr>,
    asked: Option<Instant>,
}

impl Mapping {
    /// Returns the endpoint if it has the same address as the `usual` one.
    pub(super) fn beside(&self, usual: Option<SocketAddr>) -> Option<SocketAddr> {
        self.endpoint.filter(|endpoint| Some(endpoint.ip()) == usual.map(|usual| usual.ip()))
    }
}

impl Mesh {
    /// Returns a datagram that must not reach the peer's router. These go before all others.
    pub(crate) fn poll_opener(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.openers.pop_front()
    }

    /// Handles a datagram from gossip's own socket. Returns `None` if it is gossip's.
    pub(crate) fn receive_on_gossip_port(
        &mut self,
        from: SocketAddr,
        datagram: &[u8],
        now: Instant,
    ) -> Option<Result<(), DropReason>> {
        let is_probe = Header::read(datagram) == Some(Header { kind: PROBE, leg: Leg::Direct });
        is_probe.then(|| match self.keys.open(datagram) {
            Some((probe, key)) if probe.step == Step::Locate => {
                self.report_location(from, &probe, key)
            }
            Some((probe, _)) if self.receive_test(from, &probe, now) => Ok(()),
            Some(_) | None => Err(DropReason::Unauthentic),
        })
    }

    /// Opens this node's NAT for all endpoints that a peer may have.
    pub(super) fn open(&mut self, address: IpAddr, now: Instant) {
        let candidates = self.peers.get_mut(&address).map(|peer| peer.open(now));
        let queued = self.outbox.len();
        self.ask_all(address, candidates.unwrap_or_default(), now);
        self.openers.extend(self.outbox.drain(queued..));
    }

    /// Probes all endpoints that a peer may have.
    pub(super) fn punch(&mut self, address: IpAddr, now: Instant) {
        let candidates = self.peers.get_mut(&address).map(|peer| peer.take_punch(now));
        self.ask_all(address, candidates.unwrap_or_default(), now);
    }

    pub(super) fn ask_all(&mut self, address: IpAddr, endpoints: Vec<SocketAddr>, now: Instant) {
        // Another site may use the same private addresses.
        let own = self.local.socket;
        for endpoint in endpoints.into_iter().filter(|endpoint| *endpoint != own) {
            self.ask(address, Path::Direct(endpoint), false, now);
        }
    }

    /// Asks a relay for this node's current port, once the NAT has forgotten the previous request.
    pub(super) fn locate(&mut self, now: Instant) {
        let since = self.mapping.asked.unwrap_or(self.started);
        if self.public[0].is_none()
            || self.mapping.asked.is_some_and(|asked| now < asked + PUNCH_PAUSE_MAX)
            || !self.peers.values().any(|peer| peer.has_failed_since(since, now))
        {
            return;
        }
        let Some((relay, usual, key, port)) = self.relays.iter().find_map(|relay| {
            let peer = self.peers.get(relay)?;
            Some((*relay, peer.endpoint()?, peer.key, self.members.get(relay)?.gossip))
        }) else {
            return;
        };
        self.mapping.asked = Some(now);
        let challenge = Some(self.challenge(relay, Path::Direct(usual), now));
        let probe = Probe { challenge, ..self.probe(Step::Locate, relay, Path::Direct(usual)) };
        self.send(
            &probe,
            key,
            Hop { endpoint: SocketAddr::new(usual.ip(), port), leg: Leg::Direct },
        );
    }

    /// Responds only to the peer's verified endpoint, and only about another port of that address.
    fn report_location(
        &mut self,
        from: SocketAddr,
        request: &Probe,
        key: KeyId,
    ) -> Result<(), DropReason> {
        let endpoint = self.peers.get(&request.from).and_then(|peer| peer.endpoint());
        let endpoint =
            endpoint.filter(|known| known.ip() == from.ip()).ok_or(DropReason::UnknownSender)?;
        let response = self.probe(Step::Located, request.from, Path::Direct(from));
        let hop = Hop { endpoint, leg: Leg::Direct };
        self.send(&Probe { echo: request.challenge, ..response }, Some(key), hop);
        Ok(())
    }

    /// Applies a relay's response that is known to be fresh.
    pub(super) fn learn_location(&mut self, endpoint: Option<SocketAddr>, now: Instant) {
        let before = self.public;
        self.mapping.endpoint = endpoint;
        self.survey();
        if self.public != before {
            self.peers.values_mut().for_each(|peer| peer.retry(now));
        }
    }
}
