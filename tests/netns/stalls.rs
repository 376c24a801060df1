//! Slow work in one part of a daemon stalls neither its admin API, nor gossip, nor its LoadBalancer IPs.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use cni::rpc::ClientError;
use lab::{Lab, LabConfig, WORLD};
use overlay::subnet::MemberState;
use rustix::process::{Pid, Signal, kill_process};

use crate::common::service::{Connection, serve};
use crate::common::{
    NFT, StopOnDrop, TestLab, daemon, eventually, nft, require_labs, require_programs, within,
};
use crate::slow_calls::{STRACE, SlowCalls, Threads, let_pass};

const PATIENCE: Duration = Duration::from_secs(20);

/// Longer than the 6 s after which a client gives up on a silent daemon.
const BEYOND_ADMIN_TIMEOUT: Duration = Duration::from_secs(8);

/// Longer than the second after which another node takes a LoadBalancer IP.
const BEYOND_FAILOVER: Duration = Duration::from_millis(1500);

/// Longer than a starting daemon waits for the names of its seeds.
const BEYOND_RESOLVING: Duration = Duration::from_millis(250);

/// Longer than gossip takes to declare a silent node dead.
const BEYOND_FAILURE_DETECTION: Duration = Duration::from_secs(8);

#[test]
fn a_request_waits_for_a_busy_control_plane_but_not_for_a_stopped_daemon() {
    require_labs();
    require_programs(&[NFT, STRACE]);
    let lab = TestLab::up(LabConfig { nodes: 1, pods_per_node: 0, ..LabConfig::new("busy") });
    let admin = lab.admin("n1").unwrap();

    let slow_nft = block_control_plane(&lab, "n1", BEYOND_ADMIN_TIMEOUT);
    admin.status().unwrap();
    drop(slow_nft);

    let daemon = lab.state().node("n1").unwrap().daemon.unwrap();
    daemon.signal(Signal::STOP).unwrap();
    // The other threads go on until one has taken the signal.
    eventually("the daemon has stopped", || {
        let threads = fs::read_dir(format!("/proc/{}/task", daemon.pid)).unwrap();
        let mut stats = threads.flat_map(|it| fs::read_to_string(it.unwrap().path().join("stat")));
        stats.all(|stat| stat.contains(") T "))
    });
    let answer = admin.status();
    daemon.signal(Signal::CONT).unwrap();
    let error = answer.unwrap_err();
    assert!(
        matches!(error.downcast_ref(), Some(ClientError::Timeout { seconds: 5, .. })),
        "{error}"
    );
    lab.finish();
}

/// A delayed call stands in for the encoding of large responses, which takes as long as a pod wants.
#[test]
fn slow_dns_connections_leave_the_admin_api_responsive() {
    require_labs();
    require_programs(&[NFT, STRACE]);
    let lab = TestLab::up(LabConfig { nodes: 1, pods_per_node: 1, ..LabConfig::new("slow-dns") });
    let pod = lab.namespace("n1-p1").unwrap();
    let connect = || pod.run(|| TcpStream::connect("10.96.0.10:53")).unwrap().unwrap();

    let daemon = Threads::of_daemon(&lab, "n1");
    let slow_dns = SlowCalls::start(&lab, daemon, "setsockopt", BEYOND_ADMIN_TIMEOUT);
    let connections = [(); 4].map(|()| connect());
    slow_dns.wait_for(1, "TCP_NODELAY");
    // The delay also holds up the control plane, which this route does not need.
    let mut admin = UnixStream::connect(lab.admin("n1").unwrap().socket()).unwrap();
    admin.set_read_timeout(Some(BEYOND_ADMIN_TIMEOUT / 2)).unwrap();
    admin.write_all(b"GET /v1/network HTTP/1.0\r\n\r\n").unwrap();
    let response = io::read_to_string(admin).unwrap();
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");

    drop((slow_dns, connections));
    lab.finish();
}

#[test]
fn a_node_whose_control_threads_get_no_cpu_stays_alive() {
    require_labs();
    require_programs(&[STRACE]);
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, ..LabConfig::new("starved") });

    let threads = Threads::all_named(&lab, "n2", "tokio-rt-worker");
    let starve = |thread| SlowCalls::start(&lab, thread, "all", 2 * BEYOND_FAILURE_DETECTION);
    let starved = [threads[0], threads[1]].map(starve);
    let_pass(BEYOND_FAILURE_DETECTION);

    let nodes = lab.admin("n1").unwrap().nodes().unwrap();
    let seen = nodes.iter().find(|node| node.name == "n2").unwrap();
    assert_eq!(seen.state, MemberState::Alive);

    drop(starved);
    lab.finish();
}

/// Netlink requests wait for a lock that all namespaces share.
#[test]
fn slow_netlink_requests_move_no_load_balancer_ip() {
    let Balancer { lab, announcer, standby } = Balancer::up("slow-link");
    keeping_a_connection(&lab, standby, || {
        let daemon = Threads::of_daemon(&lab, announcer);
        let _slow_netlink = SlowCalls::start(&lab, daemon, "socket", BEYOND_FAILOVER);
        // The announcer checks its link every 2 s.
        let_pass(Duration::from_secs(2) + 2 * BEYOND_FAILOVER);
    });
    lab.finish();
}

