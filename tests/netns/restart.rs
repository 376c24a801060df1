//! Graceful and abrupt daemon restarts: pods keep their configuration, nodes keep their identity,
//! damaged state is rejected and nothing leaks.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use crate::common::place::{leases, node, pod};
use crate::common::service::{ask, serve, udp_socket};
use crate::common::traffic::End;
use crate::common::{
    NFT, TestLab, daemon, eventually, require_labs, require_programs, run, unexpected_problems,
    within,
};
use api::PoolStatus;
use cni::link::{Netlink, Route};
use ipnetwork::IpNetwork;
use lab::probe::Ping;
use lab::{Family, Lab, LabConfig, Namespace, Plan, WORLD};
use overlay::subnet::MemberState;
use rustix::process::Signal;
use vswitch::verdict::Reason;

/// Maximum outage after a daemon starts: the one-second target plus a second for loaded machines.
const OUTAGE_MAX: Duration = Duration::from_secs(2);

/// Time limit for peers to remove a node that leaves gracefully.
const LEAVE_MAX: Duration = Duration::from_secs(2);

/// Time limit for peers to detect a failed node.
const LOSS_MAX: Duration = Duration::from_secs(10);

/// How long a repair may take.
const REPAIR_MAX: Duration = Duration::from_secs(5);

/// Response timeout on an open connection, allowing for TCP retransmission backoff.
const TCP_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The host interface.
const HOST_INTERFACE: &str = "weft0";

#[test]
fn pods_outlive_a_killed_daemon() {
    require_labs();
    let mut lab = TestLab::up(LabConfig { nodes: 2, ..LabConfig::new("killed") });
    let (here, beside, far) = (pod(&lab, "n1-p1"), pod(&lab, "n1-p2"), pod(&lab, "n2-p1"));
    let (devices, lease) = (devices(&[&here, &beside]), leases(&lab, "n1"));
    let mut connections = Vec::new();
    for other in [&beside, &far] {
        connections
            .extend(other.addresses.iter().map(|address| Connection::open(&here, other, *address)));
    }
    connections.iter_mut().for_each(Connection::exchange);

    lab.kill("n1").unwrap();
    assert_eq!(self::devices(&[&here, &beside]), devices);
    connections.iter_mut().for_each(|connection| connection.near.write_all(&MESSAGE).unwrap());
    // Send traffic during the outage, so that the pods' gateway lookups fail.
    for address in beside.addresses.iter().chain(&far.addresses) {
        assert!(!is_answered(&here, *address), "traffic still flows without the daemon");
    }

    let start = Instant::now();
    lab.launch("n1").unwrap();
    std::thread::scope(|scope| {
        for other in [&beside, &far] {
            for address in &other.addresses {
                let here = &here;
                scope.spawn(move || {
                    let outage = time_until(OUTAGE_MAX, start, || is_answered(here, *address));
                    eprintln!("from {} to {address}: answered after {outage:?}", here.name);
                });
            }
        }
    });
    for connection in &mut connections {
        connection.expect_at_far_end();
        connection.exchange();
    }
    lab.wait_until_ready("n1").unwrap();
    assert_eq!(self::devices(&[&here, &beside]), devices);
    assert_eq!(leases(&lab, "n1"), lease);
    for name in ["n1-p1", "n1-p2"] {
        lab.check_pod(name).unwrap();
    }
    lab.finish();
}

