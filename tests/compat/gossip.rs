//! Datagrams in the format of release 0.1.3: what node 1 of a four-node cluster received, and a path probe.
//!
//! Each line of a recording is `MILLISECONDS SENDER HEX`. The replay uses the recorded node's
//! secrets and clock, so the session proofs in the recording are valid.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use aws_lc_rs::{aead, hkdf};
use overlay::config::LeaseConfig;
use overlay::gossip::{
    Gossip, GossipConfig, Holdings, LocalNode, PersistedState, Protection, Refused,
};
use overlay::node_id::NodeId;
use overlay::path::message::{self, Kind, Message};
use overlay::pods::{LocalPod, Pod};
use overlay::seal::{ClusterKey, KeyRing, Secrets};
use overlay::subnet::MemberState;
use vswitch::mac::Mac;

use crate::support::{key, text, unhex};

/// The version that the recorded nodes advertise.
const SOFTWARE: &str = "weft/0.1.0";

const COOKIE_LEN: usize = 16;

/// The clock resolution of a recording.
pub(crate) const TICK_MS: u64 = 10;

/// Weft's own message kinds, in wire order.
const MESSAGES: [&str; 10] = [
    "Hello",
    "Welcome",
    "Digest",
    "InSync",
    "Versions",
    "Request",
    "Records",
    "Clocks",
    "PodRequest",
    "Pods",
];

/// The failure detector's message kinds, in wire order.
const SWIM: [&str; 11] = [
    "Ping",
    "Ack",
    "PingReq",
    "IndirectPing",
    "IndirectAck",
    "ForwardedAck",
    "Announce",
    "Feed",
    "Gossip",
    "Broadcast",
    "TurnUndead",
];

pub(crate) fn address(node: u8) -> SocketAddr {
    ([192, 0, 2, node], 7946).into()
}

fn leases(node: u8) -> [ipnetwork::IpNetwork; 2] {
    [format!("10.244.{node}.0/24"), format!("fd00:10:244:{node}::/64")]
        .map(|address| address.parse().unwrap())
}

/// A pod address of `node` outside its subnets.
fn exception(node: u8) -> IpAddr {
    [10, 244, 99, node].into()
}

/// An address that `node` leaves to a pod of node 9.
fn grants(node: u8) -> BTreeMap<IpAddr, NodeId> {
    [([10, 244, node, 99].into(), NodeId([9; 16]))].into()
}

fn pod(node: u8, number: u8) -> LocalPod {
    let host_network = number == 3;
    let addresses = leases(node).map(|lease| match lease {
        ipnetwork::IpNetwork::V4(lease) => lease.nth(number.into()).unwrap().into(),
        ipnetwork::IpNetwork::V6(lease) => lease.iter().nth(number.into()).unwrap().into(),
    });
    let pod = Pod {
        namespace: "shop".into(),
        name: format!("web-{node}-{number}"),
        uid: Some(format!("uid-{node}-{number}")),
        addresses: if host_network { vec![address(node).ip()] } else { addresses.into() },
        labels: [("app".into(), "web".into())].into(),
        host_network,
    };
    LocalPod { pod, age: Duration::from_secs(5) }
}

/// Starts a node with fixed secrets. Nodes other than 1 announce exceptions and grants.
pub(crate) fn start(node: u8, software: &str, is_sealed: bool, now: Instant) -> Gossip {
    let lease = LeaseConfig {
        ranges: vec!["10.244.0.0/16".parse().unwrap(), "fd00:10:244::/56".parse().unwrap()],
        fixed: leases(node).into(),
        ..LeaseConfig::default()
    };
    let local = LocalNode {
        id: NodeId([node; 16]),
        name: format!("n{node}"),
        underlay: address(node).ip(),
        gossip_port: 7946,
        vxlan_port: 4789,
        underlay_mtu: 1400 + u16::from(node),
        software: software.into(),
        has_seeds: true,
        memory: PersistedState::default(),
    };
    let protection = if is_sealed {
        let keys = KeyRing::new(ClusterKey::from_bytes(key(1)));
        Protection::Sealed { keys, secrets: Secrets::from_bytes([node; 16], [node; 32]) }
    } else {
        Protection::Insecure
    };
    let config = GossipConfig::new("fixture", lease);
    let mut gossip = Gossip::new(config, local, protection, node.into(), now);
    gossip.join(address(node % 4 + 1), now);
    if node != 1 {
        gossip.set_holdings(Holdings { pods: [exception(node)].into(), grants: grants(node) }, now);
    }
    gossip
}

