//! Writes the fixtures of 0.1.1. Run it only in a checkout of that release: see
//! `fixtures/README.md`.

#![allow(clippy::unwrap_used, dead_code)]

#[macro_use]
extern crate harness;

#[path = "../common/apiserver.rs"]
mod apiserver;
#[path = "../common/mod.rs"]
mod common;

mod api;
mod config;
mod ebpf;
mod encryption;
mod flannel;
mod gossip;
mod ingress;
mod interface;
mod node;
mod serde_names;
mod state;
mod support;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use overlay::node_id::NodeId;
use serde_json::{Value, json};
use weft::lab::{Lab, LabConfig, Labs, UNDERLAY};

use crate::apiserver::{ApiServer, Store};
use crate::common::eventually;
use crate::node::Node;
use crate::support::fixture;

fn main() -> std::process::ExitCode {
    assert_eq!(env!("CARGO_PKG_VERSION"), "0.1.1", "this is not the release");
    harness::run()
}

fn write(name: &str, content: impl AsRef<[u8]>) {
    fs::write(fixture("0.1.1").join(name), content).unwrap();
}

fn write_lines(name: &str, lines: impl IntoIterator<Item = String>) {
    write(name, lines.into_iter().map(|line| line + "\n").collect::<String>());
}

/// Writes the entries that the list of 0.1.0 lacks.
fn write_additions(name: &str, mut entries: BTreeSet<String>) {
    for known in support::text(name).lines() {
        entries.remove(known);
    }
    write_lines(name, entries);
}

