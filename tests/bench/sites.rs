//! Throughput and recovery across NAT, beside an encrypted cluster without it and beside Nebula.
//!
//! ```console
//! # cargo bench --bench sites
//! # cargo bench --bench sites -- --only direct --rounds 15
//! ```
//!
//! Both clusters run at once and are measured in turn. Needs root, `nft` and `nebula`.

// A benchmark stops at the first failure and prints its table.
#![allow(clippy::unwrap_used, clippy::print_stdout)]
#![allow(clippy::disallowed_methods, reason = "it measures over fixed periods")]

use std::thread;
use std::time::{Duration, Instant};

use api::sites::SitePath;
use clap::Parser;
use lab::probe::Ping;
use lab::{Impairment, LabConfig, Nat, sandbox};
use test_support::common::nebula::Nebula;
use test_support::common::place::pod;
use test_support::common::service::{Connection, serve};
use test_support::common::sites::{path, renumber, sites_lab, wait_for_path};
use test_support::common::throughput::compare;
use test_support::common::{TestLab, eventually, spread};

/// n1 and n2 are the relays.
const SITES: [(&str, Nat, &[&str]); 3] = [
    ("home", Nat::Masquerade, &["n3"]),
    ("office", Nat::Masquerade, &["n4"]),
    ("mobile", Nat::Symmetric, &["n5"]),
];

/// Benchmark the paths to nodes behind NAT.
#[derive(Debug, Parser)]
struct Options {
    /// Run only the measurements whose name contains this text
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
    let mut lab = sites_lab(LabConfig { nodes: 5, ..LabConfig::new("nat") }, &SITES);
    wait_for_path(&lab, "n3", "n4", "direct");
    wait_for_path(&lab, "n3", "n5", "relayed");
    throughput(&lab, &options);
    if "recovery".contains(&options.only) {
        serve(&lab, "n5-p1", 80);
        recovery(&mut lab, "local links");
        let mut long = Impairment::default();
        (long.delay_us, long.loss) = (200_000, 0.02);
        lab.impair(|all| all.set(None, None, long)).unwrap();
        recovery(&mut lab, "200 ms of delay and 2% loss");
    }
    lab.finish();
}

fn throughput(lab: &TestLab, options: &Options) {
    let plain = sites_lab(LabConfig { nodes: 2, ..LabConfig::new("plain") }, &[]);
    let nebula = Nebula::start(lab);
    let pods = |lab: &TestLab, from: &str, to: &str| {
        let [client, server] = [from, to].map(|node| pod(lab, &format!("{node}-p1")));
        (client.namespace, server.namespace, server.addresses[0])
    };
    let hosts = (lab.namespace("n3").unwrap(), lab.namespace("n4").unwrap(), Nebula::address(4));
    eventually("Nebula connects", || {
        Ping::new(hosts.2).run(&hosts.0).is_ok_and(|report| report.is_ok())
    });
    let baseline = pods(&plain, "n1", "n2");
    let streams = [
        ("direct, one router", pods(lab, "n3", "n1")),
        ("direct, two routers", pods(lab, "n3", "n4")),
        ("relayed", pods(lab, "n3", "n5")),
        ("Nebula, two routers", hosts),
    ];
    println!("one TCP stream in Gbit/s: without NAT, with it, and the median ratio [range]");
    for (name, stream) in streams.iter().filter(|(name, _)| name.contains(&options.only)) {
        println!("  {name:<22}{}", compare([&baseline, stream], options.rounds));
    }
    drop(nebula);
    plain.finish();
}

/// Prints how long a request on an open, relayed TCP connection takes after each kind of event.
fn recovery(lab: &mut TestLab, links: &str) {
    println!("recovery in seconds with {links}: the median [range]");
    let server = (pod(lab, "n5-p1").addresses[0], 80).into();
    let mut connection =
        Connection::open_within(&lab.namespace("n3-p1").unwrap(), server, Duration::from_secs(60))
            .unwrap();
    for event in ["new public address", "lost mappings", "dead relay"] {
        let times = (0..6).map(|round| {
            thread::sleep(Duration::from_secs(6));
            connection.many(10).unwrap();
            let Some(SitePath::Relayed { relay }) = path(lab, "n3", "n5") else {
                panic!("no relay")
            };
            match event {
                "new public address" => {
                    renumber(lab, "home", [201, 211][round % 2], [211, 201][round % 2]);
                }
                "lost mappings" => renumber(lab, "mobile", 203, 203),
                _ => lab.cut(&relay).unwrap(),
            }
            let started = Instant::now();
            connection.again().unwrap();
            let seconds = started.elapsed().as_secs_f64();
            lab.heal(&relay).unwrap();
            seconds
        });
        let [min, median, max] = spread(times);
        println!("  {event:<22}{median:>6.1} [{min:.1}, {max:.1}]");
    }
}
