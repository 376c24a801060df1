//! Every simulated failure scenario, each run with a few seeds.
//!
//! `cargo run --release -p overlay -F sim --example gossip_sweep` runs many more seeds and replays failures.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::thread;
use std::time::Duration;

use overlay::gossip::sim::cases::{self, CASES};
use overlay::gossip::sim::sweep::sweep;
use overlay::gossip::sim::trial;

/// Number of seeds per case, multiplied by `WEFT_SIM_FACTOR` if set.
const SEEDS: u64 = 12;

#[test]
fn invariants_hold_in_every_case() {
    let factor = std::env::var("WEFT_SIM_FACTOR")
        .map_or(1, |factor| factor.parse().expect("WEFT_SIM_FACTOR is a number"));
    let only = std::env::var("WEFT_SIM_CASE").unwrap_or_default();
    let jobs = thread::available_parallelism().map_or(1, Into::into);
    let mut broken = Vec::new();
    for case in CASES.iter().filter(|case| case.name.contains(&only)) {
        // Leave the most expensive cases to the sweep.
        if case.costs > 100 && only.is_empty() {
            continue;
        }
        let begun = std::time::Instant::now();
        let sum = sweep(case, 0..case.seeds(SEEDS * factor), jobs, |_| {});
        println!(
            "{:20} {:5} seeds, {:9} steps, {:3} disputes, {:3} losses, agreed after {:.2} s, {:?}",
            case.name,
            sum.seeds,
            sum.steps,
            sum.disputes,
            sum.losses,
            sum.slowest.as_secs_f64(),
            begun.elapsed()
        );
        let name = case.name;
        broken.extend(
            sum.failures
                .into_iter()
                .map(|(seed, violation)| format!("{name} with seed {seed}: {violation}")),
        );
    }
    assert!(
        broken.is_empty(),
        "{}\nreplay: cargo run --release -p overlay -F sim --example gossip_sweep -- --replay CASE SEED",
        broken.join("\n")
    );
}

/// Seeds that exposed bugs in long sweeps.
#[test]
fn regression_seeds_pass() {
    for (name, seed) in [
        // After disk loss, a node's counter matched its record in the cluster, and it did not
        // recover its lease.
        ("lost_disk", 1246),
        ("lost_disk", 7250),
        ("lost_disk", 7282),
        // The counters matched, so the record was never fetched and was overwritten.
        ("lost_disk", 8655),
        // A new incarnation advanced the counter past the record before reading it.
        ("lost_disk", 3736),
        // All three dials in the first five seconds were lost, so the node started alone.
        ("garbage", 92),
        ("garbage", 1695),
        // Nodes are unreachable while they share an underlay address.
        ("one_address_everywhere", 4661),
        ("one_address_everywhere", 5121),
        // All nodes had just started and treated each other's empty state as authoritative.
        ("anything", 32),
        ("anything", 450),
        // A node with an unwritable disk waited forever to send its leave message.
        ("anything", 480),
        // The better claim gets the route even before its owner uses it.
        ("anything", 7947),
    ] {
        let outcome = trial::run(cases::find(name).unwrap(), seed);
        assert!(outcome.violation.is_none(), "{name} with seed {seed}: {:?}", outcome.violation);
    }
}

#[test]
fn a_seed_replays_byte_for_byte() {
    for name in ["anything", "split_grow", "slow_disks"] {
        let case = cases::find(name).unwrap();
        let (outcome, history) = trial::replay(case, 7);
        let (again, same_history) = trial::replay(case, 7);
        assert_eq!((&outcome, history.to_string()), (&again, same_history.to_string()));
        assert_eq!(trial::run(case, 7), outcome, "tracing does not change the outcome");
        let (_, other) = trial::replay(case, 8);
        assert_ne!(history.to_string(), other.to_string());
        assert!(history.to_string().len() > 10 * history.render(Duration::ZERO).len());
    }
}
