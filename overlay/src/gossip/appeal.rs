//! Confirmation probes for members that peers report dead.
//!
//! An isolated node declares all others dead and reports this to the first peer it reaches again.
//! Trusting that report would interrupt traffic between nodes that were never partitioned. A member
//! that is reported dead is therefore probed directly and keeps its routes while the response is
//! pending. Probes that it missed as a [suspect](super::suspects) count towards the limit, so a
//! real failure is usually accepted immediately.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::node_id::NodeId;

/// ID and address of a member that was reported dead.
pub(super) type ReportedDead = (NodeId, SocketAddr);

#[derive(Debug, Default)]
pub(super) struct ConfirmationProbes {
    pending: BTreeMap<ReportedDead, ConfirmationProbe>,
}

#[derive(Debug, Clone, Copy)]
struct ConfirmationProbe {
    until: Instant,
    next: Instant,
}

/// Number of confirmation probes per member.
pub(super) const QUESTIONS: u32 = 4;

impl ConfirmationProbes {
    /// Gives a member `time` to respond, reduced in proportion to the `asked` probes it has already
    /// missed. Returns `false` if no probes remain or a confirmation is already pending.
    pub(super) fn open(
        &mut self,
        member: ReportedDead,
        time: Duration,
        asked: u32,
        now: Instant,
    ) -> bool {
        if asked >= QUESTIONS || self.is_open(member) {
            return false;
        }
        let pause = time / QUESTIONS;
        let appeal =
            ConfirmationProbe { until: now + pause * (QUESTIONS - asked), next: now + pause };
        self.pending.insert(member, appeal);
        true
    }

    /// Returns whether a confirmation is pending for the member.
    pub(super) fn is_open(&self, member: ReportedDead) -> bool {
        self.pending.contains_key(&member)
    }

    /// Removes confirmations that have timed out or satisfy `is_over`. Returns the members to probe
    /// again and whether any confirmation ended.
    pub(super) fn tend(
        &mut self,
        time: Duration,
        now: Instant,
        is_over: impl Fn(ReportedDead) -> bool,
    ) -> (Vec<ReportedDead>, bool) {
        let before = self.pending.len();
        self.pending.retain(|member, appeal| now < appeal.until && !is_over(*member));
        let due = self.pending.iter_mut().filter(|(_, appeal)| appeal.next <= now);
        let due = due.map(|(member, appeal)| {
            appeal.next += time / QUESTIONS;
            *member
        });
        let due = due.collect();
        (due, self.pending.len() < before)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.pending.values().map(|appeal| appeal.until.min(appeal.next)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_member_is_probed_until_timeout() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let member = (NodeId([1; 16]), "192.0.2.1:7946".parse().unwrap());
        let mut appeals = ConfirmationProbes::default();
        assert!(appeals.open(member, second, 0, start));
        assert!(
            !appeals.open(member, second, 0, start + second / 2),
            "the timeout must not restart"
        );
        let mut asked = Vec::new();
        while let Some(now) = appeals.poll_timeout() {
            assert!(appeals.is_open(member));
            let (due, ended) = appeals.tend(second, now, |_| false);
            asked.extend(due.iter().map(|_| (now - start).as_millis()));
            assert_eq!(ended, now == start + second);
        }
        assert_eq!(asked, [250, 500, 750]);

        appeals.open(member, second, 0, start);
        assert_eq!(appeals.tend(second, start, |_| true), (Vec::new(), true));
        assert!(!appeals.is_open(member));
    }
}
