//! The interface between a run of a scenario and the cluster that it runs on.

use std::ops::DerefMut;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use model::cluster::Feature;
use model::judge::Judge;
use model::operation::Operation;
use model::scenario::Scenario;
use model::violation::Violation;

/// A cluster under traffic.
pub trait Driver: Sized {
    /// The name of its test program.
    const TEST: &str;

    /// How many clusters keep a CPU busy. Twice as many do so if they have two nodes and few routes.
    const CLUSTERS_PER_CPU: usize;

    /// The features that it cannot run.
    const LACKS: &[Feature];

    fn can_apply(operation: Operation) -> bool;

    fn create(scenario: &Scenario) -> Self;

    /// Starts the daemons, and waits until they have joined.
    fn start(&mut self) -> Result<()>;

    fn apply(&mut self, operation: Operation) -> Result<()>;

    /// Lets the traffic run.
    fn pass(&mut self, length: Duration);

    /// The time since the cluster was created.
    fn elapsed(&self) -> Duration;

    /// The time in which every route gets a probe.
    fn sweep_time(&self) -> Duration;

    fn judge(&mut self) -> impl DerefMut<Target = Judge>;

    /// Begins the next round, after a check has passed.
    fn settle(&mut self) {
        self.judge().settle();
    }

    /// Returns what is wrong in the nodes' status and inventory.
    fn wrong_reports(&self) -> Vec<Violation>;

    /// Returns the wrong answers of `weft explain` and of DNS.
    fn wrong_answers(&self) -> Vec<Violation>;

    /// Returns the allowed routes that do not work, unless a node reports a problem.
    fn unexplained_outage(&self) -> Vec<Violation>;

    fn save_evidence(&self, dir: &Path);
}
