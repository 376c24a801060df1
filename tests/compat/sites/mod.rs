//! A relay and a node behind NAT, as in release 0.1.2: their probes, headers and files.

mod probe;

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};

use lab::{Cluster, Lab, LabConfig, Nat, WORLD};
use serde_json::{Value, json};

use self::probe::{ANSWER, ASK, CONFIRM, Challenge, HIDDEN, Port, Probe, RELAY};
use crate::bytes::hex;
use crate::common::{NFT, TestLab, require_labs, require_programs, within};
use crate::frozen;
use crate::member::{self, Member};
use crate::support::{self, DEADLINE, assert_covers_json, json_fields, mask};

/// The tunnel port of `n1`.
const RELAY_PORT: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 168, 77, 1), 4789);

const EXTERNAL: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 10);
const ALIAS: Ipv4Addr = Ipv4Addr::new(249, 1, 2, 3);
const CHALLENGE: Challenge = Challenge { cookie: [9; 16], sent_ms: 300 };

#[test]
fn a_relay_and_a_node_behind_nat_send_and_store_what_the_release_did() {
    require_labs();
    require_programs(&[NFT]);
    let extra = "[encryption]\nmode = 'require'\n".to_owned();
    let config = LabConfig { nodes: 0, ipv6: false, extra, ..LabConfig::new("compat") };
    let mut lab = TestLab::up(config);
    add_nodes_by_the_files_of_the_release(&mut lab);
    for (node, id) in [("n1", "0.1.1/node-id"), ("n2", "node-id")] {
        let dir = lab.dir().join("nodes").join(node);
        fs::create_dir_all(dir.join("state")).unwrap();
        support::copy(id, &dir.join("state"));
        support::copy("keys", &dir);
        lab.start(node).unwrap();
    }

    relay_between_two_peers(&lab);
    compare_the_node_behind_nat(&lab);
    restart_behind_nat_with_the_test_as_relay(&mut lab);
}

/// Adds `n1` to `n3`, of which `n2` is in a site.
fn add_nodes_by_the_files_of_the_release(lab: &mut Lab) {
    let mut west = Cluster::of(&["n9"]);
    west.lease = Some("ranges = ['10.10.0.0/16']".to_owned());
    west.objects = Some("dir = '/etc/weft/west'".to_owned());
    lab.add_cluster("west", west).unwrap();
    lab.add_site("home", Nat::Masquerade, &["n2"]).unwrap();

    let written = |lab: &Lab, name: &str| support::read_json(&lab.dir().join(name));
    for name in ["sites.json", "clusters.json"] {
        frozen::assert_json(&format!("lab/{name}"), &written(lab, name));
        frozen::copy(&format!("lab/{name}"), lab.dir());
    }

    // The lab writes back the clusters that it has read.
    lab.add_cluster("north", Cluster::of(&["n8"])).unwrap();
    assert_covers_json("", &frozen::json("lab/clusters.json"), &written(lab, "clusters.json"));
    for _ in 0..3 {
        lab.add_idle_node().unwrap();
    }
    assert_eq!(lab.state().node("n2").unwrap().underlay.to_string(), "192.168.1.10");
}

/// Returns a probe of the node `from`, which listens at `port`.
fn probe(step: u8, from: Ipv4Addr, port: &Port) -> Probe {
    Probe {
        step,
        from,
        to: None,
        endpoint: None,
        challenge: Some(CHALLENGE),
        echo: None,
        local: port.address,
        public: [Some(port.address), None],
        role: HIDDEN,
        is_for_seed: false,
        punches: false,
    }
}

/// Describes a probe of a daemon, whose challenge is random.
fn describe(probe: &Probe) -> Value {
    let mut probe = json!(probe);
    mask(&mut probe, &["/challenge"]);
    probe
}

