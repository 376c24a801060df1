//! Service availability under load while endpoints, the daemon or the announcing node change.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::common::service::{Answer, Connection, refused_at_once, serve, slice, tcp, udp};
use crate::common::{IP, NFT, TestLab, eventually, require_labs, require_programs, run};
use lab::{LabConfig, Namespace, WORLD};

/// The pool has a single IPv6 LoadBalancer IP, so the allocation is predictable.
const CONFIG: &str = "
[services]
ranges = [\"10.96.0.0/16\", \"fd00:10:96::/112\"]
load_balancer_pool = [\"192.168.77.240/29\", \"fd00:77::f0/128\"]
";

const WEB: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  clusterIP: 10.96.0.80
  loadBalancerIP: 192.168.77.240
  ports:
  - {name: http, port: 80, nodePort: 30080}
  - {name: dns, port: 53, protocol: UDP, nodePort: 30053}
---
";

/// Where all servers listen.
const PORT: u16 = 8080;

/// Maximum time that an address may go unannounced.
const FAILOVER_MAX: Duration = Duration::from_secs(2);

fn up(name: &str) -> TestLab {
    require_labs();
    require_programs(&[NFT, IP, ("ss", "iproute2")]);
    let lab = TestLab::up(LabConfig { extra: CONFIG.to_owned(), ..LabConfig::new(name) });
    for pod in ["n1-p1", "n1-p2", "n2-p1", "n2-p2", "n3-p1"] {
        serve(&lab, pod, PORT);
    }
    lab
}

fn declare(lab: &TestLab, endpoints: &[(&str, &str)]) {
    let slices = ["IPv4", "IPv6"].map(|kind| slice(lab, ("web", kind), PORT, endpoints));
    let text = WEB.to_owned() + &slices.concat();
    // Rename into place so that readers never see a partial file.
    let (new, file) = (lab.manifests().join(".web"), lab.manifests().join("web.yaml"));
    fs::write(&new, text).unwrap();
    fs::rename(new, file).unwrap();
}

fn to(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

/// Clients that connect repeatedly in the background.
struct Load<'t> {
    namespace: &'t Namespace,
    target: SocketAddr,
    asked: AtomicUsize,
    failed: AtomicUsize,
    stop: AtomicBool,
}

impl<'t> Load<'t> {
    fn new(namespace: &'t Namespace, target: &str) -> Self {
        let (asked, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Self { namespace, target: to(target), asked, failed, stop: AtomicBool::new(false) }
    }

    fn run(&self) {
        while !self.stop.load(Ordering::Relaxed) {
            if let Err(error) = tcp(self.namespace, self.target) {
                eprintln!("{}: {error}", self.target);
                self.failed.fetch_add(1, Ordering::Relaxed);
            }
            self.asked.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[test(costly)]
fn endpoint_changes_under_load_fail_no_request() {
    let lab = up("bluegreen");
    let (blue, green) = (["n1-p1", "n2-p1"], ["n1-p2", "n2-p2"]);
    let ready = |pods: [&'static str; 2]| pods.map(|pod| (pod, ""));
    declare(&lab, &ready(blue));
    let [pod, node, world] = ["n3-p1", "n3", WORLD].map(|name| lab.namespace(name).unwrap());
    let clients = [
        Load::new(&pod, "10.96.0.80:80"),
        Load::new(&node, "10.96.0.80:80"),
        Load::new(&node, "192.168.77.3:30080"),
        Load::new(&world, "192.168.77.3:30080"),
    ];
    for client in &clients {
        eventually("blue serves", || tcp(client.namespace, client.target).is_ok());
    }
    let mut kept = Connection::open(&pod, to("10.96.0.80:80")).unwrap();
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(|| client.run());
        }
        for round in 0..6 {
            let pods = if round % 2 == 0 { green } else { blue };
            declare(&lab, &ready(pods));
            for client in &clients {
                eventually("only the new endpoints serve", || {
                    let answers: Vec<Answer> =
                        (0..8).filter_map(|_| tcp(client.namespace, client.target).ok()).collect();
                    answers.iter().all(|answer| pods.contains(&answer.server.as_str()))
                        && answers.len() == 8
                });
            }
        }
        clients.iter().for_each(|client| client.stop.store(true, Ordering::Relaxed));
    });
    for client in &clients {
        let (asked, failed) = (&client.asked, &client.failed);
        eprintln!("{}: {asked:?} requests, {failed:?} failed", client.target);
        assert!(asked.load(Ordering::Relaxed) > 50);
        assert_eq!(failed.load(Ordering::Relaxed), 0, "to {}", client.target);
    }

    // A connection keeps its endpoint during termination and after removal from all slices.
    let server = kept.first.server.clone();
    let other = if server == blue[0] { blue[1] } else { blue[0] };
    let leaving = ", conditions: {ready: false, serving: true, terminating: true}";
    declare(&lab, &[(other, ""), (&server, leaving)]);
    eventually("new connections go to the other", || {
        (0..8).all(|_| tcp(&pod, to("10.96.0.80:80")).unwrap().server == other)
    });
    assert_eq!(kept.again().unwrap().server, server);
    declare(&lab, &[(&server, leaving)]);
    eventually("a terminating endpoint serves when no other is ready", || {
        tcp(&pod, to("10.96.0.80:80")).is_ok_and(|answer| answer.server == server)
    });
    declare(&lab, &[(other, "")]);
    eventually("the endpoint is removed", || {
        tcp(&pod, to("10.96.0.80:80")).unwrap().server == other
    });
    assert_eq!(kept.again().unwrap().server, server);

    // Scale to zero endpoints and back while one socket stays open.
    declare(&lab, &[]);
    eventually("the Service has no endpoints", || {
        tcp(&world, to("192.168.77.3:30080"))
            .is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused)
    });
    refused_at_once("UDP", || udp(&world, to("192.168.77.3:30053")));
    declare(&lab, &ready(green));
    eventually("green serves", || udp(&world, to("192.168.77.3:30053")).is_ok());
    lab.finish();
}

#[test]
fn services_handle_daemon_kill_and_removal() {
    let mut lab = up("servekill");
    declare(&lab, &[("n1-p1", "")]);
    let world = lab.namespace(WORLD).unwrap();
    let target = to("192.168.77.1:30080");
    eventually("the Service responds", || tcp(&world, target).is_ok());
    let mut kept = Connection::open(&world, target).unwrap();
    // After the restart, an endpoint's retransmission matches no flow until the client sends a
    // packet.
    let pod = lab.namespace("n1-p1").unwrap();
    eventually("the client has acknowledged all data", || {
        let sockets = run(&pod, "ss -Htn state established");
        sockets.lines().all(|line| line.split_whitespace().nth(1) == Some("0"))
    });
    lab.kill("n1").unwrap();
    lab.start("n1").unwrap();
    eventually("the Service responds again", || tcp(&world, target).is_ok());
    assert_eq!(kept.again().unwrap(), kept.first, "the connection survives");

    // The host's nftables table tracks the declared Services and keeps no stale rules.
    let node = lab.namespace("n1").unwrap();
    let ruleset = || run(&node, "nft list table inet weft");
    let routes = || run(&node, "ip route show");
    assert!(ruleset().contains("tcp . 30080") && routes().contains("192.168.77.240 via"));
    fs::remove_file(lab.manifests().join("web.yaml")).unwrap();
    eventually("the port is the node's again", || !ruleset().contains("30080"));
    eventually("the address, too", || !routes().contains("192.168.77.240"));
    refused_at_once("the node's kernel", || tcp(&world, target));
    // Modify the table externally.
    run(&node, "nft delete table inet weft");
    declare(&lab, &[("n1-p1", "")]);
    eventually("the table is restored", || tcp(&world, target).is_ok());
    lab.finish();
}

#[test(costly)]
fn address_fails_over_when_node_dies() {
    address_moves("failover", to("192.168.77.240:80"));
}

#[test(costly)]
fn ipv6_address_fails_over_when_node_dies() {
    address_moves("failover6", to("[fd00:77::f0]:80"));
}

fn address_moves(name: &str, target: SocketAddr) {
    let mut lab = up(name);
    let announcer = |lab: &TestLab, node: &str| announcer(lab, node, target.ip());
    declare(&lab, &[("n1-p1", ""), ("n2-p1", ""), ("n3-p1", "")]);
    let world = lab.namespace(WORLD).unwrap();
    eventually("the external client reaches the address", || tcp(&world, target).is_ok());
    // One node may answer before the others have read the file.
    let mut first = String::new();
    eventually("all nodes agree on the announcer", || {
        first = announcer(&lab, "n1");
        !first.is_empty() && ["n2", "n3"].iter().all(|node| announcer(&lab, node) == first)
    });

    // Keep endpoints off the failing node, so that only address failover is measured.
    let prepare_failure = |lab: &TestLab, node: &str| {
        let pods = ["n1-p1", "n2-p1", "n3-p1"].into_iter().filter(|pod| !pod.starts_with(node));
        declare(lab, &Vec::from_iter(pods.map(|pod| (pod, ""))));
        eventually("the new endpoints serve", || {
            (0..10)
                .all(|_| tcp(&world, target).is_ok_and(|answer| !answer.server.starts_with(node)))
        });
        Instant::now()
    };
    let assert_fails_over = |how: &str, last: Instant, limit: Duration| {
        let gap = gap(&world, target, last);
        eprintln!("{target}, {how}: {gap:?} until the next connection was answered");
        assert!(gap < limit, "{how}: {gap:?}");
    };

    let last = prepare_failure(&lab, &first);
    lab.kill(&first).unwrap();
    assert_fails_over("the daemon is killed", last, FAILOVER_MAX);

    // The returning node leaves the address alone, also beyond its startup period.
    let witness = if first == "n1" { "n2" } else { "n1" };
    eventually("another node announces", || announcer(&lab, witness) != first);
    let second = announcer(&lab, witness);
    let mut connection = Connection::open(&world, target).unwrap();
    lab.start(&first).unwrap();
    let returned = Instant::now();
    eventually("the startup period ends", || {
        connection.again().unwrap();
        returned.elapsed() > Duration::from_secs(7)
    });
    assert_eq!(announcer(&lab, &first), second);

    let last = prepare_failure(&lab, &second);
    lab.cut(&second).unwrap();
    assert_fails_over("the node is cut off", last, FAILOVER_MAX);

    // Both have announced the address. Only the request in flight may be lost while one of them yields.
    lab.heal(&second).unwrap();
    let mut lost = Vec::new();
    eventually("one node has yielded", || {
        lost.extend(tcp(&world, target).err());
        let holder = announcer(&lab, &first);
        !holder.is_empty() && holder == announcer(&lab, &second)
    });
    lost.extend((0..20).filter_map(|_| tcp(&world, target).err()));
    assert!(lost.len() <= 1, "{lost:?}");

    // A graceful leave needs no failure detection.
    let third = announcer(&lab, &first);
    let last = prepare_failure(&lab, &third);
    lab.stop(&third).unwrap();
    assert_fails_over("graceful stop", last, FAILOVER_MAX + Duration::from_secs(1));
    lab.finish();
}

/// Returns the time from `last` until a connection succeeds.
fn gap(world: &Namespace, target: SocketAddr, last: Instant) -> Duration {
    let deadline = last + Duration::from_secs(20);
    loop {
        let patience = Duration::from_millis(100);
        let answered = Connection::open_within(world, target, patience).is_ok();
        let now = Instant::now();
        if answered && now > last {
            return now - last;
        }
        assert!(now < deadline, "no response for {:?}", now - last);
    }
}

/// Which node announces the address, as `node` sees it.
fn announcer(lab: &TestLab, node: &str, address: IpAddr) -> String {
    let listing = lab.admin(node).unwrap().objects().unwrap();
    let service = listing.accepted.into_iter().find(|object| object.kind == "Service");
    let notes = service.map(|service| service.notes).unwrap_or_default();
    let before = format!("{address} is announced by ");
    let announced = notes.iter().find_map(|note| note.strip_prefix(before.as_str()));
    announced.unwrap_or_default().to_owned()
}
