//! A handover loses no packet and no lookup. `WEFT_TEST_PODS` sets the number of pods on the node.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::Child;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use lab::{Family, LabConfig, Plan, UNDERLAY, WORLD};

use super::{
    PATIENCE, PORT, RANGES, REQUIRED, SERVICE, allow_only, array, cluster, connect, filter_wire,
    select, server, sticky_service, until_cached, until_opened_in_kernel, write,
};
use crate::common::service::{Connection, ask, serve, udp_socket};
use crate::common::{
    NFT, StopOnDrop, TestLab, daemon, eventually, nft, require_fast_path, require_programs, within,
};
use crate::slow_calls::{STRACE, SlowCalls, Threads, let_pass};

/// The pause between the requests on one path. A shorter outage can go unnoticed.
const REQUEST_INTERVAL: Duration = Duration::from_millis(2);

/// Limit for each phase of a successor's startup. The tests are about loss, however long that takes.
const STARTUP_MAX: Duration = Duration::from_secs(60);

/// The 5 s after startup in which a daemon awaits its peers, and the tick that ends them.
const GRACE_PERIOD_MAX: Duration = Duration::from_millis(6500);

const DNS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 96, 0, 10)), 53);

/// A query for the A record of the Service.
const QUERY: &[u8] =
    b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x03lab\x03svc\x07cluster\x05local\0\0\x01\0\x01";

#[test]
fn no_datagram_and_no_lookup_is_lost() {
    lose_nothing("lossless", |_, next| next.take_over());
}

/// The peer answers in time, but the new daemon is busy until after the end of its grace period.
#[test(costly)]
fn a_busy_successor_loses_no_datagram() {
    const SILENCE_MAX: Duration = Duration::from_secs(2);

    require_programs(&[STRACE]);
    lose_nothing("busy-next", |lab, next| {
        filter_wire(lab, "udp dport 7946 drop");
        next.release();
        within(STARTUP_MAX, || next.has_logged("daemon-started"));

        // With many pods, the daemon is already busy before it runs `nft`, and the peer must not wait for that.
        let wire = lab.namespace(UNDERLAY).unwrap();
        let (is_busy, has_become_busy) = mpsc::channel::<()>();
        let opening = thread::spawn(move || {
            _ = has_become_busy.recv_timeout(SILENCE_MAX);
            nft(&wire, "delete table netdev wire");
        });

        let threads = Threads::Of(next.process.id().try_into().unwrap());
        let slow_nft = SlowCalls::start(lab, threads, "execve", GRACE_PERIOD_MAX);
        nft(&lab.namespace("n1").unwrap(), "add chain inet weft foreign");
        slow_nft.wait_for(1, "execve(");
        drop(is_busy);
        opening.join().unwrap();
        slow_nft.wait_for(1, "DELAYED");
        drop(slow_nft);
        next.wait_until_ready();
    });
}

/// Runs `take_over` under traffic of every kind.
fn lose_nothing(name: &str, take_over: impl FnOnce(&TestLab, &Successor)) {
    require_programs(&[NFT]);
    let mut lab = cluster(name, "");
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
    hand_over_under_traffic(
        lab,
        &[&paths[..], &[("n1-p1", DNS), (&last, DNS)]].concat(),
        take_over,
    );
}

#[test(costly)]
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
    hand_over_under_traffic(lab, &[("n1-p1", DNS), ("n1", DNS)], |_, next| next.take_over());
}

#[test(costly)]
fn with_encryption_only_the_tunnel_pauses() {
    require_programs(&[NFT]);
    let lab = cluster("local", "[encryption]\nmode = \"prefer\"\n");
    serve(&lab, WORLD, PORT);
    let world = (Plan::world(Family::V4).ip(), PORT).into();
    until_opened_in_kernel(&lab, "n1", "n1-p1", world);
    let paths = [("n1-p1", world), ("n1", server(&lab, "n1-p1", true)), ("n1-p1", DNS)];
    hand_over_under_traffic(lab, &paths, |_, next| next.take_over());
}

#[test(costly)]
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
        ["n1", "n2"].map(|node| {
            let next = Successor::load(&lab, node);
            next.take_over();
            let_pass(GRACE_PERIOD_MAX);
            (node, next)
        })
    });
    for (node, next) in successors {
        next.stop(&mut lab, node);
    }
    lab.finish();
}

/// While the switch is away, a new flow whose hash equals that of a mark would be lost.
#[test(costly)]
fn a_stopping_daemon_leaves_no_marks_for_the_flows_in_the_kernel() {
    let mut lab = cluster("unmarked", "");
    let (client, to) = (lab.namespace("n1-p1").unwrap(), sticky_service(&lab, &["n2-p1"]));
    within(PATIENCE, || ask(&udp_socket(&client, to)?));

    // Unanswered datagrams of the set-up stay in the switch, and keep their marks.
    let marks = array::<u64>(&lab, "n1", "marks_2");
    let marked = || {
        let words = marks.iter().map(Result::unwrap).enumerate();
        BTreeSet::from_iter(words.filter(|(_, word)| *word != 0).map(|(index, _)| index))
    };
    let of_set_up = marked();

    for _ in 0..20 {
        let socket = udp_socket(&client, to).unwrap();
        within(PATIENCE, || ask(&socket).and_then(|_| ask(&socket)));
    }
    assert_ne!(&marked() - &of_set_up, BTreeSet::new());

    lab.stop("n1").unwrap();
    assert_eq!(&marked() - &of_set_up, BTreeSet::new());
    lab.finish();
}

