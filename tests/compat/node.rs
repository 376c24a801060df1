//! A daemon that starts on the state of release 0.1.1: what it loads, writes and advertises.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;

use lab::LabConfig;
use serde_json::{Value, json};

use crate::common::{TestLab, eventually, require_fast_path, require_labs, within};
use crate::member::{self, Member};
use crate::support::{self, DEADLINE, assert_covers_json, assert_covers_list, json_fields};

/// The files that the release wrote, by directory of the node.
const FILES: [(&str, &str); 7] = [
    ("state", "applied.json"),
    ("state", "docker-socket"),
    ("state", "machine.json"),
    ("state", "node-addresses"),
    ("state", "node-id"),
    ("state", "ports.json"),
    ("run", "tunnel-key"),
];

/// The BGP router is the lab's, which does not listen.
const SETTINGS: &str =
    "[encryption]\nmode = 'require'\n[bgp]\nasn = 64512\nrouters = ['192.168.77.254 as 65001']\n";

const MANIFEST: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}\n";

/// The only daemon of a lab.
pub(crate) struct Node {
    pub(crate) lab: TestLab,
}

impl Node {
    /// Creates the node without starting its daemon.
    pub(crate) fn new(settings: &str) -> Self {
        let mut lab = TestLab::up(LabConfig {
            nodes: 0,
            ipv6: false,
            lease: Some("ranges = ['10.244.0.0/16']\nfixed = ['10.244.1.0/24']".into()),
            extra_of_node: [("n1".into(), settings.into())].into(),
            ..LabConfig::new("compat")
        });
        lab.add_idle_node().unwrap();
        fs::write(lab.manifests().join("shop.yaml"), MANIFEST).unwrap();
        Self { lab }
    }

    /// Starts the recorded node with `files` of the release.
    fn start(files: &[(&str, &str)]) -> Self {
        let mut node = Self::new(SETTINGS);
        for (dir, name) in files {
            fs::create_dir_all(node.path(dir)).unwrap();
            support::copy(&format!("0.1.1/{name}"), &node.path(dir));
        }
        node.lab.start("n1").unwrap();
        node
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.lab.dir().join("nodes/n1").join(name)
    }

    #[track_caller]
    pub(crate) fn call(&self, request: &str, body: Option<Value>) -> Value {
        support::call(self.lab.admin("n1").unwrap().socket(), request, body)
    }

    /// Makes the daemon write its files. Returns the fields of its responses.
    fn populate(&self) -> BTreeSet<String> {
        let objects = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}\n---\n\
                       {apiVersion: v1, kind: Namespace, metadata: {name: deleted}}\n";
        let deleted = json!({"kind": "Namespace", "namespace": "", "name": "deleted"});
        let guest = json!({
            "device": "vm0", "mac": "52:54:00:00:00:01", "create_for": 0, "name": "router",
            "namespace": "shop", "labels": {"app": "router"}, "addresses": ["10.244.1.9"],
            "prefixes": ["198.51.100.0/24"],
        });
        let network =
            json!({"Options": {"com.docker.network.generic": {"engine": "/run/test.sock"}}});
        let requests = [
            (
                "/v1/applied",
                json!({"files": [["objects.yaml", objects]], "namespace": null, "dry_run": false}),
            ),
            ("/v1/applied/delete", json!({"objects": [deleted], "ignore_not_found": false})),
            ("/v1/ports", guest),
            ("/v1/ports", json!({"device": "vm1", "create_for": 0, "segment": "lan"})),
            ("/NetworkDriver.CreateNetwork", network),
        ];
        let mut fields = BTreeSet::new();
        for (path, body) in requests {
            let response = self.call(&format!("POST {path}"), Some(body));
            fields.extend(json_fields(path, &response, &["action"]));
        }
        fields
    }

    /// What the daemon reports about the objects and ports in its files.
    fn report(&self) -> Value {
        let admin = self.lab.admin("n1").unwrap();
        eventually("the guest is advertised", || admin.map_pods().unwrap().len() == 1);
        let (guests, segment) = (&admin.map_pods().unwrap(), &admin.segments().unwrap()[0]);
        let guests =
            guests.iter().map(|pod| json!([pod.namespace, pod.name, pod.addresses, pod.labels]));
        json!({
            "applied": self.call("GET /v1/applied?secrets=true", None),
            "replication": self.call("GET /v1/applied/nodes", None),
            "guests": Vec::from_iter(guests),
            "segment": [segment.name, segment.vni, segment.members],
        })
    }

    pub(crate) fn metrics(&self) -> BTreeSet<String> {
        let namespace = self.lab.namespace("n1").unwrap();
        let stream = namespace.run(|| TcpStream::connect("127.0.0.1:9144")).unwrap().unwrap();
        support::metric_names(&support::get(stream, "n1", "/metrics").1)
    }

    /// Joins the cluster as a second node, and returns the daemon's attributes in the table.
    fn attributes(&mut self) -> Value {
        let name = self.lab.add_idle_node().unwrap();
        let member = Member::join(&self.lab, &name, "weft/0.1.1");
        member.attributes(member::id_of(&self.lab, "n1"), Value::is_object)
    }
}

