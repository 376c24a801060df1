//! The labels of containers, and the pod records that carry them.

use overlay::pods::Pod;
use serde_json::{Map, Value, json};

use crate::common::container::Container;
use crate::common::{eventually, within};
use crate::frozen;
use crate::member::Member;
use crate::node::Node;
use crate::support::DEADLINE;

const ID: &str = "c0ffee";
const NAME: &str = "cache";

/// The label that joins the records of a container. Its value is `DIGEST-COUNT-NUMBER`.
const PART: &str = "weft.io/part";

/// Attaches a container to two networks, as the podman plugin does. Its labels need several records.
pub(super) fn attach(node: &Node) {
    let label = |number| (format!("label-{number:02}"), json!("x".repeat(40)));
    let labels = Map::from_iter((0..24).map(label));
    let front = json!({
        "network": "front", "aliases": ["redis"], "fixed": ["172.30.0.5"], "subnets": ["172.30.0.0/24"],
    });
    let back = json!({"network": "back", "is_internal": true});

    let container = Container::new(&node.lab, "n1", ID);
    for (interface, membership) in [("eth0", front), ("eth1", back)] {
        let container = container.clone().with_interface(interface);
        let mut config = container.config();
        config["args"]["weft"] = json!({
            "id": ID, "name": NAME, "labels": labels, "membership": membership, "interface": interface,
        });
        config["runtimeConfig"]["portMappings"] =
            json!([{"hostPort": 6379, "containerPort": 6379, "protocol": "tcp"}]);
        container.call("ADD", &config).unwrap();
    }
    report(node, "healthy");
}

pub(super) fn report_unhealthy(node: &Node) {
    report(node, "unhealthy");
}

fn report(node: &Node, health: &str) {
    let report = json!({"id": ID, "health": health, "dns_failure": null});
    assert_eq!(node.call("POST /v1/containers/health", Some(report)), true);
}

/// Compares the daemon's records with the release's, and advertises those as the peer's container.
pub(super) fn exchange_records(node: &Node, member: &Member) {
    frozen::assert_json("pod-records.json", &within(DEADLINE, || records(member)));

    let text = frozen::text("pod-records.json");
    let text = text.replace("10.244.1.", "10.244.2.").replace("10-244-1-", "10-244-2-");
    let mut parts: Vec<Pod> = serde_json::from_str(&text).unwrap();
    parts.iter_mut().for_each(|part| "remote".clone_into(&mut part.name));
    member.set_pods(parts.clone());

    let mut labels = parts.iter().flat_map(|part| part.labels.clone()).collect::<Vec<_>>();
    labels.retain(|(key, _)| key != PART);
    let labels = labels.into_iter().collect();
    let admin = node.lab.admin("n1").unwrap();
    eventually("the daemon has joined the peer's records", || {
        admin.map_pods().unwrap().iter().any(|pod| pod.name == "remote" && pod.labels == labels)
    });
}

/// Returns all records of the container in their order. Readers only compare the digest in their
/// label, so it is replaced.
fn records(member: &Member) -> Result<Value, String> {
    let mut parts = member.pods();
    parts.retain(|pod| pod.name == NAME);
    for part in &mut parts {
        let label = part.labels.get_mut(PART).expect("the container has several records");
        *label = format!("digest-{}", label.split_once('-').unwrap().1);
    }
    parts.sort_by_key(|part| part.labels[PART].clone());

    let first_label = format!("digest-{:02}-00", parts.len());
    let is_complete = parts.first().is_some_and(|first| first.labels[PART] == first_label);
    if is_complete { Ok(json!(parts)) } else { Err(format!("records are missing: {parts:?}")) }
}
