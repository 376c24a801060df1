//! Runs of many scenarios at once, and the report of those that fail.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fs, thread};

use model::cluster::{Cluster, untested_pairs};
use model::known::{self, KnownFailure};
use model::scenario::Scenario;
use model::violation::Signature;
use model::{generate, shrink};

use crate::run::{self, Failure, Goal, Search};

/// The rounds of a fresh seed.
pub(crate) const ROUNDS: usize = 8;

/// A cluster mostly waits.
const CLUSTERS_PER_CPU: usize = 2;

/// The same for a cluster with two nodes and few routes.
const SMALL_CLUSTERS_PER_CPU: usize = 4;

/// A fault that needs a race gets this many runs to show itself.
const ATTEMPTS_MAX: usize = 16;
const RARE_ATTEMPTS_MAX: usize = 64;

/// The violations that a report shows. The evidence has all.
const SHOWN_MAX: usize = 12;

const SCENARIO_FILE: &str = "scenario.yaml";
const SIGNATURE_FILE: &str = "signature.json";

pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) scenario: Scenario,
}

impl Case {
    pub(crate) fn of_seed(seed: u64, rounds: usize) -> Self {
        Self { name: format!("seed-{seed}"), scenario: generate::scenario(seed, rounds) }
    }

    fn evidence_dir(&self) -> PathBuf {
        harness::evidence_dir().unwrap().join(&self.name)
    }

    /// Saves the scenario if it fails.
    fn find_new_failure(&self) -> Option<Failure> {
        let started = Instant::now();
        let evidence = self.evidence_dir();
        let goal = Goal { known: &known::failures().unwrap(), search: Search::Any(&evidence) };
        let outcome = run::run(&self.scenario, &goal);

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
        outcome.failure
    }

    fn report(&self, failure: &Failure) -> String {
        let mut text = format!("--- {}\n", self.name);
        for violation in failure.violations.iter().take(SHOWN_MAX) {
            writeln!(text, "{violation}").unwrap();
        }

        let evidence = self.evidence_dir();
        let file = evidence.join(SCENARIO_FILE);
        let command = "cargo test --test netns_model saved_scenarios";
        writeln!(text, "\n{}", failure.scenario).unwrap();
        writeln!(text, "Replay: WEFT_SCENARIO={} {command}", file.display()).unwrap();
        writeln!(text, "Shrink: WEFT_SHRINK={} {command}", evidence.display()).unwrap();
        text
    }
}

/// Asserts that the cases have only known failures.
pub(crate) fn assert_hold(cases: &[Case]) {
    let reports = in_parallel(CLUSTERS_PER_CPU, cases.iter(), |case| {
        case.find_new_failure().map(|failure| case.report(&failure))
    });

    let reports = String::from_iter(reports.into_iter().flatten());
    assert!(reports.is_empty(), "{reports}");
}

/// Runs consecutive seeds until the time is over and every pair of features has occurred. Reports all new
/// failures, and shrinks the first.
pub(crate) fn soak(first_seed: u64, length: Duration) {
    let started = Instant::now();

    let mut clusters = Vec::new();
    let cases = (first_seed..).map(|seed| Case::of_seed(seed, ROUNDS)).take_while(|case| {
        let is_done = started.elapsed() > length && untested_pairs(&clusters).is_empty();
        clusters.push(case.scenario.cluster.clone());
        !is_done
    });

    let failed = in_parallel(CLUSTERS_PER_CPU, cases, |case| {
        let failure = case.find_new_failure()?;
        println!("{}", case.report(&failure));
        Some(case)
    });

    let failed = Vec::from_iter(failed.into_iter().flatten());
    if let Some(first) = failed.first() {
        let shrunk = shrink_saved(&first.evidence_dir());
        panic!(
            "{} seeds have failed. The first, {}, shrinks to\n{shrunk}",
            failed.len(),
            first.name
        );
    }
}

/// Shrinks the failure whose evidence is in `dir`, and saves the result there.
pub(crate) fn shrink_saved(dir: &Path) -> Scenario {
    let read = |name| fs::read_to_string(dir.join(name)).unwrap();
    let scenario = read(SCENARIO_FILE).parse().unwrap();
    let signature = serde_json::from_str(&read(SIGNATURE_FILE)).unwrap();

    let started = Instant::now();
    let shrunk = shrunk(scenario, signature);
    println!("shrinking took {:.0?}", started.elapsed());

    fs::write(dir.join("shrunk.yaml"), shrunk.to_string()).unwrap();
    shrunk
}

pub(crate) fn assert_still_fail(failures: &[KnownFailure]) {
    let complaints = in_parallel(SMALL_CLUSTERS_PER_CPU, failures.iter(), |failure| {
        let started = Instant::now();
        let mut known = failures.to_vec();
        known.retain(|other| other.is_permanent() && other.name != failure.name);

        let goal = Goal {
            known: &known,
            search: Search::Again(&|violation| failure.is_shown_by(violation)),
        };
        let attempts = if failure.is_rare { RARE_ATTEMPTS_MAX } else { ATTEMPTS_MAX };
        let attempt = (1..=attempts).find(|_| run::run(&failure.scenario, &goal).failure.is_some());

        println!("{}: shown in attempt {attempt:?}, after {:.0?}", failure.name, started.elapsed());
        attempt.is_none().then(|| failure.name.clone())
    });

    let fixed = Vec::from_iter(complaints.into_iter().flatten());
    assert!(
        fixed.is_empty(),
        "these no longer fail; move them to tests/model/regressions.yaml: {fixed:?}"
    );
}

fn shrunk(scenario: Scenario, signature: Signature) -> Scenario {
    let known = known::failures().unwrap();
    let goal =
        Goal { known: &known, search: Search::Again(&|other| other.signature() == signature) };

    shrink::shrink(scenario, signature, |candidates| {
        let is_small = |cluster: &Cluster| cluster.nodes == 2 && cluster.focus.is_some();
        let are_small = candidates.iter().all(|candidate| is_small(&candidate.cluster));
        let per_cpu = if are_small { SMALL_CLUSTERS_PER_CPU } else { CLUSTERS_PER_CPU };

        let results = in_parallel(per_cpu, candidates.iter(), |candidate| {
            run::run(candidate, &goal).failure.is_some()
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
