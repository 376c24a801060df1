//! One scenario, round by round.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use model::known::{KnownFailure, LastRound};
use model::operation::Operation;
use model::scenario::Scenario;
use model::violation::{Symptom, Violation};

use crate::Driver;

/// How soon after a restart a pod's traffic has to flow.
const RESUMPTION: Duration = Duration::from_secs(3);

/// The convergence time. It covers failure detection, TCP's backoff after an outage, and a busy machine.
const CONVERGENCE: Duration = Duration::from_secs(90);

/// The same if all that remains is a failure that is known or being reproduced.
const RECURRENCE: Duration = Duration::from_secs(20);

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(200);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(3);

/// What a run looks for.
pub(crate) struct Goal<'a> {
    /// It passes over the violations that these explain.
    pub(crate) known: &'a [KnownFailure],
    pub(crate) search: Search<'a>,
}

pub(crate) enum Search<'a> {
    /// Any other violation, which leaves its evidence in this directory.
    Any(&'a Path),
    /// One that has been seen before.
    Again(&'a (dyn Fn(&Violation) -> bool + Sync)),
}

#[derive(Default)]
pub(crate) struct Outcome {
    /// How many rounds have settled, without the set-up.
    pub(crate) rounds: usize,
    /// How many operations those rounds and the set-up have, with one `Settle` each.
    pub(crate) operations: usize,
    /// The names of the known failures that have occurred.
    pub(crate) known: BTreeSet<String>,
    pub(crate) failure: Option<Failure>,
}

pub(crate) struct Failure {
    /// The scenario up to the round that failed.
    pub(crate) scenario: Scenario,
    pub(crate) violations: Vec<Violation>,
}

pub(crate) fn run<D: Driver>(scenario: &Scenario, goal: &Goal<'_>) -> Outcome {
    let mut run = Run {
        testbed: D::create(scenario),
        goal,
        provoked: Vec::new(),
        log: String::new(),
        known: BTreeSet::new(),
        violations: Vec::new(),
    };

    let mut outcome = Outcome::default();
    let mut so_far = scenario.until_round(0);
    for (index, operations) in scenario.rounds().enumerate() {
        so_far = scenario.until_round(index);
        let round = LastRound::of(&so_far);
        run.provoked = goal.known.iter().filter(|it| it.is_provoked_by(&round)).collect();

        let has_settled = run.round(index, operations).unwrap_or_else(|error| {
            run.note(vec![Violation::new(Symptom::FailedOperation, format!("{error:#}"))]);
            false
        });

        // After a known failure that lasts, the cluster no longer follows the model.
        if !has_settled || !run.violations.is_empty() {
            break;
        }
        outcome.rounds = index;
        outcome.operations += operations.len() + 1;
    }

    if !run.violations.is_empty() {
        run.save_evidence();
        outcome.failure = Some(Failure { scenario: so_far, violations: run.violations });
    }
    Outcome { known: run.known, ..outcome }
}

struct Run<'a, D> {
    testbed: D,
    goal: &'a Goal<'a>,
    /// The known failures that can occur in this round.
    provoked: Vec<&'a KnownFailure>,
    /// The operations and violations, with their times.
    log: String,
    known: BTreeSet<String>,
    /// Those that the goal asks for.
    violations: Vec<Violation>,
}

impl<'a, D: Driver> Run<'a, D> {
    /// Returns whether the cluster has settled.
    fn round(&mut self, index: usize, operations: &[Operation]) -> Result<bool> {
        let is_setup = index == 0;
        if is_setup {
            self.testbed.start()?;
        }

        for (position, &operation) in operations.iter().enumerate() {
            self.log(&format!("{operation:?}"));
            self.testbed.apply(operation)?;

            if let Operation::Wait(seconds) = operation {
                self.watch(Duration::from_secs(seconds.into()));
            }
            if position == 0 && matches!(operation, Operation::RestartPod(_)) {
                self.expect_traffic_to_resume();
            }
            if operation == Operation::Diagnose {
                self.converge(|testbed| testbed.unexplained_outage());
            }
        }

        // Every route gets a probe while the outages last.
        if !is_setup {
            self.watch(self.testbed.sweep_time());
        }
        if !self.violations.is_empty() {
            return Ok(false);
        }

        self.log("Settle");
        self.testbed.apply(Operation::Settle)?;
        Ok(self.settle())
    }

