//! Policy enforcement during pod creation and daemon restarts. While their addresses are flooded, no
//! packet may bypass a policy.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::common::{TestLab, eventually, require_labs};
use api::PolicyEnforcement;
use etherparse::TcpHeader;
use ipnetwork::IpNetwork;
use socket2::{Domain, Protocol, Socket, Type};
use vswitch::verdict::Reason;

use lab::{Interrupt, LabConfig, Namespace};

/// How many pods are started. `WEFT_POLICY_STARTS=10000` is the full length.
fn starts() -> u32 {
    const SHORT: u32 = 60;
    std::env::var("WEFT_POLICY_STARTS").map_or(SHORT, |text| text.parse().unwrap())
}

/// Namespace `shut` is isolated in both directions, `deaf` and `mute` in one, and `open` in
/// neither.
const POLICIES: &str = "\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-all, namespace: shut}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-ingress, namespace: deaf}
spec: {podSelector: {}, policyTypes: [Ingress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-egress, namespace: mute}
spec: {podSelector: {}, policyTypes: [Egress], ingress: [{}]}
";

/// Time limit for a new pod and its labels to reach other nodes.
const LEARNED_MAX: Duration = Duration::from_secs(10);

/// How many addresses are flooded at a time. With more, each would get fewer packets.
const TARGETS_LEN: usize = 8;

/// Returns the addresses that pods get from the lease, beginning at `first`.
fn targets(lease: IpNetwork, first: IpAddr) -> Vec<IpAddr> {
    let all = Vec::from_iter(lease.iter());
    // The first two addresses belong to the node, and the last is for broadcasts.
    let for_pods = all[2..all.len() - 1].iter().copied();
    for_pods.cycle().skip_while(|address| *address != first).take(TARGETS_LEN).collect()
}

/// Floods addresses with datagrams and forged TCP replies until dropped.
struct Attack {
    targets: Arc<Mutex<Vec<IpAddr>>>,
    stop: Interrupt,
    thread: Option<JoinHandle<()>>,
    sent: Arc<AtomicU64>,
}

impl Attack {
    fn start(from: &Namespace, targets: Vec<IpAddr>) -> Self {
        let socket = from.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
        socket.set_nonblocking(true).unwrap();
        let segments = from.run(Segments::new).unwrap();
        let targets = Arc::new(Mutex::new(targets));
        let current = Arc::clone(&targets);
        let (stop, sent) = (Interrupt::default(), Arc::new(AtomicU64::new(0)));
        let (stopped, count) = (stop.clone(), Arc::clone(&sent));
        let thread = std::thread::spawn(move || {
            while !stopped.is_set() {
                let targets = current.lock().unwrap().clone();
                for target in &targets {
                    // Ignore drops from a full buffer.
                    segments.send(*target);
                    if socket.send_to(b"leak", (*target, 80)).is_ok() {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                }
                // This sleep paces the sender.
                #[allow(clippy::disallowed_methods)]
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        Self { targets, stop, thread: Some(thread), sent }
    }

    fn aim_at(&self, targets: &[IpAddr]) {
        *self.targets.lock().unwrap() = targets.to_vec();
    }

    fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Waits for two more passes over the addresses.
    fn go_round(&self) {
        let before = self.sent();
        eventually("the flood continues", || self.sent() >= before + 2 * TARGETS_LEN as u64);
    }
}

impl Drop for Attack {
    fn drop(&mut self) {
        self.stop.set();
        // A panic has been printed already.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Sends TCP ACKs with data that look like replies but belong to no connection.
struct Segments(Socket);

impl Segments {
    fn new() -> Self {
        let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::TCP)).unwrap();
        socket.set_nonblocking(true).unwrap();
        Self(socket)
    }

    fn send(&self, target: IpAddr) {
        let mut header = TcpHeader::new(80, 40_000, 1, 64_000);
        (header.ack, header.psh) = (true, true);
        let mut segment = Vec::new();
        header.write(&mut segment).unwrap();
        segment.extend(b"leak");
        // Ignore drops from a full buffer.
        let _sent = self.0.send_to(&segment, &SocketAddr::from((target, 0)).into());
    }
}

/// Counts all IPv4 packets that the namespace received, including discarded ones (proc_net_snmp,
/// `InReceives`).
fn received(namespace: &Namespace) -> u64 {
    let text = namespace.run(|| fs::read_to_string("/proc/thread-self/net/snmp")).unwrap().unwrap();
    let mut lines = text.lines().filter(|line| line.starts_with("Ip:"));
    let (names, values) = (lines.next().unwrap(), lines.next().unwrap());
    let place = names.split(' ').position(|name| name == "InReceives").unwrap();
    values.split(' ').nth(place).unwrap().parse().unwrap()
}

struct Field {
    lab: TestLab,
    lease: IpNetwork,
    /// One on the same node and one on another.
    attackers: Vec<Namespace>,
    victim: String,
    /// A pod on the other node that must receive nothing.
    quiet: String,
}

fn field(name: &str) -> Field {
    let config = LabConfig { nodes: 2, pods_per_node: 0, ipv6: false, ..LabConfig::new(name) };
    let mut lab = TestLab::up(config);
    fs::write(lab.manifests().join("policies.yaml"), POLICIES).unwrap();
    for node in ["n1", "n2"] {
        let admin = lab.admin(node).unwrap();
        eventually("the policy is applied", || {
            admin.policies().unwrap().enforcement == PolicyEnforcement::On
        });
    }
    let add = |lab: &mut TestLab, node: &str, ns: &str| {
        lab.add_pod_as(node, ns, BTreeMap::new()).unwrap()
    };
    let near = add(&mut lab, "n1", "open");
    let far = add(&mut lab, "n2", "open");
    let victim = add(&mut lab, "n1", "open");
    let quiet = add(&mut lab, "n2", "open");
    let attackers = [near, far].map(|name| lab.namespace(&name).unwrap()).into();
    let lease = lab.admin("n1").unwrap().status().unwrap().leases[0];
    Field { lab, lease, attackers, victim, quiet }
}

#[test]
fn policies_apply_from_a_pods_first_packet() {
    require_labs();
    let Field { mut lab, lease, attackers, victim, quiet } = field("birth");
    let mut flooded = targets(lease, address(&lab, &victim));
    let attacks: Vec<_> =
        attackers.iter().map(|from| Attack::start(from, flooded.clone())).collect();
    // Control: a pod without policies receives the flood immediately.
    let open = lab.namespace(&victim).unwrap();
    eventually("an unisolated pod receives packets", || received(&open) > 100);

    let target = address(&lab, &quiet);
    let quiet = lab.namespace(&quiet).unwrap();
    let start = Instant::now();
    for turn in 0..starts() {
        let kind = ["shut", "deaf", "mute"][usize::try_from(turn % 3).unwrap()];
        let name = lab.add_pod_as("n1", kind, BTreeMap::new()).unwrap();
        let namespace = lab.namespace(&name).unwrap();

        let own = address(&lab, &name);
        assert!(flooded.contains(&own), "{own} was not flooded while {name} started");
        flooded = targets(lease, own);
        attacks.iter().for_each(|attack| attack.aim_at(&flooded));

        if kind != "deaf" {
            // The pod also sends as soon as it exists.
            let sent = namespace.run(move || {
                let socket = UdpSocket::bind("0.0.0.0:0")?;
                let segments = Segments::new();
                (0..20).try_for_each(|_| {
                    segments.send(target);
                    socket.send_to(b"leak", (target, 99)).map(drop)
                })
            });
            sent.unwrap().unwrap();
        }
        attacks.iter().for_each(Attack::go_round);
        if kind != "mute" {
            assert_eq!(received(&namespace), 0, "{name} received packets in round {turn}");
        }
        lab.remove_pod(&name).unwrap();
    }
    assert_eq!(received(&quiet), 0, "an egress-isolated pod sent packets");
    eprintln!("{} starts in {:?}, nothing leaked", starts(), start.elapsed());
    let denied = lab.dropped("n1", Reason::PolicyDeniedIngress);
    assert!(denied > u64::from(starts()), "{denied}");
    assert!(lab.dropped("n1", Reason::PolicyDeniedEgress) >= u64::from(starts()));
    drop(attacks);
    lab.finish();
}

#[test]
fn daemon_restart_leaves_no_policy_gap() {
    require_labs();
    const RESTARTS: u32 = 5;
    let Field { mut lab, lease, attackers, victim, .. } = field("window");
    let flooded = targets(lease, address(&lab, &victim));
    let isolated = ["shut", "deaf"].map(|namespace| {
        let name = lab.add_pod_as("n1", namespace, BTreeMap::new()).unwrap();
        assert!(flooded.contains(&address(&lab, &name)));
        lab.namespace(&name).unwrap()
    });
    let open = lab.namespace(&victim).unwrap();
    let attacks: Vec<_> =
        attackers.iter().map(|from| Attack::start(from, flooded.clone())).collect();
    for turn in 0..RESTARTS {
        let before = received(&open);
        if turn % 2 == 0 {
            lab.kill("n1").unwrap();
            lab.start("n1").unwrap();
        } else {
            lab.stop("n1").unwrap();
            lab.start("n1").unwrap();
        }
        eventually("an unisolated pod receives packets again", || received(&open) > before + 100);
        attacks.iter().for_each(Attack::go_round);
        assert_eq!(isolated.each_ref().map(received), [0, 0], "in turn {turn}");
    }
    drop(attacks);
    lab.finish();
}

#[test]
fn new_pod_labels_propagate_within_seconds() {
    require_labs();
    let config = LabConfig { nodes: 2, pods_per_node: 0, ipv6: false, ..LabConfig::new("learned") };
    let mut lab = TestLab::up(config);
    let accept = "\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web, namespace: shut}
spec: {podSelector: {}, ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {role: web}}}]}]}
";
    fs::write(lab.manifests().join("policies.yaml"), accept).unwrap();
    let admin = lab.admin("n1").unwrap();
    eventually("the policy is applied", || {
        admin.policies().unwrap().enforcement == PolicyEnforcement::On
    });
    let server = lab.add_pod_as("n1", "shut", BTreeMap::new()).unwrap();
    let listener = lab.namespace(&server).unwrap().run(|| UdpSocket::bind("0.0.0.0:80"));
    let listener = listener.unwrap().unwrap();
    listener.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    let target = SocketAddr::new(address(&lab, &server), 80);
    for (labels, is_let_in) in [(vec![("role", "web")], true), (vec![("role", "db")], false)] {
        let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        let client = lab.add_pod_as("n2", "open", labels.collect()).unwrap();
        let start = Instant::now();
        let socket = lab.namespace(&client).unwrap().run(|| UdpSocket::bind("0.0.0.0:0"));
        let socket = socket.unwrap().unwrap();
        let limit = if is_let_in { LEARNED_MAX } else { Duration::from_secs(2) };
        let mut bytes = [0; 16];
        let mut is_in = false;
        while !is_in && start.elapsed() < limit {
            socket.send_to(b"hello", target).unwrap();
            is_in = listener.recv_from(&mut bytes).is_ok();
        }
        assert_eq!(is_in, is_let_in, "after {:?}", start.elapsed());
        eprintln!("allowed: {is_in}, after {:?}", start.elapsed());
    }
    lab.finish();
}

