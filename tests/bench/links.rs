//! Linked clusters: throughput beside an encrypted cluster, recovery, and ten clusters with 1,000 exports.
//!
//! ```console
//! # cargo bench --bench links
//! # cargo bench --bench links -- --only throughput --rounds 15
//! ```
//!
//! Needs root and `nft`.

// A benchmark stops at the first failure and prints its table.
#![allow(clippy::unwrap_used, clippy::print_stdout)]
#![allow(clippy::disallowed_methods, reason = "it measures over fixed periods")]

use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use lab::{Cluster, Lab, LabConfig, sandbox};
use test_support::common::daemon::usage;
use test_support::common::links::{apply, clusters_lab, exported, link, wait_for_link};
use test_support::common::place::pod;
use test_support::common::service::{Connection, serve};
use test_support::common::sites::sites_lab;
use test_support::common::throughput::compare;
use test_support::common::{TestLab, spread, within};

const EAST: [&str; 3] = ["n1", "n2", "n3"];
const WEST: [&str; 3] = ["n4", "n5", "n6"];
const WEB: &str = "selector: {app: lab}, ports: [{port: 80}]";
const PATIENCE: Duration = Duration::from_secs(120);

/// Benchmark the links between clusters.
#[derive(Debug, Parser)]
struct Options {
    /// Run only `throughput`, `recovery` or `scale`
    #[arg(long, default_value = "")]
    only: String,
    /// Number of rounds
    #[arg(long, default_value_t = 21)]
    rounds: usize,
    /// Passed by cargo; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let options = Options::parse();
    if !sandbox::is_privileged() {
        return println!("not run: this needs root");
    }
    if "throughput".contains(&options.only) {
        throughput(options.rounds);
    }
    if "recovery".contains(&options.only) {
        recovery();
    }
    if "scale".contains(&options.only) {
        scale();
    }
}

/// n3 and n6 are no gateways. The ranges differ, which costs the same: a gateway always rewrites the address.
fn linked(extra: &str) -> TestLab {
    let config = LabConfig { extra: extra.to_owned(), ..LabConfig::new("linked") };
    let mut west = Cluster::of(&WEST);
    west.lease = Some("ranges = ['10.10.0.0/16']".to_owned());
    let lab = clusters_lab(config, &[("east", Cluster::of(&EAST)), ("west", west)]);
    link(&lab, ("n1", "--name east --alias 10.10.0.0/16"), ("n4", "--name west"));
    wait_for_link(&lab, &EAST, "west");
    wait_for_link(&lab, &WEST, "east");
    lab
}

fn throughput(rounds: usize) {
    let plain = sites_lab(LabConfig { nodes: 2, ..LabConfig::new("plain") }, &[]);
    let [client, server] = ["n1-p1", "n2-p1"].map(|name| pod(&plain, name));
    let baseline = (client.namespace, server.namespace, server.addresses[0]);
    println!(
        "one TCP stream in Gbit/s: in an encrypted cluster, across a link, and the median ratio [range]"
    );
    for mode in ["off", "require"] {
        let lab = linked(&format!("[encryption]\nmode = '{mode}'\n"));
        for (ends, from, to) in [("gateways", "n1", "n4"), ("other nodes", "n3", "n6")] {
            let [client, server] = [from, to].map(|node| pod(&lab, &format!("{node}-p1")));
            let stream = (client.namespace, server.namespace, server.addresses[0]);
            let name = format!("between {ends}, encryption {mode}");
            println!("  {name:<42}{}", compare([&baseline, &stream], rounds));
        }
        lab.finish();
    }
    plain.finish();
}

fn seconds(wait: impl FnOnce()) -> f64 {
    let started = Instant::now();
    wait();
    started.elapsed().as_secs_f64()
}

fn print_times(name: &str, times: impl Iterator<Item = f64>) {
    let [min, median, max] = spread(times);
    println!("  {name:<42}{median:>6.1} [{min:.1}, {max:.1}]");
}

