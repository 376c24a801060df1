//! Duplicate names, cloned machines and damaged state files.

use std::fs;
use std::net::UdpSocket;

use api::LeasePhase;
use cni::link::Netlink;
use lab::Lab;
use serde_json::{Value, json};

use super::{cluster, problems, state_file, wait_for_traffic};
use crate::common::place::leases;
use crate::common::service::{serve, tcp};
use crate::common::{daemon, eventually};

fn id(lab: &Lab, node: &str) -> String {
    lab.admin(node).unwrap().status().unwrap().node_id
}

/// Leaves a stopped node as a reboot would: without pods and devices, and with another boot ID.
fn reboot(lab: &mut Lab, node: &str) {
    for pod in lab.state().node(node).unwrap().pods.clone() {
        lab.remove_pod(&pod.name).unwrap();
    }
    let mut netlink = Netlink::open_in(lab.namespace(node).unwrap().path()).unwrap();
    let index = netlink.link("weft0").unwrap().index;
    netlink.delete_link(index).unwrap();
    edit_machine(lab, node, "boot_id");
}

fn edit_machine(lab: &Lab, node: &str, field: &str) -> Value {
    let file = state_file(lab, node, "machine.json");
    let mut machine: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    let former = std::mem::replace(&mut machine[field], json!("other"));
    fs::write(file, machine.to_string()).unwrap();
    former
}

#[test]
fn nodes_with_one_name_serve_each_other_and_report_it() {
    let mut lab = cluster("namesakes", 2);
    let service = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: lab}, spec: \
                   {clusterIP: 10.96.0.80, selector: {lab/pod: n2-p1}, ports: [{port: 80}]}}";
    fs::write(lab.manifests().join("web.yaml"), service).unwrap();
    serve(&lab, "n2-p1", 80);
    lab.stop("n2").unwrap();
    let namesake = daemon::start(&lab, "n2", &["--node-name", "n1"], |text| text);
    for node in ["n1", "n2"] {
        eventually("the name is reported", || problems(&lab, node).contains("both named n1"));
    }
    let client = lab.namespace("n1-p1").unwrap();
    eventually("the Service answers", || tcp(&client, "10.96.0.80:80".parse().unwrap()).is_ok());
    daemon::stop(namesake);
    lab.start("n2").unwrap();
    eventually("the problem is cleared", || problems(&lab, "n1").is_empty());
    lab.finish();
}

#[test]
fn a_copy_of_the_state_on_another_machine_gets_a_new_id() {
    let mut lab = cluster("cloned", 2);
    let (original, subnets) = (id(&lab, "n2"), leases(&lab, "n2"));
    lab.stop("n1").unwrap();
    reboot(&mut lab, "n1");
    for name in ["node-id", "gossip.json"] {
        fs::copy(state_file(&lab, "n2", name), state_file(&lab, "n1", name)).unwrap();
    }
    let known = ["product_uuid", "machine_id"].map(|field| edit_machine(&lab, "n1", field));
    if known.iter().all(Value::is_null) {
        harness::skip(harness::Missing::KernelFeature, "this machine has no UUID or machine ID");
    }
    lab.start("n1").unwrap();
    assert_ne!(id(&lab, "n1"), original);
    let pod = lab.add_pod("n1").unwrap();
    wait_for_traffic(&lab, &pod, "n2-p1");
    assert_eq!(leases(&lab, "n2"), subnets);
    assert_eq!(lab.admin("n2").unwrap().status().unwrap().lease_state, LeasePhase::Held);
    lab.finish();
}

#[test]
fn empty_state_files_are_set_aside_and_reported() {
    let mut lab = cluster("emptied", 2);
    let before = (id(&lab, "n2"), leases(&lab, "n2"));
    let mut pod = "n2-p1".to_owned();
    for names in [&["node-id", "underlay.json"][..], &["gossip.json"], &["pods.json"]] {
        lab.kill("n2").unwrap();
        let is_rebooted = names == ["pods.json"];
        if is_rebooted {
            reboot(&mut lab, "n2");
        }
        names.iter().for_each(|name| fs::write(state_file(&lab, "n2", name), "").unwrap());
        lab.start("n2").unwrap();
        assert_eq!((id(&lab, "n2"), leases(&lab, "n2")), before, "{names:?}");
        if is_rebooted {
            pod = lab.add_pod("n2").unwrap();
        }
        wait_for_traffic(&lab, "n1-p1", &pod);
        for name in names.iter().map(|name| format!("{name}.damaged")) {
            eventually(&format!("{name} is reported"), || problems(&lab, "n2").contains(&name));
            fs::remove_file(state_file(&lab, "n2", &name)).unwrap();
        }
        eventually("the problem is cleared", || problems(&lab, "n2").is_empty());
    }
    lab.finish();
}

#[test]
fn a_gossip_port_in_use_names_the_setting() {
    let mut lab = cluster("port-taken", 1);
    lab.stop("n1").unwrap();
    let _other = lab.namespace("n1").unwrap().run(|| UdpSocket::bind("0.0.0.0:7946").unwrap());
    assert!(!daemon::start(&lab, "n1", &[], |text| text).wait().unwrap().success());
    let log = fs::read_to_string(daemon::log(&lab, "n1")).unwrap();
    assert!(log.contains("MetalLB") && log.contains("`gossip_port` under [overlay]"), "{log}");
    lab.finish();
}
