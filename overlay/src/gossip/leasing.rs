//! When the node decides on its leases, and what it does with the results.

use super::Gossip;
use super::claim::{Change, Summary};
use super::event::{Event, LeaseState};
use super::sync;
use crate::node_id::NodeId;
use ipnetwork::IpNetwork;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Maximum number of former subnets to retain.
const RETAINED_MAX: usize = 4;

impl Gossip {
    /// Returns the state of the local leases.
    pub fn lease_state(&self) -> LeaseState {
        if self.departure.is_some() {
            return LeaseState::Left;
        }
        if let (true, Some(twin)) = (self.suspended, self.twin) {
            return LeaseState::Suspended { other: twin.address };
        }
        let Summary { held, returning, claiming, exhausted, blocked } = self.claims.summary();
        if self.claims.is_complete() {
            LeaseState::Held { prefixes: held }
        } else if !returning.is_empty() {
            LeaseState::Returning { prefixes: returning }
        } else if !claiming.is_empty() {
            LeaseState::Claiming { held, claiming }
        } else if let Some((prefix, by)) = blocked {
            LeaseState::Blocked { held, prefix, by }
        } else if !exhausted.is_empty() {
            LeaseState::Exhausted { held, ranges: exhausted }
        } else if held.is_empty() {
            LeaseState::Waiting
        } else {
            LeaseState::Claiming { held, claiming }
        }
    }

    /// Re-evaluates the leases if any input to the decision has changed.
    pub(super) fn tend_claims(&mut self, changed: &BTreeSet<NodeId>) {
        // Latched: nodes that join later do not undo the decision.
        self.begins |= !self.newcomers.is_empty() && self.now >= self.claim_deadline();
        let is_informed = self.is_informed();
        // A lease that cannot be saved cannot be held.
        let may_claim = is_informed && !self.persistence.is_failing();
        let looked = (is_informed, may_claim);
        let changed = looked != self.claims_evaluated || changed.iter().any(|id| self.matters(*id));
        let due = self.claims.poll_timeout().is_some_and(|at| at <= self.now);
        if changed {
            self.update_origin(is_informed);
        }
        if changed || due || (may_claim && self.claims.is_seeking()) {
            self.claims_evaluated = looked;
            let changes = self.claims.tick(&self.store, is_informed, may_claim, self.now);
            self.has_rivals = self.store.iter().any(|other| self.claims.is_rival(other));
            self.apply_changes(changes);
        }
    }

    /// Returns whether an update to node `id` can affect the local leases or origin.
    ///
    /// Evaluation scans all records, so irrelevant updates are filtered out. While there is a
    /// rival, every update is relevant: the rival may win or lose against a third node.
    fn matters(&self, id: NodeId) -> bool {
        id == self.local.id
            || self.has_rivals
            || self.store.get(id).is_some_and(|other| {
                let origin = other.record.origin;
                self.claims.is_rival(other) || (origin.is_some() && origin < self.origin.get())
            })
    }

    pub(super) fn apply_changes(&mut self, changes: Vec<Change>) {
        for change in changes {
            self.dirty = true;
            let event = match change {
                Change::Save => {
                    self.persistence.unsaved = true;
                    continue;
                }
                Change::Claimed(prefix) => Event::LeaseClaimed { prefix },
                Change::Held(prefix) => Event::LeaseHeld { prefix },
                Change::Lost { prefix, winner, held } => {
                    if held {
                        self.retain(prefix);
                    }
                    self.persistence.unsaved = true;
                    Event::LeaseLost { prefix, winner, held }
                }
                Change::Exhausted { v6 } => Event::LeaseExhausted { v6 },
                Change::Unproven(prefix) => Event::LeaseUnproven { prefix },
                Change::Released { prefix, why } => {
                    self.retain(prefix);
                    self.persistence.unsaved = true;
                    Event::LeaseReleased { prefix, why }
                }
                Change::Blocked { prefix, by } => Event::LeaseBlocked { prefix, by },
            };
            self.event(event);
        }
    }

    /// Retains a former subnet for the pods that still have addresses in it.
    pub(super) fn retain(&mut self, prefix: IpNetwork) {
        if !self.retained.contains(&prefix) {
            self.retained.push(prefix);
            self.unpublished = true;
            if self.retained.len() > RETAINED_MAX {
                self.retained.remove(0);
            }
            self.persistence.unsaved = true;
        }
    }

    /// Returns whether the initial sync has completed or timed out.
    pub(super) fn is_informed(&self) -> bool {
        self.synced || self.now >= self.claim_deadline()
    }

    /// Returns when this node stops waiting for the initial sync and decides on its leases alone.
    pub(super) fn claim_deadline(&self) -> Instant {
        let knows_others = !self.seeds.is_empty() || self.swim.active().next().is_some();
        if self.begins || (!self.local.has_seeds && !knows_others) {
            return self.asking_since;
        }
        let wait = Duration::from_millis(u64::from(self.config.lease.claim_wait_ms));
        let may_know = |address: &SocketAddr| !self.newcomers.contains(address);
        let own = self.swim.identity().address;
        let mut members = self.swim.active().map(|member| member.address);
        let waits = if self.newcomers.len() >= sync::NEWCOMERS_ENOUGH {
            wait / 4
        } else if self.seeds.answered().any(|seed| may_know(&seed)) {
            // The seed is reachable, so the sync will complete unless packet loss is severe.
            wait * 4
        } else if self.newcomers.is_empty()
            || self.seeds.silent().any(|seed| may_know(&seed))
            || members.any(|address| address != own && may_know(&address))
        {
            wait
        } else {
            // Every reachable peer has also just started.
            wait / 4
        };
        self.asking_since + waits
    }
}
