//! A node behind 1:1 NAT.

use std::process::Child;

use api::ProblemTopic;
use lab::UNDERLAY;

use super::{config, on, reports, state_dir, wait_for_traffic};
use crate::common::place::pod;
use crate::common::service::{expose, serve, tcp};
use crate::common::traffic::both_ways;
use crate::common::{IP, NFT, TestLab, daemon, eventually, require_labs, require_programs};

/// Returns a lab whose node n2 is stopped and behind NAT.
fn behind_nat(name: &str) -> TestLab {
    require_labs();
    require_programs(&[IP, NFT]);
    let mut lab = TestLab::up(config(name, 2));
    lab.stop("n2").unwrap();
    // n2 moves to a private network, and the router takes over its former address.
    let router = [
        "ip link set n2 nomaster",
        "ip address add 172.20.0.1/24 dev n2",
        "ip address add 192.168.77.2/32 dev br0",
        "nft add table ip public",
        "nft add chain ip public in { type nat hook prerouting priority dstnat ; }",
        "nft add chain ip public out { type nat hook postrouting priority srcnat ; }",
        "nft add rule ip public in ip daddr 192.168.77.2 dnat to 172.20.0.2",
        "nft add rule ip public out ip saddr 172.20.0.2 snat to 192.168.77.2",
    ];
    on(&lab, UNDERLAY, &router);
    let private = [
        "ip -4 address flush dev eth0",
        "ip address add 172.20.0.2/24 dev eth0",
        "ip route replace default via 172.20.0.1",
    ];
    on(&lab, "n2", &private);
    on(&lab, "n1", &["ip neighbor flush dev eth0"]);
    lab
}

fn start_n2(lab: &TestLab, extra: &str) -> Child {
    daemon::start(lab, "n2", &[], |text| {
        text.replace("address = \"192.168.77.2\"", "address = \"auto\"") + extra
    })
}

#[test]
fn encryption_covers_a_host_behind_nat_and_reports_a_machine_with_its_private_address() {
    const REQUIRE: &str = "[encryption]\nmode = 'require'\n";
    let mut lab = behind_nat("private");
    lab.restart_with("n1", REQUIRE).unwrap();
    let n2 = start_n2(&lab, &format!("\n{REQUIRE}[advertise]\naddress = '192.168.77.2'\n"));
    wait_for_traffic(&lab);
    serve(&lab, "n1-p1", 80);
    expose(&lab, 30_001, pod(&lab, "n1-p1").addresses[0]);
    eventually("the host reaches a NodePort through the tunnel", || {
        tcp(&lab.namespace("n2").unwrap(), ([192, 168, 77, 1], 30_001).into())
            .is_ok_and(|answer| answer.seen.to_canonical().to_string().starts_with("10.244."))
    });

    // The router answers for the address on n1's network.
    on(&lab, UNDERLAY, &["ip neighbor add proxy 172.20.0.2 dev br0"]);
    on(&lab, "n1", &["ip address add 172.20.0.9/24 dev eth0"]);
    eventually("n1 reports it", || {
        reports(&lab, "n1", ProblemTopic::Objects, "the machine 172.20.0.2")
    });
    daemon::stop(n2);
}

#[test]
fn a_node_behind_nat_is_diagnosed_and_joins_with_an_advertised_address() {
    let lab = behind_nat("nat");
    assert!(state_dir(&lab, "n2").join("underlay.json").exists());
    let start = |extra: &str| start_n2(&lab, extra);

    let n2 = start("");
    // The problem differs depending on whether a datagram from n1 has reached n2.
    eventually("n2 suggests the setting", || {
        reports(&lab, "n2", ProblemTopic::Gossip, "[advertise]")
    });
    let names_nat = || reports(&lab, "n1", ProblemTopic::Gossip, "`address = \"192.168.77.2\"`");
    eventually("n1 names the translation", names_nat);
    daemon::stop(n2);

    let n2 = start("\n[advertise]\naddress = \"192.168.77.2\"\n");
    wait_for_traffic(&lab);
    both_ways(&pod(&lab, "n1-p1"), &pod(&lab, "n2-p1"), 100_000);
    ["n2", "n1-p1", "n2-p1"].iter().for_each(|server| serve(&lab, server, 80));
    expose(&lab, 30_001, pod(&lab, "n1-p1").addresses[0]);
    expose(&lab, 30_002, pod(&lab, "n2-p1").addresses[0]);
    expose(&lab, 30_003, [192, 168, 77, 2].into());
    for (from, to, server) in [
        ("n1-p1", "192.168.77.2:80", "n2"),
        ("n2-p1", "192.168.77.2:80", "n2"),
        ("n1-p1", "192.168.77.1:30003", "n2"),
        ("n2", "172.20.0.2:30003", "n2"),
        ("n2", "172.20.0.2:30001", "n1-p1"),
        ("n2", "192.168.77.1:30001", "n1-p1"),
        ("n1", "192.168.77.2:30002", "n2-p1"),
        ("n2-p1", "192.168.77.2:30001", "n1-p1"),
    ] {
        eventually(&format!("{from} reaches {to}"), || {
            tcp(&lab.namespace(from).unwrap(), to.parse().unwrap())
                .is_ok_and(|reply| reply.server == server)
        });
    }
    eventually("both problems are cleared", || {
        ["n1", "n2"].iter().all(|node| !reports(&lab, node, ProblemTopic::Gossip, ""))
    });
    daemon::stop(n2);
}

#[test]
fn a_seed_that_has_lost_its_peers_says_so() {
    require_labs();
    let mut lab = TestLab::up(config("lone", 2));
    let file = lab.config_file("n1").with_file_name("state/gossip.json");
    eventually("n1 remembers n2", || {
        std::fs::read_to_string(&file).unwrap().contains("192.168.77.2")
    });
    lab.kill("n1").unwrap();
    lab.kill("n2").unwrap();
    let n1 = daemon::start(&lab, "n1", &[], |text| {
        let rest = text.lines().filter(|line| !line.starts_with("seeds"));
        rest.fold("seeds = [\"192.168.77.1\"]".to_owned(), |text, line| text + "\n" + line)
    });
    eventually("n1 names its former peer", || {
        reports(&lab, "n1", ProblemTopic::Gossip, "no former peer answers (192.168.77.2:")
    });
    daemon::stop(n1);
}

#[test]
fn a_silent_seed_is_reported() {
    require_labs();
    let mut lab = TestLab::up(config("silent", 1));
    lab.stop("n1").unwrap();
    let n1 = daemon::start(&lab, "n1", &[], |text| {
        let rest = text.lines().filter(|line| !line.starts_with("seeds"));
        rest.fold("seeds = [\"192.168.77.200\"]".to_owned(), |text, line| text + "\n" + line)
    });
    eventually("n1 names its seed", || {
        reports(&lab, "n1", ProblemTopic::Gossip, "no seed answers (192.168.77.200:")
    });
    daemon::stop(n1);
}
