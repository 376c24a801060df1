//! Runs of many scenarios at once, and the report of those that fail.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use model::cluster::{Cluster, untested_pairs};
use model::generate::Repertoire;
use model::known::{self, KnownFailure};
use model::scenario::{self, Scenario};
use model::shrink;
use model::violation::Signature;

use crate::Driver;
use crate::run::{self, Failure, Goal, Outcome, Search};

/// The rounds of a fresh seed.
pub const ROUNDS: usize = 8;

/// A fault that needs a race gets this many runs to show itself.
const ATTEMPTS_MAX: usize = 16;
const RARE_ATTEMPTS_MAX: usize = 64;

/// The violations that a report shows. The evidence has all.
const SHOWN_MAX: usize = 12;

/// Many faults are races, which one run may miss.
const REPLAYS: usize = 4;

const SCENARIO_FILE: &str = "scenario.yaml";
const SIGNATURE_FILE: &str = "signature.json";

#[derive(Debug)]
pub struct Case {
    pub name: String,
    pub scenario: Scenario,
}

impl Case {
    pub fn of_seed<D: Driver>(seed: u64, rounds: usize) -> Self {
        let repertoire = Repertoire { lacks: D::LACKS, can_apply: D::can_apply };
        Self { name: format!("seed-{seed}"), scenario: repertoire.scenario(seed, rounds) }
    }

    fn evidence_dir(&self) -> PathBuf {
        harness::evidence_dir().unwrap().join(&self.name)
    }

    /// Saves the scenario if it fails.
    fn find_new_failure<D: Driver>(&self, known: &[KnownFailure]) -> Outcome {
        let started = Instant::now();
        let evidence = self.evidence_dir();
        let goal = Goal { known, search: Search::Any(&evidence) };
        let outcome = run::run::<D>(&self.scenario, &goal);

        let mut result = "passed".to_owned();
        if let Some(failure) = &outcome.failure {
            let signature = serde_json::to_string(&failure.violations[0].signature()).unwrap();
            fs::write(evidence.join(SIGNATURE_FILE), &signature).unwrap();
            fs::write(evidence.join(SCENARIO_FILE), failure.scenario.to_string()).unwrap();
            result = format!("FAILED with {signature}");
        }

        println!(
            "{}: {result} after {} rounds and {:.0?}; known failures: {:?}",
            self.name,
            outcome.rounds,
            started.elapsed(),
            outcome.known
        );
        outcome
    }

    fn report<D: Driver>(&self, failure: &Failure) -> String {
        let mut text = format!("--- {}\n", self.name);
        for violation in failure.violations.iter().take(SHOWN_MAX) {
            writeln!(text, "{violation}").unwrap();
        }

        let evidence = self.evidence_dir();
        let file = evidence.join(SCENARIO_FILE);
        let command = format!("cargo test --test {} saved_scenarios", D::TEST);
        writeln!(text, "\n{}", failure.scenario).unwrap();
        writeln!(text, "Replay: WEFT_SCENARIO={} {command}", file.display()).unwrap();
        writeln!(text, "Shrink: WEFT_SHRINK={} {command}", evidence.display()).unwrap();
        text
    }
}

/// Asserts that the cases have only known failures.
pub fn assert_hold<D: Driver>(cases: &[Case]) {
    let known = known::failures().unwrap();
    let reports = in_parallel(D::CLUSTERS_PER_CPU, cases.iter(), |case| {
        case.find_new_failure::<D>(&known).failure.map(|failure| case.report::<D>(&failure))
    });

    let reports = String::from_iter(reports.into_iter().flatten());
    assert!(reports.is_empty(), "{reports}");
}

/// Runs consecutive seeds until the time is over and every pair of features has occurred. Reports all new
/// failures, and shrinks the first.
fn soak<D: Driver>(first_seed: u64, length: Duration) {
    let known = known::failures().unwrap();
    let started = Instant::now();

    let mut clusters = Vec::new();
    let cases = (first_seed..).map(|seed| Case::of_seed::<D>(seed, ROUNDS)).take_while(|case| {
        let is_done = started.elapsed() > length && has_all_pairs::<D>(&clusters);
        clusters.push(case.scenario.cluster.clone());
        !is_done
    });

    let operations = AtomicUsize::new(0);
    let failed = in_parallel(D::CLUSTERS_PER_CPU, cases, |case| {
        let outcome = case.find_new_failure::<D>(&known);
        operations.fetch_add(outcome.operations, Ordering::Relaxed);
        println!("{}", case.report::<D>(&outcome.failure?));
        Some(case)
    });
    println!("{} operations in {:.0?}", operations.into_inner(), started.elapsed());

    let failed = Vec::from_iter(failed.into_iter().flatten());
    if let Some(first) = failed.first() {
        let shrunk = shrink_saved::<D>(&first.evidence_dir());
        panic!(
            "{} seeds have failed. The first, {}, shrinks to\n{shrunk}",
            failed.len(),
            first.name
        );
    }
}

/// Whether `clusters` have every pair of features that the driver has.
pub fn has_all_pairs<D: Driver>(clusters: &[Cluster]) -> bool {
    untested_pairs(clusters).iter().all(|pair| D::LACKS.iter().any(|it| pair.contains(it)))
}

