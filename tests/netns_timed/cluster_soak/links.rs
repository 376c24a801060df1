//! The soak of two linked clusters. It needs another topology than the main one.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use weft::lab::{Cluster, Lab, LabConfig};

use crate::common::links::{apply, clusters_lab, exported, link, reached_at, wait_for_link};
use crate::common::manual::shell;
use crate::common::place::pod;
use crate::common::service::{Connection, serve};
use crate::common::{daemon, require_labs, wait_until_healthy, within};

/// The first two nodes of each are its gateways.
const EAST: [&str; 3] = ["n1", "n2", "n3"];
const WEST: [&str; 3] = ["n4", "n5", "n6"];
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
enum Operation {
    /// The traffic must flow while the gateway is away.
    CutGateway(&'static str),
    /// East has another gateway for a while.
    MoveGateway,
    /// The clusters lose each other until their endpoints have left.
    Divide,
    /// West's Service gets a pod, or loses it.
    Scale,
    Kill(&'static str),
    Restart(&'static str),
    HandOver(&'static str),
}

impl Operation {
    fn random(rng: &mut StdRng) -> Self {
        let cluster = if rng.random() { EAST } else { WEST };
        let node = cluster[rng.random_range(0..cluster.len())];
        match rng.random_range(0..8) {
            0 | 1 => Self::CutGateway(cluster[rng.random_range(0..2)]),
            2 => Self::MoveGateway,
            3 => Self::Divide,
            4 => Self::Scale,
            5 => Self::Kill(node),
            6 => Self::Restart(node),
            _ => Self::HandOver(node),
        }
    }
}

#[track_caller]
fn wait_for_endpoints(lab: &Lab, expected: usize) {
    for node in EAST {
        within(PATIENCE, || {
            let imports = lab.admin(node).unwrap().imports().unwrap();
            let count = imports.first().map(|import| import.endpoints["west"]);
            (count == Some(expected)).then_some(()).ok_or_else(|| format!("{node}: {imports:?}"))
        });
    }
}

#[test]
fn connections_survive_random_operations_on_links() {
    require_labs();
    let seed = std::env::var("WEFT_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("WEFT_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let clusters = [("east", Cluster::of(&EAST)), ("west", Cluster::of(&WEST))];
    let mut lab = clusters_lab(LabConfig::new("links-soak"), &clusters);
    lab.state().pods().for_each(|(_, pod)| serve(&lab, &pod.name, 80));
    link(&lab, ("n1", "--name east"), ("n4", "--name west"));
    wait_for_link(&lab, &EAST, "west");
    wait_for_link(&lab, &WEST, "east");
    apply(&lab, "n4", &exported("web", "selector: {app: lab}, ports: [{port: 80}]"));
    let pairs =
        [("n3", "west", "n6"), ("n6", "east", "n1"), ("n2", "west", "n4"), ("n5", "east", "n3")];
    let mut connections = pairs.map(|(from, cluster, to)| {
        let [client, server] = [from, to].map(|node| pod(&lab, &format!("{node}-p1")));
        let server = (reached_at(&lab, from, cluster, server.addresses[0]), 80).into();
        ([from, to], Connection::open_within(&client.namespace, server, PATIENCE).unwrap())
    });
    let mut exchange = |without: &str| {
        for (ends, connection) in
            connections.iter_mut().filter(|(ends, _)| !ends.contains(&without))
        {
            connection.many(100).unwrap_or_else(|error| panic!("{ends:?}: {error}"));
        }
    };
    let (started, mut added) = (Instant::now(), None::<String>);
    while started.elapsed() < crate::soak::length() / 4 {
        let operation = Operation::random(&mut rng);
        println!("{:7.1?} {operation:?}", started.elapsed());
        match operation {
            Operation::CutGateway(node) => {
                lab.cut(node).unwrap();
                exchange(node);
                lab.heal(node).unwrap();
            }
            Operation::MoveGateway => {
                shell(&lab, "weft link gateways --node n2 west n3 n2");
                exchange("");
                shell(&lab, "weft link gateways --node n2 west n1 n2");
            }
            Operation::Divide => {
                lab.divide(&WEST).unwrap();
                wait_for_endpoints(&lab, 0);
                lab.unite().unwrap();
            }
            Operation::Scale => match added.take() {
                Some(pod) => lab.remove_pod(&pod).unwrap(),
                None => added = Some(lab.add_pod("n6").unwrap()),
            },
            Operation::Kill(node) => lab.kill(node).and_then(|()| lab.start(node)).unwrap(),
            Operation::Restart(node) => lab.stop(node).and_then(|()| lab.start(node)).unwrap(),
            Operation::HandOver(node) => daemon::hand_over_and_back(&lab, node, || exchange("")),
        }
        exchange("");
        wait_for_endpoints(&lab, WEST.len() + usize::from(added.is_some()));
        wait_for_link(&lab, &EAST, "west");
        wait_for_link(&lab, &WEST, "east");
        wait_until_healthy(&lab, PATIENCE);
    }
    lab.finish();
}
