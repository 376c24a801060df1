//! Gossip scale benchmark: the production code in virtual time, with many nodes in one process.
//!
//! ```text
//! cargo run --release -p overlay -F sim --example gossip_scale                     100, 300 and 1000 nodes
//! cargo run --release -p overlay -F sim --example gossip_scale -- 1000:5 5000:0   nodes:pods per node
//! ```
//!
//! Clusters of up to 300 nodes start at 50 nodes per second. Larger ones begin already converged.
//!
//! The output is a Markdown table. Times are per-node propagation delays over several changes:
//! median, 99th percentile and maximum. Rates count UDP payload sent, as the average over all nodes
//! and for the busiest node. The network delays each datagram by 0.2 to 2 ms and loses 1%.

#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "command-line example")]

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use overlay::gossip::sim::Network;
use overlay::pods::{LocalPod, Pod};
use overlay::subnet::{MemberState, SubnetMap};

/// Polling interval while a change propagates.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The size of a measurement.
struct Extent {
    /// How many changes of each kind.
    changes: usize,
    /// Time allowed for earlier gossip to settle.
    pause: Duration,
    /// Duration of the idle and churn measurements.
    measured: Duration,
}

impl Extent {
    /// Shortens runs for the largest clusters, which simulate much slower than real time.
    fn of(nodes: usize) -> Self {
        let (changes, pause, measured) = if nodes > 1000 { (2, 2, 3) } else { (6, 20, 10) };
        let [pause, measured] = [pause, measured].map(Duration::from_secs);
        Self { changes, pause, measured }
    }
}

/// How many nodes are started per second of virtual time.
const STARTS_PER_S: usize = 50;

/// Larger clusters skip the startup phase.
const STARTS_MAX: usize = 300;

/// Limit that keeps pod addresses unique within a node's /24 during replacement.
const PODS_MAX: usize = 250;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let wanted: Vec<(usize, usize)> = match arguments.is_empty() {
        true => vec![(100, 30), (300, 30), (1000, 5)],
        false => arguments.iter().map(|text| parse(text)).collect(),
    };
    println!(
        "| nodes | pods | pod known | node joined | node left | node died | newcomer knows all | at rest | \
         with churn | memory per node | took |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|");
    for (nodes, pods) in wanted {
        let began = Instant::now();
        let row = measure(nodes, pods);
        println!("| {nodes} | {} | {row} | {:.0} s |", nodes * pods, began.elapsed().as_secs_f64());
    }
}

fn parse(text: &str) -> (usize, usize) {
    let parts = text.split_once(':').and_then(|(nodes, pods)| {
        Some((nodes.parse().ok()?, pods.parse().ok().filter(|pods| *pods <= PODS_MAX)?))
    });
    let Some(parts) = parts else {
        eprintln!(
            "{text} is not NODES:PODS, such as 1000:5, with at most {PODS_MAX} pods per node"
        );
        std::process::exit(2);
    };
    parts
}