/// Runs the seeds in `WEFT_SEEDS`, or fresh ones for `WEFT_SOAK_SECONDS`, or else the `fixed` cases.
pub fn assert_generated_hold<D: Driver>(fixed: &[Case]) {
    if let Ok(seconds) = env::var("WEFT_SOAK_SECONDS") {
        let first_seed = env::var("WEFT_SEED").map_or(1, |seed| seed.parse().unwrap());
        return soak::<D>(first_seed, Duration::from_secs(seconds.parse().unwrap()));
    }

    let Ok(seeds) = env::var("WEFT_SEEDS") else { return assert_hold::<D>(fixed) };
    let case = |seed: &str| Case::of_seed::<D>(seed.parse().unwrap(), ROUNDS);
    assert_hold::<D>(&Vec::from_iter(seeds.split_whitespace().map(case)));
}

/// Runs the file `WEFT_SCENARIO`, or shrinks the failure in the directory `WEFT_SHRINK`, or else runs the
/// shrunk scenarios of fixed faults.
pub fn assert_saved_hold<D: Driver>() {
    if let Some(dir) = env::var_os("WEFT_SHRINK") {
        panic!("the failure shrinks to\n{}", shrink_saved::<D>(dir.as_ref()));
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
            let possible = regressions.filter(|(_, scenario)| can_run::<D>(scenario));
            possible.map(|(name, scenario)| Case { name, scenario }).collect()
        }
    };
    assert_hold::<D>(&cases);
}

/// Whether the driver has the scenario's features and operations.
pub fn can_run<D: Driver>(scenario: &Scenario) -> bool {
    !D::LACKS.iter().any(|feature| scenario.cluster.has(*feature))
        && scenario.rounds().flatten().all(|operation| D::can_apply(*operation))
}

/// Shrinks the failure whose evidence is in `dir`, and saves the result there.
fn shrink_saved<D: Driver>(dir: &Path) -> Scenario {
    let read = |name| fs::read_to_string(dir.join(name)).unwrap();
    let scenario = read(SCENARIO_FILE).parse().unwrap();
    let signature = serde_json::from_str(&read(SIGNATURE_FILE)).unwrap();

    let started = Instant::now();
    let shrunk = shrunk::<D>(scenario, signature);
    println!("shrinking took {:.0?}", started.elapsed());

    fs::write(dir.join("shrunk.yaml"), shrunk.to_string()).unwrap();
    shrunk
}

pub fn assert_still_fail<D: Driver>(failures: &[KnownFailure]) {
    let complaints = in_parallel(2 * D::CLUSTERS_PER_CPU, failures.iter(), |failure| {
        let started = Instant::now();
        let mut known = failures.to_vec();
        known.retain(|other| other.is_permanent() && other.name != failure.name);

        let goal = Goal {
            known: &known,
            search: Search::Again(&|violation| failure.is_shown_by(violation)),
        };
        let attempts = if failure.is_rare { RARE_ATTEMPTS_MAX } else { ATTEMPTS_MAX };
        let attempt =
            (1..=attempts).find(|_| run::run::<D>(&failure.scenario, &goal).failure.is_some());

        println!("{}: shown in attempt {attempt:?}, after {:.0?}", failure.name, started.elapsed());
        attempt.is_none().then(|| failure.name.clone())
    });

    let fixed = Vec::from_iter(complaints.into_iter().flatten());
    assert!(
        fixed.is_empty(),
        "these no longer fail; move them to tests/model/regressions.yaml: {fixed:?}"
    );
}

fn shrunk<D: Driver>(scenario: Scenario, signature: Signature) -> Scenario {
    let known = known::failures().unwrap();
    let goal =
        Goal { known: &known, search: Search::Again(&|other| other.signature() == signature) };

    shrink::shrink(scenario, signature, |candidates| {
        let is_small = |cluster: &Cluster| cluster.nodes == 2 && cluster.focus.is_some();
        let are_small = candidates.iter().all(|candidate| is_small(&candidate.cluster));
        let per_cpu = if are_small { 2 * D::CLUSTERS_PER_CPU } else { D::CLUSTERS_PER_CPU };

        let results = in_parallel(per_cpu, candidates.iter(), |candidate| {
            run::run::<D>(candidate, &goal).failure.is_some()
        });
        println!(
            "{} of {} smaller scenarios fail",
            results.iter().filter(|fails| **fails).count(),
            results.len()
        );
        results
    })
}

/// Returns the results in the order of `items`, which are drawn only when a thread is free.
fn in_parallel<T, R: Send>(
    threads_per_cpu: usize,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let queue = Mutex::new(items.enumerate().fuse());
    let next = || queue.lock().unwrap().next();
    let results = Mutex::new(Vec::new());

    let threads = threads_per_cpu * thread::available_parallelism().unwrap().get();
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some((index, item)) = next() {
                    let result = work(item);
                    results.lock().unwrap().push((index, result));
                }
            });
        }
    });

    let mut results = results.into_inner().unwrap();
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