/// A resolver retries after a timeout but fails immediately on a refusal.
#[test]
fn dns_queries_are_not_refused_during_handover() {
    require_labs();
    require_programs(&[NFT]);
    let mut lab = TestLab::up(LabConfig { nodes: 1, pods_per_node: 1, ..LabConfig::new("asked") });
    let [in_pod, on_node] = ["n1-p1", "n1"].map(|name| lab.namespace(name).unwrap());
    let (server, patience) = (SocketAddr::from(([10, 96, 0, 10], 53)), Duration::from_millis(5));
    let by_tcp = || in_pod.run(|| TcpStream::connect_timeout(&server, patience)).unwrap().map(drop);
    eventually("the DNS server is listening", || by_tcp().is_ok());
    let by_udp = on_node.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    by_udp.connect(server).unwrap();
    by_udp.set_read_timeout(Some(patience)).unwrap();
    let mut refused = [0, 0];
    std::thread::scope(|scope| {
        // Stop the queries on a panic too.
        let scene = Arc::new(());
        let (goes_on, refused) = (Arc::downgrade(&scene), &mut refused);
        scope.spawn(move || {
            while goes_on.strong_count() > 0 {
                // The query is too short to get a response, so this blocks.
                let heard = by_udp.send(b"?").and_then(|_| by_udp.recv(&mut [0])).map(drop);
                for (count, outcome) in refused.iter_mut().zip([by_tcp(), heard]) {
                    *count += u32::from(
                        outcome.is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused),
                    );
                }
            }
        });
        lab.stop("n1").unwrap();
        // The node's own connections reach the closed port on either data path.
        let attempt = on_node.run(|| TcpStream::connect_timeout(&server, 20 * patience)).unwrap();
        assert_eq!(attempt.unwrap_err().kind(), ErrorKind::TimedOut);
        lab.start("n1").unwrap();
        let health = lab.dir().join("next-health");
        let arguments = ["--take-over", "--health-file", &health.to_string_lossy()];
        let next = daemon::start(&lab, "n1", &arguments, |text| text);
        eventually("the new daemon has taken over", || {
            fs::read(&health).is_ok_and(|it| it == b"ready\n")
        });
        daemon::stop(next);
        eventually("the old daemon has resumed", || lab.admin("n1").unwrap().status().is_ok());
    });
    assert_eq!(refused, [0, 0], "refusals seen by the pod and the node");
    lab.finish();
}

#[test(costly)]
fn failed_update_rolls_back() {
    require_labs();
    require_programs(&[NFT]);
    let lab = TestLab::up(LabConfig { nodes: 2, ..LabConfig::new("update") });
    let (here, beside, far) = (pod(&lab, "n1-p1"), pod(&lab, "n1-p2"), pod(&lab, "n2-p1"));
    let (devices, lease) = (devices(&[&here, &beside]), leases(&lab, "n1"));
    let mut connections = [&beside, &far].map(|to| Connection::open(&here, to, to.addresses[0]));
    connections.iter_mut().for_each(Connection::exchange);
    let said_by_former = |text: &str| {
        let log = fs::read_to_string(node_dir(&lab, "n1").join("weftd.log")).unwrap();
        log.matches(text).count()
    };
    let events = |code: &str| said_by_former(&format!("code=\"{code}\""));

    // As under a kubelet, the new version runs alongside the old one until it is stopped.
    let health = lab.dir().join("next-health");
    let take_over = || {
        // Files left by a killed daemon must not be mistaken for the new one's.
        fs::write(&health, "").unwrap();
        let arguments = ["--take-over", "--health-file", &health.to_string_lossy()];
        daemon::start(&lab, "n1", &arguments, |text| text)
    };
    let is_ready = || fs::read_to_string(&health).unwrap() == "ready\n";
    let mut next = take_over();
    std::thread::scope(|scope| {
        for to in [&beside, &far] {
            let interval = Duration::from_millis(2);
            let ping = Ping { count: 1000, interval, ..Ping::new(to.addresses[0]) };
            let here = &here;
            scope.spawn(move || {
                let pong = ping.run(&here.namespace).unwrap();
                eprintln!("{}: {} of 1000 answered, one each 2 ms", to.name, pong.received);
                assert!(pong.received > 500, "an outage of less than a second");
            });
        }
    });
    assert_eq!(events("daemon-hands-over"), 1);
    lab.wait_until_ready("n1").unwrap();
    assert_eq!(lab.dropped("n1", Reason::NoSuchAddress), 0, "no pod was reported as unreachable");
    connections.iter_mut().for_each(Connection::exchange);
    assert_eq!(self::devices(&[&here, &beside]), devices);
    assert_eq!(leases(&lab, "n1"), lease);
    assert!(next.try_wait().unwrap().is_none(), "the new daemon is running");
    eventually("the new daemon reports ready", is_ready);
    let alive = health.with_file_name("alive");
    fs::File::open(&alive).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let date = || fs::metadata(&alive).unwrap().modified().unwrap();
    eventually("the heartbeat is updated", || date() > SystemTime::UNIX_EPOCH);

    // The file now holds the new version's configuration, which the old version may not parse.
    let config = config_file(&lab, "n1");
    let theirs = fs::read_to_string(&config).unwrap();
    fs::write(&config, format!("{theirs}\nunheard_of = true\n")).unwrap();
    next.kill().unwrap();
    next.wait().unwrap();
    eventually("the old daemon resumes", || events("daemon-started") == 2);
    connections.iter_mut().for_each(Connection::exchange);
    assert_eq!(self::devices(&[&here, &beside]), devices);
    lab.wait_until_ready("n1").unwrap();
    assert_eq!(leases(&lab, "n1"), lease);

    // The resumed daemon keeps its process name and configuration file.
    let former = lab.state().node("n1").unwrap().daemon.unwrap();
    let name = fs::read_to_string(format!("/proc/{}/comm", former.pid)).unwrap();
    assert_eq!(name, "weftd\n");
    former.signal(Signal::HUP).unwrap();
    eventually("the daemon reloads its configuration", || events("config-refused") == 1);
    fs::write(&config, theirs).unwrap();

    // A new daemon that fails and restarts immediately can take over while the old one is starting.
    let mut failing = take_over();
    eventually("the new daemon has taken over", is_ready);
    failing.kill().unwrap();
    failing.wait().unwrap();
    eventually("the old daemon starts", || said_by_former("weftd is starting") == 3);
    let next = take_over();
    eventually("the restarted daemon is ready", is_ready);
    daemon::stop(next);
    eventually("the old daemon resumes again", || said_by_former("weftd is starting") == 4);
    lab.wait_until_ready("n1").unwrap();

    // A daemon that is still waiting to take over exits immediately.
    let waiting = daemon::start(&lab, "n1", &["--stand-by"], |text| text);
    let said = || fs::read_to_string(daemon::log(&lab, "n1")).unwrap();
    eventually("it stands by", || said().contains("standing by"));
    daemon::stop(waiting);
    assert_eq!(events("daemon-stopping"), 0);
    connections.iter_mut().for_each(Connection::exchange);
    lab.finish();
}

