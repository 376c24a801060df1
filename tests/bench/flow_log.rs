//! The cost of the flow log: two clusters that differ only in that setting, measured in turn.
//!
//! ```console
//! # cargo bench --bench flow_log -- --rounds 21
//! ```
//!
//! Needs root.

// A benchmark stops at the first failure and prints its table.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::net::UdpSocket;
use std::time::{Duration, Instant};

use bench::{Direction, Outcome, Plan, Server, Test};
use clap::Parser;
use lab::{Lab, LabConfig, sandbox};
use test_support::common::daemon::usage;
use test_support::common::flow_log::{Detail, restart_with_large_history};
use test_support::common::place::pod;
use test_support::common::service::{ask, serve};
use test_support::common::throughput::alternate;
use test_support::common::{TestLab, spread};

const STREAM: Test = Test::TcpThroughput { streams: 1, direction: Direction::Send };
const CONNECTIONS: Test = Test::ConnectRate { parallel: 4 };

/// Benchmark the flow log.
#[derive(Debug, Parser)]
struct Options {
    /// Number of rounds
    #[arg(long, default_value_t = 21)]
    rounds: usize,
    /// Passed by cargo; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let Options { rounds, .. } = Options::parse();
    if !sandbox::is_privileged() {
        return println!("not run: this needs root");
    }
    println!("without the log, with it, and the median ratio [range]");
    for mode in ["required", "off"] {
        let mut labs = [false, true].map(|enabled| {
            let extra = format!("[fast_path]\nmode = '{mode}'\n[flow_log]\nenabled = {enabled}\n");
            TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, extra, ..LabConfig::new("log") })
        });
        println!("fast path {mode}");
        for (name, test) in
            [("one TCP stream, Gbit/s", STREAM), ("connections per ms", CONNECTIONS)]
        {
            println!("  {name:<26}{}", alternate(rounds, |ix| measure(&labs[ix], test)));
        }
        let mut query = flowlog::Query::default();
        (query.edges, query.labels) = (true, false);
        println!(
            "  gaps: {:?}",
            labs[1].admin("n1").unwrap().flow_log(&query, true).unwrap().gaps()
        );
        labs.iter_mut().for_each(|lab| fill(lab));
        let times = (0..5).map(|_| {
            let started = Instant::now();
            assert!(
                labs[1].admin("n2").unwrap().flow_log(&query, true).unwrap().edges.len() >= 10_000
            );
            started.elapsed().as_secs_f64()
        });
        println!("  10,000 edges of another node: {:.2} s", spread(times)[1]);
        labs[1].admin("n2").unwrap().flow_log(&flowlog::Query::default(), true).unwrap();
        for (node, role) in [("n1", "with full tables"), ("n2", "after exporting them")] {
            let [without, with] = labs.each_ref().map(|lab| usage(lab, node).0);
            println!("  memory of {node} {role}: {with:.0} MB instead of {without:.0} MB");
        }
        labs.into_iter().for_each(TestLab::finish);
    }
}

fn measure(lab: &Lab, test: Test) -> f64 {
    let [client, server] = ["n1-p1", "n2-p1"].map(|name| pod(lab, name));
    let server =
        server.namespace.run(|| Server::start((server.addresses[0], 0).into())).unwrap().unwrap();
    let plan =
        Plan { test, warm_up: Duration::from_millis(200), duration: Duration::from_millis(500) };
    match client.namespace.run(|| bench::run(server.address(), &plan)).unwrap().unwrap() {
        Outcome::Throughput { bytes, elapsed, .. } => bytes as f64 * 8e-9 / elapsed.as_secs_f64(),
        Outcome::Connects { count, elapsed, .. } => count as f64 * 1e-3 / elapsed.as_secs_f64(),
        Outcome::Rate { .. } | Outcome::RoundTrip { .. } => unreachable!("no such test runs"),
    }
}

/// Fills n1's tables of edges, of recent connections and of open ones.
fn fill(lab: &mut Lab) {
    restart_with_large_history(lab, "n1", "first", Detail::Full);
    (0..10).for_each(|_| _ = measure(lab, CONNECTIONS));
    let [client, server] = ["n1-p1", "n2-p1"].map(|name| pod(lab, name));
    for port in [7, 8] {
        serve(lab, "n2-p1", port);
        let echo = |source| {
            let socket = UdpSocket::bind(("0.0.0.0", source)).unwrap();
            socket.connect((server.addresses[0], port)).unwrap();
            ask(&socket).unwrap();
        };
        client.namespace.run(|| (1..=25_000).for_each(echo)).unwrap();
    }
    for _ in 0..8 {
        let scanner = client.namespace.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
        (1..=u16::MAX)
            .for_each(|port| _ = scanner.send_to(b"?", (server.addresses[0], port)).unwrap());
    }
}
