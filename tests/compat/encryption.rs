//! The encrypted tunnel of release 0.1.3.
//!
//! Session keys are random, so only the first message of a handshake can be replayed.
//! `.ci/run upgrade` exchanges data with the release.

use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use overlay::wireguard::{Links, Scratch, Sealed};

use crate::support::{key, text, unhex};

/// The start of a VXLAN datagram. Its length is not a multiple of 16, so padding would show.
const DATAGRAM: &[u8] = b"\x08\0\0\0\0\0\x01\0frame";

/// One of the nodes 1 and 2, which know each other's public key.
struct Node {
    links: Links,
    peer: SocketAddr,
    sent: Receiver<Vec<u8>>,
}

impl Node {
    /// Returns the node and its handshake initiation.
    fn start(number: u8) -> (Self, Vec<u8>) {
        let (links, (output, sent)) = (Links::new(key(number), true), channel());
        links.set_output(move |_, message| output.send(message.to_vec()).unwrap());
        let peer = ([192, 0, 2, 3 - number], 4789).into();
        let peer_key = Links::new(key(3 - number), true).public_key();
        links.set_peers([(peer, Some(peer_key))].into_iter(), Instant::now());
        let initiation = sent.try_recv().unwrap();
        (Self { links, peer, sent }, initiation)
    }

    /// Receives a handshake message, and returns the reply.
    fn answer(&self, message: &[u8]) -> Vec<u8> {
        let run = (message.len(), &mut message.to_vec()[..]);
        self.links.open(self.peer, run, &mut Scratch::default(), |_| panic!("it has a payload"));
        self.sent.try_recv().expect("the message is accepted")
    }
}

/// The messages of a new session: initiation, response, keepalive and data.
fn session() -> [Vec<u8>; 4] {
    let ((responder, _), (initiator, initiation)) = (Node::start(1), Node::start(2));
    let response = responder.answer(&initiation);
    let keepalive = initiator.answer(&response);
    let (run, mut scratch) = ((DATAGRAM.len(), DATAGRAM), Scratch::default());
    let Sealed::Encrypted(data) = initiator.links.seal(initiator.peer.ip(), run, &mut scratch)
    else {
        panic!("there is no session")
    };
    [initiation, response, keepalive, data.to_vec()]
}

fn released() -> Vec<Vec<u8>> {
    text("0.1.3/wireguard.txt").lines().map(unhex).collect()
}

/// The type with its reserved bytes, and the length.
fn outline(message: &[u8]) -> (Vec<u8>, usize) {
    (message[..4].to_vec(), message.len())
}

#[test]
fn the_handshake_of_the_release_is_answered() {
    let ((responder, _), released) = (Node::start(1), released());
    assert_eq!(outline(&responder.answer(&released[0])), outline(&released[1]));
}

#[test]
fn messages_keep_their_types_and_lengths() {
    let released: Vec<_> = released().iter().map(|message| outline(message)).collect();
    assert_eq!(session().map(|message| outline(&message))[..], released);
}