#[test(costly)]
fn node_keeps_identity_after_leave_or_crash() {
    require_labs();
    let config = LabConfig { nodes: 3, pods_per_node: 1, ..LabConfig::new("return") };
    let mut lab = TestLab::up(config);
    lab.wait_for_map(&["n1", "n2", "n3"], LOSS_MAX).unwrap();
    let pods = ["n1-p1", "n2-p1", "n3-p1"].map(|name| pod(&lab, name));

    let (leaving, lease) = (&pods[0], leases(&lab, "n1"));
    let devices = devices(&[leaving]);
    let start = Instant::now();
    lab.stop("n1").unwrap();
    let left = |node| state_seen(&lab, node, "n1") == Some(MemberState::Left);
    let elapsed = time_until(LEAVE_MAX, start, || ["n2", "n3"].into_iter().all(left));
    eprintln!("all peers saw n1 leave after {elapsed:?}");
    assert_eq!(self::devices(&[leaving]), devices);
    reach_each_other(&pods[1..]);
    assert!(!is_answered(&pods[1], leaving.addresses[0]));
    lab.start("n1").unwrap();
    assert_eq!((leases(&lab, "n1"), self::devices(&[leaving])), (lease, devices));
    lab.wait_for_map(&["n1", "n2", "n3"], LOSS_MAX).unwrap();
    reach_each_other(&pods);

    let lease = leases(&lab, "n3");
    let start = Instant::now();
    lab.kill("n3").unwrap();
    lab.cut("n3").unwrap();
    lab.wait_for_map(&["n1", "n2"], LOSS_MAX).unwrap();
    eprintln!("all peers marked n3 dead after {:?}", start.elapsed());
    assert!(start.elapsed() < LOSS_MAX);
    for node in ["n1", "n2"] {
        assert_eq!(state_seen(&lab, node, "n3"), Some(MemberState::Dead));
    }
    lab.heal("n3").unwrap();
    lab.start("n3").unwrap();
    assert_eq!(leases(&lab, "n3"), lease);
    lab.wait_for_map(&["n1", "n2", "n3"], LOSS_MAX).unwrap();
    reach_each_other(&pods);
    lab.finish();
}

