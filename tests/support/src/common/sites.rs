//! Labs with nodes behind NAT.

use std::time::Duration;

use api::sites::SitePath;
use lab::{Lab, LabConfig, Nat};

use super::{TestLab, run, within};

/// Long enough for the last retry of a direct path.
const PATIENCE: Duration = Duration::from_secs(70);

/// Creates an encrypted lab with these sites and one pod per node, and waits until all nodes have met.
#[track_caller]
pub fn sites_lab(config: LabConfig, sites: &[(&str, Nat, &[&str])]) -> TestLab {
    let (count, extra) =
        (config.nodes, format!("{}\n[encryption]\nmode = 'require'\n", config.extra));
    let mut lab = TestLab::up(LabConfig { nodes: 0, extra, ..config });
    for (name, nat, nodes) in sites {
        lab.add_site(name, *nat, nodes).unwrap();
    }
    let nodes = lab.add_nodes(count).unwrap();
    for node in &nodes {
        lab.add_pod(node).unwrap();
    }
    lab.wait_for_map(&Vec::from_iter(nodes.iter().map(String::as_str)), PATIENCE).unwrap();
    lab
}

/// Returns the path on which the node `from` sends to `to`.
pub fn path(lab: &Lab, from: &str, to: &str) -> Option<SitePath> {
    let id = lab.admin(to).unwrap().status().unwrap().node_id;
    lab.admin(from).unwrap().sites().unwrap().paths.remove(&id)
}

#[track_caller]
pub fn wait_for_path(lab: &Lab, from: &str, to: &str, kind: &str) {
    within(PATIENCE, || match path(lab, from, to) {
        Some(path) if path.kind() == kind => Ok(()),
        other => Err(format!("the path from {from} to {to} is {other:?}")),
    });
}

/// Changes the last byte of a router's public address. The kernel forgets its mappings, even if the
/// address stays the same.
#[track_caller]
pub fn renumber(lab: &Lab, router: &str, old: u8, new: u8) {
    let router = lab.namespace(router).unwrap();
    run(&router, &format!("ip address del 192.168.77.{old}/24 dev eth0"));
    run(&router, &format!("ip address add 192.168.77.{new}/24 dev eth0"));
    run(&router, "ip route replace default via 192.168.77.254");
}
