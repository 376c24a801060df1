//! The model-based test with real daemons in network namespaces. `tests/model` has the model, and
//! `tests/model_drivers/src/lib.rs` shows how to replay a failure.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "only tests are in here")]

#[macro_use]
extern crate harness;

mod daemons;
mod hosts;
mod network;
mod objects;
mod pods;
mod probes;
mod proxy;
mod reports;
mod testbed;
mod traffic;
mod wire;

use std::env;
use std::process::ExitCode;

use model::cluster::{Feature, untested_pairs};
use model::{generate, known};
use model_drivers::search::{self, Case};
use model_drivers::{addresses, manifests};
use test_support::common;

use crate::common::{Missing, skip};
use crate::testbed::Testbed;

/// Their clusters have every supported pair of features. They avoid the operations that provoke races
/// which the list of known failures still lacks.
const FIXED_SEEDS: [u64; 7] = [988, 4813, 9073, 13_274, 14_975, 18_683, 37_216];
const FIXED_ROUNDS: usize = 2;

fn main() -> ExitCode {
    // Each test runs several clusters at once.
    let code = harness::run_serially();

    let is_runner = harness::evidence_dir().is_none();
    if is_runner {
        eprintln!("Known failures, from tests/model/known-failures.yaml:");
        known::failures().unwrap().iter().for_each(|failure| eprintln!("- {failure}"));
    }
    code
}

#[test]
fn the_fixed_seeds_have_every_pair_of_features_and_both_data_paths() {
    let clusters = FIXED_SEEDS.map(|seed| generate::scenario(seed, 0).cluster);
    let untested = untested_pairs(&clusters);
    assert!(untested.is_empty(), "{untested:?}");
    assert!(clusters.iter().any(|cluster| !cluster.has(Feature::FastPath)));
}

#[test]
fn generated_scenarios_hold() {
    testbed::require_prerequisites();

    let fixed = FIXED_SEEDS.map(|seed| Case::of_seed::<Testbed>(seed, FIXED_ROUNDS));
    search::assert_generated_hold::<Testbed>(&fixed);
}

#[test]
fn generated_upgrades_hold() {
    testbed::require_prerequisites();
    if env::var_os("WEFT_RELEASED").is_none() {
        skip(Missing::Program, "no binary of a release; `.ci/run upgrade` builds it");
    }

    let case = |seed| Case { name: format!("upgrade-{seed}"), scenario: generate::upgrade(seed) };
    search::assert_hold::<Testbed>(&FIXED_SEEDS.map(case));
}

#[test]
fn saved_scenarios_hold() {
    testbed::require_prerequisites();
    search::assert_saved_hold::<Testbed>();
}

#[test]
fn known_failures_still_fail() {
    testbed::require_prerequisites();

    let is_soak = env::var_os("WEFT_SOAK_SECONDS").is_some();
    let mut failures = known::failures().unwrap();
    failures.retain(|failure| is_soak || !failure.is_rare);
    search::assert_still_fail::<Testbed>(&failures);
}