#[test]
fn reboot_releases_pod_addresses() {
    require_labs();
    let config = LabConfig { nodes: 1, pods_per_node: 0, ..LabConfig::new("reboot") };
    let mut lab = TestLab::up(config);
    let unused = pools(&lab);
    let pods = [lab.add_pod("n1").unwrap(), lab.add_pod("n1").unwrap()];
    assert_ne!(pools(&lab), unused);

    lab.stop("n1").unwrap();
    for pod in &pods {
        lab.namespace(pod).unwrap().remove().unwrap();
    }
    lab.start("n1").unwrap();
    assert_eq!(lab.admin("n1").unwrap().pods().unwrap(), []);
    assert_eq!(pools(&lab), unused);
    let pods = [lab.add_pod("n1").unwrap(), lab.add_pod("n1").unwrap()];
    reach_each_other(&pods.map(|name| pod(&lab, &name)));
    lab.finish();
}

#[test]
fn a_damaged_state_file_and_a_second_daemon_are_refused() {
    require_labs();
    let mut lab = TestLab::up(LabConfig { nodes: 1, ..LabConfig::new("refused") });
    let pods = ["n1-p1", "n1-p2"].map(|name| pod(&lab, name));
    let (lease, state) = (leases(&lab, "n1"), state_dir(&lab, "n1"));

    let second = weft(&lab, "weftd", &[]);
    let said = error_of(&second);
    assert_eq!(second.status.code(), Some(1), "{said}");
    assert!(said.contains("in use by another process: a second weftd"), "{said}");
    assert!(said.contains(&*state.to_string_lossy()), "{said}");
    reach_each_other(&pods);
    assert!(lab.admin("n1").unwrap().status().unwrap().ready, "the first daemon is unaffected");

    lab.stop("n1").unwrap();
    // The pods still run, so their addresses could be allocated again.
    let path = state.join("pods.json");
    let whole = fs::read(&path).unwrap();
    let half = &whole[..whole.len() / 2];
    fs::write(&path, half).unwrap();
    let refused = weft(&lab, "weftd", &[]);
    let said = error_of(&refused);
    assert_eq!(refused.status.code(), Some(2), "{said}");
    assert!(said.contains(&*path.to_string_lossy()), "{said}");
    assert!(said.contains("Restore it from a backup"), "{said}");
    assert_eq!(fs::read(&path).unwrap(), half, "the file is preserved for diagnosis");
    fs::write(&path, whole).unwrap();
    lab.start("n1").unwrap();
    assert_eq!(leases(&lab, "n1"), lease);
    reach_each_other(&pods);
    lab.finish();
}

#[test]
fn node_without_seeds_serves_pods_and_rejoins() {
    require_labs();
    let config = LabConfig { nodes: 0, ..LabConfig::new("seeds") };
    let mut lab = TestLab::up(config);
    let (alone, seed) = (lab.add_idle_node().unwrap(), lab.add_idle_node().unwrap());
    lab.cut(&seed).unwrap();
    lab.start(&alone).unwrap();
    let file = fs::read_to_string(config_file(&lab, &alone)).unwrap();
    let address = lab.state().node(&seed).unwrap().underlay;
    assert!(file.contains(&format!("seeds = [\"{address}\"")), "{file}");
    let mut pods = Vec::new();
    for _ in 0..2 {
        let name = lab.add_pod(&alone).unwrap();
        pods.push(pod(&lab, &name));
    }
    reach_each_other(&pods);
    let lease = leases(&lab, &alone);

    // Repeat after a restart with no peer reachable.
    lab.kill(&alone).unwrap();
    let start = Instant::now();
    lab.launch(&alone).unwrap();
    let outage = time_until(OUTAGE_MAX, start, || is_answered(&pods[0], pods[1].addresses[0]));
    eprintln!("without seeds: answered after {outage:?}");
    lab.wait_until_ready(&alone).unwrap();

    lab.heal(&seed).unwrap();
    lab.start(&seed).unwrap();
    lab.wait_for_map(&[&alone, &seed], Duration::from_secs(20)).unwrap();
    assert_eq!(leases(&lab, &alone), lease);
    let name = lab.add_pod(&seed).unwrap();
    pods.push(pod(&lab, &name));
    reach_each_other(&pods);
    lab.finish();
}

