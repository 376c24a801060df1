//! Cluster soak: real daemons carry traffic while a seed picks [operations](operations). After each
//! round the [invariants](checks) must hold.
//!
//! `WEFT_SOAK_SECONDS` sets the duration and `WEFT_SEED` the seed. A failing run prints both its
//! seed and its operations.

mod checks;
mod cluster;
mod diagnosis;
mod egress;
mod exchange;
mod links;
mod operations;
mod outage;
mod router;
mod sites;

use std::time::Instant;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::cluster::Cluster;
use self::operations::Operation;
use crate::common::{IP, NFT, require_labs, require_programs};

#[test]
fn connections_survive_random_operations() {
    require_labs();
    require_programs(&[IP, NFT, ("sysctl", "procps"), ("tc", "iproute2")]);
    let seed = std::env::var("WEFT_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("WEFT_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::start();
    cluster.check();
    let started = Instant::now();
    while started.elapsed() < crate::soak::length() {
        for _ in 0..rng.random_range(1..=3) {
            let operation = Operation::random(&mut rng);
            println!("{:7.1?} {operation:?}", started.elapsed());
            cluster.apply(operation);
        }
        println!("{:7.1?} check", started.elapsed());
        cluster.check();
    }
    cluster.finish();
}
