//! The fast path across crashes, upgrades, changes of mode and removal.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use lab::{Lab, LabConfig};
use vswitch::verdict::Reason;

use super::{
    PATIENCE, RANGES, SERVICE, allow_only, cluster, connect, is_blocked, reaches, server, start,
    status, until_cached,
};
use crate::common::service::{ask, udp_socket};
use crate::common::{StopOnDrop, daemon, eventually, run, unexpected_problems, within};

/// Opens UDP flows from `n1-p1` to a pod and to the Service, and waits until they are cached.
fn cached_flows(lab: &Lab) -> Vec<UdpSocket> {
    let targets = [server(lab, "n2-p2", true), server(lab, "n2-p2", false)];
    let targets = targets.into_iter().chain(SERVICE.map(|to| to.parse::<SocketAddr>().unwrap()));
    let sockets: Vec<_> =
        targets.map(|to| udp_socket(&lab.namespace("n1-p1").unwrap(), to).unwrap()).collect();
    for socket in &sockets {
        until_cached(lab, &["n1", "n2"], || drop(ask(socket).unwrap()));
    }
    // A crash loses the flows that are younger than the last save.
    let since = std::time::SystemTime::now() + Duration::from_millis(100);
    for node in ["n1", "n2"] {
        let file = lab.config_file(node).with_file_name("run/flows");
        eventually("the flows are saved", || {
            fs::metadata(&file).is_ok_and(|metadata| metadata.modified().unwrap() > since)
        });
    }
    sockets
}

/// Runs `change` while every socket sends requests. UDP does not retry, so each loss is a failure.
#[track_caller]
fn without_loss(sockets: &[UdpSocket], change: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                for socket in sockets {
                    ask(socket).unwrap_or_else(|error| panic!("{:?}: {error}", socket.peer_addr()));
                }
                // Sets the request rate.
                thread::park_timeout(Duration::from_millis(2));
            }
        });
        let _stop = StopOnDrop(&is_over);
        change();
    });
}

fn leftovers(lab: &Lab) -> Vec<String> {
    let node = lab.namespace("n1").unwrap();
    let listings = [run(&node, "ip -o link"), run(&node, "tc qdisc show")].concat();
    let lines = listings
        .lines()
        .filter(|line| ["weftX", "weftU", "clsact"].iter().any(|it| line.contains(it)));
    lines.map(str::to_owned).collect()
}

#[test(costly)]
fn cached_flows_survive_crashes_and_the_peers_verdict() {
    let mut lab = cluster("crash", "");
    allow_only(&lab, "n1-p1");
    let sockets = cached_flows(&lab);
    let known = server(&lab, "n2-p2", true);
    let unknown = server(&lab, "n2-p2", false);
    without_loss(&sockets, || {
        // A new connection needs a verdict of the server's node.
        crash(&mut lab, "n2", "n1");
        assert!(is_blocked(&lab, "n1-p1", known));
        assert!(is_blocked(&lab, "n1-p2", known));
        restart(&mut lab, "n2");

        // `n2` keeps the labels of a node without a daemon, and still decides by them.
        crash(&mut lab, "n1", "n2");
        connect(&lab, "n1-p1", known);
        let denied = lab.dropped("n2", Reason::PolicyDeniedIngress);
        assert!(is_blocked(&lab, "n1-p2", known));
        eventually("n2 has denied it", || lab.dropped("n2", Reason::PolicyDeniedIngress) > denied);
        // The client has no egress rules, so its own node needs no verdict.
        connect(&lab, "n1-p1", unknown);
        restart(&mut lab, "n1");
    });
    lab.finish();
}

/// Kills the daemon of `dead`, and waits until `alive` has noticed.
fn crash(lab: &mut Lab, dead: &str, alive: &str) {
    lab.kill(dead).unwrap();
    lab.wait_for_map(&[alive], PATIENCE).unwrap();
}

fn restart(lab: &mut Lab, node: &str) {
    lab.start(node).unwrap();
    lab.wait_for_map(&["n1", "n2"], PATIENCE).unwrap();
    connect(lab, "n1-p1", SERVICE[0].parse().unwrap());
}

#[test(costly)]
fn plain_connections_open_while_no_daemon_runs() {
    let mut lab = cluster("down", "");
    for node in ["n1", "n2"] {
        lab.kill(node).unwrap();
    }
    for is_ipv4 in [true, false] {
        assert_eq!(connect(&lab, "n1-p2", server(&lab, "n2-p2", is_ipv4)).first.server, "n2-p2");
    }
    // A restarted daemon keeps the routes to a peer whose daemon is still down.
    lab.start("n1").unwrap();
    assert!(reaches(&lab, "n1-p2", "n2-p2"));
    lab.finish();
}

