//! Writes the fixtures. Builds only in a checkout of the release: see `fixtures/README.md`.

#![allow(clippy::unwrap_used, dead_code)]

mod api;
mod gossip;
mod interface;
mod serde_names;
mod state;
mod support;
mod traffic;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use ipam::{Allocation, Ipam, Policy, Wish};
use overlay::path::message;
use overlay::seal::{ClusterKey, KeyFile};
use weft::lab::Labs;

use crate::state::NOW;
use crate::support::fixture;

fn write(name: &str, content: impl AsRef<[u8]>) {
    fs::write(fixture(name), content).unwrap();
}

fn write_lines(name: &str, lines: impl IntoIterator<Item = String>) {
    write(name, lines.into_iter().map(|line| line + "\n").collect::<String>());
}

fn write_json(name: &str, value: &impl serde::Serialize) {
    write(name, serde_json::to_string_pretty(value).unwrap() + "\n");
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn record_pods() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pods.json");
    let open = || {
        let mut ipam = Ipam::open(&path).unwrap();
        ipam.set_policy(Policy { sticky: true, ..Policy::default() }).unwrap();
        ipam
    };
    let add = |ipam: &mut Ipam, pod: &Allocation| {
        let mac = pod.record.port.mac().is_none().then_some(pod.mac);
        let wish = Wish { addresses: pod.addresses().collect(), mac, ..Wish::default() };
        ipam.allocate(&pod.attachment, pod.record.clone(), &wish).unwrap();
    };
    let [old, tap, veth, vm, foreign] = state::allocations();
    let mut ipam = open();
    ipam.set_lease("10.244.9.0/24".parse().ok(), None).unwrap();
    add(&mut ipam, &old);
    ipam.set_lease("10.244.1.0/24".parse().ok(), "fd00:10:244:1::/64".parse().ok()).unwrap();
    let deleted = state::allocation("deleted", 20);
    for pod in [&tap, &veth, &vm, &deleted] {
        add(&mut ipam, pod);
    }
    ipam.release(&deleted.attachment, NOW).unwrap();
    ipam.lend(&state::lent()).unwrap();
    drop(ipam);

    // The first change after opening rewrites the document; the others are appended as a journal.
    let mut ipam = open();
    let first = state::allocation("first", 2);
    ipam.allocate(&first.attachment, first.record.clone(), &Wish::default()).unwrap();
    add(&mut ipam, &foreign);
    ipam.release(&first.attachment, NOW).unwrap();
    first.addresses().for_each(|address| assert!(ipam.wake(address).unwrap()));
    write("pods.json", fs::read(&path).unwrap());
}

#[test]
fn record_files() {
    write("kubernetes-objects.json", state::snapshot().encode().unwrap());
    state::placement().save(&fixture("")).unwrap();
    let memory = overlay::memory_file::encode(Path::new(""), state::NODE_ID, &state::memory());
    write("gossip.json", memory.unwrap());
    let mut keys = KeyFile::new(ClusterKey::from_bytes(support::key(1)), "test key");
    keys.add(ClusterKey::from_bytes(support::key(2)), "next test key").unwrap();
    keys.save(&fixture("keys")).unwrap();
    cni::journal::Journal::beside(&fixture("weftd.sock")).note(&state::deletion()).unwrap();
    write("defaults.toml", conf::reference::full_example());
    write_json("defaults.json", &conf::load(&fixture("defaults.toml")).unwrap());
    let frames = gossip::probes().map(|(destination, source, content)| {
        let mut frame = [0; 60];
        message::write(&mut frame, destination, source, &content);
        hex(&frame)
    });
    write_lines("path-probes.txt", frames);

    write_lines("flags.txt", interface::flags());
    write_lines("config-keys.txt", interface::config_keys());
    write_lines("event-codes.txt", interface::event_codes());
    write_lines("drop-reasons.txt", interface::drop_reasons());
    write_lines("json-names.txt", interface::json_names());
}