fn address(lab: &TestLab, pod: &str) -> IpAddr {
    lab.state().pod(pod).unwrap().1.addresses[0]
}

#[test]
fn allowed_connections_survive_daemon_kill() {
    require_labs();
    let mut lab = field("outlive").lab;
    let mut connections = Vec::new();
    // The server is isolated for egress and the clients for ingress.
    for (node, client, server) in
        [("n2", "open", "mute"), ("n1", "deaf", "open"), ("n1", "deaf", "mute")]
    {
        let client = lab.add_pod_as(node, client, BTreeMap::new()).unwrap();
        let server = lab.add_pod_as("n1", server, BTreeMap::new()).unwrap();
        let to = SocketAddr::new(address(&lab, &server), 80);
        let [client, server] = [client, server].map(|name| lab.namespace(&name).unwrap());
        let listener = server.run(move || TcpListener::bind(to)).unwrap().unwrap();
        let near = client.run(move || TcpStream::connect(to)).unwrap().unwrap();
        let far = listener.accept().unwrap().0;
        connections.push((near, far, listener));
    }
    lab.kill("n1").unwrap();
    lab.start("n1").unwrap();
    for (near, far, _listener) in &connections {
        for (mut from, mut to) in [(far, near), (near, far)] {
            to.set_read_timeout(Some(LEARNED_MAX)).unwrap();
            from.write_all(b"!").unwrap();
            to.read_exact(&mut [0]).unwrap();
        }
    }
    lab.finish();
}
