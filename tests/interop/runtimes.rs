//! containerd and podman on the same node, each with its own conflist.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use crate::common::container::Container;
use crate::common::{TestLab, eventually, require_labs, require_programs};
use api::PodStatus;
use lab::{Lab, LabConfig, socket};
use serde_json::{Value, json};

use super::containers::{
    CONTAINERD, Containerd, PODMAN, Podman, fetch_from, require_plugins, two_nodes,
};

const NODE: &str = "n1";
/// A pod on the other node.
const FAR_POD: &str = "n2-p1";

#[test]
fn gc_releases_only_the_calling_runtimes_containers() {
    require_labs();
    require_programs(&CONTAINERD);
    require_programs(&PODMAN);
    require_plugins(&["loopback"]);
    let lab = TestLab::up(LabConfig { pods_per_node: 1, ..two_nodes("runtimes") });
    let containerd = Containerd::start(&lab, NODE);
    let podman = Podman::new(&lab, NODE);
    containerd.require_containers();
    podman.require_cni();
    // Both read the same directory. containerd uses the first conflist, and podman selects one by
    // name.
    let lists = containerd.dir.join("net.d");
    fs::remove_dir_all(podman.dir.join("net.d")).unwrap();
    symlink(&lists, podman.dir.join("net.d")).unwrap();
    install(&lab, &lists, &[]);
    install(&lab, &lists, &["--name", "podman"]);
    let [first, second] = ["10-weft.conflist", "90-weft-podman.conflist"].map(|it| lists.join(it));

    let web = containerd.run(&lab, "web");
    podman.serve(&["--name", "db"]);
    let all = lab.admin(NODE).unwrap().pods().unwrap();
    let [web_pod, db_pod] = [true, false].map(|is_web| {
        let is_wanted = |pod: &&PodStatus| {
            pod.name.as_deref() != Some("n1-p1") && (pod.addresses == web.addresses) == is_web
        };
        all.iter().find(is_wanted).unwrap_or_else(|| panic!("{all:?}"))
    });
    let reaches = |pod: &PodStatus, when: &str| {
        for address in &pod.addresses {
            eventually(&format!("{when}: {address} is reached"), || {
                fetch_from(&lab, FAR_POD, *address).as_deref() == Some(NODE)
            });
        }
    };
    reaches(web_pod, "at first");
    reaches(db_pod, "at first");
    assert_eq!(containerd.fetch("web", db_pod.addresses[0]).as_deref(), Some(NODE));

    // Neither runtime's GC lists the other's containers.
    collect(&lab, &first, &[web_pod]);
    collect(&lab, &second, &[db_pod]);
    reaches(web_pod, "after GC of both");
    reaches(db_pod, "after GC of both");
    collect(&lab, &first, &[]);
    assert!(!is_held(&lab, web_pod.addresses[0]), "containerd has no container any more");
    reaches(db_pod, "after containerd's GC");

    containerd.kill("web", web);
    podman.ok(&["rm", "-f", "-t", "0", "db"]);
    assert!(!is_held(&lab, db_pod.addresses[0]));
    containerd.stop();
    drop(podman);
    lab.finish();
}

/// Runs `weft cni install`.
#[track_caller]
fn install(lab: &Lab, lists: &Path, more: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    command.args(["cni", "install", "--socket"]).arg(socket(lab.dir(), NODE));
    command.arg("--bin-dir").arg(lab.dir().join("installed"));
    let output = command.arg("--conf-dir").arg(lists).args(more).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Runs GC for a conflist as libcni 1.1 does. containerd (up to 2.1) and podman 4 never call it.
#[track_caller]
fn collect(lab: &Lab, list: &Path, valid: &[&PodStatus]) {
    let list: Value = serde_json::from_slice(&fs::read(list).unwrap()).unwrap();
    let mut config = list["plugins"][0].clone();
    config["cniVersion"] = json!("1.1.0");
    config["name"] = list["name"].clone();
    let valid = valid.iter();
    config["cni.dev/valid-attachments"] =
        valid.map(|pod| json!({ "containerID": pod.container_id, "ifname": pod.ifname })).collect();
    let caller = Container::new(lab, NODE, "collector");
    assert_eq!(caller.call("GC", &config), Ok(Value::Null));
    caller.remove();
}

fn is_held(lab: &Lab, address: IpAddr) -> bool {
    let pods = lab.admin(NODE).unwrap().pods().unwrap();
    pods.iter().any(|pod| pod.addresses.contains(&address))
}
