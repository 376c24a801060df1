//! Changes below the overlay: VPNs, links, NAT, full disks and absent daemons.

// Clippy treats only functions marked `#[test]` as tests, not their helpers.
#![allow(clippy::unwrap_used)]

mod absence;
mod link;
mod nat;
mod storage;
mod vpn;

use std::path::PathBuf;

use api::ProblemTopic;
use lab::probe::Ping;
use lab::{Lab, LabConfig};

use crate::common::place::pod;
use crate::common::{eventually, run};

/// An IPv4 lab with one pod per node.
fn config(name: &str, nodes: u8) -> LabConfig {
    LabConfig { nodes, pods_per_node: 1, ipv6: false, ..LabConfig::new(name) }
}

/// Runs each command in the namespace `place`.
#[track_caller]
fn on(lab: &Lab, place: &str, commands: &[&str]) {
    let namespace = lab.namespace(place).unwrap();
    for command in commands {
        run(&namespace, command);
    }
}

fn state_dir(lab: &Lab, node: &str) -> PathBuf {
    lab.dir().join("nodes").join(node).join("state")
}

/// Whether the node's daemon reports a problem that contains `text`.
fn reports(lab: &Lab, node: &str, topic: ProblemTopic, text: &str) -> bool {
    lab.admin(node).unwrap().status().is_ok_and(|status| {
        status.problems.iter().any(|problem| problem.topic == topic && problem.text.contains(text))
    })
}

fn pings(lab: &Lab, from: &str, to: &str) -> bool {
    let ping = Ping::new(pod(lab, to).addresses[0]);
    ping.run(&lab.namespace(from).unwrap()).is_ok_and(|report| report.is_ok())
}

/// Waits until the first pods of n1 and n2 reach each other.
#[track_caller]
fn wait_for_traffic(lab: &Lab) {
    eventually("the pods reach each other", || pings(lab, "n1-p1", "n2-p1"));
}
