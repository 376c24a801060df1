//! The soak of a cluster whose nodes are behind NAT. It needs another topology than the main one.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use weft::lab::{LabConfig, Nat};

use crate::common::place::pod;
use crate::common::service::{Connection, serve};
use crate::common::sites::{renumber, sites_lab};
use crate::common::{IP, NFT, daemon, require_labs, require_programs, wait_until_healthy};

const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
const SITES: [(&str, Nat, &[&str]); 2] =
    [("home", Nat::Masquerade, &["n3", "n4"]), ("mobile", Nat::Symmetric, &["n5"])];
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
enum Operation {
    /// A router forgets its mappings, and may get another address.
    Reset {
        site: usize,
        is_renumbered: bool,
    },
    /// The traffic must flow while the relay is away.
    CutRelay(&'static str),
    Kill(&'static str),
    Restart(&'static str),
    HandOver(&'static str),
}

impl Operation {
    fn random(rng: &mut StdRng) -> Self {
        let node = NODES[rng.random_range(0..NODES.len())];
        match rng.random_range(0..7) {
            0..3 => {
                Self::Reset { site: rng.random_range(0..SITES.len()), is_renumbered: rng.random() }
            }
            3 => Self::CutRelay(NODES[rng.random_range(0..2)]),
            4 => Self::Kill(node),
            5 => Self::Restart(node),
            _ => Self::HandOver(node),
        }
    }
}

#[test]
fn connections_survive_random_operations_on_sites() {
    require_labs();
    require_programs(&[IP, NFT]);
    let seed = std::env::var("WEFT_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("WEFT_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut lab = sites_lab(LabConfig { nodes: 5, ..LabConfig::new("sites-soak") }, &SITES);
    lab.state().pods().for_each(|(_, pod)| serve(&lab, &pod.name, 80));
    let mut connections = [("n3", "n4"), ("n4", "n5"), ("n5", "n3"), ("n1", "n5"), ("n3", "n2")]
        .map(|(from, to)| {
            let [client, server] = [from, to].map(|node| pod(&lab, &format!("{node}-p1")));
            let connection = Connection::open_within(
                &client.namespace,
                (server.addresses[0], 80).into(),
                PATIENCE,
            );
            ([from, to], connection.unwrap())
        });
    let mut exchange = |without: &str| {
        for (ends, connection) in
            connections.iter_mut().filter(|(ends, _)| !ends.contains(&without))
        {
            connection.many(100).unwrap_or_else(|error| panic!("{ends:?}: {error}"));
        }
    };
    let (started, mut public) = (Instant::now(), [201, 202]);
    while started.elapsed() < crate::soak::length() / 4 {
        let operation = Operation::random(&mut rng);
        println!("{:7.1?} {operation:?}", started.elapsed());
        match operation {
            Operation::Reset { site, is_renumbered } => {
                let old = public[site];
                public[site] ^= u8::from(is_renumbered) << 4;
                renumber(&lab, SITES[site].0, old, public[site]);
            }
            Operation::CutRelay(node) => {
                lab.cut(node).unwrap();
                exchange(node);
                lab.heal(node).unwrap();
            }
            Operation::Kill(node) => lab.kill(node).and_then(|()| lab.start(node)).unwrap(),
            Operation::Restart(node) => lab.stop(node).and_then(|()| lab.start(node)).unwrap(),
            Operation::HandOver(node) => daemon::hand_over_and_back(&lab, node, || exchange("")),
        }
        exchange("");
        wait_until_healthy(&lab, PATIENCE);
    }
    lab.finish();
}