    /// Notes the allowed routes that do not work after [`RESUMPTION`]. A wait for other nodes takes longer.
    fn expect_traffic_to_resume(&mut self) {
        self.testbed.judge().start_check();
        self.watch(RESUMPTION);

        let mut stalled = self.testbed.judge().unconfirmed();
        stalled.retain(|violation| violation.symptom == Symptom::Unreachable);
        self.note(stalled);
    }

    /// Checks the nodes' own view first, so that a denial which a probe confirms is also a lasting one.
    fn settle(&mut self) -> bool {
        if !self.converge(|testbed| testbed.wrong_reports())
            || !self.converge(|testbed| testbed.wrong_answers())
        {
            return false;
        }

        self.testbed.judge().start_check();
        if !self.converge(|testbed| testbed.judge().unconfirmed()) {
            return false;
        }

        self.testbed.settle();
        self.log("settled");
        self.watch(Duration::ZERO);
        true
    }

    /// Polls until `check` finds nothing, and returns whether that happened in time.
    fn converge(&mut self, check: fn(&mut D) -> Vec<Violation>) -> bool {
        let started = self.testbed.elapsed();
        while self.violations.is_empty() {
            // A check can take long on a busy machine, and shows the state at its beginning.
            let waited = self.testbed.elapsed() - started;
            let remaining = check(&mut self.testbed);
            let known = Vec::from_iter(remaining.iter().map(|it| self.explanation(it)));

            // Waiting does not cure a fault that needs only a configuration, and the run can go on with it.
            if known.iter().all(|failure| failure.is_some_and(KnownFailure::is_permanent)) {
                self.note(remaining);
                self.watch(Duration::ZERO);
                self.log("converged");
                return true;
            }

            let is_recurrence =
                matches!(self.goal.search, Search::Again(_)) || known.iter().all(Option::is_some);
            if waited > if is_recurrence { RECURRENCE } else { CONVERGENCE } {
                self.note(remaining);
                break;
            }

            // Some checks cost the daemons much CPU time.
            self.watch((waited / 3).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
        }
        false
    }

    /// Lets the traffic run, and takes the violations that the judge has found.
    fn watch(&mut self, length: Duration) {
        self.testbed.pass(length);

        let violations = self.testbed.judge().take_violations();
        self.note(violations);
    }

    fn note(&mut self, violations: Vec<Violation>) {
        for violation in violations {
            let explanation = self.explanation(&violation);
            let name = explanation.map_or("new", |failure| &failure.name);
            self.log(&format!("{violation} ({name})"));

            match (&self.goal.search, explanation) {
                (_, Some(failure)) => drop(self.known.insert(failure.name.clone())),
                (Search::Again(is_wanted), None) if !is_wanted(&violation) => {}
                (_, None) => self.violations.push(violation),
            }
        }
    }

    /// Returns the known failure that explains the violation.
    fn explanation(&self, violation: &Violation) -> Option<&'a KnownFailure> {
        self.provoked.iter().copied().find(|failure| failure.explains(violation))
    }

    /// The daemons' logs have the time of day.
    fn log(&mut self, line: &str) {
        let now = jiff::Timestamp::now();
        writeln!(self.log, "{now:.3} {:6.1?} {line}", self.testbed.elapsed()).unwrap();
    }

    fn save_evidence(&self) {
        if let Search::Any(evidence) = self.goal.search {
            self.testbed.save_evidence(evidence);
            fs::write(evidence.join("operations.log"), &self.log).unwrap();
        }
    }
}