/// The attributes include the public half of `tunnel-key`, the segments and prefixes of
/// `ports.json`, and the digest of `applied.json`.
#[test]
fn state_files_are_loaded_and_advertised() {
    require_labs();
    let mut node = Node::start(&FILES);
    let mut released = support::json("0.1.1/node.json");
    assert_covers_json("report", &released["report"], &node.report());

    // The advertised digest also covers the records of allocations, which the release stores like any object.
    let stored = || node.call("GET /v1/applied?allocations=true", None);
    eventually("the Service is recorded", || stored().to_string().contains("Allocation"));
    let digest = u64::from_str_radix(stored()["digest"].as_str().unwrap(), 16).unwrap();
    released["attributes"]["objects"] = digest.into();
    assert_covers_json("attributes", &released["attributes"], &node.attributes());
}

#[test]
fn state_files_are_written_compatibly() {
    require_labs();
    let node = Node::start(&[("state", "node-id")]);
    assert_covers_list("0.1.1/response-fields.txt", &node.populate());
    let written = |name: &str| fs::read_to_string(node.path("state").join(name)).unwrap();
    let written_json = |name: &str| serde_json::from_str::<Value>(&written(name)).unwrap();
    assert_covers_json(
        "ports.json",
        &support::json("0.1.1/ports.json"),
        &written_json("ports.json"),
    );
    let (released, mut applied) =
        (support::json("0.1.1/applied.json"), written_json("applied.json"));
    let is_record =
        |entry: &Value| entry["key"]["object"].as_str().unwrap().starts_with("Allocation/");
    applied["objects"].as_array_mut().unwrap().retain(|entry| !is_record(entry));
    for (ix, object) in released["objects"].as_array().unwrap().iter().enumerate() {
        // A write's counter is now its time. Release 0.1.1 accepts any counter below 2^48.
        let (old, new) = (&object["history"][0][0], &mut applied["objects"][ix]["history"][0][0]);
        assert!((old.as_u64().unwrap()..1 << 48).contains(&new.as_u64().unwrap()));
        *new = old.clone();
    }
    assert_covers_json("applied.json", &released, &applied);
    assert_eq!(written("docker-socket"), support::text("0.1.1/docker-socket"));

    // The other values describe the machine.
    let (released, machine) = (support::json("0.1.1/machine.json"), written_json("machine.json"));
    assert_eq!(machine["format"], released["format"]);
    for field in released.as_object().unwrap().keys() {
        assert!(machine.get(field).is_some(), "machine.json lacks {field}");
    }
}

#[test]
fn node_addresses_are_kept() {
    require_labs();
    // Without its own address in the file, the daemon must write back those that it has read.
    let (mut node, released) = (Node::new(SETTINGS), support::text("0.1.1/node-addresses"));
    let (_own, others) = released.split_once('\n').unwrap();
    let path = node.path("state/node-addresses");
    fs::create_dir_all(node.path("state")).unwrap();
    fs::write(&path, others).unwrap();
    node.lab.start("n1").unwrap();
    within(DEADLINE, || {
        let written = fs::read_to_string(&path).unwrap();
        if written == released { Ok(()) } else { Err(format!("the file has {written:?}")) }
    });
}

#[test]
fn metrics_remain() {
    require_labs();
    let node = Node::start(&FILES);
    let released = support::text("0.1.1/metrics.txt");
    // The BGP session appears a moment after the start.
    within(DEADLINE, || {
        let current = node.metrics();
        let missing = released.lines().find(|line| !current.contains(*line));
        missing.map_or(Ok(()), |line| Err(format!("the metric {line} is missing")))
    });
}

/// The settings that determine the capabilities in the `software` of a node's gossip record.
const IN_USERSPACE: [&str; 3] =
    ["", "[encryption]\nmode = 'prefer'", "[encryption]\nmode = 'require'"];
const IN_KERNEL: [&str; 2] =
    ["[fast_path]\nmode = 'required'", "[fast_path]\nmode = 'required'\n[routing]\ndirect = true"];

/// Returns the `software` that a node with `settings` advertises.
fn software(settings: &str) -> String {
    let mut node = Node::new(settings);
    node.lab.start("n1").unwrap();
    let admin = node.lab.admin("n1").unwrap();
    within(DEADLINE, || admin.nodes().unwrap().pop().ok_or("the node is not listed")).software
}

fn assert_capabilities(all_settings: &[&str]) {
    let released: BTreeMap<String, String> =
        serde_json::from_value(support::json("0.1.1/software.json")).unwrap();
    for settings in all_settings {
        let expected = released[*settings].replace("0.1.1", env!("CARGO_PKG_VERSION"));

        // Both were off by default in that release.
        let omitted =
            ["[encryption]", "[fast_path]"].into_iter().filter(|it| !settings.contains(it));
        let defaults =
            String::from_iter(omitted.map(|section| format!("\n{section}\nmode = 'off'")));
        assert_eq!(software(&format!("{settings}{defaults}")), expected);
    }
}

#[test]
fn encryption_is_advertised_as_in_the_release() {
    require_labs();
    assert_capabilities(&IN_USERSPACE);
}

#[test]
fn the_fast_path_is_advertised_as_in_the_release() {
    require_fast_path();
    assert_capabilities(&IN_KERNEL);
}
