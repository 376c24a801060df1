//! Path health probing: detection, reporting and recovery when VXLAN is blocked but gossip passes,
//! or when large packets are silently dropped.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::net::IpAddr;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use crate::common::place::{gateways, pod, same_family};
use crate::common::stream::SteadyStream;
use crate::common::{
    NFT, TestLab, eventually, require_labs, require_programs, run, unexpected_problems,
    wait_until_healthy, within,
};
use api::events::{EventRecord, Level};
use api::{NodeStatus, PathStatus};
use lab::LabConfig;
use lab::probe::Ping;
use overlay::path::probe::PathState;

/// The three-second detection target, plus slack for loaded machines.
const NOTICED_MAX: Duration = Duration::from_secs(3 + 2);

/// The reduced path MTU and the resulting inner MTU over IPv4.
const NARROW: u16 = 1400;
const NARROW_INNER: u16 = 1350;

#[test(costly)]
fn heavy_loss_is_reported() {
    require_labs();
    require_programs(&[NFT]);
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, ..LabConfig::new("lossy") });

    drop_at(&lab, "n2", "udp dport 4789 numgen random mod 10 < 6");
    within(Duration::from_secs(120), || {
        let problems = format!("{:?}", unexpected_problems(&lab, "n1"));
        problems.contains("the path to node n2 loses").then_some(()).ok_or(problems)
    });

    run(&lab.namespace("n2").unwrap(), "nft delete table inet health");
    wait_until_healthy(&lab, Duration::from_secs(120));
    lab.finish();
}

#[test]
fn blocked_vxlan_is_detected_without_traffic() {
    require_labs();
    require_programs(&[NFT]);
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, ..LabConfig::new("firewall") });
    eventually("data passes both ways", || {
        [("n1", "n2"), ("n2", "n1")].iter().all(|(from, to)| {
            let path = path(&lab, from, to);
            path.state == PathState::Up && path.rtt_us.is_some_and(|rtt| rtt > 0)
        })
    });
    let line = shown(&lab, "n1", "n2");
    assert_eq!(
        (line.state.as_str(), line.data.as_str(), line.mtu.as_str()),
        ("alive", "ok", "1500")
    );
    assert!(line.rtt.ends_with('s') && line.loss.ends_with('%'), "{line:?}");
    assert_eq!(line.version, env!("CARGO_PKG_VERSION"));
    assert!(metric(&lab, "up") > 0.0 && metric(&lab, "rtt_seconds") > 0.0);

    let mut watch = Watch::start(&lab, "n1");
    drop_at(&lab, "n2", "udp dport 4789");
    let start = Instant::now();
    eventually("the path is dead", || shown(&lab, "n1", "n2").data == "dead");
    assert!(start.elapsed() < NOTICED_MAX, "after {:?}", start.elapsed());
    let line = shown(&lab, "n1", "n2");
    assert_eq!(line.state, "alive", "gossip passes");
    assert!(metric(&lab, "up") < 1.0 && metric(&lab, "loss_ratio") > 0.0);
    let status = lab.admin("n1").unwrap().status().unwrap();
    let problem = status.problems.iter().find(|problem| problem.text.contains("is down: its pods"));
    assert!(problem.is_some_and(|problem| problem.text.contains("n2")), "{:?}", status.problems);

    let event = watch.wait_for("path-down");
    assert_eq!((event.level, event.node.as_str()), (Level::Error, "n1"));
    assert!(event.text.contains("n2"), "{event:?}");
    let log = fs::read_to_string(lab.log_path("n1")).unwrap();
    assert!(log.contains(r#"code="path-down""#), "{log}");

    run(&lab.namespace("n2").unwrap(), "nft delete table inet health");
    let start = Instant::now();
    eventually("the path works again", || shown(&lab, "n1", "n2").data == "ok");
    assert!(start.elapsed() < NOTICED_MAX, "after {:?}", start.elapsed());
    eventually("the problem is gone", || unexpected_problems(&lab, "n1").is_empty());
    assert_eq!(watch.wait_for("path-up").about["node"], "n2");
    drop(watch);
    for node in ["n1", "n2"] {
        assert!(lab.admin(node).unwrap().counters().unwrap().offenders.is_empty());
    }
    lab.finish();
}

#[test(costly)]
fn mtu_black_hole_is_detected_and_reported_to_pods() {
    require_labs();
    require_programs(&[NFT, ("ethtool", "ethtool")]);
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 2, ..LabConfig::new("blackhole") });
    let (here, there) = (pod(&lab, "n1-p1"), pod(&lab, "n2-p1"));
    for node in ["n1", "n2"] {
        // So that the rule below sees packets as they would be on a wire.
        run(&lab.namespace(node).unwrap(), "ethtool -K eth0 tx off gso off gro off");
    }
    eventually("data passes", || path(&lab, "n1", "n2").state == PathState::Up);
    let target = there.addresses[0];
    let gateway = same_family(&gateways(&lab, "n1"), target);
    // Probe from a separate pod, because the streaming pod's kernel caches the path MTU.
    let beside = pod(&lab, "n1-p2");
    assert!(full(target, 1450).run(&beside.namespace).unwrap().is_ok());

    let stream = SteadyStream::start(&here.namespace, &there.namespace, target);
    drop_at(&lab, "n2", &format!("udp dport 4789 ip length > {NARROW}"));
    let start = Instant::now();
    eventually("the MTU is found", || path(&lab, "n1", "n2").mtu == NARROW);
    assert!(start.elapsed() < NOTICED_MAX, "after {:?}", start.elapsed());
    let line = shown(&lab, "n1", "n2");
    assert_eq!((line.data.as_str(), line.mtu.as_str()), ("narrow", "1400/1500"));
    assert_eq!((metric(&lab, "narrow"), metric(&lab, "mtu_bytes")), (1.0, NARROW.into()));
    assert_eq!(path(&lab, "n2", "n1").mtu, 1500, "the reverse path is unaffected");
    eventually("the peer reports the reduced MTU", || {
        path(&lab, "n2", "n1").pod_mtu_back == Some(NARROW_INNER)
    });

    eventually("pods receive the reduced MTU", || {
        let refused = full(target, 1450).run(&beside.namespace).unwrap();
        refused.error.as_deref() == Some(&*format!("too big: mtu {NARROW_INNER}, says {gateway}"))
    });
    assert!(full(target, NARROW_INNER).run(&beside.namespace).unwrap().is_ok());
    let status = lab.admin("n1").unwrap().status().unwrap();
    assert!(status.problems.iter().any(|problem| problem.text.contains("1400")), "{status:?}");

    run(&lab.namespace("n2").unwrap(), "nft delete table inet health");
    eventually("the path MTU recovers", || shown(&lab, "n1", "n2").mtu == "1500");
    assert!(unexpected_problems(&lab, "n1").is_empty());
    assert!(stream.finish() > 1_000_000);
    lab.finish();
}

