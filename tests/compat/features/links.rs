//! The daemon as the gateway of the cluster `east`: enrolment, messages, catalogs and packets.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use aws_lc_rs::digest::{SHA256, digest};
use clusterset::link::Invitation;
use etherparse::{NetSlice, PacketBuilder, SlicedPacket, TransportSlice};
use overlay::wireguard::{Key, Links};
use serde_json::{Value, from_value, json};

use super::gateway::{
    ADDRESS, Gateway, HEARTBEAT, OFFER, PART, PROBE, Port, QUESTION, REFUSAL, VERDICT, WANT,
};
use crate::bytes::{Reader, address, counted, varint};
use crate::common::{eventually, within};
use crate::member::Member;
use crate::node::Node;
use crate::support::{DEADLINE, key};
use crate::{frozen, invitation};

/// The number of a catalog's shards, and of the blob that lists their digests.
const INDEX: u8 = 128;
const PART_LEN: usize = 1100;

/// The addresses of the pods `shop/web` and `shop/job`, which are the same in both clusters.
const WEB: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 2);
const JOB: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 3);

const VXLAN_HEADER: [u8; 8] = [8, 0, 0, 0, 0, 0, 1, 0];

/// The number of the link to `west`.
pub(super) fn id() -> u32 {
    from_value(invitation::inviter()["id"].take()).unwrap()
}

fn request() -> Value {
    json!({"name": "east", "gateways": [{"node": "n1", "address": null, "port": null}], "aliases": []})
}

fn status(node: &Node, cluster: &str) -> Value {
    let status = node.call("GET /v1/links", None);
    let link = status["links"].as_array().unwrap().iter().find(|link| link["cluster"] == cluster);
    link.cloned().unwrap_or_default()
}

/// Makes the daemon accept the release's invitation. The inviter first refuses, and then connects.
pub(super) fn accept_invitation(node: &Node) -> Gateway {
    let mut inviter = invitation::inviter();
    let secret = from_value(inviter["enrolment"]["Invited"]["secret"].take()).unwrap();
    let port = Port::open(&node.lab, ADDRESS, id(), secret);
    node.call("POST /v1/links", Some(json!({"accept": [request(), invitation::text()]})));

    let offer = within(DEADLINE, || port.receive_enrolment(OFFER));
    let mut offer = Reader(&offer);
    assert_eq!(offer.text(), "east");
    let daemon_key = Key::try_from(offer.take(32)).unwrap();
    assert_eq!(offer.list(Reader::text), ["10.244.0.0/16"]);
    let endpoints = offer.list(|offer| offer.option(Reader::endpoint));
    assert_eq!(endpoints, ["192.168.77.1:4787".parse().ok()]);

    eventually("the daemon reports the refusal", || {
        port.send_enrolment(REFUSAL, [&daemon_key[..], &counted(b"not yet")].concat());
        status(node, "west")["problem"].as_str().is_some_and(|text| text.contains("not yet"))
    });

    let west = Gateway::start(port, from_value(inviter["private_key"].take()).unwrap(), daemon_key);
    eventually("the link is up", || status(node, "west")["state"] == "up");
    west
}

/// Fetches the daemon's catalog, and compares it with the release's.
pub(super) fn compare_catalog(west: &Gateway) {
    let root = within(DEADLINE, || read_heartbeat(west));
    let probe = within(DEADLINE, || west.receive(&[&PROBE[..], &varint(1420)].concat()));
    assert_eq!(probe, [0; 1420 - 28 - 32 - 4], "it fills a packet of that size");

    let mut catalog = json!({});
    let index = fetch(west, INDEX, root);
    for (shard, digest) in (0..INDEX).zip(index.as_chunks().0) {
        let digest = u64::from_be_bytes(*digest);
        if digest != 0 {
            catalog[shard.to_string()] =
                serde_json::from_slice(&fetch(west, shard, digest)).unwrap();
        }
    }
    frozen::assert_json("catalog.json", &catalog);
}

