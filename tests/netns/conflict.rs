//! Nodes with a duplicate underlay address (only one receives the traffic) or a duplicate node ID.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use crate::common::place::pod;
use crate::common::traffic::both_ways;
use crate::common::{TestLab, daemon, eventually, require_labs};
use api::{LeasePhase, ProblemTopic};
use cni::link::Netlink;
use ipnetwork::IpNetwork;
use lab::probe::Ping;
use lab::{LabConfig, Namespace};

const SEED: &str = "n1";
const FIRST: &str = "n2";

#[test]
fn duplicate_underlay_address_is_detected() {
    require_labs();
    let config = LabConfig { nodes: 2, pods_per_node: 0, ..LabConfig::new("twins") };
    let mut lab = TestLab::up(config);
    lab.wait_for_map(&[SEED, FIRST], Duration::from_secs(20)).unwrap();
    let second = lab.add_idle_node().unwrap();
    // Configuration file and node ID.
    lab.start(&second).unwrap();
    lab.stop(&second).unwrap();

    let (own, taken) =
        (lab.state().node(&second).unwrap().underlay, lab.state().node(FIRST).unwrap().underlay);
    let namespace = lab.namespace(&second).unwrap();
    readdress(&namespace, own, taken);
    let twin = daemon::start(&lab, &second, &[], |text| {
        text.replace(&format!("address = \"{own}\""), &format!("address = \"{taken}\""))
    });
    // The node that gets no replies reports isolation. If the network switches between the two, all
    // nodes see both and report the conflict.
    eventually("one of the two reports a problem", || {
        [FIRST, &second].iter().any(|node| is_amiss(&lab, node).unwrap_or(false))
    });

    daemon::stop(twin);
    readdress(&namespace, taken, own);
    lab.start(&second).unwrap();
    for node in [SEED, FIRST, second.as_str()] {
        let what = format!("{node} clears the conflict");
        eventually(&what, || is_amiss(&lab, node) == Some(false));
    }
    lab.wait_for_map(&[SEED, FIRST, &second], Duration::from_secs(20)).unwrap();
    lab.finish();
}

#[test(costly)]
fn duplicate_id_isolates_pods_until_resolved() {
    require_labs();
    let config = LabConfig { nodes: 3, pods_per_node: 1, ..LabConfig::new("clones") };
    let mut lab = TestLab::up(config);
    // The clone has the lower address.
    let (first, clone) = ("n3", "n2");
    lab.wait_for_map(&[SEED, first, clone], Duration::from_secs(20)).unwrap();
    // The clone may take some seconds to meet the original, which must be older still.
    let admin = lab.admin(first).unwrap();
    eventually("the original has been running", || admin.status().unwrap().uptime_s > 8);
    lab.stop(clone).unwrap();
    let id = |node: &str| lab.dir().join("nodes").join(node).join("state/node-id");
    let (theirs, own) = (id(first), id(clone));
    fs::copy(&theirs, &own).unwrap();
    lab.launch(clone).unwrap();
    eventually("the clone suspends and its pod is unreachable", || {
        lab.admin(clone).unwrap().status().is_ok_and(|status| {
            let mut texts = status.problems.iter().map(|problem| problem.text.as_str());
            status.lease_state == LeasePhase::Suspended
                && texts.any(|text| text.contains("lab/n2-p1") && text.contains("is cut off"))
        })
    });
    eventually("the other node reports the conflict and stays active", || {
        is_amiss(&lab, first) == Some(true)
            && lab.admin(first).unwrap().status().unwrap().lease_state == LeasePhase::Held
    });
    // A third node may briefly drop the surviving node when it learns of the conflict.
    let (here, there) = (pod(&lab, "n1-p1"), pod(&lab, "n3-p1"));
    eventually("the active node's pod is reachable", || {
        Ping::new(there.addresses[0]).run(&here.namespace).unwrap().is_ok()
    });

    lab.stop(clone).unwrap();
    fs::remove_file(&own).unwrap();
    lab.start(clone).unwrap();
    lab.wait_for_map(&[SEED, first, clone], Duration::from_secs(20)).unwrap();
    eventually("the isolated pod is reachable again", || {
        let status = lab.admin(clone).unwrap().status().unwrap();
        !status.problems.iter().any(|problem| problem.topic == ProblemTopic::Pod)
    });
    both_ways(&pod(&lab, "n1-p1"), &pod(&lab, "n2-p1"), 10_000);
    lab.finish();
}

/// Whether the node reports a peer problem; `None` if it does not respond.
fn is_amiss(lab: &TestLab, node: &str) -> Option<bool> {
    let problems = lab.admin(node).unwrap().status().ok()?.problems;
    let mut topics = problems.iter().map(|problem| &problem.topic);
    Some(topics.any(|topic| matches!(topic, ProblemTopic::Conflict | ProblemTopic::Gossip)))
}

/// Also flushes the neighbor cache.
fn readdress(namespace: &Namespace, old: IpAddr, new: IpAddr) {
    let mut netlink = Netlink::open_in(namespace.path()).unwrap();
    let index = netlink.link("eth0").unwrap().index;
    netlink.delete_address(index, IpNetwork::new(old, 24).unwrap()).unwrap();
    netlink.set_down(index).unwrap();
    netlink.add_address(index, IpNetwork::new(new, 24).unwrap()).unwrap();
    netlink.set_up(index).unwrap();
}
