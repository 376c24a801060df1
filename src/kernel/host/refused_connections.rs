//! The totals of the packets that the host's rules have refused for a frontend.

use std::collections::BTreeMap;

use plan::outputs::ruleset::frontends::REFUSALS;
use vswitch::counters::Totals;

/// Both fields are in the order of [`REFUSALS`].
#[derive(Debug, Default)]
pub(super) struct RefusedConnections {
    /// What the tables before the current one have counted.
    earlier: [u64; REFUSALS.len()],
    current: [u64; REFUSALS.len()],
}

impl RefusedConnections {
    /// Applies the readings of the table's counters.
    pub(super) fn update(&mut self, counters: &BTreeMap<String, u64>) {
        self.current = REFUSALS.map(|reason| counters.get(reason.as_str()).copied().unwrap_or(0));
    }

    /// Records that the table was replaced, which resets its counters.
    pub(super) fn reset_counters(&mut self) {
        for (earlier, current) in self.earlier.iter_mut().zip(&mut self.current) {
            *earlier += std::mem::take(current);
        }
    }

    /// Counts the packets like those that the switch has dropped.
    pub(super) fn add_to(&self, totals: &mut Totals) {
        for (ix, reason) in REFUSALS.into_iter().enumerate() {
            let packets = self.earlier[ix] + self.current[ix];
            totals.received += packets;
            totals.dropped[reason as usize] += packets;
        }
    }
}