/// Offers the release's catalog as that of `west`, and compares the objects for its import.
pub(super) fn offer_catalog(node: &Node, west: &Gateway, member: &Member) {
    serve_catalog(west, member, &frozen::json("catalog.json"));
    eventually("the import has an endpoint of each cluster", || {
        node.call("GET /v1/links/services", None)[0]["endpoints"] == json!({"east": 1, "west": 1})
    });
    let files = node.call("GET /v1/links/objects", None)["files"].take();
    let objects: Value = serde_json::from_str(files["import/shop/web"].as_str().unwrap()).unwrap();
    frozen::assert_json("import-objects.json", &objects);
}

/// Returns the digest of the daemon's index, once it has a catalog and has received a probe.
fn read_heartbeat(west: &Gateway) -> Result<u64, String> {
    let heartbeat = west.receive(&HEARTBEAT)?;
    let mut heartbeat = Reader(&heartbeat);
    let hears = heartbeat.byte() == 1;
    let reach = heartbeat.varint();
    let served = heartbeat.varint();
    let mtu = heartbeat.option(Reader::varint);
    let root = heartbeat.option(Reader::varint);
    let endpoints = heartbeat.list(|heartbeat| heartbeat.option(Reader::endpoint));
    let root = root.filter(|_| hears && mtu.is_some()).ok_or("the heartbeat is incomplete")?;

    assert_eq!(reach, 1);
    assert_eq!(served, u64::from(u16::MAX));
    assert_eq!(mtu, Some(1400));
    assert_eq!(endpoints, ["192.168.77.1:4787".parse().ok()]);
    Ok(root)
}

fn digest_of(blob: &[u8]) -> u64 {
    let first = *digest(&SHA256, blob).as_ref().first_chunk().unwrap();
    if blob.is_empty() { 0 } else { u64::from_be_bytes(first) }
}

/// Requests the parts of a blob one by one.
fn fetch(west: &Gateway, blob: u8, digest: u64) -> Vec<u8> {
    let start = [&PART[..], &[blob], &varint(digest)].concat();
    let want = |index: u8| [&WANT[..], &[blob], &varint(1 << index)].concat();
    let count = west.ask(&want(0), &start)[0];

    let mut bytes = Vec::new();
    for index in 0..count {
        let part = west.ask(&want(index), &[&start[..], &[count, index]].concat());
        bytes.extend(Reader(&part).counted());
    }
    assert_eq!(digest_of(&bytes), digest);
    bytes
}

/// Answers the daemon's requests until its peer has every shard in the replicated table.
fn serve_catalog(west: &Gateway, member: &Member, catalog: &Value) {
    let text = |shard: u8| catalog.get(shard.to_string()).map(Value::to_string).unwrap_or_default();
    let mut blobs = BTreeMap::from_iter((0..INDEX).map(|shard| (shard, text(shard).into_bytes())));
    let index = Vec::from_iter(blobs.values().flat_map(|shard| digest_of(shard).to_be_bytes()));
    west.announce_catalog(digest_of(&index));
    blobs.insert(INDEX, index);

    let shards = catalog.as_object().unwrap().keys();
    let keys = Vec::from_iter(shards.map(|shard| format!("weft.io/link/{}/{shard}", id())));
    within(DEADLINE, || {
        if let Ok(want) = west.receive(&WANT) {
            send_blob(west, want[0], &blobs[&want[0]]);
        }
        keys.iter().find(|key| !member.has_entry(key)).map_or(Ok(()), Err)
    });
}

fn send_blob(west: &Gateway, number: u8, blob: &[u8]) {
    let start = [&PART[..], &[number], &varint(digest_of(blob))].concat();
    let count = u8::try_from(blob.len().div_ceil(PART_LEN)).unwrap();
    for (index, part) in (0..).zip(blob.chunks(PART_LEN)) {
        west.send(&[&start[..], &[count, index], &counted(part)].concat());
    }
}