/// Reads the first node's metrics for its path to the second.
fn metric(lab: &TestLab, name: &str) -> f64 {
    let (_, _, text) = crate::ports::get(lab, "n1", "/metrics");
    let series = format!("weft_path_{name}{{node=\"n2\"");
    let line = text.lines().find(|line| line.starts_with(&series)).expect(&series);
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// Drops matching inbound packets on a node.
fn drop_at(lab: &TestLab, node: &str, matches: &str) {
    let namespace = lab.namespace(node).unwrap();
    run(&namespace, "nft add table inet health");
    run(&namespace, "nft add chain inet health input { type filter hook input priority 0 ; }");
    run(&namespace, &format!("nft add rule inet health input {matches} drop"));
}

/// A running `weft watch`.
struct Watch {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Watch {
    /// Starts the command and waits until it has subscribed.
    fn start(lab: &TestLab, node: &str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
        let socket = lab.admin(node).unwrap().socket().to_owned();
        command.args(["watch", "-o", "json", "--socket"]).arg(socket);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut said = String::new();
        BufReader::new(child.stderr.take().unwrap()).read_line(&mut said).unwrap();
        assert!(said.contains("watching"), "{said}");
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    /// Reads up to the next event with this code.
    fn wait_for(&mut self, code: &str) -> EventRecord {
        let records = self.lines.by_ref().map(|line| serde_json::from_str(&line.unwrap()).unwrap());
        let mut records = records.inspect(|record: &EventRecord| eprintln!("{record:?}"));
        records.find(|record| record.code == code).expect("the event stream stays open")
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

fn full(target: IpAddr, packet_len: u16) -> Ping {
    let payload_len = usize::from(packet_len) - 20 - 8;
    Ping { payload_len, dont_fragment: true, count: 1, ..Ping::new(target) }
}

fn path(lab: &TestLab, from: &str, to: &str) -> PathStatus {
    let nodes = lab.admin(from).unwrap().nodes().unwrap();
    let node: Option<NodeStatus> = nodes.into_iter().find(|node| node.name == to);
    node.unwrap().path.unwrap()
}

/// A line of `weft nodes`.
#[derive(Debug)]
struct Line {
    state: String,
    data: String,
    rtt: String,
    loss: String,
    mtu: String,
    version: String,
}

fn shown(lab: &TestLab, node: &str, other: &str) -> Line {
    let socket = lab.admin(node).unwrap().socket().to_owned();
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    let output = command.arg("nodes").arg("--socket").arg(socket).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let mut lines = text.lines();
    // Columns are separated by two spaces and may contain single spaces.
    let cells = |line: &str| -> Vec<String> {
        line.split("  ")
            .map(|cell| cell.trim().to_owned())
            .filter(|cell| !cell.is_empty())
            .collect()
    };
    let heading = cells(lines.next().unwrap());
    let line = lines.find(|line| line.starts_with(other)).unwrap_or_else(|| panic!("{text}"));
    let found = cells(line);
    let cell = |name: &str| {
        let ix = heading.iter().position(|cell| cell == name);
        ix.and_then(|ix| found.get(ix)).unwrap_or_else(|| panic!("{name}: {text}")).clone()
    };
    Line {
        state: cell("STATE"),
        data: cell("DATA"),
        rtt: cell("RTT"),
        loss: cell("LOSS"),
        mtu: cell("MTU"),
        version: cell("VERSION"),
    }
}