/// The programs leave new connections to the switch until the cache thread has applied a change.
#[test]
fn a_stopping_daemon_applies_its_last_change_of_policies() {
    require_programs(&[STRACE]);
    let mut lab = cluster("last-change", "");
    let to = server(&lab, "n1-p2", true);
    allow_only(&lab, "n1-p1");
    until_opened_in_kernel(&lab, "n1", "n1-p1", to);

    let cache_thread = Threads::named(&lab, "n1", "weft-cache");
    let slow_cache = SlowCalls::start(&lab, cache_thread, "ppoll", Duration::from_millis(1500));
    slow_cache.wait_for(1, "ppoll(");
    let generation = || lab.admin("n1").unwrap().policies().unwrap().generation;
    let before = generation();
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: more, namespace: lab}, \
        spec: {podSelector: {}, ingress: [{ports: [{port: 9}]}]}}";
    write(&lab, "more.yaml", policy);
    eventually("the policy applies", || generation() != before);
    lab.stop("n1").unwrap();

    // Nothing is sent twice.
    let client = lab.namespace("n1-p1").unwrap();
    Connection::open_within(&client, to, Duration::from_millis(900)).unwrap();
    drop(slow_cache);
    lab.finish();
}

/// Replaces the daemon of `n1` while each client sends requests over UDP, which must all be answered.
fn hand_over_under_traffic(
    mut lab: TestLab,
    paths: &[(&str, SocketAddr)],
    take_over: impl FnOnce(&TestLab, &Successor),
) {
    let next = Successor::load(&lab, "n1");
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(is_done);
        for &(from, to) in paths {
            let namespace = lab.namespace(from).unwrap();
            let send = move || {
                while !is_done.load(Ordering::Relaxed) {
                    use_new_flow(from, to);
                }
            };
            scope.spawn(move || namespace.run(send).unwrap());
        }
        take_over(&lab, &next);
        let_pass(GRACE_PERIOD_MAX);
    });
    next.stop(&mut lab, "n1");
    lab.finish();
}

/// Sends three requests from a new socket in this thread's namespace, and repeats none.
fn use_new_flow(from: &str, to: SocketAddr) {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).unwrap();
    socket.connect(to).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut answer = [0; 512];
    for turn in 0..3 {
        socket.send(if to == DNS { QUERY } else { b"?" }).unwrap();
        let sent = jiff::Timestamp::now();
        let len = socket.recv(&mut answer).unwrap_or_else(|error| {
            let own = socket.local_addr().unwrap();
            panic!("request {turn} of {from} ({own}) to {to} at {sent}: {error}")
        });
        assert!(to != DNS || answer[..len].ends_with(&[10, 96, 0, 80]), "{:?}", &answer[..len]);
        thread::park_timeout(REQUEST_INTERVAL);
    }
}

/// The next daemon of a node.
struct Successor {
    process: Child,
    health_file: PathBuf,
    log: PathBuf,
    /// The old daemon's admin socket.
    socket: PathBuf,
}

impl Successor {
    /// Starts it, and waits until it has loaded its programs and objects. It cannot request the
    /// handover yet, because the socket is hidden. Traffic would only slow this part down.
    fn load(lab: &TestLab, node: &str) -> Self {
        let socket = lab.admin(node).unwrap().socket().to_owned();
        fs::rename(&socket, socket.with_extension("hidden")).unwrap();
        let health_file = lab.dir().join(format!("{node}-health"));
        let arguments = ["--take-over", "--health-file", &health_file.to_string_lossy()];
        let process = daemon::start(lab, node, &arguments, |text| text);
        let next = Self { process, health_file, log: daemon::log(lab, node), socket };
        within(STARTUP_MAX, || next.has_logged("handover request failed"));
        next
    }

    fn has_logged(&self, text: &str) -> Result<(), String> {
        let log = fs::read_to_string(&self.log).unwrap();
        log.contains(text).then_some(()).ok_or(log)
    }

    fn take_over(&self) {
        self.release();
        self.wait_until_ready();
    }

    /// Lets its next request reach the old daemon.
    fn release(&self) {
        fs::rename(self.socket.with_extension("hidden"), &self.socket).unwrap();
    }

    fn wait_until_ready(&self) {
        within(STARTUP_MAX, || {
            let health = fs::read_to_string(&self.health_file).unwrap();
            (health == "ready\n").then_some(()).ok_or(health)
        });
    }

    /// Stops both daemons of the node.
    fn stop(self, lab: &mut TestLab, node: &str) {
        lab.kill(node).unwrap();
        daemon::stop(self.process);
    }
}