#[test]
fn external_traffic_does_not_wait_for_a_silent_peer() {
    const PORT: u16 = 7000;
    require_labs();
    require_programs(&[NFT]);
    let mut lab = TestLab::up(LabConfig { nodes: 2, ..LabConfig::new("external") });
    serve(&lab, WORLD, PORT);
    let server = SocketAddr::new(Plan::world(Family::V4).ip(), PORT);
    let client = udp_socket(&lab.namespace("n1-p1").unwrap(), server).unwrap();
    within(LOSS_MAX, || ask(&client));

    lab.kill("n1").unwrap();
    lab.kill("n2").unwrap();
    lab.launch("n1").unwrap();
    within(2 * LOSS_MAX, || ask(&client));

    lab.wait_until_ready("n1").unwrap();
    assert_eq!(lab.dropped("n1", Reason::Awaited), 0);
    lab.finish();
}

#[test]
fn uninstall_restores_the_node() {
    require_labs();
    require_programs(&[NFT]);
    let mut lab = TestLab::up(LabConfig { nodes: 0, ..LabConfig::new("removed") });
    let name = lab.add_idle_node().unwrap();
    let namespace = lab.namespace(&name).unwrap();
    let before = Listing::of(&namespace);
    lab.start(&name).unwrap();
    let pod = lab.add_pod(&name).unwrap();
    let pod = self::pod(&lab, &pod);
    let installed = Listing::of(&namespace);
    assert_ne!(installed.links, before.links);
    assert_ne!(installed.routes, before.routes);
    assert_ne!(installed.nft, before.nft);

    let refused = weft(&lab, "weft", &["uninstall", "--files"]);
    let said = error_of(&refused);
    assert_eq!(refused.status.code(), Some(1), "{said}");
    assert!(said.contains("stop the daemon first"), "{said}");
    assert_eq!(Listing::of(&namespace), installed);
    let underlay = node(&lab, &name).addresses[0];
    eventually("the pod still reaches its node", || is_answered(&pod, underlay));
    lab.assert_conserved();

    lab.stop(&name).unwrap();
    let removed = weft(&lab, "weft", &["uninstall", "--files"]);
    assert!(removed.status.success(), "{}", error_of(&removed));
    assert_eq!(Listing::of(&namespace), before);
    assert!(!state_dir(&lab, &name).exists());
    let devices = Netlink::open_in(pod.namespace.path()).unwrap().links().unwrap();
    assert!(devices.iter().all(|link| link.name == "lo"), "{devices:?}");
    lab.finish();
}

#[test]
fn deleted_host_interface_is_recreated() {
    require_labs();
    require_programs(&[NFT]);
    let config = LabConfig { nodes: 1, pods_per_node: 1, ..LabConfig::new("repair") };
    let lab = TestLab::up(config);
    let (here, pod) = (node(&lab, "n1"), pod(&lab, "n1-p1"));
    let reaches = || pod.addresses.iter().all(|address| is_answered(&here, *address));
    eventually("the node reaches its pod", reaches);

    let mut netlink = Netlink::open_in(here.namespace.path()).unwrap();
    let index = netlink.link(HOST_INTERFACE).unwrap().index;
    let start = Instant::now();
    netlink.delete_link(index).unwrap();
    let elapsed = time_until(REPAIR_MAX, start, reaches);
    eprintln!("{HOST_INTERFACE} is back after {elapsed:?}");
    assert_ne!(netlink.link(HOST_INTERFACE).unwrap().index, index);
    eventually("the problems are cleared", || unexpected_problems(&lab, "n1").is_empty());
    lab.finish();
}

const MESSAGE: [u8; 1000] = [7; 1000];

/// A TCP connection with both ends in this process.
struct Connection {
    near: TcpStream,
    far: TcpStream,
}

impl Connection {
    #[track_caller]
    fn open(source: &End, target: &End, address: IpAddr) -> Self {
        let listener = target.namespace.run(|| TcpListener::bind((address, 0))).unwrap().unwrap();
        let server = listener.local_addr().unwrap();
        let near = source.namespace.run(|| TcpStream::connect(server)).unwrap().unwrap();
        let (far, _) = listener.accept().unwrap();
        for stream in [&near, &far] {
            stream.set_read_timeout(Some(TCP_SILENCE_MAX)).unwrap();
        }
        Self { near, far }
    }

    /// A message each way.
    #[track_caller]
    fn exchange(&mut self) {
        self.near.write_all(&MESSAGE).unwrap();
        self.expect_at_far_end();
        self.far.write_all(&MESSAGE).unwrap();
        let mut received = [0; MESSAGE.len()];
        self.near.read_exact(&mut received).unwrap();
        assert_eq!(received, MESSAGE);
    }

