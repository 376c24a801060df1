//! Invariants that must hold in every simulation.

use super::cluster::Cluster;

impl Cluster {
    /// Checks that every packet is accounted for.
    ///
    /// - For every current and past daemon run: received + originated = delivered + answered +
    ///   dropped, with nothing left in a queue.
    /// - All buffers have returned to their pool.
    /// - On the underlay: sent + duplicated = delivered + unclaimed + lost + cut + too long + in
    ///   flight.
    ///
    /// `Drop` also runs this check, unless the thread is already panicking.
    ///
    /// # Panics
    /// If an invariant is violated. The message lists all violations.
    pub fn check(&self) {
        let violations = self.violations();
        assert!(violations.is_empty(), "packet accounting failed:\n{}", violations.join("\n"));
    }

    /// Returns the violations that [`Cluster::check`] would report.
    pub fn violations(&self) -> Vec<String> {
        let machines = self.machines.iter();
        let nodes = machines
            .flat_map(|machine| machine.violations.iter().cloned().chain(machine.violations_now()));
        let mut violations: Vec<_> = nodes.collect();
        let totals = self.underlay_totals();
        let entered = totals.sent + totals.duplicated;
        let ended = totals.delivered
            + totals.unclaimed
            + totals.lost
            + totals.cut
            + totals.too_long
            + totals.on_the_way;
        if entered != ended {
            violations.push(format!("underlay: {entered} entered, {ended} ended: {totals:?}"));
        }
        violations
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.check();
        }
    }
}
