//! Underlay address and configuration changes on a running daemon.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::common::place::{leases, pod};
use crate::common::traffic::both_ways;
use crate::common::{
    NFT, TestLab, daemon, eventually, require_labs, require_programs, unexpected_problems,
};
use api::LeasePhase;
use cni::link::Netlink;
use ipnetwork::IpNetwork;
use lab::probe::Ping;
use lab::{LabConfig, Namespace};
use overlay::subnet::MemberState;
use rustix::process::Signal;

/// Timeout for peer discovery, including after an address change.
const LIMIT: Duration = Duration::from_secs(20);

#[test(costly)]
fn node_survives_underlay_address_change() {
    require_labs();
    require_programs(&[NFT]);
    let config = LabConfig { nodes: 3, pods_per_node: 1, ..LabConfig::new("moves") };
    let mut lab = TestLab::up(config);
    let nodes = ["n1", "n2", "n3"];
    lab.wait_for_map(&nodes, LIMIT).unwrap();
    let (old, new) = (lab.state().node("n2").unwrap().underlay, IpAddr::from([192, 168, 77, 99]));
    let lease = leases(&lab, "n2");

    // Configure the underlay as a prefix instead of a fixed address.
    lab.stop("n2").unwrap();
    let beside = daemon::start(&lab, "n2", &[], |text| {
        text.replace(&format!("address = \"{old}\""), "address = \"192.168.77.0/24\"")
    });
    lab.wait_for_map(&nodes, LIMIT).unwrap();
    // Forwarding tables lag slightly behind the cluster map.
    let (one, other) = (pod(&lab, "n1-p1"), pod(&lab, "n2-p1"));
    for address in other.addresses.clone() {
        eventually("traffic resumes after the restart", || {
            Ping::new(address).run(&one.namespace).is_ok_and(|report| report.is_ok())
        });
    }
    both_ways(&one, &other, 10_000);

    let namespace = lab.namespace("n2").unwrap();
    let start = Instant::now();
    readdress(&namespace, old, new);
    eventually("membership converges on the new address", || {
        let seen = |node: &str, other: &str, at: Option<IpAddr>| {
            let map = lab.admin(node).unwrap().nodes().unwrap();
            map.iter().any(|it| {
                let is_there = at.is_none_or(|at| it.underlay == at);
                it.name == other && it.state == MemberState::Alive && is_there
            })
        };
        ["n1", "n3"].iter().all(|node| seen(node, "n2", Some(new)) && seen("n2", node, None))
    });
    eprintln!("converged after {:?}", start.elapsed());
    let status = lab.admin("n2").unwrap().status().unwrap();
    assert_eq!(status.underlay, Some(new));
    eventually("the node keeps its lease", || leases(&lab, "n2") == lease);
    eventually("no problems are reported", || {
        nodes.iter().all(|node| unexpected_problems(&lab, node).is_empty())
    });
    for other in ["n1-p1", "n3-p1"] {
        both_ways(&pod(&lab, other), &pod(&lab, "n2-p1"), 10_000);
    }
    let log = fs::read_to_string(daemon::log(&lab, "n2")).unwrap();
    assert!(log.contains("underlay-changed") && log.contains(&format!("before={old}")), "{log}");

    daemon::stop(beside);
    readdress(&namespace, new, old);
    lab.start("n2").unwrap();
    lab.wait_for_map(&nodes, LIMIT).unwrap();
    lab.finish();
}

#[test]
fn range_is_added_without_restart() {
    require_labs();
    require_programs(&[NFT]);
    let lease = "ranges = [\"10.244.0.0/23\"]";
    let config = LabConfig {
        nodes: 2,
        pods_per_node: 1,
        ipv6: false,
        lease: Some(lease.to_owned()),
        ..LabConfig::new("grows")
    };
    let mut lab = TestLab::up(config);
    lab.wait_for_map(&["n1", "n2"], LIMIT).unwrap();
    let third = lab.add_idle_node().unwrap();
    lab.launch(&third).unwrap();
    let phase =
        |lab: &TestLab| lab.admin(&third).unwrap().status().map(|status| status.lease_state).ok();
    eventually("no subnet is left for the third", || phase(&lab) == Some(LeasePhase::Exhausted));

    let before = [leases(&lab, "n1"), leases(&lab, "n2")];
    for node in ["n1", "n2", &third] {
        let wider = "ranges = [\"10.244.0.0/23\", \"10.245.0.0/16\"]\nprefix_len_v4 = 26";
        rewrite(&lab, node, |text| text.replace(lease, wider));
        hang_up(&lab, node);
    }
    eventually("the third node leases from the new range", || {
        phase(&lab) == Some(LeasePhase::Held)
    });
    let held = leases(&lab, &third);
    let range: IpNetwork = "10.245.0.0/16".parse().unwrap();
    assert!(held.len() == 1 && held[0].prefix() == 26 && range.contains(held[0].ip()), "{held:?}");
    assert_eq!([leases(&lab, "n1"), leases(&lab, "n2")], before, "the other leases are unchanged");
    let name = lab.add_pod(&third).unwrap();
    lab.wait_for_map(&["n1", "n2", &third], LIMIT).unwrap();
    for other in ["n1-p1", "n2-p1"] {
        both_ways(&pod(&lab, other), &pod(&lab, &name), 10_000);
    }

    // An invalid file is reported and not applied.
    rewrite(&lab, &third, |text| text.replace("10.245.0.0/16", "10.245.0.0/99"));
    hang_up(&lab, &third);
    eventually("the file is rejected", || {
        fs::read_to_string(lab.log_path(&third)).unwrap().contains("config-refused")
    });
    assert_eq!(leases(&lab, &third), held);
    lab.finish();
}

fn hang_up(lab: &TestLab, node: &str) {
    let daemon = lab.state().node(node).unwrap().daemon.unwrap();
    daemon.signal(Signal::HUP).unwrap();
}

fn rewrite(lab: &TestLab, node: &str, change: impl Fn(String) -> String) {
    let file = lab.dir().join("nodes").join(node).join("weft.toml");
    let text = fs::read_to_string(&file).unwrap();
    let changed = change(text.clone());
    assert_ne!(changed, text);
    fs::write(&file, changed).unwrap();
}

fn readdress(namespace: &Namespace, old: IpAddr, new: IpAddr) {
    let mut netlink = Netlink::open_in(namespace.path()).unwrap();
    let index = netlink.link("eth0").unwrap().index;
    netlink.delete_address(index, IpNetwork::new(old, 24).unwrap()).unwrap();
    netlink.add_address(index, IpNetwork::new(new, 24).unwrap()).unwrap();
}