/// Runs four nodes through link failures. Returns what node 1 received, and the message kinds.
fn gossip_recording(is_sealed: bool, variant: u64) -> (Vec<String>, BTreeSet<&'static str>) {
    let started = Instant::now();
    let mut nodes = [1, 2, 3, 4].map(|node| gossip::start(node, is_sealed, started));
    let (mut lines, mut kinds) = (Vec::new(), BTreeSet::new());
    let mut in_flight: Vec<(u8, u8, Vec<u8>)> = Vec::new();
    let shift = variant * 130;
    for ms in (0..36_000 + shift).step_by(gossip::TICK_MS as usize) {
        let now = started + Duration::from_millis(ms);
        for (from, to, datagram) in std::mem::take(&mut in_flight) {
            let link = (from.min(to), from.max(to));
            let is_cut = match ms.saturating_sub(shift) {
                // Indirect probes by and of node 1, and then through it.
                5_000..9_000 => link == (1, 2),
                9_000..13_000 => link == (2, 3),
                // Node 1 is declared dead and misses pod changes.
                13_000..22_000 => to == 1,
                _ => false,
            };
            if is_cut {
                continue;
            }
            let sender = gossip::address(from);
            if to == 1 {
                kinds.insert(gossip::kind(&datagram));
                lines.push(format!("{ms} {sender} {}", hex(&datagram)));
            }
            nodes[usize::from(to - 1)].handle_datagram(sender, &datagram, now);
        }
        for (from, node) in (1..).zip(&mut nodes) {
            let pods: &[u8] = match ms {
                4_000 => &[2, 4],
                16_000 => &[2, 3],
                _ => &[],
            };
            if from != 1 && !pods.is_empty() {
                node.set_pods(pods.iter().map(|it| gossip::pod(from, *it)).collect(), now).unwrap();
            }
            for (to, datagram) in gossip::tick(node, now) {
                let to = (1..=4).find(|node| gossip::address(*node) == to).unwrap();
                in_flight.push((from, to, datagram));
            }
        }
    }
    (lines, kinds)
}

#[test]
fn record_gossip() {
    for (name, is_sealed) in [("gossip-sealed.txt", true), ("gossip-plaintext.txt", false)] {
        let recordings = (0..40).map(|variant| gossip_recording(is_sealed, variant));
        let best = recordings.min_by_key(|(_, kinds)| gossip::missing_kinds(kinds).len());
        let (lines, kinds) = best.unwrap();
        println!("{name} lacks {:?}", gossip::missing_kinds(&kinds));
        write_lines(name, lines);
    }
}

#[test]
fn record_cluster() {
    let weft = env!("CARGO_BIN_EXE_weft");
    let mut lab = traffic::cluster(&Labs::of_user(), Path::new(weft)).unwrap();
    let deleted = lab.add_pod("n1").unwrap();
    lab.remove_pod(&deleted).unwrap();
    let mut traffic = traffic::Traffic::start(&lab).unwrap();
    traffic.verify().unwrap();

    let socket = lab.admin("n1").unwrap().socket().to_owned();
    let mut responses = serde_json::Map::new();
    for request in support::text("routes.txt").lines() {
        let (status, head, body) = match request.starts_with("GET /v1/") {
            true => support::http(UnixStream::connect(&socket).unwrap(), request),
            false => continue,
        };
        assert_eq!(status, 200, "{request}: {:?}", std::io::read_to_string(body));
        if head.contains("application/json") {
            let path = request.split([' ', '?']).nth(1).unwrap();
            responses.insert(path.to_owned(), serde_json::from_reader(body).unwrap());
        }
    }
    let lines = responses.iter().map(|(path, body)| format!("{path:?}: {body}"));
    write("responses.json", format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n")));
    write_lines("metrics.txt", interface::metrics());

    let dir = lab.dir().join("nodes/n1");
    let (status, ..) = support::http(UnixStream::connect(&socket).unwrap(), "POST /v1/hand-over");
    assert_eq!(status, 200);
    traffic::eventually(|| Ok(fs::metadata(dir.join("run/former.json")).map(drop)?)).unwrap();
    for path in ["weft.toml", "run/former.json", "run/flows", "state/node-id"] {
        write(path.rsplit('/').next().unwrap(), fs::read(dir.join(path)).unwrap());
    }
    write_lines("flows.txt", state::describe_flows(&fs::read(fixture("flows")).unwrap()).1);
    lab.down().unwrap();
}
