//! The grace period for local pods after a daemon restart, and for nodes that just disappeared.
//!
//! During it, packets to those destinations do not cause ICMP unreachable errors. It ends only in
//! [`RestartGrace::ends`], which runs after the news of gossip are applied. By the clock alone, it would
//! end while a busy daemon has yet to read them.

use std::time::{Duration, Instant};

use vswitch::tables::Awaited;

/// Length of the grace period.
pub(in crate::control) const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The state of the grace period.
#[derive(Debug)]
pub(super) struct RestartGrace {
    /// When this daemon was started.
    started: Instant,
    is_restart: bool,
    is_starting: bool,
    /// Whether the grace period of the restart lasts, which also covers the local pods.
    awaits_all: bool,
    /// The end of the current grace period, if any.
    until: Option<Instant>,
    /// The number of peers in the tables.
    peers: usize,
}

impl RestartGrace {
    /// Creates the state at daemon startup. A restart begins a grace period.
    pub(super) fn new(is_restart: bool, now: Instant) -> Self {
        Self {
            started: now,
            is_restart,
            is_starting: false,
            awaits_all: is_restart,
            until: is_restart.then(|| now + GRACE_PERIOD),
            peers: 0,
        }
    }

    /// Stops or restarts the clock. Restoring many pods may take longer than the grace period, and
    /// gossip is not read meanwhile.
    pub(super) fn set_starting(&mut self, is_starting: bool, now: Instant) {
        *self = Self { is_starting, peers: self.peers, ..Self::new(self.is_restart, now) };
    }

    /// Returns when this daemon was started, unless it is the node's first.
    pub(super) fn restarted(&self) -> Option<Instant> {
        self.is_restart.then_some(self.started)
    }

    /// Records the number of peers. A decrease begins a grace period.
    pub(super) fn set_peers(&mut self, peers: usize, now: Instant) {
        if peers < self.peers {
            self.until = Some(now + GRACE_PERIOD);
        }
        self.peers = peers;
    }

    /// Returns `true` once when a grace period has ended.
    pub(super) fn ends(&mut self, now: Instant) -> bool {
        if self.is_starting {
            return false;
        }
        let restart_ends = self.awaits_all && now >= self.started + GRACE_PERIOD;
        self.awaits_all &= !restart_ends;
        self.until.take_if(|until| *until <= now).is_some() || restart_ends
    }

    /// Returns the destinations in their grace period. Without a lease, that includes all nodes.
    pub(super) fn awaited(&self, may_reach_peers: bool) -> Awaited {
        if self.awaits_all {
            Awaited::All
        } else if self.until.is_some() || !may_reach_peers {
            Awaited::Nodes
        } else {
            Awaited::Nobody
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_startup_does_not_use_up_the_grace_period() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut grace = RestartGrace::new(true, start);
        grace.set_starting(true, start);
        assert!(!grace.ends(at(9)) && grace.awaited(true) == Awaited::All);
        grace.set_starting(false, at(10));
        assert!(grace.awaited(true) == Awaited::All && grace.ends(at(15)));
    }

    #[test]
    fn a_lost_peer_does_not_prolong_the_grace_period_of_local_pods() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut grace = RestartGrace::new(true, start);
        grace.set_peers(2, at(1));
        grace.set_peers(1, at(3));
        assert!(grace.ends(at(5)) && grace.awaited(true) == Awaited::Nodes);
        assert!(grace.ends(at(8)) && grace.awaited(true) == Awaited::Nobody);
    }

    #[test]
    fn grace_covers_pods_after_restart_and_nodes_after_loss() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(RestartGrace::new(false, start).awaited(true), Awaited::Nobody);
        assert_eq!(RestartGrace::new(false, start).awaited(false), Awaited::Nodes);

        let mut grace = RestartGrace::new(true, start);
        grace.set_peers(3, at(1));
        assert_eq!(grace.awaited(true), Awaited::All);
        assert!(!grace.ends(at(4)) && grace.ends(at(5)) && !grace.ends(at(6)));
        assert_eq!(grace.awaited(true), Awaited::Nobody);

        grace.set_peers(2, at(60));
        assert_eq!(grace.awaited(true), Awaited::Nodes);
        assert!(grace.ends(at(65)));
        grace.set_peers(3, at(66));
        assert_eq!(grace.awaited(true), Awaited::Nobody);
    }
}