/// Waits until the imports of `node` have this many ready endpoints in all.
fn wait_for_endpoints(lab: &Lab, node: &str, expected: usize) {
    within(PATIENCE, || {
        // Listing 1,000 imports takes time from the daemon.
        thread::sleep(Duration::from_millis(100));
        let imports = lab.admin(node).unwrap().imports().unwrap();
        let count = imports.iter().flat_map(|import| import.endpoints.values()).sum::<usize>();
        (count == expected).then_some(()).ok_or_else(|| format!("{node} has {count} endpoints"))
    });
}

fn recovery() {
    println!("recovery in seconds: the median [range]");
    let mut lab = linked("");
    serve(&lab, "n6-p1", 80);
    apply(&lab, "n4", &exported("web", WEB));
    let server = pod(&lab, "n6-p1").addresses[0];
    let client = lab.namespace("n3-p1").unwrap();
    let mut connection = Connection::open_within(&client, (server, 80).into(), PATIENCE).unwrap();
    let settle = |lab: &Lab| {
        wait_for_link(lab, &EAST, "west");
        wait_for_link(lab, &WEST, "east");
        thread::sleep(Duration::from_secs(3));
    };
    // Only some gateways are on the connection's way, so the maximum is the figure that counts.
    let times = ["n1", "n2", "n4", "n5"].repeat(2).into_iter().map(|gateway| {
        settle(&lab);
        connection.many(10).unwrap();
        lab.cut(gateway).unwrap();
        let time = seconds(|| drop(connection.again().unwrap()));
        lab.heal(gateway).unwrap();
        time
    });
    print_times("a request after the loss of a gateway", times);
    let times = (0..5).map(|_| {
        settle(&lab);
        wait_for_endpoints(&lab, "n3", WEST.len());
        lab.divide(&WEST).unwrap();
        let time = seconds(|| wait_for_endpoints(&lab, "n3", 0));
        lab.unite().unwrap();
        time
    });
    print_times("the endpoints of a lost cluster leave", times);
    lab.finish();
}

/// Each of ten clusters is linked to all others, and exports 100 Services with three endpoints.
fn scale() {
    println!("ten clusters with 45 links and 1,000 exports, in seconds: the median [range]");
    let nodes = Vec::from_iter((1..=10).map(|number| format!("n{number}")));
    let clusters = Vec::from_iter(nodes.iter().map(|node| (node.as_str(), Cluster::of(&[node]))));
    let mut lab = clusters_lab(LabConfig::new("ten"), &clusters);
    for node in &nodes {
        (0..2).for_each(|_| drop(lab.add_pod(node).unwrap()));
    }
    let alone = usage(&lab, "n1").0;
    for (ix, one) in nodes.iter().enumerate() {
        for other in &nodes[..ix] {
            link(&lab, (one, &format!("--name {one}")), (other, &format!("--name {other}")));
        }
    }
    let everywhere =
        |lab: &Lab, count| nodes.iter().for_each(|node| wait_for_endpoints(lab, node, count));
    let time = seconds(|| {
        for node in &nodes {
            let exports = (0..100).map(|number| exported(&format!("{node}-{number}"), WEB));
            apply(&lab, node, &String::from_iter(exports));
        }
        everywhere(&lab, 3000);
    });
    print_times("applying and importing all exports", [time].into_iter());
    let times = (1..=5).map(|count| {
        lab.add_pod("n1").unwrap();
        seconds(|| wait_for_endpoints(&lab, "n10", 3000 + 100 * count))
    });
    print_times("a new pod of 100 Services is imported", times);
    thread::sleep(Duration::from_secs(5));
    let before = usage(&lab, "n5");
    thread::sleep(Duration::from_secs(20));
    let (memory, cpu) = usage(&lab, "n5");
    let percent = (cpu - before.1) / 20.0 * 100.0;
    println!(
        "  an idle gateway: {memory:.0} MB ({alone:.0} without links), {percent:.1}% of a CPU"
    );
    lab.finish();
}
