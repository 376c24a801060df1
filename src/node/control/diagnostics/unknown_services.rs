//! Traffic for addresses in the Service range that no Service has.
//!
//! Without Kubernetes, the range is a default that may hide a network behind the host's router. Nothing but
//! such traffic reveals that.

use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;

/// Number of drops that are reported, and how long after the last one they are forgotten.
const DROPS_MIN: u64 = 3;
const EXPIRY: Duration = Duration::from_secs(60);

/// How long the clients of a deleted Service are expected to keep trying.
const RETRIES: Duration = Duration::from_mins(15);

#[derive(Debug, Default)]
pub(in crate::control) struct UnknownServices {
    last_reading: Option<Reading>,
    ignored_until: Option<Instant>,
    recent: u64,
    last_drop: Option<Instant>,
}

/// What the node has at one moment.
#[derive(Debug, Clone, Copy)]
pub(in crate::control) struct Reading {
    /// The count of the drops as `no_such_service`.
    pub(in crate::control) dropped: u64,
    pub(in crate::control) services: usize,
}

impl UnknownServices {
    /// Applies a reading, and returns the problem.
    pub(in crate::control) fn follow(
        &mut self,
        reading: Reading,
        ranges: &[IpNetwork],
        now: Instant,
    ) -> Option<String> {
        let before = self.last_reading.replace(reading).unwrap_or(reading);
        if reading.services < before.services {
            self.ignored_until = Some(now + RETRIES);
        }

        // A new Service may explain the drops so far.
        let has_expired = self.last_drop.is_some_and(|last| now >= last + EXPIRY);
        if has_expired || reading.services != before.services {
            self.recent = 0;
        }
        if reading.dropped > before.dropped && self.ignored_until.is_none_or(|end| now >= end) {
            self.recent += reading.dropped - before.dropped;
            self.last_drop = Some(now);
        }

        let ranges = Vec::from_iter(ranges.iter().map(ToString::to_string)).join(" or ");
        (self.recent >= DROPS_MIN).then(|| {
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
            unknown.follow(Reading { dropped, services }, &[], now).is_some()
        };

        assert!(!is_reported(9, 1, 0), "these precede the objects");
        assert!(!is_reported(11, 1, 1));
        assert!(is_reported(12, 1, 2));
        assert!(!is_reported(12, 1, 62));
        assert!(!is_reported(50, 0, 63));
        assert!(is_reported(60, 0, 1000));
    }
}
