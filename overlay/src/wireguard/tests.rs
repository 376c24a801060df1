#[cfg(feature = "gotatun")]
mod interop;

use std::sync::mpsc::{Receiver, channel};

use super::*;

struct Node {
    links: Links,
    address: SocketAddr,
    sent: Receiver<Vec<u8>>,
}

impl Node {
    fn new(number: u8, is_required: bool) -> Self {
        let (links, (output, sent)) = (Links::new([number; 32], is_required), channel());
        links.set_output(move |_, message| output.send(message.to_vec()).unwrap());
        Self { links, address: ([10, 0, 0, number], 4789).into(), sent }
    }

    fn learn(&self, peer: &Self) {
        let peers = [(peer.address, Some(peer.links.public_key()))];
        self.links.set_peers(peers.into_iter(), Instant::now());
    }

    fn seal(&self, to: &Self, datagram: &[u8]) -> Option<Vec<u8>> {
        match self.links.seal(to.address.ip(), (datagram.len(), datagram), &mut Scratch::default())
        {
            Sealed::Plaintext => Some(datagram.to_vec()),
            Sealed::Encrypted(message) => Some(message.to_vec()),
            Sealed::Dropped => None,
        }
    }

    fn open(&self, from: &Self, message: &[u8]) -> Option<Vec<u8>> {
        let (mut opened, run) = (None, (message.len(), &mut message.to_vec()[..]));
        self.links.open(from.address, run, &mut Scratch::default(), |plaintext| {
            opened = Some(plaintext.to_vec());
        });
        opened
    }

    /// Delivers one message of a handshake. Returns whether there was any.
    fn step(&self, to: &Self) -> bool {
        self.sent.try_recv().map(|message| assert_eq!(to.open(self, &message), None)).is_ok()
    }

    fn reaches(&self, to: &Self) -> bool {
        self.seal(to, DATA).and_then(|message| to.open(self, &message)).as_deref() == Some(DATA)
    }
}

const DATA: &[u8] = b"\x08 a VXLAN datagram";

