//! Handshakes, cookies and data with gotatun, an independent implementation. `.ci/run interop` runs these.

use gotatun::noise::index_table::IndexTable;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::noise::{Tunn, TunnResult};
use gotatun::packet::Packet;
use gotatun::x25519::{PublicKey, StaticSecret};

use super::*;

/// Node 2 as an independent implementation.
struct Gotatun {
    tunnel: Tunn,
    limiter: Arc<RateLimiter>,
    /// Has the same address and key.
    twin: Node,
}

impl Gotatun {
    /// Returns it with node 1, which has sent an initiation.
    fn with_peer(handshakes_per_s: u64) -> (Self, Node) {
        let (peer, twin, secret) =
            (Node::new(1, true), Node::new(2, true), StaticSecret::from([2; 32]));
        let limiter = Arc::new(RateLimiter::new(&PublicKey::from(&secret), handshakes_per_s));
        let (key, indexes) = (peer.links.public_key().into(), IndexTable::from_os_rng());
        let tunnel = Tunn::new(secret, key, None, None, indexes, Arc::clone(&limiter));
        peer.learn(&twin);
        (Self { tunnel, limiter, twin }, peer)
    }

    fn receive(&mut self, from: &Node, message: &[u8]) -> TunnResult {
        match self.limiter.verify_packet(from.address, Packet::from_bytes(message.into())) {
            Ok(message) => self.tunnel.handle_incoming_packet(message),
            Err(cookie_or_error) => cookie_or_error,
        }
    }

    /// Exchanges all pending messages, and returns their types.
    fn settle(&mut self, peer: &Node) -> Vec<u8> {
        let mut kinds = Vec::new();
        while let Ok(message) = peer.sent.try_recv() {
            kinds.push(message[0]);
            match self.receive(peer, &message) {
                TunnResult::WriteToNetwork(reply) => {
                    let reply = Packet::from(reply);
                    kinds.push(reply[0]);
                    peer.open(&self.twin, &reply);
                }
                TunnResult::Done | TunnResult::WriteToTunnel(_) => {}
                TunnResult::Err(error) => panic!("{error:?}"),
            }
        }
        kinds
    }

    fn initiate(&mut self, peer: &Node) -> Vec<u8> {
        peer.open(&self.twin, &self.tunnel.format_handshake_initiation(true).unwrap().into_bytes());
        self.settle(peer)
    }

    fn assert_connected(&mut self, peer: &Node) {
        let opened = self.receive(peer, &peer.seal(&self.twin, DATA).unwrap());
        assert!(matches!(opened, TunnResult::WriteToTunnel(payload) if *payload == *DATA));
        let sealed = self.tunnel.encapsulate_with_session(Packet::from_bytes(DATA.into())).unwrap();
        assert_eq!(peer.open(&self.twin, &sealed.into_bytes()).as_deref(), Some(DATA));
    }
}

#[test]
fn gotatun_accepts_an_initiation_with_its_cookie() {
    let (mut gotatun, node) = Gotatun::with_peer(0);
    assert_eq!(gotatun.settle(&node), [1, 3]);
    node.links.tick(after(1));
    assert_eq!(gotatun.settle(&node), [1, 2, 4]);
    gotatun.assert_connected(&node);
}

#[test]
fn gotatun_connects_as_the_initiator_and_needs_a_cookie_during_a_flood() {
    let (mut gotatun, node) = Gotatun::with_peer(u64::MAX);
    node.sent.try_recv().unwrap();
    assert_eq!(gotatun.initiate(&node), [2, 4]);
    gotatun.assert_connected(&node);
    let mut signer = cookies::Cookies::new([0; 32], node.links.public_key(), Instant::now());
    let forged = signer.sign(vec![1, 0, 0, 0, 0, 0, 0, 0], Instant::now());
    // The load is counted per second, which may end just after a flood.
    let rounds = [(); 4].map(|()| {
        (0..11).for_each(|_| drop(node.open(&gotatun.twin, &forged)));
        assert!(node.sent.try_iter().all(|reply| reply[0] == 3));
        gotatun.initiate(&node)
    });
    assert_eq!(rounds.iter().filter(|kinds| **kinds == [3]).count(), 1, "{rounds:?}");
    assert_eq!(rounds[3], [2, 4]);
    gotatun.assert_connected(&node);
}
