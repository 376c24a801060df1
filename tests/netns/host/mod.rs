//! Weft on a host that other programs change, filter and share.

mod conflicts;
mod docker_nftables;
mod drift;
mod firewall;
mod firewall_view;
mod forwarding;
mod pods;
mod probes;
mod routing;
mod sockets;
mod storage;
mod table;

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use lab::{LabConfig, Namespace, WORLD};

use crate::common::place::pod;
use crate::common::service::{Connection, address, serve, udp_socket};
use crate::common::{IP, NFT, TestLab, eventually, require_labs, require_programs, run};

const PORT: u16 = 8080;
const DNS: &str = "10.96.0.10:53";

/// How long a probe waits for an answer before the path counts as broken.
const PATIENCE: Duration = Duration::from_millis(500);

const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: web, namespace: lab}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  clusterIPs: [10.96.0.80, 'fd00:10:96::80']
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
";

const SERVICES: &str = r#"
[services]
ranges = ["10.96.0.0/12", "fd00:10:96::/112"]
load_balancer_pool = ["192.168.77.240/32"]
"#;

/// Starts two dual-stack nodes. Pod `n1-p1` runs on the node under test, and `n2-p1` backs a Service.
fn cluster(name: &str, extra: &str) -> TestLab {
    require_labs();
    require_programs(&[NFT, IP]);
    let extra = format!("{SERVICES}{extra}");
    let mut lab =
        TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, extra, ..LabConfig::new(name) });
    lab.add_pod("n1").unwrap();
    lab.add_pod_as("n2", "lab", [("app".to_owned(), "web".to_owned())].into()).unwrap();
    fs::write(lab.manifests().join("web.yaml"), SERVICE).unwrap();
    for place in ["n1-p1", "n2-p1", WORLD] {
        serve(&lab, place, PORT);
    }
    assert_recovers(&lab, "startup");
    lab
}

/// Returns the paths through the kernel of `n1` that do not work.
fn broken_paths(lab: &TestLab) -> Vec<String> {
    let local = pod(lab, "n1-p1").addresses;
    let at = |is_ipv4| SocketAddr::new(address(&local, is_ipv4), PORT).to_string();
    let paths = [
        ("n1-p1", "203.0.113.10:8080".to_owned()),
        ("n1-p1", "[2001:db8:113::a]:8080".to_owned()),
        (WORLD, "192.168.77.1:30080".to_owned()),
        ("n1", "192.168.77.240:80".to_owned()),
        ("n1", "10.96.0.80:80".to_owned()),
        ("n1", "[fd00:10:96::80]:80".to_owned()),
        ("n1", at(true)),
        ("n1", at(false)),
    ];
    std::thread::scope(|scope| {
        let probes = paths.each_ref().map(|(from, to)| {
            let namespace = lab.namespace(from).unwrap();
            scope.spawn(move || {
                let opened = Connection::open_within(&namespace, to.parse().unwrap(), PATIENCE);
                opened.is_err().then(|| format!("{from} to {to}"))
            })
        });
        let dns = (!resolves(&lab.namespace("n1-p1").unwrap())).then(|| "DNS".to_owned());
        probes.into_iter().filter_map(|probe| probe.join().unwrap()).chain(dns).collect()
    })
}

#[track_caller]
fn assert_recovers(lab: &TestLab, after: &str) {
    eventually(&format!("all paths work after {after}"), || {
        let broken = broken_paths(lab);
        eprintln!("broken: {broken:?}");
        broken.is_empty()
    });
}

fn query() -> Vec<u8> {
    let mut message = Message::query();
    let name = Name::from_ascii("web.lab.svc.cluster.local.").unwrap();
    message.add_query(Query::query(name, RecordType::A));
    message.to_vec().unwrap()
}

fn is_answer(response: &[u8]) -> bool {
    let answers = Message::from_vec(response).unwrap().answers;
    answers.iter().any(|record| record.data.ip_addr() == Some(IpAddr::from([10, 96, 0, 80])))
}

/// Returns whether cluster DNS answers over UDP.
fn resolves(from: &Namespace) -> bool {
    let mut buffer = [0; 512];
    let received = udp_socket(from, DNS.parse().unwrap()).and_then(|socket| {
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.send(&query())?;
        socket.recv(&mut buffer)
    });
    received.is_ok_and(|len| is_answer(&buffer[..len]))
}

/// Runs commands, separated by `;`, on `n1`.
#[track_caller]
fn on_node(lab: &TestLab, commands: &str) -> String {
    let node = lab.namespace("n1").unwrap();
    commands.split("; ").map(|command| run(&node, command)).collect()
}

/// Returns the problems of `n1`, one per line.
fn problems(lab: &TestLab) -> String {
    let problems = lab.admin("n1").unwrap().status().unwrap().problems;
    problems.into_iter().map(|problem| problem.text + "\n").collect()
}

#[track_caller]
fn assert_no_problems(lab: &TestLab) {
    eventually("the status has no problem", || {
        let problems = problems(lab);
        eprint!("{problems}");
        problems.is_empty()
    });
}

/// Returns the HTTP status of a path on the metrics port of `n1`.
fn http_status(lab: &TestLab, path: &str) -> u16 {
    crate::ports::get(lab, "n1", path).0
}

/// Returns `weft_host_repairs_total` of `n1`, summed over the parts whose name starts with `part`.
fn repairs(lab: &TestLab, part: &str) -> u64 {
    let prefix = format!("weft_host_repairs_total{{part=\"{part}");
    let (_, _, metrics) = crate::ports::get(lab, "n1", "/metrics");
    let lines = metrics.lines().filter(|line| line.starts_with(&prefix));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}