/// Runs a node's timers and disk. Returns the datagrams that it sends.
pub(crate) fn tick(gossip: &mut Gossip, now: Instant) -> Vec<(SocketAddr, Vec<u8>)> {
    if gossip.poll_timeout().is_some_and(|due| due <= now) {
        gossip.handle_timeout(now);
    }
    while gossip.poll_memory().is_some() {
        gossip.handle_saved(now);
    }
    std::iter::from_fn(|| gossip.poll_transmit()).collect()
}

/// Extracts the message from a datagram, independently of the code under test.
pub(crate) fn open(datagram: &[u8]) -> Vec<u8> {
    assert_eq!(datagram[0], 3, "wire version");
    if datagram[1] == 0 {
        return datagram[14..].to_vec();
    }
    let (header, sealed) = datagram.split_at(38);
    let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, &header[14..30]).extract(&key(1));
    let info: [&[u8]; 2] = [b"weft gossip: session", b"fixture"];
    let key = aead::UnboundKey::from(secret.expand(&info, &aead::AES_256_GCM_SIV).unwrap());
    let nonce = aead::Nonce::try_assume_unique_for_key(&[&[0; 4], &header[30..]].concat()).unwrap();
    let mut sealed = sealed.to_vec();
    let key = aead::LessSafeKey::new(key);
    let plain = key.open_in_place(nonce, aead::Aad::from(header), &mut sealed).unwrap();
    // The two lowest flags announce a challenge and an echo, each a cookie and eight bytes.
    let proofs = usize::from(plain[0] & 1) + usize::from(plain[0] >> 1 & 1);
    plain[1 + proofs * (COOKIE_LEN + 8)..].to_vec()
}

pub(crate) fn skip_varint(bytes: &[u8]) -> &[u8] {
    &bytes[bytes.iter().position(|byte| byte & 0x80 == 0).unwrap() + 1..]
}

/// Skips an IPv4 node's ID, address family and address, its port and its incarnation.
pub(crate) fn skip_identity(bytes: &[u8]) -> &[u8] {
    skip_varint(skip_varint(&bytes[16 + 1 + 4..]))
}

/// The kind of message in a datagram between IPv4 nodes.
fn kind(datagram: &[u8]) -> &'static str {
    let message = open(datagram);
    let Some((&family, body)) = message.split_first() else { return "Proof" };
    let rest = skip_varint(skip_identity(body));
    match family {
        0 => SWIM[usize::from(skip_identity(rest)[0])],
        1 => MESSAGES[usize::from(rest[0])],
        _ => panic!("the release drops messages of family {family}"),
    }
}

/// The message kinds that a recording must contain and that are not in `kinds`.
fn missing_kinds(kinds: &BTreeSet<&str>) -> Vec<&'static str> {
    // Weft never uses foca's broadcasts.
    let sent = MESSAGES.into_iter().chain(SWIM).filter(|kind| *kind != "Broadcast");
    sent.filter(|kind| !kinds.contains(kind)).collect()
}