fn write_json(name: &str, value: &impl serde::Serialize) {
    write(name, serde_json::to_string_pretty(value).unwrap() + "\n");
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn record_names() {
    write_additions("flags.txt", interface::flags());
    write_additions("config-keys.txt", interface::config_keys());
    write_additions("event-codes.txt", interface::event_codes());
    write_additions("drop-reasons.txt", interface::drop_reasons());
    write_additions("json-names.txt", interface::json_names());
    write_lines("ebpf-maps.txt", ebpf::declarations());
    write_lines("ingress-offline.txt", ingress::offline_fields());
}

#[test]
fn record_proxy() {
    write_lines("ingress-served.txt", ingress::served_names());
}

#[test]
fn record_defaults() {
    let example = conf::reference::full_example();
    let keys = example.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    write_lines("defaults.toml", keys.map(str::to_owned));
    let settings = conf::load_settings(&fixture("0.1.1/defaults.toml")).unwrap();
    let Value::Object(mut sections) = json!(settings) else { panic!("not an object") };
    let known = support::json("defaults.json");
    sections.retain(|name, _| known.get(name).is_none());
    write_json("defaults.json", &sections);
}

#[test]
fn record_files() {
    state::underlay_pin().save(&fixture("0.1.1/underlay.json")).unwrap();
    write_lines("wireguard.txt", encryption::session().map(|message| hex(&message)));

    // The control plane's table is private, so it gets the entries from a file and saves them again.
    let dir = tempfile::tempdir().unwrap();
    let table = vswitch::flows::FlowTable::new(4096, 1, Instant::now());
    let now = table.ticks(Instant::now());
    for (service, client, endpoint) in state::affinities() {
        table.affinity().note(service, client, endpoint, now);
    }
    let (path, saved) = (dir.path().join("affinity"), table.affinity().save(now));
    let header = format!("weft affinity 1 of {} bytes, boot boot\n", size_of_val(&saved[0]));
    fs::write(&path, [header.as_bytes(), zerocopy::IntoBytes::as_bytes(&saved[..])].concat())
        .unwrap();
    let control = support::control(dir.path(), "boot");
    control.resume_flows();
    fs::remove_file(&path).unwrap();
    control.saved_flows().finish();
    write("affinity", fs::read(&path).unwrap());
}

#[test]
fn record_table() {
    let started = Instant::now();
    let mut nodes = [1, 2].map(|node| table::start(node, started));
    let (mut lines, mut in_flight) = (Vec::new(), Vec::<(u8, Vec<u8>)>::new());
    for ms in (0..6000).step_by(gossip::TICK_MS as usize) {
        let now = started + Duration::from_millis(ms);
        for (from, datagram) in std::mem::take(&mut in_flight) {
            let sender = gossip::address(from);
            if from == 2 {
                lines.push(format!("{ms} {sender} {}", hex(&datagram)));
            }
            nodes[usize::from(2 - from)].handle_datagram(sender, &datagram, now);
        }
        if ms == 5000 {
            nodes[1].send_direct(NodeId([1; 16]), table::DIRECT_MESSAGE.to_owned());
        }
        for (from, node) in (1..).zip(&mut nodes) {
            let sent = gossip::tick(node, now).into_iter();
            let sent = sent.filter(|(to, _)| *to == gossip::address(3 - from));
            in_flight.extend(sent.map(|(_, datagram)| (from, datagram)));
        }
    }
    write_lines("table.txt", lines);
    write("table-digest.txt", table::digest(&nodes[1]));
}

#[test]
fn record_node() {
    let mut node = Node::start(&[]);
    write_lines("response-fields.txt", node.populate());
    write_additions("metrics.txt", node.metrics());
    write_json("node.json", &json!({ "report": node.report(), "attributes": node.attributes() }));
    let addresses = || fs::read_to_string(node.path("state/node-addresses")).unwrap();
    eventually("both nodes are saved", || addresses().lines().count() == 2);
    for (dir, name) in node::FILES {
        write(name, fs::read(node.path(dir).join(name)).unwrap());
    }
}

#[test]
fn record_software() {
    let all = node::IN_USERSPACE.into_iter().chain(node::IN_KERNEL);
    let software: BTreeMap<_, _> =
        all.map(|settings| (settings, node::software(settings))).collect();
    write_json("software.json", &software);
}

#[test]
fn record_lab() {
    // A copy keeps the path of the checkout out of the file.
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let program = dir.path().join("weft");
    fs::copy(env!("CARGO_BIN_EXE_weft"), &program).unwrap();
    let config =
        LabConfig { nodes: 1, pods_per_node: 1, program: Some(program), ..LabConfig::new("lab") };
    let lab = Lab::up(&Labs::under(dir.path().join("labs")), config).unwrap();
    write("lab.json", fs::read(lab.dir().join("lab.json")).unwrap());
    lab.down().unwrap();
}

#[test]
fn record_flannel() {
    let daemon = flannel::Daemon::start(&[]);
    let store = Store::new(1);
    let annotations = json!({
        "flannel.alpha.coreos.com/kube-subnet-manager": "true",
        "flannel.alpha.coreos.com/backend-type": "vxlan",
        "flannel.alpha.coreos.com/backend-data": r#"{"VNI":1,"VtepMAC":"02:00:00:00:00:02"}"#,
        "flannel.alpha.coreos.com/public-ip": "192.168.77.2",
    });
    for (number, annotations) in [(1, json!({})), (2, annotations)] {
        let node = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"name": format!("n{number}"), "annotations": annotations},
            "spec": {"podCIDRs": [format!("10.244.{number}.0/24")]},
            "status": {"addresses": [{"type": "InternalIP", "address": format!("192.168.77.{number}")}]},
        });
        store.set("nodes", &node);
    }
    let router = daemon.lab.namespace(UNDERLAY).unwrap();
    let listener = router.run(|| TcpListener::bind(flannel::SERVER)).unwrap().unwrap();
    let _server = ApiServer::serve(store, listener).unwrap();
    write_json("flannel-peer.json", &daemon.peer());
    let saved = common::within(support::DEADLINE, || fs::read(daemon.file("flannel-nodes.json")));
    write("flannel-nodes.json", saved);
}