/// Sends a datagram to a pod of the daemon. Both directions have the clusters' own addresses.
pub(super) fn exchange_packets(west: &Gateway) {
    let mut request = VXLAN_HEADER.to_vec();
    let frame = PacketBuilder::ethernet2([2; 6], [2; 6]).ipv4(JOB.octets(), WEB.octets(), 64);
    frame.udp(5000, 8080).write(&mut request, b"?").unwrap();

    let reply = west.ask(&request, &VXLAN_HEADER);
    let reply = SlicedPacket::from_ethernet(&reply).unwrap();
    let Some(NetSlice::Ipv4(packet)) = &reply.net else { panic!("{reply:?}") };
    let Some(TransportSlice::Udp(datagram)) = &reply.transport else { panic!("{reply:?}") };
    assert_eq!(packet.header().source_addr(), WEB);
    assert_eq!(packet.header().destination_addr(), JOB);
    assert_eq!(datagram.destination_port(), 5000);
}

/// Lets the daemon invite `north`, which stays, and `south`, which it removes again.
pub(super) fn invite_others(node: &Node) {
    for (cluster, range) in [("north", "10.10.0.0/16"), ("south", "10.11.0.0/16")] {
        let text = node.call("POST /v1/links", Some(json!({"invite": request()})));
        let mut invitation = json!(text.as_str().unwrap().parse::<Invitation>().unwrap());
        let link = from_value(invitation["id"].take()).unwrap();
        let secret = from_value(invitation["secret"].take()).unwrap();
        let port = Port::open(&node.lab, SocketAddrV4::new(*ADDRESS.ip(), 0), link, secret);

        let public_key = Links::new(key(9), true).public_key();
        let offer = |name: &str| {
            let ranges = [varint(1), counted(range.as_bytes())].concat();
            let endpoints = varint(0);
            [counted(name.as_bytes()), public_key.to_vec(), ranges, endpoints].concat()
        };
        // The inviter has this name itself.
        let refusal = within(DEADLINE, || {
            port.send_enrolment(OFFER, offer("east"));
            port.receive_enrolment(REFUSAL)
        });
        let mut refusal = Reader(&refusal);
        assert_eq!(refusal.take(32), public_key);
        assert!(refusal.text().contains("east"));

        eventually("the daemon has enrolled the cluster", || {
            port.send_enrolment(OFFER, offer(cluster));
            status(node, cluster)["ranges"][0]["remote"] == range
        });
    }
    node.call("POST /v1/links", Some(json!({"remove": "south"})));
}

/// Asks what `weft explain` asks: from the other cluster, and from another node through the daemon.
pub(super) fn exchange_questions(west: &Gateway, member: &Member) {
    let udp = varint(1);
    let question =
        |id, port| [varint(id), address(JOB), address(WEB), udp.clone(), varint(port)].concat();
    for (port, is_allowed) in [(8080, true), (9090, false)] {
        let request = [QUESTION.to_vec(), question(port, port)].concat();
        let verdict = west.ask(&request, &[VERDICT.to_vec(), varint(port)].concat());
        let mut verdict = Reader(&verdict);
        assert_eq!(verdict.byte(), u8::from(is_allowed));
        assert!(verdict.text().contains("only-8080"));
    }

    let asked = json!({"id": 300, "from": JOB, "to": WEB, "protocol": "UDP", "port": 53});
    let answer = within(DEADLINE, || {
        member.send(json!({"LinkQuestion": [id(), asked]}).to_string());
        assert_eq!(west.receive(&QUESTION)?, question(300, 53));
        west.send(&[VERDICT.to_vec(), varint(300), vec![1], counted(b"why not")].concat());
        member.receive().ok_or_else(|| "the daemon has not passed the verdict on".to_owned())
    });
    frozen::assert_json("link-verdict.json", &serde_json::from_str(&answer).unwrap());
}
