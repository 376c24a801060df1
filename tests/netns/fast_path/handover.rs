//! A handover loses no packet and no lookup. `WEFT_TEST_PODS` sets the number of pods on the node.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Child;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use weft::lab::{Family, Lab, LabConfig, Plan, WORLD};

use super::{
    PATIENCE, PORT, RANGES, REQUIRED, SERVICE, array, cluster, connect, select, server,
    sticky_service, until_cached, until_opened_in_kernel, write,
};
use crate::common::service::{Connection, ask, serve, udp_socket};
use crate::common::{
    NFT, StopOnDrop, TestLab, daemon, eventually, require_fast_path, require_programs, within,
};

const DNS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 96, 0, 10)), 53);

/// A query for the A record of the Service.
const QUERY: &[u8] =
    b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x03lab\x03svc\x07cluster\x05local\0\0\x01\0\x01";

#[test]
fn no_datagram_and_no_lookup_is_lost() {
    require_programs(&[NFT]);
    let mut lab = cluster("lossless", "");
    let pods = std::env::var("WEFT_TEST_PODS").map_or(8, |count| count.parse().unwrap());
    let last = Vec::from_iter((2..pods).map(|_| lab.add_pod("n1").unwrap())).pop().unwrap();
    serve(&lab, &last, PORT);
    serve(&lab, WORLD, PORT);
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: only, namespace: lab}, \
        spec: {podSelector: {matchLabels: {lab/pod: n1-p2}}, ingress: [{from: [{podSelector: {}}]}]}}";
    write(&lab, "policy.yaml", policy);
    let paths = [
        ("n1-p1", sticky_service(&lab, &["n2-p1"])),
        (WORLD, (Plan::node(Family::V4, 1).ip(), 30_081).into()),
        ("n2-p2", server(&lab, "n1-p2", true)),
        ("n2-p2", server(&lab, "n1-p1", false)),
        ("n2-p2", server(&lab, &last, true)),
        ("n1", server(&lab, &last, true)),
        (&last, SERVICE[0].parse().unwrap()),
        (&last, (Plan::world(Family::V4).ip(), PORT).into()),
    ];
    for (from, to) in paths {
        let socket = udp_socket(&lab.namespace(from).unwrap(), to).unwrap();
        within(PATIENCE, || ask(&socket));
        until_cached(&lab, &["n1"], || drop(ask(&socket).unwrap()));
    }
    hand_over_under_traffic(lab, &[&paths[..], &[("n1-p1", DNS), (&last, DNS)]].concat());
}

#[test]
fn a_single_node_loses_no_lookup() {
    require_fast_path();
    require_programs(&[NFT]);
    let lab = TestLab::up(LabConfig {
        nodes: 1,
        extra: format!("{REQUIRED}{RANGES}"),
        ..LabConfig::new("single")
    });
    serve(&lab, "n1-p2", PORT);
    select(&lab, "n1-p2");
    connect(&lab, "n1-p1", SERVICE[0].parse().unwrap());
    hand_over_under_traffic(lab, &[("n1-p1", DNS), ("n1", DNS)]);
}

#[test]
fn with_encryption_only_the_tunnel_pauses() {
    require_programs(&[NFT]);
    let lab = cluster("local", "[encryption]\nmode = \"prefer\"\n");
    serve(&lab, WORLD, PORT);
    let world = (Plan::world(Family::V4).ip(), PORT).into();
    until_opened_in_kernel(&lab, "n1", "n1-p1", world);
    let paths = [("n1-p1", world), ("n1", server(&lab, "n1-p1", true)), ("n1-p1", DNS)];
    hand_over_under_traffic(lab, &paths);
}

#[test]
fn a_connection_to_a_load_balancer_ip_survives() {
    require_programs(&[NFT]);
    let mut lab = cluster("balancer", "load_balancer_pool = [\"192.168.77.240/32\"]\n");
    let service = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: public, namespace: lab}}, spec: {{type: LoadBalancer, \
         selector: {{lab/pod: n2-p1}}, ports: [{{port: 80, targetPort: {PORT}}}]}}}}"
    );
    write(&lab, "public.yaml", &service);
    let (world, to) = (lab.namespace(WORLD).unwrap(), ([192, 168, 77, 240], 80).into());
    eventually("both nodes have stood for election", || {
        lab.admin("n2").unwrap().status().unwrap().uptime_s > 6
    });
    let mut held = within(PATIENCE, || Connection::open_within(&world, to, PATIENCE));
    let is_done = &AtomicBool::new(false);
    let successors = thread::scope(|scope| {
        let _stop = StopOnDrop(is_done);
        scope.spawn(move || {
            // The other node would reset the connection if the address moved to it.
            while !is_done.load(Ordering::Relaxed) {
                held.again().unwrap();
                thread::park_timeout(Duration::from_millis(5));
            }
        });
        ["n1", "n2"].map(|node| (node, hand_over(&lab, node)))
    });
    for (node, successor) in successors {
        lab.kill(node).unwrap();
        daemon::stop(successor);
    }
    lab.finish();
}

