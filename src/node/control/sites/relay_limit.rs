//! The report of a relay that drops far more than TCP's congestion control would cause.

use std::time::{Duration, Instant};

use overlay::sites::DropReason;

use super::Sites;
use crate::control::diagnostics::Subject;

/// The period over which the traffic is summed.
const PERIOD: Duration = Duration::from_secs(10);

/// Only the number of dropped datagrams is known, and most are full.
const DATAGRAM_LEN: u64 = 1400;

/// The relay's counters at one time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    at: Instant,
    relayed_bytes: u64,
    dropped: u64,
}

impl Reading {
    /// Whether a fifth of the traffic was dropped since `before`.
    fn is_overloaded_since(self, before: Self) -> bool {
        let relayed = self.relayed_bytes.saturating_sub(before.relayed_bytes);
        let dropped = self.dropped.saturating_sub(before.dropped).saturating_mul(DATAGRAM_LEN);
        dropped > relayed / 4
    }
}

impl Sites<'_> {
    pub(super) fn check_relay_limit(&mut self, now: Instant) {
        let Some(sites) = self.node.sites() else { return };
        let reading = Reading {
            at: now,
            relayed_bytes: sites.relayed_bytes(),
            dropped: sites.dropped(DropReason::RelayLimit),
        };

        let before = *self.state.relay_reading.get_or_insert(reading);
        if now < before.at + PERIOD {
            return;
        }
        self.state.relay_reading = Some(reading);

        let problem = reading.is_overloaded_since(before).then(|| {
            "this relay drops much of a node's traffic, which exceeds its share of `relay_mbit_max` under \
             [sites]. Raise that if the link allows it, or slow the sender down"
                .to_owned()
        });
        self.cx.diagnostics.set_problem(Subject::RelayLimit, problem);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_few_drops_that_slow_tcp_down_are_no_overload() {
        let before = Reading { at: Instant::now(), relayed_bytes: 5000, dropped: 900 };
        let after = |dropped| Reading { relayed_bytes: 1_405_000, dropped, ..before };

        assert!(!before.is_overloaded_since(before));
        assert!(!after(950).is_overloaded_since(before));
        assert!(after(1900).is_overloaded_since(before));
    }
}
