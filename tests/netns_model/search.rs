//! Runs of many scenarios at once, and the report of those that fail.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use model::cluster::{Cluster, untested_pairs};
use model::known::{self, KnownFailure};
use model::scenario::Scenario;
use model::violation::Violation;
use model::{generate, shrink};

use crate::run::{self, Failure, Goal, Search};

/// The rounds of a fresh seed.
pub(crate) const ROUNDS: usize = 8;

/// A cluster mostly waits.
const CLUSTERS_PER_CPU: usize = 2;

/// The same for a cluster with two nodes and few routes.
const SMALL_CLUSTERS_PER_CPU: usize = 4;

/// A fault that needs a race gets this many runs to show itself.
const ATTEMPTS_MAX: usize = 6;

/// The violations that a report shows. The evidence has all.
const SHOWN_MAX: usize = 12;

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

    fn scenario_file(&self) -> PathBuf {
        self.evidence_dir().join("scenario.yaml")
    }

    /// Saves the scenario if it fails.
    fn find_new_failure(&self) -> Option<Failure> {
        let started = Instant::now();
        let evidence = self.evidence_dir();
        let goal = Goal { known: &known::failures().unwrap(), search: Search::Any(&evidence) };
        let outcome = run::run(&self.scenario, &goal);

        if let Some(failure) = &outcome.failure {
            fs::write(self.scenario_file(), failure.scenario.to_string()).unwrap();
        }

        let result = if outcome.failure.is_some() { "FAILED" } else { "passed" };
        println!(
            "{}: {result} after {} rounds and {:.0?}; known failures: {:?}",
            self.name,
            outcome.rounds,
            started.elapsed(),
            outcome.known
        );
        outcome.failure
    }

    /// Returns a description of the failure, after shrinking and saving its scenario if wanted.
    fn report(&self, failure: &Failure, shrinks: bool) -> String {
        let mut text = format!("--- {}\n", self.name);
        for violation in failure.violations.iter().take(SHOWN_MAX) {
            writeln!(text, "{violation}").unwrap();
        }

        let mut scenario = failure.scenario.clone();
        let path = self.scenario_file();

        if shrinks {
            println!("{text}shrinking {}", path.display());
            scenario = shrunk(scenario, &failure.violations[0]);
            fs::write(path.with_file_name("shrunk.yaml"), scenario.to_string()).unwrap();
        }

        let replay = "cargo test --test netns_model saved_scenarios";
        format!("{text}\n{scenario}\nReplay: WEFT_SCENARIO={} {replay}\n", path.display())
    }
}

/// Asserts that the cases have only known failures. With `WEFT_SHRINK=1`, shrinks the first other.
pub(crate) fn assert_hold(cases: &[Case]) {
    let failures = in_parallel(CLUSTERS_PER_CPU, cases.iter(), Case::find_new_failure);

    let wants_shrinking = env::var_os("WEFT_SHRINK").is_some_and(|value| value == "1");
    let mut reports = String::new();
    for (case, failure) in cases.iter().zip(failures) {
        let Some(failure) = failure else { continue };
        let is_first = reports.is_empty();
        reports += &case.report(&failure, wants_shrinking && is_first);
    }

    assert!(reports.is_empty(), "{reports}");
}

/// Runs consecutive seeds until the time is over and every pair of features has occurred. Shrinks the first
/// new failure.
pub(crate) fn soak(first_seed: u64, length: Duration) {
    let started = Instant::now();
    let has_failed = AtomicBool::new(false);

    let mut clusters = Vec::new();
    let cases = (first_seed..).map(|seed| Case::of_seed(seed, ROUNDS)).take_while(|case| {
        let is_done = started.elapsed() > length && untested_pairs(&clusters).is_empty();
        clusters.push(case.scenario.cluster.clone());
        !is_done && !has_failed.load(Ordering::Relaxed)
    });

    let failures = in_parallel(CLUSTERS_PER_CPU, cases, |case| {
        let failure = case.find_new_failure()?;
        has_failed.store(true, Ordering::Relaxed);
        Some((case, failure))
    });

    if let Some((case, failure)) = failures.into_iter().flatten().next() {
        let found = started.elapsed();
        let report = case.report(&failure, true);
        panic!(
            "{report}It was found after {found:.0?}, and shrunk after {:.0?}.",
            started.elapsed()
        );
    }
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
        let attempt =
            (1..=ATTEMPTS_MAX).find(|_| run::run(&failure.scenario, &goal).failure.is_some());

        println!("{}: shown in attempt {attempt:?}, after {:.0?}", failure.name, started.elapsed());
        attempt.is_none().then(|| failure.name.clone())
    });

    let fixed = Vec::from_iter(complaints.into_iter().flatten());
    assert!(
        fixed.is_empty(),
        "these no longer fail; move them to tests/model/regressions.yaml: {fixed:?}"
    );
}

fn shrunk(scenario: Scenario, violation: &Violation) -> Scenario {
    let known = known::failures().unwrap();
    let goal = Goal { known: &known, search: Search::Again(&|other| violation.resembles(other)) };

    shrink::shrink(scenario, violation, |candidates| {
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
