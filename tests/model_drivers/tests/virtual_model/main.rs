//! The model-based test in virtual time, without privileges.
//!
//! Gossip, the compilers, the plan and the switch are the daemon's own. The [`kernel`] of each host, the
//! [`network`] with its NAT routers and the [`probes`]' sockets are small stand-ins that do what a plan
//! says. So are the prober, the announcer and the gateway of a link. Packets are never fragmented, and
//! nothing answers DNS.

#![allow(clippy::unwrap_used, reason = "only tests are in here")]

#[macro_use]
extern crate harness;

mod daemon;
mod dnat;
mod driver;
mod kernel;
mod link;
mod machine;
mod nat;
mod network;
mod observations;
mod operations;
mod packet;
mod probes;
mod reports;
mod simulation;
mod switch;
mod time;

use std::process::ExitCode;

use model_drivers::search::{self, Case};

use crate::simulation::Simulation;

/// The number of seeds that always run.
const FIXED_SEEDS: u64 = 40;
const FIXED_ROUNDS: usize = 3;

/// The known failures that need fragments, or a pod that greets its client.
const NOT_SIMULATED: [&str; 2] =
    ["reordered-fragments-are-dropped", "denied-flow-blocks-allowed-peer"];

fn main() -> ExitCode {
    // Each test uses all CPUs.
    harness::run_serially()
}

#[test]
fn generated_scenarios_hold() {
    let case = |seed| Case::of_seed::<Simulation>(seed, FIXED_ROUNDS);
    let fixed = Vec::from_iter((1..=FIXED_SEEDS).map(case));

    let clusters = Vec::from_iter(fixed.iter().map(|case| case.scenario.cluster.clone()));
    assert!(search::has_all_pairs::<Simulation>(&clusters));
    search::assert_generated_hold::<Simulation>(&fixed);
}

#[test]
fn saved_scenarios_hold() {
    search::assert_saved_hold::<Simulation>();
}

/// This shows that the simulation has the faults of real daemons.
#[test]
fn known_failures_still_fail() {
    let mut failures = model::known::failures().unwrap();
    failures.retain(|failure| !failure.is_rare && search::can_run::<Simulation>(&failure.scenario));
    failures.retain(|failure| !NOT_SIMULATED.contains(&failure.name.as_str()));
    search::assert_still_fail::<Simulation>(&failures);
}