fn replay(name: &str, is_sealed: bool) {
    let started = Instant::now();
    let mut gossip = start(1, SOFTWARE, is_sealed, started);
    let (mut received, mut sent, mut next_tick_ms) = (BTreeSet::new(), BTreeSet::new(), 0);
    let mut run_until = |gossip: &mut Gossip, end_ms: u64| {
        while next_tick_ms < end_ms {
            let datagrams = tick(gossip, started + Duration::from_millis(next_tick_ms));
            sent.extend(datagrams.iter().map(|(_, datagram)| kind(datagram)));
            next_tick_ms += TICK_MS;
        }
    };
    let mut ms = 0;
    for line in text(name).lines() {
        let fields: Vec<_> = line.split(' ').collect();
        ms = fields[0].parse().unwrap();
        run_until(&mut gossip, ms);
        let datagram = unhex(fields[2]);
        received.insert(kind(&datagram));
        let now = started + Duration::from_millis(ms);
        gossip.handle_datagram(fields[1].parse().unwrap(), &datagram, now);
    }
    run_until(&mut gossip, ms + 200);

    assert_eq!(missing_kinds(&received), [""; 0]);
    // Replies are unsolicited if this version asks at other times than the release did.
    let mut refused = gossip.counters().refused.clone();
    refused.remove(&Refused::Unsolicited);
    assert_eq!(refused, BTreeMap::new());
    // Digests hash the re-encoded records, so they match only if the encoding is unchanged.
    assert!(sent.contains("InSync"), "no digest of the release matched");

    for node in 2..=4 {
        let id = NodeId([node; 16]);
        let member = &gossip.map().members[&id];
        let profile = &member.profile;
        assert_eq!(member.state, MemberState::Alive);
        assert_eq!(profile.name, format!("n{node}"));
        assert_eq!(SocketAddr::new(profile.underlay, profile.gossip_port), address(node));
        assert_eq!((profile.vxlan_port, profile.vtep_mac), (4789, id.vtep_mac()));
        assert_eq!(profile.underlay_mtu, 1400 + u16::from(node));
        assert_eq!(profile.software, SOFTWARE);
        assert!(profile.origin.is_some());
        assert_eq!(profile.keys, gossip.keys());
        assert_eq!((&profile.asked, &profile.grants), (&vec![exception(node)], &grants(node)));
        let held: Vec<_> = member.leases.iter().map(|it| (it.prefix, it.fixed)).collect();
        assert_eq!(held, leases(node).map(|prefix| (prefix, true)));
        // Pod 4 was added and deleted again.
        let mut pods: Vec<_> = gossip.pods().of_node(id).map(|it| Pod::clone(&it.pod)).collect();
        pods.sort_by(|a, b| a.name.cmp(&b.name));
        assert_eq!(pods, [2, 3].map(|number| pod(node, number).pod));
    }
}

#[test]
fn encrypted_gossip_is_understood_completely() {
    replay("0.1.3/gossip-sealed.txt", true);
}

#[test]
fn plaintext_gossip_is_understood_completely() {
    replay("0.1.3/gossip-plaintext.txt", false);
}

/// A path probe and its reply: destination, source and content.
fn probes() -> [(Mac, Mac, Message); 2] {
    let (a, b) = (Mac([2, 1, 1, 1, 1, 1]), Mac([2, 2, 2, 2, 2, 2]));
    let probe = Message { kind: Kind::Probe, nonce: 0x0102_0304_0506_0708, mtu: 1450, len: 60 };
    [(b, a, probe), (a, b, Message { kind: Kind::Reply, mtu: 1400, ..probe })]
}

#[test]
fn path_probes_are_read_and_written_unchanged() {
    let frames: Vec<_> = text("0.1.3/path-probes.txt").lines().map(unhex).collect();
    assert_eq!(frames.len(), 2);
    for (frame, (destination, source, content)) in frames.iter().zip(probes()) {
        assert_eq!(message::read(frame), Ok((destination, source, content)));
        let mut written = vec![0; frame.len()];
        message::write(&mut written, destination, source, &content);
        assert_eq!(written, *frame);
    }
}
