//! Nodes that share a name or an identity, change their address, or start with damaged state.

mod addresses;
mod identity;
mod subnets;

use std::path::PathBuf;

use lab::probe::Ping;
use lab::{Lab, LabConfig};

use crate::common::place::pod;
use crate::common::{TestLab, eventually, is_expected, require_labs};

fn cluster(name: &str, nodes: u8) -> TestLab {
    require_labs();
    TestLab::up(LabConfig { nodes, pods_per_node: 1, ipv6: false, ..LabConfig::new(name) })
}

fn state_file(lab: &Lab, node: &str, name: &str) -> PathBuf {
    lab.config_file(node).with_file_name("state").join(name)
}

/// Returns the node's problems, one per line, or the error if it does not answer.
fn problems(lab: &Lab, node: &str) -> String {
    match lab.admin(node).unwrap().status() {
        Ok(status) => {
            let unexpected = status.problems.into_iter().filter(|problem| !is_expected(problem));
            unexpected.map(|problem| problem.text + "\n").collect()
        }
        Err(error) => format!("{error:#}"),
    }
}

#[track_caller]
fn wait_for_traffic(lab: &Lab, from: &str, to: &str) {
    let (ping, from) = (Ping::new(pod(lab, to).addresses[0]), lab.namespace(from).unwrap());
    eventually(&format!("{to} is reachable"), || ping.run(&from).is_ok_and(|it| it.is_ok()));
}
