//! A quiet client keeps working beside a busy one, and the daemon's memory stays bounded.

use std::fs;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};

use hickory_proto::op::ResponseCode;

use super::{BUSY, DNS, QUIET, SERVER, WEB, at, cluster, framed, lookup, query, start_upstream};
use crate::common::service::{PATIENCE, ask, tcp, udp_socket};
use crate::common::{TestLab, eventually};

fn process_dir(lab: &TestLab) -> String {
    format!("/proc/{}", lab.state().node("n1").unwrap().daemon.as_ref().unwrap().pid)
}

fn resident_mb(lab: &TestLab) -> u64 {
    let status = fs::read_to_string(process_dir(lab) + "/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

fn dns_total(lab: &TestLab, name: &str) -> u64 {
    let totals = lab.admin("n1").unwrap().dns().unwrap().unwrap().totals;
    totals.into_iter().find(|(it, _)| it == name).unwrap().1
}

#[test]
fn dns_flood_costs_only_the_flooding_pod() {
    let lab = cluster("dns-flood", "");
    let (before, is_done) = (resident_mb(&lab), AtomicBool::new(false));
    let socket = udp_socket(&lab.namespace(BUSY).unwrap(), DNS.parse().unwrap()).unwrap();
    let (quiet, request) = (lab.namespace(QUIET).unwrap(), query(WEB));
    let answered = std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in (0..5_000_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                socket.send(&request).unwrap();
            }
        });
        eventually("the server is overloaded", || dns_total(&lab, "overload") > 0);
        let answered =
            (0..60).filter(|_| lookup(&quiet, WEB) == Some(ResponseCode::NoError)).count();
        is_done.store(true, Ordering::Relaxed);
        answered
    });
    assert!(answered >= 57, "{answered} of 60");
    assert!(resident_mb(&lab) < before + 30);
    lab.finish();
}

#[test(costly)]
fn large_dns_answers_use_bounded_memory_in_the_cache_and_in_connections() {
    let lab = cluster("dns-memory", "cache_entries = 1000\n");
    start_upstream(&lab);
    let (quiet, busy) = (lab.namespace(QUIET).unwrap(), lab.namespace(BUSY).unwrap());
    assert_eq!(lookup(&quiet, "quiet.example."), Some(ResponseCode::NoError));
    let before = resident_mb(&lab);
    for n in 0..40 {
        assert_eq!(lookup(&busy, &format!("large{n}.example.")), Some(ResponseCode::NoError));
    }
    assert!(lab.admin("n1").unwrap().dns().unwrap().unwrap().cached < 20);
    // The counter is shared, so check it while the busy pod has no query in flight.
    let misses = dns_total(&lab, "cache_misses");
    assert_eq!(lookup(&quiet, "quiet.example."), Some(ResponseCode::NoError));
    assert_eq!(dns_total(&lab, "cache_misses"), misses, "the quiet pod's entry is still cached");
    // These connections never read their responses.
    let requests = framed(&query("large39.example.")).repeat(20);
    let connect = |_| {
        let mut stream = busy.run(|| TcpStream::connect(DNS)).unwrap().unwrap();
        stream.write_all(&requests).unwrap();
        stream
    };
    let _unread: Vec<TcpStream> = (0..6).map(connect).collect();
    eventually("a connection is closed at the limit", || dns_total(&lab, "overload") > 0);
    assert_eq!(lookup(&quiet, "quiet.example."), Some(ResponseCode::NoError));
    assert!(resident_mb(&lab) < before + 40);
    lab.finish();
}

#[test]
fn full_flow_table_keeps_the_udp_flows_of_a_quiet_pod() {
    let lab = cluster("flows-full", "[switch]\nflows_max = 1024\n");
    let objects = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed, namespace: lab}, \
                   spec: {podSelector: {matchExpressions: [{key: app, operator: In, values: [quiet, busy]}]}}}";
    fs::write(lab.manifests().join("policy.yaml"), objects).unwrap();
    let admin = lab.admin("n1").unwrap();
    eventually("the policy is active", || !admin.policy_list().unwrap().is_empty());
    let (quiet, server) = (lab.namespace(QUIET).unwrap(), at(&lab, SERVER));
    let peer =
        lab.namespace(SERVER).unwrap().run(|| UdpSocket::bind("0.0.0.0:7000")).unwrap().unwrap();
    peer.set_read_timeout(Some(PATIENCE)).unwrap();
    let open = |_| {
        let socket = udp_socket(&quiet, SocketAddr::new(server.ip(), 7000)).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.send(b"?").unwrap();
        (peer.recv_from(&mut [0]).unwrap().1, socket)
    };
    let exchanges: Vec<_> = (0..20).map(open).collect();

    let busy = lab.namespace(BUSY).unwrap();
    let flooder = busy.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    let pacer = udp_socket(&busy, server).unwrap();
    for port in 10_000..20_000 {
        flooder.send_to(b"x", (server.ip(), port)).unwrap();
        if port % 100 == 0 {
            ask(&pacer).unwrap();
        }
    }
    for (client, socket) in &exchanges {
        peer.send_to(b"!", client).unwrap();
        socket.recv(&mut [0]).expect("the flow still admits replies");
    }
    tcp(&quiet, "10.96.0.80:80".parse().unwrap()).unwrap();
    lab.finish();
}

#[test]
fn idle_metrics_connections_block_neither_probes_nor_new_pods() {
    let mut lab = cluster("metrics-idle", "");
    let descriptors = |lab: &TestLab| fs::read_dir(process_dir(lab) + "/fd").unwrap().count();
    let before = descriptors(&lab);
    let connect = || (0..600).map(|_| TcpStream::connect("127.0.0.1:9144").unwrap()).collect();
    let _idle: Vec<TcpStream> = lab.namespace("n1").unwrap().run(connect).unwrap();
    assert_eq!(crate::ports::get(&lab, "n1", "/healthz").0, 200);
    assert!(descriptors(&lab) < before + 150);
    lab.add_pod("n1").unwrap();
    lab.finish();
}