/// Only the old daemon can announce this handover, and the other node's control plane cannot read that.
#[test]
fn a_slow_handover_beside_a_busy_node_moves_no_load_balancer_ip() {
    let Balancer { mut lab, announcer, standby } = Balancer::up("slow-next");
    let successor = keeping_a_connection(&lab, standby, || {
        let slow_nft = block_control_plane(&lab, standby, BEYOND_ADMIN_TIMEOUT);
        let successor = daemon::start(&lab, announcer, &["--take-over"], |text| text);
        let wait_for_log = |text: &str| {
            let log = daemon::log(&lab, announcer);
            eventually(text, || fs::read_to_string(&log).unwrap().contains(text));
        };
        wait_for_log("taking over from the running daemon");

        let pid = Pid::from_child(&successor);
        kill_process(pid, Signal::STOP).unwrap();
        // After a second, the old daemon would take the node back.
        let old = lab.state().node(announcer).unwrap().daemon.unwrap();
        eventually("the old daemon stands by", || {
            let arguments = fs::read_to_string(format!("/proc/{}/cmdline", old.pid)).unwrap();
            arguments.contains("--stand-by")
        });
        old.signal(Signal::KILL).unwrap();
        let_pass(BEYOND_FAILOVER);
        kill_process(pid, Signal::CONT).unwrap();

        drop(slow_nft);
        wait_for_log("daemon-started");
        successor
    });
    lab.kill(announcer).unwrap();
    daemon::stop(successor);
    lab.finish();
}

/// Peers would otherwise take the node for dead while it configures the host.
#[test]
fn gossip_starts_early_although_the_underlay_is_slow_to_open() {
    require_labs();
    require_programs(&[STRACE]);
    let mut lab = TestLab::up(LabConfig { nodes: 2, ..LabConfig::new("slow-underlay") });
    let log = daemon::log(&lab, "n1");
    let has_logged = |text: &str| fs::read_to_string(&log).unwrap().contains(text);

    let old = lab.state().node("n1").unwrap().daemon.unwrap();
    old.signal(Signal::STOP).unwrap();
    let successor = daemon::start(&lab, "n1", &["--take-over"], |text| text);
    eventually("the successor runs", || has_logged("weftd is starting"));
    let threads = Threads::Of(successor.id().try_into().unwrap());
    let slow_sockets = SlowCalls::start(&lab, threads, "bind", BEYOND_RESOLVING);
    old.signal(Signal::CONT).unwrap();

    eventually("the tunnel is open", || has_logged("DNS upstream resolvers configured"));
    drop(slow_sockets);
    eventually("the successor has started", || has_logged("daemon-started"));

    let text = fs::read_to_string(&log).unwrap();
    let (startup, _) = text.split_once("daemon-started").unwrap();
    assert!(startup.contains("code=\"lease-"), "{text}");
    lab.kill("n1").unwrap();
    daemon::stop(successor);
    lab.finish();
}

/// Makes a node's daemon run an `nft` that takes `length` to start.
fn block_control_plane(lab: &Lab, node: &str, length: Duration) -> SlowCalls {
    let slow_nft = SlowCalls::start(lab, Threads::of_daemon(lab, node), "execve", length);
    nft(&lab.namespace(node).unwrap(), "add chain inet weft foreign");
    slow_nft.wait_for(1, "execve(");
    slow_nft
}

/// Two nodes with a LoadBalancer IP. Only `n1` applies SNAT, so moving it resets connections.
struct Balancer {
    lab: TestLab,
    announcer: &'static str,
    standby: &'static str,
}

impl Balancer {
    fn up(name: &str) -> Self {
        require_labs();
        require_programs(&[NFT, STRACE]);
        let extra = "[services]\nload_balancer_pool = [\"192.168.77.240/32\"]\n".to_owned();
        let lab =
            TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, extra, ..LabConfig::new(name) });
        serve(&lab, "n2-p1", 80);
        let service = "{apiVersion: v1, kind: Service, metadata: {name: public, namespace: lab}, \
            spec: {type: LoadBalancer, selector: {lab/pod: n2-p1}, ports: [{port: 80}]}}";
        fs::write(lab.manifests().join("public.yaml"), service).unwrap();

        let announcer = within(PATIENCE, || {
            all_see_announcer(&lab, "n1")
                .map(|()| "n1")
                .or_else(|_| all_see_announcer(&lab, "n2").map(|()| "n2"))
        });
        let standby = if announcer == "n1" { "n2" } else { "n1" };
        Self { lab, announcer, standby }
    }
}

fn all_see_announcer(lab: &Lab, announcer: &str) -> anyhow::Result<()> {
    for node in lab.nodes() {
        let objects = lab.admin(&node.name)?.objects()?.accepted;
        let notes = Vec::from_iter(objects.into_iter().flat_map(|object| object.notes));
        let expected = format!("192.168.77.240 is announced by {announcer}");
        anyhow::ensure!(notes.contains(&expected), "{}: {notes:?}", node.name);
    }
    Ok(())
}

/// Runs `disturb` while an external client uses one connection to the LoadBalancer IP, which
/// `standby` must not take.
fn keeping_a_connection<T>(lab: &Lab, standby: &str, disturb: impl FnOnce() -> T) -> T {
    let world = lab.namespace(WORLD).unwrap();
    let to = ([192, 168, 77, 240], 80).into();
    let mut connection = within(PATIENCE, || Connection::open_within(&world, to, PATIENCE));
    let log = || fs::read_to_string(lab.log_path(standby)).unwrap();
    let before = log().len();

    let is_over = AtomicBool::new(false);
    let result = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                connection.again().unwrap();
                thread::park_timeout(Duration::from_millis(50));
            }
        });
        let _stop = StopOnDrop(&is_over);
        disturb()
    });

    connection.again().unwrap();
    let news = log().split_off(before);
    assert!(!news.contains("announcer changed"), "{news}");
    result
}
