//! Traffic for addresses in the Service range that no Service has.
//!
//! Without Kubernetes, the range is a default that may hide a network behind the host's router. Nothing but
//! such traffic reveals that.

use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use kernel::host::recent_count::RecentCount;

/// Number of drops that are reported, and how long after the last one they are forgotten.
const DROPS_MIN: u64 = 3;
const EXPIRY: Duration = Duration::from_secs(60);

/// How long the clients of a deleted Service are expected to keep trying.
const RETRIES: Duration = Duration::from_mins(15);

#[derive(Debug, Default)]
pub(in crate::control) struct UnknownServices {
    /// The number of Services at the last reading.
    services: Option<usize>,
    ignored_until: Option<Instant>,
    drops: RecentCount,
}

/// What the node has at one moment.
#[derive(Debug, Clone, Copy)]
pub(in crate::control) struct Reading {
    /// The count of the drops as `no_such_service`.
    pub(in crate::control) dropped: u64,
    pub(in crate::control) services: usize,
    /// Whether another daemon has run before, which may have seen a Service go.
    pub(in crate::control) is_restart: bool,
}

impl UnknownServices {
    /// Applies a reading, and returns the problem.
    pub(in crate::control) fn follow(
        &mut self,
        reading: Reading,
        ranges: &[IpNetwork],
        now: Instant,
    ) -> Option<String> {
        let before = self.services.replace(reading.services);
        if before.map_or(reading.is_restart, |before| reading.services < before) {
            self.ignored_until = Some(now + RETRIES);
        }

        // A new Service may explain the drops so far.
        if before != Some(reading.services) || self.ignored_until.is_some_and(|end| now < end) {
            self.drops.restart_at(reading.dropped);
        }
        let recent = self.drops.update(reading.dropped, EXPIRY, now);

        let ranges = Vec::from_iter(ranges.iter().map(ToString::to_string)).join(" or ");
        (recent >= DROPS_MIN).then(|| {
            format!(
                "traffic for addresses in {ranges} that no Service has is dropped. If one of your networks \
                 lies there, choose other `ranges` under [services] on all nodes"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_drops_are_reported_unless_a_service_has_just_gone() {
        let mut unknown = UnknownServices::default();
        let start = Instant::now();
        let mut is_reported = |dropped, services, seconds| {
            let now = start + Duration::from_secs(seconds);
            unknown.follow(Reading { dropped, services, is_restart: false }, &[], now).is_some()
        };

        assert!(!is_reported(9, 1, 0), "these precede the objects");
        assert!(!is_reported(11, 1, 1));
        assert!(is_reported(12, 1, 2));
        assert!(!is_reported(12, 1, 62));
        assert!(!is_reported(50, 0, 63));
        assert!(is_reported(60, 0, 1000));
    }

    #[test]
    fn a_service_may_have_gone_just_before_a_restart() {
        let mut unknown = UnknownServices::default();
        let start = Instant::now();
        let mut is_reported = |dropped, later| {
            let reading = Reading { dropped, services: 1, is_restart: true };
            unknown.follow(reading, &[], start + later).is_some()
        };

        assert!(!is_reported(0, Duration::ZERO));
        assert!(!is_reported(10, RETRIES / 2));
        assert!(is_reported(20, RETRIES));
    }
}
