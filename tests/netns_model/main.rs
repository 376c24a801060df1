//! The model-based test with real daemons in network namespaces. `tests/model` has the model, and
//! `CONTRIBUTING.md` shows how to replay a failure.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "only tests are in here")]

#[macro_use]
extern crate harness;

mod addresses;
mod daemons;
mod hosts;
mod manifests;
mod network;
mod objects;
mod pods;
mod probes;
mod reports;
mod run;
mod search;
mod testbed;
mod traffic;
mod wire;

use std::process::ExitCode;
use std::time::Duration;
use std::{env, fs};

use model::cluster::{Feature, untested_pairs};
use model::scenario::Scenario;
use model::{generate, known, scenario};
use test_support::common;

use crate::common::{Missing, skip};
use crate::search::Case;

/// Their clusters have every supported pair of features. They avoid the operations that provoke races
/// which the list of known failures still lacks.
const FIXED_SEEDS: [u64; 7] = [988, 4813, 9073, 13_274, 14_975, 18_683, 37_216];
const FIXED_ROUNDS: usize = 2;

/// Many faults are races, which one run may miss.
const REPLAYS: usize = 4;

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

/// Runs the fixed seeds, or those in `WEFT_SEEDS`, or fresh ones for `WEFT_SOAK_SECONDS`.
#[test]
fn generated_scenarios_hold() {
    testbed::require_prerequisites();

    if let Ok(seconds) = env::var("WEFT_SOAK_SECONDS") {
        let first_seed = env::var("WEFT_SEED").map_or(1, |seed| seed.parse().unwrap());
        return search::soak(first_seed, Duration::from_secs(seconds.parse().unwrap()));
    }

    let cases = match env::var("WEFT_SEEDS") {
        Ok(seeds) => Vec::from_iter(
            seeds
                .split_whitespace()
                .map(|seed| Case::of_seed(seed.parse().unwrap(), search::ROUNDS)),
        ),
        Err(_) => Vec::from(FIXED_SEEDS.map(|seed| Case::of_seed(seed, FIXED_ROUNDS))),
    };
    search::assert_hold(&cases);
}

#[test]
fn generated_upgrades_hold() {
    testbed::require_prerequisites();
    if env::var_os("WEFT_RELEASED").is_none() {
        skip(Missing::Program, "no binary of a release; `.ci/run upgrade` builds it");
    }

    let case = |seed| Case { name: format!("upgrade-{seed}"), scenario: generate::upgrade(seed) };
    search::assert_hold(&FIXED_SEEDS.map(case));
}

/// Runs the shrunk scenarios of fixed faults, or the file `WEFT_SCENARIO`, or shrinks the failure in the
/// directory `WEFT_SHRINK`.
#[test]
fn saved_scenarios_hold() {
    testbed::require_prerequisites();

    if let Some(dir) = env::var_os("WEFT_SHRINK") {
        panic!("the failure shrinks to\n{}", search::shrink_saved(dir.as_ref()));
    }

    let cases = match env::var("WEFT_SCENARIO") {
        Ok(path) => {
            let scenario = fs::read_to_string(path).unwrap().parse::<Scenario>();
            let scenario = scenario.unwrap_or_else(|error| panic!("{error}"));
            let replay =
                |number| Case { name: format!("replay-{number}"), scenario: scenario.clone() };
            Vec::from_iter((1..=REPLAYS).map(replay))
        }
        Err(_) => {
            let regressions = scenario::regressions().unwrap().into_iter();
            regressions.map(|(name, scenario)| Case { name, scenario }).collect()
        }
    };
    search::assert_hold(&cases);
}

#[test]
fn known_failures_still_fail() {
    testbed::require_prerequisites();

    let is_soak = env::var_os("WEFT_SOAK_SECONDS").is_some();
    let mut failures = known::failures().unwrap();
    failures.retain(|failure| is_soak || !failure.is_rare);
    search::assert_still_fail(&failures);
}