/// Release 0.1.1 would forward the replies of an unmarked connection without reverse NAT.
#[test]
fn a_rollback_finds_every_connection_marked() {
    let lab = cluster("marked", "");
    assert!(array::<u64>(&lab, "n1", "marks_1").iter().all(|word| word.unwrap() == u64::MAX));
    lab.finish();
}

/// While the switch is away, a new flow whose hash equals that of a mark would be lost.
#[test]
fn a_stopping_daemon_leaves_no_marks_for_the_flows_in_the_kernel() {
    let mut lab = cluster("unmarked", "");
    let (client, to) = (lab.namespace("n1-p1").unwrap(), sticky_service(&lab, &["n2-p1"]));
    for _ in 0..20 {
        let socket = udp_socket(&client, to).unwrap();
        within(PATIENCE, || ask(&socket).and_then(|_| ask(&socket)));
    }
    let marks = array::<u64>(&lab, "n1", "marks_2");
    let count = || marks.iter().flatten().filter(|word| *word != 0).count();
    assert!(count() > 0);
    lab.stop("n1").unwrap();
    assert_eq!(count(), 0);
    lab.finish();
}

/// Replaces the daemon of `n1` while each client sends requests over UDP, which must all be answered.
fn hand_over_under_traffic(mut lab: TestLab, paths: &[(&str, SocketAddr)]) {
    let is_done = &AtomicBool::new(false);
    let next = thread::scope(|scope| {
        let _stop = StopOnDrop(is_done);
        for &(from, to) in paths {
            let (lab, namespace) = (&lab, lab.namespace(from).unwrap());
            scope.spawn(move || {
                // Each socket is a new flow, and nothing is sent twice.
                while !is_done.load(Ordering::Relaxed) {
                    let (socket, mut answer) = (udp_socket(&namespace, to).unwrap(), [0; 512]);
                    socket.set_read_timeout(Some(PATIENCE)).unwrap();
                    for turn in 0..3 {
                        socket.send(if to == DNS { QUERY } else { b"?" }).unwrap();
                        let sent = jiff::Timestamp::now();
                        let len = socket.recv(&mut answer).unwrap_or_else(|error| {
                            panic!(
                                "request {turn} of {from} to {to} at {sent}: {error}\n{}",
                                drops_and_logs(lab)
                            )
                        });
                        assert!(
                            to != DNS || answer[..len].ends_with(&[10, 96, 0, 80]),
                            "{:?}",
                            &answer[..len]
                        );
                        thread::park_timeout(Duration::from_millis(5));
                    }
                }
            });
        }
        hand_over(&lab, "n1")
    });
    lab.kill("n1").unwrap();
    daemon::stop(next);
    lab.finish();
}

fn drops_and_logs(lab: &Lab) -> String {
    let of_node = lab.nodes().iter().map(|node| {
        let drops = lab.admin(&node.name).unwrap().counters().map(|mut counters| {
            counters.dropped.retain(|_, count| *count > 0);
            counters.dropped
        });
        let log = fs::read_to_string(lab.log_path(&node.name)).unwrap();
        format!("{}: {drops:?}\n{log}", node.name)
    });
    of_node.chain(fs::read_to_string(daemon::log(lab, "n1"))).collect()
}

/// Starts the next daemon of `node`, and returns it once it has settled.
fn hand_over(lab: &TestLab, node: &str) -> Child {
    let health = lab.dir().join(format!("{node}-health"));
    let arguments = ["--take-over", "--health-file", &health.to_string_lossy()];
    let next = daemon::start(lab, node, &arguments, |text| text);
    // Loading the programs and restoring the pods take long on a busy machine.
    within(3 * PATIENCE, || {
        fs::read(&health)
            .is_ok_and(|state| state == b"ready\n")
            .then_some(())
            .ok_or("the new daemon is not ready")
    });
    eventually("its grace period is over", || {
        lab.admin(node).unwrap().status().unwrap().uptime_s > 6
    });
    next
}