fn measure(nodes: usize, pods: usize) -> String {
    let extent = Extent::of(nodes);
    let mut network = Network::new(1);
    network.config.lease.ranges = vec!["10.0.0.0/8".parse().unwrap()];
    network.config.nodes_max = nodes + 100;
    network.faults.loss = 0.01;
    say("starting");
    if nodes > STARTS_MAX {
        network.add_cluster(nodes);
    } else {
        for ix in 0..nodes {
            network.add_node();
            if ix % STARTS_PER_S == STARTS_PER_S - 1 {
                network.run_for(Duration::from_secs(1));
                network.share_knowledge();
            }
        }
    }
    until(&mut network, 300, "all nodes alive with a lease", |network| {
        network.running().all(|ix| {
            let knows = |map: &SubnetMap| map.reachable(network.id(ix)).count() == nodes - 1;
            !network.held(ix).is_empty() && network.map(ix).is_some_and(knows)
        })
    });
    let mut deployed = Deployed { pods, replaced: vec![0; nodes] };
    for ix in 0..nodes {
        deployed.advertise(&mut network, ix);
        if ix % STARTS_PER_S == STARTS_PER_S - 1 && pods > 0 {
            network.run_for(Duration::from_millis(200));
            network.share_knowledge();
        }
    }
    let total = nodes * pods;
    until(&mut network, 300, "all pods known", |network| {
        network.running().all(|ix| network.pods(ix).unwrap().len() == total)
    });
    // Let the startup gossip settle.
    network.run_for(extent.pause);
    network.share_knowledge();
    let rest = rate(&mut network, |network| network.run_for(extent.measured));
    say(&format!("at rest: {rest}"));

    say("pod changes");
    let mut known = Vec::new();
    for change in 0..extent.changes {
        let ix = change * 7919 % nodes;
        let name = deployed.replace_one(&mut network, ix);
        spread(&mut network, ix, &mut known, |network, other| {
            network.pods(other).unwrap().by_name("default", &name).next().is_some()
        });
    }
    say(&format!("pods known: {}; joins", times(&mut known)));
    let (mut joined, mut learned) = (Vec::new(), Vec::new());
    for _ in 0..extent.changes {
        let began = network.elapsed();
        let ix = network.add_node();
        // Claiming a subnet is slow by design, so measure only the propagation.
        let held = |network: &Network| !network.held(ix).is_empty();
        assert!(network.run_until(Duration::from_secs(30), held));
        let id = network.id(ix);
        spread(&mut network, ix, &mut joined, |network, other| {
            network
                .map(other)
                .unwrap()
                .members
                .get(&id)
                .is_some_and(|m| m.routes().next().is_some())
        });
        let total = network.pods(0).unwrap().len();
        let all = |network: &Network| network.pods(ix).unwrap().len() == total;
        assert!(network.run_until(Duration::from_secs(60), all));
        learned.push(network.elapsed() - began);
    }
    say(&format!("joined: {}; leaves", times(&mut joined)));
    let (mut left, mut died, mut memory) = (Vec::new(), Vec::new(), 0);
    let gone = |network: &Network, other: usize, ix: usize| {
        let member = network.map(other).unwrap().members.get(&network.id(ix));
        member.is_none_or(|member| matches!(member.state, MemberState::Dead | MemberState::Left))
    };
    for change in 0..extent.changes {
        let ix = nodes + change;
        if change % 2 == 0 {
            network.leave(ix);
            spread(&mut network, ix, &mut left, |network, other| gone(network, other, ix));
        } else {
            // This node joined on its own, so it shares no memory with the other nodes.
            let before = allocated();
            network.kill(ix);
            memory = before - allocated();
            spread(&mut network, ix, &mut died, |network, other| gone(network, other, ix));
        }
    }
    let churn =
        if pods == 0 { "-".to_owned() } else { churn(&mut network, &mut deployed, &extent) };
    format!(
        "{} | {} | {} | {} | {} | {} | {} | {:.1} MB",
        times(&mut known),
        times(&mut joined),
        times(&mut left),
        times(&mut died),
        times(&mut learned),
        rest,
        churn,
        memory as f64 / 1e6,
    )
}

/// Measures the send rate while each node replaces one pod per minute.
fn churn(network: &mut Network, deployed: &mut Deployed, extent: &Extent) -> String {
    network.run_for(extent.pause);
    let nodes = deployed.replaced.len();
    rate(network, |network| {
        let end = network.elapsed() + extent.measured;
        let pause = Duration::from_secs(60).div_f64(nodes as f64);
        for ix in (0..nodes).cycle() {
            if network.elapsed() >= end {
                break;
            }
            deployed.replace_one(network, ix);
            network.run_for(pause);
        }
    })
}

/// The pods of all nodes.
struct Deployed {
    /// Pods per node.
    pods: usize,
    /// Number of replacements so far, per node.
    replaced: Vec<usize>,
}

impl Deployed {
    /// Replaces a node's oldest pod, or creates its first. Returns the new pod's name.
    fn replace_one(&mut self, network: &mut Network, ix: usize) -> String {
        self.replaced[ix] += 1;
        self.advertise(network, ix);
        format!("web-{ix}-{}", self.replaced[ix] + self.pods)
    }