/// Proves the endpoints of a peer with an alias and of one without, and sends between them.
fn relay_between_two_peers(lab: &Lab) {
    let world = lab.namespace(WORLD).unwrap();
    let aliased = Port::open(&world, SocketAddrV4::new(EXTERNAL, 5001));
    let plain = Port::open(&world, SocketAddrV4::new(EXTERNAL, 5002));
    let answers = [(ALIAS, &aliased), (EXTERNAL, &plain)].map(|(address, port)| {
        let (answer, _) = within(DEADLINE, || {
            port.send_probe(&probe(ASK, address, port), RELAY_PORT);
            port.receive_probe(ANSWER)
        });
        let confirmation =
            Probe { challenge: None, echo: answer.challenge, ..probe(CONFIRM, address, port) };
        port.send_probe(&confirmation, RELAY_PORT);
        describe(&answer)
    });
    frozen::assert_json("relay-answers.json", &json!(answers));

    // A header has a set bit, the leg, the kind and a tag. That of an alias is its lower 26 bits.
    let to_relay = |kind: u32, tag: u32| 1 << 31 | kind << 27 | tag;
    let mut headers = BTreeSet::new();
    for kind in 1..=7 {
        let there = relay(&plain, to_relay(kind, ALIAS.to_bits() % (1 << 26)), &aliased);
        let back = relay(&aliased, to_relay(kind, there % (1 << 27)), &plain);
        headers.insert(format!("kind {kind} from {EXTERNAL}: {there:08x}"));
        headers.insert(format!("kind {kind} from {ALIAS}: {back:08x}"));
    }
    frozen::assert_lines("relay-headers.txt", &headers);
}

/// Sends a datagram with this header to the relay. Returns the header with which it arrives.
fn relay(from: &Port, header: u32, to: &Port) -> u32 {
    let payload = format!("sent with the header {header:08x}").into_bytes();
    let arrived = within(DEADLINE, || {
        from.send(&[&header.to_be_bytes()[..], &payload].concat(), RELAY_PORT);
        to.receive(|datagram| datagram[4..] == payload)
    });
    u32::from_be_bytes(*arrived.bytes.first_chunk().unwrap())
}

/// Compares the attributes, the status and `sites.json` of `n2`.
fn compare_the_node_behind_nat(lab: &Lab) {
    let member = Member::join(lab, "n3", "weft/0.1.2+wg.only");
    let has_both = |all: &Value| all["site"].is_string() && all["private_link"].is_object();
    let attributes = member.attributes(member::id_of(lab, "n2"), has_both);
    member.leave();
    let mut fields = json_fields("private_link", &attributes["private_link"], &["address"]);
    fields.insert(format!("site {}", attributes["site"]));

    let relay = member::id_of(lab, "n1").to_string();
    let mut status = support::call(lab.admin("n2").unwrap().socket(), "GET /v1/sites", None);
    status["paths"].as_object_mut().unwrap().retain(|node, _| *node == relay);
    fields.extend(json_fields("/v1/sites", &status, &["alias", "public", "kind"]));
    frozen::assert_lines("site-fields.txt", &fields);

    let memory = within(DEADLINE, || {
        let memory = support::read_json(&lab.dir().join("nodes/n2/state/sites.json"));
        if memory["relays"][0].is_string() { Ok(memory) } else { Err(memory) }
    });
    frozen::assert_json("state/sites.json", &memory);
}

/// The node must take its alias and its relay from the release's file, and send its gossip there.
fn restart_behind_nat_with_the_test_as_relay(lab: &mut Lab) {
    lab.kill("n1").unwrap();
    lab.kill("n2").unwrap();
    frozen::copy("state/sites.json", &lab.dir().join("nodes/n2/state"));
    let port = Port::open(&lab.namespace("n1").unwrap(), RELAY_PORT);
    lab.launch("n2").unwrap();

    let mut sent = json!({});
    let confirmation = within(DEADLINE, || {
        let (question, source) = port.receive_probe(ASK)?;
        sent.as_object_mut().unwrap().entry("first").or_insert_with(|| describe(&question));
        let answer = Probe {
            to: Some(question.from),
            endpoint: Some(source),
            echo: question.challenge,
            role: RELAY,
            ..probe(ANSWER, *RELAY_PORT.ip(), &port)
        };
        port.send_probe(&answer, source);
        port.receive_probe(CONFIRM).map(|(confirmation, _)| confirmation)
    });
    assert_eq!(confirmation.echo, Some(CHALLENGE));

    // The header, the sender's gossip port and the version of the envelope.
    let gossip = within(DEADLINE, || port.receive(|datagram| datagram[0] == 6));
    sent["gossip"] = hex(&gossip.bytes[..7]).into();
    frozen::assert_json("site-datagrams.json", &sent);
}