#[test(costly)]
fn a_handover_and_its_rollback_lose_no_packet() {
    let lab = cluster("handover", "");
    allow_only(&lab, "n1-p1");
    let sockets = cached_flows(&lab);
    let admin = lab.admin("n1").unwrap();
    let runs_with = |mode: &str| {
        admin.fast_path().is_ok_and(|status| status.mode.name() == mode && status.flows >= 4)
    };
    without_loss(&sockets, || {
        let mut new = daemon::start(&lab, "n1", &["--take-over", "--fast-path=auto"], |text| text);
        eventually("the new daemon has the flows", || runs_with("auto"));
        connect(&lab, "n1-p1", SERVICE[0].parse().unwrap());
        new.kill().unwrap();
        new.wait().unwrap();
        eventually("the old daemon is back", || runs_with("required"));
    });
    lab.finish();
}

#[test(costly)]
fn a_userspace_daemon_continues_after_a_failed_upgrade() {
    let mut lab = start(LabConfig { nodes: 2, extra: RANGES.into(), ..LabConfig::new("failed") });
    let admin = lab.admin("n1").unwrap();
    let mut new = daemon::start(&lab, "n1", &["--take-over", "--fast-path=required"], |text| text);
    eventually("the fast path runs", || admin.fast_path().is_ok_and(|status| status.active));
    lab.wait_until_ready("n1").unwrap();
    let fast = lab.add_pod("n1").unwrap();
    assert_eq!(status(&lab, "n1").pods, 1);
    for client in ["n1-p1", &fast] {
        eventually("TAP and veth pods work", || reaches(&lab, client, "n2-p1"));
    }
    new.kill().unwrap();
    new.wait().unwrap();
    eventually("the old daemon is back", || admin.fast_path().is_ok_and(|status| !status.active));
    assert_eq!(leftovers(&lab), [""; 0]);
    for client in ["n1-p1", &fast] {
        eventually("the pods work in userspace", || reaches(&lab, client, "n2-p1"));
    }
    eventually("there is no problem", || unexpected_problems(&lab, "n1").is_empty());

    // The pod returns to the kernel with the fast path.
    lab.stop("n1").unwrap();
    let new = daemon::start(&lab, "n1", &["--fast-path=required"], |text| text);
    within(PATIENCE, || admin.status().map_err(|error| error.to_string()));
    eventually("the kernel forwards again", || {
        reaches(&lab, &fast, "n2-p1") && status(&lab, "n1").packets > 0
    });
    daemon::stop(new);
    lab.finish();
}

/// Gives the network in a node's configuration another name.
fn renamed(text: String) -> String {
    text.replacen("network = \"lab-", "network = \"new-", 1)
}

#[test(costly)]
fn pods_keep_their_network_when_it_is_renamed() {
    let mut lab = cluster("renamed", "");
    let former = leftovers(&lab);

    let running = ["n1", "n2"].map(|node| {
        lab.stop(node).unwrap();
        daemon::start(&lab, node, &[], renamed)
    });
    for node in ["n1", "n2"] {
        daemon::wait_until_ready(&lab, node);
    }

    eventually("the pods reach each other", || reaches(&lab, "n1-p1", "n2-p1"));
    let current = leftovers(&lab);
    assert!(former.iter().filter(|line| line.contains("weftX")).all(|it| !current.contains(it)));
    running.into_iter().for_each(daemon::stop);
    lab.finish();
}

#[test(costly)]
fn a_damaged_record_of_the_name_is_replaced() {
    let mut lab = cluster("nameless", "");
    let file = lab.config_file("n1").with_file_name("state/network");

    for damage in [&b""[..], b"\xff\0"] {
        lab.stop("n1").unwrap();
        fs::write(&file, damage).unwrap();

        restart(&mut lab, "n1");
        assert_eq!(fs::read_to_string(&file).unwrap(), "lab-nameless\n");
    }
    lab.finish();
}

#[test]
fn uninstall_also_removes_what_has_the_former_name() {
    let mut lab = cluster("former", "");
    lab.stop("n1").unwrap();

    assert!(daemon::start(&lab, "n1", &["--uninstall"], renamed).wait().unwrap().success());
    assert_eq!(leftovers(&lab), [""; 0]);
    lab.finish();
}

#[test]
fn uninstall_removes_everything() {
    let mut lab = cluster("uninstall", "");
    lab.stop("n1").unwrap();
    assert_ne!(leftovers(&lab), [""; 0]);
    assert!(daemon::start(&lab, "n1", &["--uninstall"], |text| text).wait().unwrap().success());
    assert_eq!(leftovers(&lab), [""; 0]);
    let node = lab.namespace("n1").unwrap();
    assert!(!run(&node, "ip -o link").contains("weft"));
    node.run(|| UdpSocket::bind("0.0.0.0:4789")).unwrap().unwrap();
    lab.finish();
}