    #[track_caller]
    fn expect_at_far_end(&mut self) {
        let mut received = [0; MESSAGE.len()];
        self.far.read_exact(&mut received).unwrap();
        assert_eq!(received, MESSAGE);
    }
}

/// A snapshot of a namespace's network configuration.
#[derive(Debug, PartialEq)]
struct Listing {
    links: Vec<(u32, String, u32, bool)>,
    addresses: Vec<(u32, IpNetwork)>,
    routes: Vec<Route>,
    nft: String,
}

impl Listing {
    #[track_caller]
    fn of(namespace: &Namespace) -> Self {
        let mut netlink = Netlink::open_in(namespace.path()).unwrap();
        let links = netlink.links().unwrap().into_iter();
        let addresses = netlink.addresses(None).unwrap().into_iter();
        Self {
            links: links.map(|link| (link.index, link.name, link.mtu, link.is_up)).collect(),
            addresses: addresses.map(|held| (held.index, held.address)).collect(),
            routes: netlink.routes().unwrap(),
            nft: run(namespace, "nft --stateless list ruleset"),
        }
    }
}

/// Returns the pods' devices with indexes and addresses, which change if a device is recreated.
#[track_caller]
fn devices(pods: &[&End]) -> Vec<(u32, Option<[u8; 6]>, Vec<IpAddr>)> {
    let device = |pod: &&End| {
        let mut netlink = Netlink::open_in(pod.namespace.path()).unwrap();
        let link = netlink.link("eth0").unwrap();
        let held = netlink.addresses(Some(link.index)).unwrap();
        let held: Vec<_> = held.into_iter().map(|held| held.address.ip()).collect();
        assert!(pod.addresses.iter().all(|address| held.contains(address)), "{held:?}");
        (link.index, link.mac, held)
    };
    pods.iter().map(device).collect()
}

#[track_caller]
fn pools(lab: &Lab) -> Vec<PoolStatus> {
    lab.admin("n1").unwrap().status().unwrap().addresses
}

/// How `node` sees `other`.
fn state_seen(lab: &Lab, node: &str, other: &str) -> Option<MemberState> {
    let seen = lab.admin(node).unwrap().nodes().unwrap();
    seen.iter().find(|seen| seen.name == other).map(|seen| seen.state)
}

/// Waits until all pods reach each other on all addresses.
#[track_caller]
fn reach_each_other(pods: &[End]) {
    for one in pods {
        for other in pods.iter().filter(|other| other.name != one.name) {
            for address in &other.addresses {
                eventually(&format!("{} reaches {address}", one.name), || {
                    is_answered(one, *address)
                });
            }
        }
    }
}

/// Whether one of a few requests in quick succession is answered.
fn is_answered(source: &End, target: IpAddr) -> bool {
    let wait = Duration::from_millis(10);
    let ping = Ping { count: 3, interval: wait, patience: wait, ..Ping::new(target) };
    ping.run(&source.namespace).unwrap().received > 0
}

/// Returns the time from `start` until `holds`. Panics if it reaches `limit`.
#[track_caller]
fn time_until(limit: Duration, start: Instant, mut holds: impl FnMut() -> bool) -> Duration {
    while !holds() {
        assert!(start.elapsed() < limit, "not within {limit:?}");
        std::thread::yield_now();
    }
    let elapsed = start.elapsed();
    assert!(elapsed < limit, "only after {elapsed:?}, which is more than {limit:?}");
    elapsed
}

/// Runs the binary as `name` on the first node, with that node's configuration, until it exits.
#[track_caller]
fn weft(lab: &Lab, name: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(lab.dir().join("bin").join(name));
    command.args(arguments).arg("--config").arg(config_file(lab, "n1"));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    lab.namespace("n1").unwrap().start_inside(&mut command, false).unwrap();
    let mut child = command.spawn().unwrap();
    eventually(&format!("{name} ends"), || child.try_wait().unwrap().is_some());
    child.wait_with_output().unwrap()
}

fn error_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn node_dir(lab: &Lab, node: &str) -> PathBuf {
    lab.dir().join("nodes").join(node)
}

fn config_file(lab: &Lab, node: &str) -> PathBuf {
    node_dir(lab, node).join("weft.toml")
}

fn state_dir(lab: &Lab, node: &str) -> PathBuf {
    node_dir(lab, node).join("state")
}