fn after(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

fn settle(a: &Node, b: &Node) {
    while a.step(b) | b.step(a) {}
}

/// Both sides start a handshake at the same time.
fn connected() -> (Node, Node) {
    let (a, b) = (Node::new(1, true), Node::new(2, true));
    a.learn(&b);
    b.learn(&a);
    assert_eq!(a.seal(&b, DATA), None);
    settle(&a, &b);
    assert!(a.reaches(&b) && b.reaches(&a));
    (a, b)
}

#[test]
fn a_run_keeps_its_stride() {
    let ((a, b), run) = (connected(), Vec::from_iter((0..250).map(|number: u8| number | 8)));
    let mut scratch = Scratch::default();
    let Sealed::Encrypted(sealed) = a.links.seal(b.address.ip(), (100, &run), &mut scratch) else {
        panic!("not encrypted")
    };
    let (mut sealed, mut opened) = (sealed.to_vec(), Vec::new());
    assert_eq!(sealed.len(), 250 + 3 * usize::from(OVERHEAD));
    b.links.open(a.address, (132, &mut sealed), &mut scratch, |plaintext| {
        opened.extend_from_slice(plaintext);
    });
    assert_eq!(opened, run);
}

#[test]
fn replayed_modified_and_plaintext_datagrams_are_counted() {
    let (a, b) = connected();
    let message = a.seal(&b, DATA).unwrap();
    for at in 0..message.len() {
        let mut modified = message.clone();
        modified[at] ^= 0x40;
        assert_eq!(b.open(&a, &modified), None, "byte {at}");
    }
    assert_eq!(b.open(&a, &message).as_deref(), Some(DATA));
    assert_eq!(b.open(&a, &message), None);
    assert_eq!(b.open(&a, DATA), None);
    // The first byte is the type, and four are the session's index.
    let expected = [4, 2, 1, message.len() as u64 - 5];
    assert_eq!(Rejection::ALL.map(|reason| b.links.dropped(reason)), expected);
}

#[test]
fn rekeying_loses_nothing() {
    let (a, b) = connected();
    let index = |message: Vec<u8>| message[4..8].to_vec();
    let (before, late) = (index(a.seal(&b, DATA).unwrap()), a.seal(&b, DATA).unwrap());
    a.links.tick(Instant::now());
    assert!(!a.step(&b), "the session is fresh");
    a.links.tick(after(140));
    while a.step(&b) || b.step(&a) {
        assert!(b.reaches(&a) && a.reaches(&b));
    }
    assert_ne!(index(a.seal(&b, DATA).unwrap()), before);
    assert_eq!(b.open(&a, &late).as_deref(), Some(DATA));
}

#[test]
fn a_restarted_peer_gets_a_new_session_and_a_removed_one_none() {
    let (a, _) = connected();
    let b = Node::new(2, true);
    b.learn(&a);
    settle(&a, &b);
    assert!(a.reaches(&b) && b.reaches(&a));
    a.links.set_peers([].into_iter(), Instant::now());
    assert!(!a.reaches(&b) && !b.reaches(&a));
}

#[test]
fn a_lost_handshake_is_retried_and_a_wrong_key_fails() {
    let (a, b, other) = (Node::new(1, true), Node::new(2, true), Node::new(3, true));
    a.learn(&b);
    b.links.set_peers([(a.address, Some(other.links.public_key()))].into_iter(), Instant::now());
    settle(&a, &b);
    assert_eq!(a.links.session_age(b.address.ip()), None);
    b.learn(&a);
    b.sent.try_recv().unwrap();
    a.links.tick(Instant::now() + Duration::from_secs(1));
    settle(&a, &b);
    assert!(a.reaches(&b));
}

#[test]
fn plaintext_goes_only_to_peers_that_do_not_encrypt() {
    let (a, b) = (Node::new(1, false), Node::new(2, false));
    assert!(a.reaches(&b));
    a.links.set_peers([(b.address, None)].into_iter(), Instant::now());
    assert!(!a.reaches(&b) && b.reaches(&a));
    assert_eq!(Node::new(3, true).seal(&b, DATA), None);
}

#[test]
fn a_peer_whose_clock_was_set_back_gets_a_handshake() {
    // Its initiation is older than one that the other side has accepted.
    let (a, restarted) = (Node::new(1, true), Node::new(2, true));
    restarted.learn(&a);
    let b = Node::new(2, true);
    a.learn(&b);
    b.learn(&a);
    b.step(&a);
    settle(&a, &b);
    restarted.step(&a);
    assert_eq!(a.links.dropped(Rejection::Replayed), 1);
    a.links.tick(Instant::now() + Duration::from_secs(3));
    settle(&a, &restarted);
    assert!(restarted.reaches(&a) && a.reaches(&restarted));
}

#[test]
fn timers_have_the_values_of_the_paper() {
    let (a, b) = connected();
    let sent_at = |node: &Node, seconds| {
        node.links.tick(after(seconds));
        node.sent.try_recv().ok().map(|message| message[0])
    };
    assert_eq!(
        [0, 5, 10, 25].map(|at| sent_at(&b, at)),
        [None, None, Some(4), None],
        "one keepalive"
    );
    assert_eq!([110, 120].map(|at| sent_at(&b, at)), [None, Some(1)], "renewal");
    a.links.tick(after(0));
    let unanswered = a.seal(&b, DATA).unwrap();
    assert_eq!([0, 10, 15].map(|at| sent_at(&a, at)), [None, None, Some(1)]);
    b.links.tick(after(170));
    assert!(b.reaches(&a));
    b.links.tick(after(180));
    assert_eq!((b.seal(&a, DATA), b.open(&a, &unanswered)), (None, None), "the keys have expired");
}

#[test]
fn a_responder_sends_nothing_before_the_initiator_proves_its_keys() {
    let (a, b) = (Node::new(1, true), Node::new(2, true));
    a.learn(&b);
    b.learn(&a);
    b.sent.try_recv().unwrap();
    assert!(a.step(&b));
    assert_eq!(b.seal(&a, DATA), None);
    // Anyone with the public key can give a modified response valid MACs.
    let response = b.sent.try_recv().unwrap();
    let mut forged = response[..60].to_vec();
    forged[20] ^= 1;
    let mut signer = cookies::Cookies::new([0; 32], a.links.public_key(), Instant::now());
    for message in [&signer.sign(forged, Instant::now()), &response, &response] {
        assert_eq!(a.open(&b, message), None);
    }
    assert_eq!(Rejection::ALL.map(|reason| a.links.dropped(reason)), [1, 0, 0, 1]);
    assert!(a.step(&b) && b.reaches(&a));
}

#[test]
fn concurrent_workers_use_and_accept_each_counter_once() {
    fn on_four_threads<T: Send>(work: impl Fn() -> T + Sync) -> [T; 4] {
        std::thread::scope(|scope| {
            [(); 4].map(|()| scope.spawn(&work)).map(|thread| thread.join().unwrap())
        })
    }
    let (a, b) = connected();
    let sealed = on_four_threads(|| {
        let (mut scratch, mut sealed) = (Scratch::default(), Vec::new());
        for _ in 0..500 {
            let Sealed::Encrypted(run) = a.links.seal(b.address.ip(), (8, &[8; 32]), &mut scratch)
            else {
                panic!("not encrypted")
            };
            sealed.extend_from_slice(run);
        }
        sealed
    });
    let accepted = on_four_threads(|| {
        let mut count = 0;
        b.links
            .open(a.address, (40, &mut sealed.concat()), &mut Scratch::default(), |_| count += 1);
        count
    });
    assert_eq!(accepted.iter().sum::<u32>(), 4 * 500 * 4);
}

#[test]
fn a_peer_without_a_link_gets_plaintext_only_within_the_scope() {
    let (node, private) = (Node::new(1, false), Node::new(2, false));
    let public =
        |last| Node { address: ([192, 0, 2, last], 4789).into(), ..Node::new(last, false) };
    let (listed, other) = (public(3), public(4));
    let peers = BTreeSet::from([listed.address.ip()]);

    for (scope, expected) in [
        (PlaintextScope::Anywhere, [true, true, true]),
        (PlaintextScope::PrivateOr(peers.clone()), [true, true, false]),
        (PlaintextScope::Only(peers), [false, true, false]),
    ] {
        node.links.limit_plaintext(&scope);
        let is_sent = [&private, &listed, &other].map(|peer| node.seal(peer, b"secret").is_some());
        assert_eq!(is_sent, expected, "{scope:?}");
    }
    assert_eq!(node.links.dropped(Rejection::Plaintext), 3);
}