    fn advertise(&self, network: &mut Network, ix: usize) {
        let IpAddr::V4(base) = network.held(ix)[0].network() else { return };
        let [a, b, c, _] = base.octets();
        let last = self.replaced[ix] + self.pods;
        let count = if last == 0 { 0 } else { self.pods.max(1) };
        let pods = (last + 1 - count..=last).map(|number| {
            let labels = [
                ("app.kubernetes.io/name", "web".to_owned()),
                ("app.kubernetes.io/instance", format!("web-{ix}")),
                ("pod-template-hash", "7d4b9c6f8d".to_owned()),
            ];
            let host = u8::try_from(2 + number % PODS_MAX).unwrap();
            let pod = Pod {
                namespace: "default".to_owned(),
                name: format!("web-{ix}-{number}"),
                uid: Some(format!("8a7c1c1e-0000-4000-8000-{ix:06}{number:06}")),
                addresses: vec![IpAddr::from([a, b, c, host])],
                labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
                host_network: false,
            };
            LocalPod { pod, age: Duration::ZERO }
        });
        let pods = pods.collect();
        network.set_pods(ix, pods);
    }
}

/// Records how long each other node takes to learn of a change.
fn spread(
    network: &mut Network,
    source: usize,
    times: &mut Vec<Duration>,
    knows: impl Fn(&Network, usize) -> bool,
) {
    let began = network.elapsed();
    let mut missing: BTreeSet<usize> = network.running().filter(|ix| *ix != source).collect();
    while !missing.is_empty() {
        network.run_for(POLL_INTERVAL);
        let now = network.elapsed() - began;
        assert!(now < Duration::from_secs(120), "{} nodes never learn", missing.len());
        missing.retain(|ix| {
            if network.gossip(*ix).is_none() {
                // The node has finished leaving.
                return false;
            }
            let known = knows(network, *ix);
            if known {
                times.push(now);
            }
            !known
        });
    }
}

fn until(network: &mut Network, seconds: u64, what: &str, goal: impl Fn(&Network) -> bool) {
    let began = network.elapsed();
    while !goal(network) {
        let elapsed = network.elapsed() - began;
        assert!(elapsed < Duration::from_secs(seconds), "not within {seconds} s: {what}");
        network.run_for(Duration::from_secs(1));
        network.share_knowledge();
    }
    say(&format!("{what} after {:?}", network.elapsed() - began));
}

/// Returns the average and maximum per-node send rate during `work`.
fn rate(network: &mut Network, work: impl FnOnce(&mut Network)) -> String {
    let sent = |network: &Network| -> Vec<(usize, u64)> {
        let nodes = network.running();
        nodes.map(|ix| (ix, network.gossip(ix).unwrap().counters().sent_bytes)).collect()
    };
    let (before, began) = (sent(network), network.elapsed());
    work(network);
    let seconds = (network.elapsed() - began).as_secs_f64();
    let rates: Vec<f64> = before
        .iter()
        .filter_map(|(ix, before)| {
            let after = network.gossip(*ix)?.counters().sent_bytes;
            Some((after - before) as f64 / seconds / 1000.0)
        })
        .collect();
    let most = rates.iter().copied().fold(0.0, f64::max);
    format!("{:.1} kB/s, most {most:.1}", rates.iter().sum::<f64>() / rates.len() as f64)
}

fn times(times: &mut [Duration]) -> String {
    times.sort_unstable();
    let at = |percent: usize| {
        let ix = times.len() * percent / 100;
        times.get(ix.min(times.len() - 1)).map_or(0.0, Duration::as_secs_f64)
    };
    format!("{:.2} / {:.2} / {:.2} s", at(50), at(99), at(100))
}

/// Returns the allocated heap size in bytes (mallinfo(3)).
#[allow(unsafe_code, reason = "mallinfo2 has no safe wrapper")]
fn allocated() -> usize {
    // SAFETY: the function takes no arguments and returns plain integers.
    let info = unsafe { libc::mallinfo2() };
    info.uordblks + info.hblkhd
}

fn say(what: &str) {
    if std::env::var_os("WEFT_VERBOSE").is_some() {
        eprintln!("{what}, {} MB", allocated() / 1_000_000);
    }
}
