//! Leader election with a Lease object (coordination.k8s.io/v1). Performs no I/O.
//!
//! As in client-go, clocks need not be synchronized. A Lease expires when it has not changed for
//! its duration, measured on the observer's clock.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::{Value, json};

/// How long a Lease stays valid after its last observed change.
const LEASE_DURATION: Duration = Duration::from_secs(15);

/// How long a leader keeps acting without a renewal. It must stop before another node takes over.
const ACT_MAX: Duration = Duration::from_secs(10);

/// Interval between renewals.
pub const RENEW_PAUSE: Duration = Duration::from_secs(4);

/// Number of candidates: the first live nodes by name. The limit keeps the nodes of a large cluster
/// from all polling the Lease.
pub const CANDIDATES: usize = 3;

/// The next action on the Lease.
#[derive(Debug, Clone, PartialEq)]
pub enum Turn {
    /// Another node holds it.
    Leave,
    /// Create the Lease.
    Create(Value),
    /// Replace the version that was read.
    Update(Value),
}

/// One node's view of the Lease.
#[derive(Debug)]
pub struct Election {
    own: String,
    name: &'static str,
    /// The last observed resource version, and when it was first seen.
    seen: Option<(String, Instant)>,
    /// When this node last acquired or renewed the Lease.
    held_at: Option<Instant>,
}

impl Election {
    /// Creates the election state of node `own` for the Lease `name`.
    pub fn new(own: &str, name: &'static str) -> Self {
        Self { own: own.to_owned(), name, seen: None, held_at: None }
    }

    /// Decides the next action from the current Lease, which is `None` if it does not exist.
    pub fn turn(&mut self, lease: Option<&Value>, now: Instant, wall: Timestamp) -> Turn {
        let Some(lease) = lease else {
            return Turn::Create(self.lease(&json!({}), wall, 0));
        };
        let version = lease["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        if self.seen.as_ref().is_none_or(|(known, _)| known != version) {
            self.seen = Some((version.to_owned(), now));
        }
        let holder = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
        let duration = lease["spec"]["leaseDurationSeconds"]
            .as_u64()
            .map_or(LEASE_DURATION, Duration::from_secs);
        let is_expired = self.seen.as_ref().is_some_and(|(_, since)| now >= *since + duration);
        if holder != self.own {
            self.held_at = None;
            if !holder.is_empty() && !is_expired {
                return Turn::Leave;
            }
        }
        let transitions = lease["spec"]["leaseTransitions"].as_u64().unwrap_or(0);
        Turn::Update(self.lease(lease, wall, transitions + u64::from(holder != self.own)))
    }

    /// Records a successful write. `at` is the time of the decision to write.
    pub fn won(&mut self, at: Instant) {
        self.held_at = Some(at);
    }

    /// Returns whether this node may act as the leader.
    pub fn acts(&self, now: Instant) -> bool {
        self.held_at.is_some_and(|at| now < at + ACT_MAX)
    }

    fn lease(&self, old: &Value, wall: Timestamp, transitions: u64) -> Value {
        let now = micros(wall);
        let is_own = old["spec"]["holderIdentity"].as_str() == Some(&self.own);
        let acquired = old["spec"]["acquireTime"].as_str().filter(|_| is_own).unwrap_or(&now);
        json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": self.name, "resourceVersion": old["metadata"]["resourceVersion"]},
            "spec": {
                "holderIdentity": self.own, "leaseDurationSeconds": LEASE_DURATION.as_secs(),
                "acquireTime": acquired, "renewTime": now, "leaseTransitions": transitions
            }
        })
    }
}

/// Formats a time as a Kubernetes `MicroTime`.
pub fn micros(wall: Timestamp) -> String {
    format!("{wall:.6}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wall() -> Timestamp {
        Timestamp::from_second(1_780_000_000).unwrap()
    }

    fn versioned(mut lease: Value, version: &str) -> Value {
        lease["metadata"]["resourceVersion"] = version.into();
        lease
    }

    #[test]
    fn times_are_micro_times() {
        assert_eq!(micros(wall()), "2026-05-28T20:26:40.000000Z");
    }

    #[test]
    fn second_candidate_waits_for_expiry() {
        let now = Instant::now();
        let (mut a, mut b) = (Election::new("a", "weft"), Election::new("b", "weft"));
        let Turn::Create(lease) = a.turn(None, now, wall()) else { panic!("expected Create") };
        a.won(now);
        assert!(a.acts(now) && !b.acts(now));
        let lease = versioned(lease, "1");
        assert_eq!(b.turn(Some(&lease), now, wall()), Turn::Leave);
        // A renewal restarts the expiry timer of the other candidate.
        let later = now + LEASE_DURATION - Duration::from_secs(1);
        let Turn::Update(renewed) = a.turn(Some(&lease), later, wall()) else {
            panic!("expected a renewal")
        };
        assert_eq!(renewed["spec"]["leaseTransitions"], 0);
        assert_eq!(renewed["metadata"]["resourceVersion"], "1");
        a.won(later);
        let renewed = versioned(renewed, "2");
        assert_eq!(b.turn(Some(&renewed), now + LEASE_DURATION, wall()), Turn::Leave);
        // A holder that cannot renew stops acting before another takes over.
        let over = now + LEASE_DURATION + LEASE_DURATION;
        assert!(!a.acts(over));
        let Turn::Update(taken) = b.turn(Some(&renewed), over, wall()) else {
            panic!("expected a takeover")
        };
        assert_eq!(taken["spec"]["holderIdentity"], "b");
        assert_eq!(taken["spec"]["leaseTransitions"], 1);
        b.won(over);
        assert!(b.acts(over));
        assert_eq!(a.turn(Some(&versioned(taken, "3")), over, wall()), Turn::Leave);
    }

    #[test]
    fn two_never_act_at_once() {
        // A leader acts for at most ACT_MAX after a write, and no other node writes until
        // LEASE_DURATION after it.
        assert!(ACT_MAX + RENEW_PAUSE < LEASE_DURATION);
    }
}
