//! Lease acquisition and conflict resolution: a pure function from records to decisions.
//!
//! Per address family:
//!
//! ```text
//!           synced, or alone          quiet for claim_confirm       on disk
//!  Idle ─────────────────────► Claiming ──────────────────► Saving ────────► Held ◄────┐
//!   ▲                             │ ▲                         │               ▲ │      │
//!   ├── another claim is better ──┘ ├── nothing free:         │ another node  │ │      │ synced, or alone,
//!   │                               │   Exhausted             │ wants it, too │ │      │ and no other node
//!   │                               └── the fixed one is      ▼               │ ▼      │ wants it
//!   │                                   fixed elsewhere:   Clearing ──────────┘ Returning
//!   │                                   Blocked               │      slept: ──► │
//!   └───────────────── another claim is better, or released ────────────────────┘
//! ```
//!
//! A persisted lease starts in `Returning`: it is advertised as held, but not used before the
//! initial sync. If a dead node's record has an equal claim, that node may be restarting too, so
//! the lease also waits out a quiet period (`Proving`).
//!
//! No lease, persisted or new, is used while a live node is known to hold or claim an overlapping
//! subnet. The losing node withdraws its claim as soon as it sees the better one, and only then is
//! the subnet known to be unused.

use std::cmp::Ordering;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;

use super::identity::COUNTER_MAX;
use super::record::{LeaseRecord, stir};
use super::slots::{Reclaim, Slots, Taken};
use super::store::{Store, Stored};
use crate::config::{LeaseConfig, overlaps};
use crate::node_id::NodeId;
use crate::subnet::{Bid, Claim, Standing, judge, rank};

/// A lease persisted across a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RememberedLease {
    /// The subnet.
    pub prefix: IpNetwork,
    /// The epoch of the claim that won it.
    pub epoch: u64,
}

/// Reason for releasing a lease voluntarily.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// It is outside of the configured ranges.
    OutsideRanges,
    /// The configuration pins a different subnet.
    FixedElsewhere,
    /// The cluster has a newer lease for this node than the local disk does.
    Outdated,
}

impl Release {
    /// Returns a human-readable reason.
    pub fn describe(self) -> &'static str {
        match self {
            Self::OutsideRanges => "it is outside of the configured ranges",
            Self::FixedElsewhere => "the configuration pins a different subnet for this node",
            Self::Outdated => "the cluster has a newer lease for this node",
        }
    }
}

/// A change to the local leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Announce this claim.
    Claimed(IpNetwork),
    /// Save all leases; then call [`Claims::saved`].
    Save,
    /// A previously held subnet that must be revalidated before use.
    Unproven(IpNetwork),
    /// This node now holds the subnet.
    Held(IpNetwork),
    /// Another node won the subnet.
    Lost { prefix: IpNetwork, winner: NodeId, held: bool },
    /// This node released the subnet.
    Released { prefix: IpNetwork, why: Release },
    /// No subnet is free.
    Exhausted { v6: bool },
    /// The pinned subnet is also pinned on another node.
    Blocked { prefix: IpNetwork, by: NodeId },
}

/// The local leases, grouped by state.
#[derive(Debug, Default)]
pub(super) struct Summary {
    pub(super) held: Vec<IpNetwork>,
    pub(super) returning: Vec<IpNetwork>,
    pub(super) claiming: Vec<IpNetwork>,
    /// Ranges with no free subnet.
    pub(super) exhausted: Vec<IpNetwork>,
    /// A pinned subnet that another node has, and that node's ID.
    pub(super) blocked: Option<(IpNetwork, NodeId)>,
}

#[derive(Debug, Clone)]
pub(super) struct Claims {
    own: NodeId,
    config: LeaseConfig,
    pub(super) reclaim: Reclaim,
    /// Whether the cluster has nodes behind NAT, where news takes longer to spread.
    pub(super) is_wide: bool,
    families: Vec<Family>,
    /// Highest epoch seen (a Lamport clock). New claims use a higher one, so a former holder that
    /// was suspended or expired loses to its successor.
    clock: u64,
    attempts: u64,
}

#[derive(Debug, Clone)]
struct Family {
    v6: bool,
    slots: Slots,
    fixed: Option<IpNetwork>,
    step: Step,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Idle,
    Exhausted,
    Blocked { by: NodeId },
    Claiming { prefix: IpNetwork, epoch: u64, since: Instant },
    Saving { prefix: IpNetwork, epoch: u64 },
    Clearing { prefix: IpNetwork, epoch: u64 },
    Returning { prefix: IpNetwork, epoch: u64 },
    Proving { prefix: IpNetwork, epoch: u64, since: Instant },
    Held { prefix: IpNetwork, epoch: u64 },
}

impl Step {
    fn lease(self) -> Option<(IpNetwork, Claim, u64)> {
        match self {
            Self::Idle | Self::Exhausted | Self::Blocked { .. } => None,
            Self::Claiming { prefix, epoch, .. } | Self::Saving { prefix, epoch } => {
                Some((prefix, Claim::Claiming, epoch))
            }
            Self::Clearing { prefix, epoch }
            | Self::Returning { prefix, epoch }
            | Self::Proving { prefix, epoch, .. }
            | Self::Held { prefix, epoch } => Some((prefix, Claim::Held, epoch)),
        }
    }

    /// Returns whether the lease is or was in use.
    fn is_had(self) -> bool {
        matches!(self, Self::Returning { .. } | Self::Proving { .. } | Self::Held { .. })
    }

    fn is_seeking(self) -> bool {
        matches!(self, Self::Idle | Self::Exhausted | Self::Blocked { .. })
    }
}

impl Family {
    fn new(config: &LeaseConfig, v6: bool) -> Option<Self> {
        let slots = Slots::new(config, v6);
        (slots.total > 0).then(|| Self { v6, slots, fixed: config.fixed(v6), step: Step::Idle })
    }

    fn bid(&self, own: NodeId) -> Option<Bid> {
        let (prefix, claim, epoch) = self.step.lease()?;
        let fixed = self.fixed == Some(prefix);
        Some(Bid { prefix, standing: Standing { fixed, claim, epoch, id: own } })
    }

    /// Returns the reason why the configuration rules out this lease, if it does.
    fn misfit(&self, prefix: IpNetwork, config: &LeaseConfig) -> Option<Release> {
        if !config.is_lease(prefix) {
            return Some(Release::OutsideRanges);
        }
        self.fixed.filter(|fixed| *fixed != prefix).map(|_| Release::FixedElsewhere)
    }
}

impl Claims {
    pub(super) fn new(own: NodeId, config: LeaseConfig) -> Self {
        let families = [false, true].into_iter().filter_map(|v6| Family::new(&config, v6));
        let (families, reclaim) = (families.collect(), Reclaim::default());
        Self { own, families, config, reclaim, is_wide: false, clock: 0, attempts: 0 }
    }

    /// Restores a persisted lease for revalidation, or releases it if it no longer fits the
    /// configuration.
    pub(super) fn remember(&mut self, lease: RememberedLease) -> Change {
        self.witness(lease.epoch);
        let RememberedLease { prefix, epoch } = lease;
        let family = self.families.iter_mut().find(|family| family.v6 == prefix.is_ipv6());
        let Some(family) = family.filter(|family| family.step == Step::Idle) else {
            return Change::Released { prefix, why: Release::OutsideRanges };
        };
        match family.misfit(prefix, &self.config) {
            Some(why) => Change::Released { prefix, why },
            None => {
                family.step = Step::Returning { prefix, epoch };
                Change::Unproven(prefix)
            }
        }
    }

    /// Applies a new configuration. A lease is kept regardless of its prefix length, but released
    /// if it is outside the ranges or differs from the pinned subnet.
    pub(super) fn configure(&mut self, config: LeaseConfig) -> Vec<Change> {
        self.config = config;
        let former = std::mem::take(&mut self.families);
        let mut changes = Vec::new();
        for v6 in [false, true] {
            let held = former.iter().find(|family| family.v6 == v6).map(|family| family.step);
            let lease = held.and_then(Step::lease);
            let Some(mut family) = Family::new(&self.config, v6) else {
                changes.extend(lease.map(|(prefix, _, _)| Change::Released {
                    prefix,
                    why: Release::OutsideRanges,
                }));
                continue;
            };
            let misfit = lease.and_then(|(prefix, _, _)| {
                family.misfit(prefix, &self.config).map(|why| Change::Released { prefix, why })
            });
            if misfit.is_none() && lease.is_some() {
                family.step = held.unwrap_or(Step::Idle);
            }
            changes.extend(misfit);
            self.families.push(family);
        }
        changes
    }

    /// Marks held leases for revalidation after a suspend.
    pub(super) fn doubt(&mut self) -> Vec<Change> {
        let mut changes = Vec::new();
        for family in &mut self.families {
            if let Step::Held { prefix, epoch } | Step::Proving { prefix, epoch, .. } = family.step
            {
                if matches!(family.step, Step::Held { .. }) {
                    changes.push(Change::Unproven(prefix));
                }
                family.step = Step::Returning { prefix, epoch };
            }
        }
        changes
    }

    /// Advances the clock to an observed epoch.
    pub(super) fn witness(&mut self, epoch: u64) {
        if epoch < COUNTER_MAX / 2 {
            self.clock = self.clock.max(epoch);
        }
    }

    pub(super) fn clock(&self) -> u64 {
        self.clock
    }

    /// Recovers held leases from the cluster's copy of this node's earlier record, after the disk
    /// was lost or rolled back. Newer local state takes precedence.
    pub(super) fn adopt(&mut self, leases: &[LeaseRecord], store: &Store) -> Vec<Change> {
        let mut changes = Vec::new();
        for lease in leases.iter().filter(|lease| lease.held) {
            let Some(prefix) = lease.prefix() else { continue };
            let Some(ix) = self.families.iter().position(|family| family.v6 == prefix.is_ipv6())
            else {
                continue;
            };
            let bid = Bid { prefix, standing: lease.standing(self.own) };
            let family = &self.families[ix];
            if family.misfit(prefix, &self.config).is_some() || self.winner(bid, store).is_some() {
                continue;
            }
            let outdated = match family.step {
                Step::Idle | Step::Exhausted | Step::Blocked { .. } | Step::Claiming { .. } => None,
                Step::Returning { prefix, epoch } | Step::Proving { prefix, epoch, .. }
                    if epoch < lease.epoch =>
                {
                    Some(prefix)
                }
                Step::Returning { .. }
                | Step::Proving { .. }
                | Step::Saving { .. }
                | Step::Clearing { .. }
                | Step::Held { .. } => continue,
            };
            self.families[ix].step = Step::Saving { prefix, epoch: lease.epoch };
            changes.extend(
                outdated
                    .filter(|former| *former != prefix)
                    .map(|prefix| Change::Released { prefix, why: Release::Outdated }),
            );
            changes.extend([Change::Claimed(prefix), Change::Save]);
        }
        changes
    }

    /// Drops all leases and claims.
    pub(super) fn drop_all(&mut self, winner: NodeId) -> Vec<Change> {
        let mut changes = Vec::new();
        for family in &mut self.families {
            if let Some((prefix, _, _)) = family.step.lease() {
                changes.push(Change::Lost { prefix, winner, held: family.step.is_had() });
            }
            family.step = Step::Idle;
        }
        changes
    }

    /// Evaluates the local leases against all records.
    ///
    /// `is_informed` is true once the initial sync has completed or timed out. `may_claim` also
    /// requires that a new lease could be saved.
    pub(super) fn tick(
        &mut self,
        store: &Store,
        is_informed: bool,
        may_claim: bool,
        now: Instant,
    ) -> Vec<Change> {
        let mut changes = Vec::new();
        self.contest(store, &mut changes);
        self.prove(store, is_informed, now, &mut changes);
        if may_claim {
            self.claim(store, now, &mut changes);
        }
        let confirm = self.confirm();
        for family in &mut self.families {
            if let Step::Claiming { prefix, epoch, since } = family.step
                && now.duration_since(since) >= confirm
            {
                family.step = Step::Saving { prefix, epoch };
                changes.push(Change::Save);
            }
        }
        changes
    }

    /// Moves undisputed leases to `Held`.
    fn prove(&mut self, store: &Store, is_informed: bool, now: Instant, changes: &mut Vec<Change>) {
        for ix in 0..self.families.len() {
            let (prefix, epoch, waited) = match self.families[ix].step {
                Step::Proving { prefix, epoch, .. } if !is_informed => {
                    self.families[ix].step = Step::Returning { prefix, epoch };
                    continue;
                }
                _ if !is_informed => continue,
                Step::Clearing { prefix, epoch } => (prefix, epoch, true),
                Step::Returning { prefix, epoch } => (prefix, epoch, false),
                Step::Proving { prefix, epoch, since } => {
                    if now.duration_since(since) < self.confirm() {
                        continue;
                    }
                    (prefix, epoch, true)
                }
                Step::Idle
                | Step::Exhausted
                | Step::Blocked { .. }
                | Step::Claiming { .. }
                | Step::Saving { .. }
                | Step::Held { .. } => continue,
            };
            let step = self.families[ix].step;
            self.families[ix].step = if self.is_disputed(prefix, store) {
                let is_proving = matches!(step, Step::Proving { .. });
                if is_proving { Step::Returning { prefix, epoch } } else { step }
            } else if !waited && self.has_dead_equal(prefix, epoch, store) {
                Step::Proving { prefix, epoch, since: now }
            } else {
                changes.push(Change::Held(prefix));
                Step::Held { prefix, epoch }
            };
        }
    }

    /// Reports that the leases from [`Claims::to_save`] are on disk.
    pub(super) fn saved(&mut self, store: &Store) -> Vec<Change> {
        let mut changes = Vec::new();
        // The lease is not yet advertised as held, so losing it now is harmless.
        self.contest(store, &mut changes);
        for ix in 0..self.families.len() {
            let Step::Saving { prefix, epoch } = self.families[ix].step else { continue };
            if self.is_disputed(prefix, store) {
                self.families[ix].step = Step::Clearing { prefix, epoch };
            } else {
                self.families[ix].step = Step::Held { prefix, epoch };
                changes.push(Change::Held(prefix));
            }
        }
        changes
    }

    /// Returns the leases to persist.
    pub(super) fn to_save(&self) -> Vec<RememberedLease> {
        let leases = self.families.iter().filter_map(|family| match family.step {
            Step::Idle | Step::Exhausted | Step::Blocked { .. } | Step::Claiming { .. } => None,
            Step::Saving { prefix, epoch }
            | Step::Clearing { prefix, epoch }
            | Step::Returning { prefix, epoch }
            | Step::Proving { prefix, epoch, .. }
            | Step::Held { prefix, epoch } => Some(RememberedLease { prefix, epoch }),
        });
        leases.collect()
    }

    /// Returns the leases to advertise in the local record.
    pub(super) fn records(&self) -> impl Iterator<Item = LeaseRecord> {
        let bids = self.families.iter().filter_map(|family| family.bid(self.own));
        bids.map(|bid| LeaseRecord::new(bid.prefix, bid.standing))
    }

    /// Returns whether this node holds and uses `subnet`.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn uses(&self, subnet: IpNetwork) -> bool {
        let mut steps = self.families.iter().map(|family| family.step);
        steps.any(|step| matches!(step, Step::Held { prefix, .. } if prefix == subnet))
    }

    /// Returns whether another node's record overlaps a subnet that this node holds or claims.
    pub(super) fn is_rival(&self, other: &Stored) -> bool {
        let mut own = self.families.iter().filter_map(|family| family.step.lease());
        own.any(|(own, _, _)| other.leases.iter().any(|lease| overlaps(lease.prefix, own)))
            && other.record.id != self.own
    }

    pub(super) fn summary(&self) -> Summary {
        let mut summary = Summary::default();
        for family in &self.families {
            match family.step {
                Step::Idle => {}
                Step::Exhausted => {
                    summary.exhausted.extend(family.slots.ranges.iter().map(|(net, _)| *net));
                }
                Step::Blocked { by } => {
                    summary.blocked = family.fixed.map(|fixed| (fixed, by)).or(summary.blocked);
                }
                Step::Claiming { prefix, .. }
                | Step::Saving { prefix, .. }
                | Step::Clearing { prefix, .. } => {
                    summary.claiming.push(prefix);
                }
                Step::Returning { prefix, .. } | Step::Proving { prefix, .. } => {
                    summary.returning.push(prefix);
                }
                Step::Held { prefix, .. } => summary.held.push(prefix),
            }
        }
        summary
    }

    /// Whether every family has its lease.
    pub(super) fn is_complete(&self) -> bool {
        self.families.iter().all(|family| matches!(family.step, Step::Held { .. }))
    }

    /// Returns whether any family still needs a subnet to claim.
    pub(super) fn is_seeking(&self) -> bool {
        self.families.iter().any(|family| family.step.is_seeking())
    }

    /// Returns whether any lease is awaiting validation.
    pub(super) fn is_returning(&self) -> bool {
        let waits = |step| matches!(step, Step::Clearing { .. } | Step::Returning { .. });
        self.families.iter().any(|family| waits(family.step))
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let claiming = self.families.iter().filter_map(|family| match family.step {
            Step::Claiming { since, .. } | Step::Proving { since, .. } => {
                Some(since + self.confirm())
            }
            Step::Idle
            | Step::Exhausted
            | Step::Blocked { .. }
            | Step::Saving { .. }
            | Step::Clearing { .. }
            | Step::Returning { .. }
            | Step::Held { .. } => None,
        });
        claiming.min()
    }

    fn confirm(&self) -> Duration {
        let factor = if self.is_wide { super::timing::WIDE_AREA } else { 1 };
        Duration::from_millis(u64::from(self.config.claim_confirm_ms)) * factor
    }

    fn contest(&mut self, store: &Store, changes: &mut Vec<Change>) {
        for ix in 0..self.families.len() {
            let Some(bid) = self.families[ix].bid(self.own) else { continue };
            if let Some(winner) = self.winner(bid, store) {
                let held = self.families[ix].step.is_had();
                self.families[ix].step = Step::Idle;
                changes.push(Change::Lost { prefix: bid.prefix, winner, held });
            }
        }
    }

    /// Returns the node whose claim beats `own`.
    ///
    /// A dead node wins only with a later claim: it acquired the subnet while this node was away,
    /// and may come back.
    fn winner(&self, own: Bid, store: &Store) -> Option<NodeId> {
        let others = || store.iter().filter(|stored| stored.record.id != self.own);
        let (mut is_challenged, mut dead) = (false, None::<Standing>);
        for stored in others() {
            for lease in &stored.record.leases {
                let standing = lease.standing(stored.record.id);
                if !lease.prefix().is_some_and(|prefix| overlaps(prefix, own.prefix)) {
                    continue;
                }
                let of_dead = |standing: Standing| (standing.fixed, standing.epoch);
                match stored.dead_since {
                    None => is_challenged |= rank(standing, own.standing) == Ordering::Greater,
                    Some(_) if lease.held && of_dead(standing) > of_dead(own.standing) => {
                        let best =
                            dead.is_none_or(|dead| rank(standing, dead) == Ordering::Greater);
                        dead = if best { Some(standing) } else { dead };
                    }
                    Some(_) => {}
                }
            }
        }
        // A challenger may itself lose to a third node.
        let judged = is_challenged.then(|| {
            let live = others().filter(|stored| stored.dead_since.is_none());
            let bids = live.flat_map(|stored| {
                let id = stored.record.id;
                let leases = stored.record.leases.iter();
                leases.filter_map(move |lease| {
                    Some(Bid { prefix: lease.prefix()?, standing: lease.standing(id) })
                })
            });
            let judged = judge(bids.chain([own]).collect());
            judged.into_iter().find(|(bid, _)| *bid == own).and_then(|(_, winner)| winner)
        });
        judged.flatten().or_else(|| dead.map(|dead| dead.id))
    }

    /// Returns whether a live node holds or claims a subnet that overlaps `prefix`.
    ///
    /// That node's claim must be the worse one, or the local claim would already be lost. It may
    /// still use the subnet until it sees the local claim and withdraws.
    fn is_disputed(&self, prefix: IpNetwork, store: &Store) -> bool {
        let live = store.iter().filter(|stored| stored.dead_since.is_none());
        let mut others = live.filter(|stored| stored.record.id != self.own);
        others.any(|stored| {
            let mut leases = stored.record.leases.iter().filter_map(LeaseRecord::prefix);
            leases.any(|other| overlaps(other, prefix))
        })
    }

    /// Returns whether a dead node held an overlapping subnet with the same epoch, meaning that
    /// both acquired it during a partition. If that node is restarting too, the sync peer may not
    /// know yet.
    fn has_dead_equal(&self, prefix: IpNetwork, epoch: u64, store: &Store) -> bool {
        let dead = store.iter().filter(|stored| stored.dead_since.is_some());
        let mut leases = dead
            .filter(|stored| stored.record.id != self.own)
            .flat_map(|stored| &stored.record.leases);
        leases.any(|lease| {
            let is_equal = lease.held && lease.epoch == epoch;
            is_equal && lease.prefix().is_some_and(|other| overlaps(other, prefix))
        })
    }

    fn claim(&mut self, store: &Store, now: Instant, changes: &mut Vec<Change>) {
        if !self.is_seeking() {
            return;
        }
        let mut hint = None;
        for family in &mut self.families {
            if family.step.is_seeking() {
                let rival = family.fixed.map(|fixed| fixed_elsewhere(fixed, self.own, store));
                let start = hint.unwrap_or_else(|| hash(self.own, self.attempts));
                self.attempts += 1;
                let choice = match (family.fixed, rival.flatten()) {
                    (Some(_), Some(by)) => Err(Step::Blocked { by }),
                    (Some(fixed), None) => Ok(fixed),
                    (None, _) => {
                        let rules = (&self.config, &self.reclaim);
                        let taken = Taken::new(store, self.own, rules, family.v6, now);
                        family.slots.pick(start, &taken).ok_or(Step::Exhausted)
                    }
                };
                match choice {
                    Ok(prefix) => {
                        self.clock += 1;
                        family.step = Step::Claiming { prefix, epoch: self.clock, since: now };
                        changes.push(Change::Claimed(prefix));
                    }
                    Err(step) if step == family.step => {}
                    Err(step) => {
                        family.step = step;
                        changes.push(match (step, family.fixed) {
                            (Step::Blocked { by }, Some(prefix)) => Change::Blocked { prefix, by },
                            _ => Change::Exhausted { v6: family.v6 },
                        });
                    }
                }
            }
            // Prefer the same subnet index for the second family.
            hint = family.step.lease().and_then(|(prefix, _, _)| family.slots.number(prefix));
        }
    }
}

/// Returns a live node whose pinned subnet overlaps `fixed`.
fn fixed_elsewhere(fixed: IpNetwork, own: NodeId, store: &Store) -> Option<NodeId> {
    let live = store.iter().filter(|stored| stored.dead_since.is_none() && stored.record.id != own);
    let mut rivals = live.filter(|stored| {
        stored.record.leases.iter().any(|lease| {
            lease.fixed && lease.prefix().is_some_and(|prefix| overlaps(prefix, fixed))
        })
    });
    rivals.next().map(|stored| stored.record.id)
}

fn hash(id: NodeId, attempt: u64) -> u64 {
    let (halves, _) = id.0.as_chunks::<8>();
    halves.iter().fold(attempt, |hash, half| stir(hash ^ u64::from_be_bytes(*half)))
}

#[cfg(test)]
mod model;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::record::tests::{lease, record};

    fn net(text: &str) -> IpNetwork {
        text.parse().unwrap()
    }

    fn dual() -> LeaseConfig {
        LeaseConfig {
            ranges: vec![net("10.244.0.0/22"), net("fd00:10:244::/62")],
            ..LeaseConfig::default()
        }
    }

    fn store(records: &[(u8, &str, bool, u64, Option<Instant>)]) -> Store {
        let mut store = Store::new(100);
        for (id, prefix, held, epoch, dead_since) in records {
            let mut record = record(*id, 1);
            record.leases = vec![lease(prefix, *held, *epoch)];
            store.offer(record, *dead_since);
        }
        store
    }

    /// Runs a claim to completion and returns the held subnets.
    fn settle(claims: &mut Claims, store: &Store, now: Instant) -> Vec<IpNetwork> {
        claims.tick(store, true, true, now);
        claims.tick(store, true, true, now + Duration::from_secs(2));
        claims.saved(store);
        claims.summary().held
    }

    #[test]
    fn claim_is_held_after_quiet_period_and_save() {
        let now = Instant::now();
        let store = store(&[]);
        let mut claims = Claims::new(NodeId([1; 16]), dual());
        assert_eq!(claims.tick(&store, false, false, now), []);
        let changes = claims.tick(&store, true, true, now);
        assert_eq!(changes.len(), 2, "{changes:?}");
        assert_eq!(claims.poll_timeout(), Some(now + Duration::from_millis(1500)));
        assert_eq!(claims.tick(&store, true, true, now + Duration::from_millis(1499)), []);
        let later = now + Duration::from_millis(1500);
        assert_eq!(claims.tick(&store, true, true, later), [Change::Save, Change::Save]);
        assert!(claims.records().all(|lease| !lease.held));
        assert!(claims.saved(&store).iter().all(|change| matches!(change, Change::Held(_))));
        assert!(claims.is_complete());
        let held = claims.summary().held;
        let numbers: Vec<_> = [false, true]
            .into_iter()
            .zip(&held)
            .map(|(v6, prefix)| Slots::new(&dual(), v6).number(*prefix).unwrap())
            .collect();
        assert_eq!(numbers[0], numbers[1], "both families have the same number: {held:?}");
    }

    #[test]
    fn prefers_free_subnet_then_longest_absent_holder() {
        let now = Instant::now();
        let config = LeaseConfig { ranges: vec![net("10.244.0.0/22")], ..LeaseConfig::default() };
        let later = now + Duration::from_secs(1);
        let mut others = vec![
            (2, "10.244.0.0/24", true, 7, None),
            (3, "10.244.1.0/24", true, 8, Some(later)),
            (4, "10.244.2.0/24", true, 9, Some(now)),
        ];
        let mut claims = Claims::new(NodeId([1; 16]), config.clone());
        assert_eq!(settle(&mut claims, &store(&others), now), [net("10.244.3.0/24")]);

        others.push((5, "10.244.3.0/24", false, 10, None));
        let mut claims = Claims::new(NodeId([1; 16]), config.clone());
        claims.witness(10);
        assert_eq!(settle(&mut claims, &store(&others), now), [net("10.244.2.0/24")]);
        assert!(claims.to_save()[0].epoch > 9, "above the former holder");

        for other in &mut others {
            other.4 = None;
        }
        let mut claims = Claims::new(NodeId([1; 16]), config);
        let changes = claims.tick(&store(&others), true, true, now);
        assert_eq!(changes, [Change::Exhausted { v6: false }]);
        assert_eq!(claims.tick(&store(&others), true, true, now), []);
        others.pop();
        assert_eq!(settle(&mut claims, &store(&others), later), [net("10.244.3.0/24")]);
    }

    #[test]
    fn persisted_lease_is_kept_unless_outranked() {
        let now = Instant::now();
        let prefix = net("10.244.1.0/24");
        let lease = RememberedLease { prefix, epoch: 5 };
        let lost = || vec![Change::Lost { prefix, winner: NodeId([4; 16]), held: true }];
        let kept = || vec![Change::Held(prefix)];
        // A losing rival must withdraw before the lease is used.
        let cases = [
            (("10.244.1.0/24", true, 6, None), lost()),
            (("10.244.1.0/24", true, 4, None), vec![]),
            (("10.244.1.0/24", false, 4, None), vec![]),
            (("10.244.1.0/24", true, 6, Some(now)), lost()),
            (("10.244.2.0/24", true, 6, None), kept()),
        ];
        for ((other, held, epoch, dead), expected) in cases {
            for own in [1, 9] {
                let mut claims = Claims::new(NodeId([own; 16]), dual());
                assert_eq!(claims.remember(lease), Change::Unproven(prefix));
                let others = store(&[(4, other, held, epoch, dead)]);
                let changes = claims.tick(&others, true, false, now);
                assert_eq!(changes, expected, "{other} {held} {epoch} {dead:?}");
                if expected.is_empty() {
                    assert_eq!(claims.tick(&store(&[]), true, false, now), kept());
                }
            }
        }
        // A dead node that acquired the subnet during a partition may be restarting too.
        let mut claims = Claims::new(NodeId([1; 16]), dual());
        claims.remember(lease);
        let others = store(&[(4, "10.244.1.0/24", true, 5, Some(now))]);
        assert_eq!(claims.tick(&others, true, false, now), []);
        assert_eq!(claims.poll_timeout(), Some(now + Duration::from_millis(1500)));
        assert_eq!(claims.tick(&others, true, false, now + Duration::from_millis(1499)), []);
        assert_eq!(claims.tick(&others, true, false, now + Duration::from_millis(1500)), kept());

        let mut claims = Claims::new(NodeId([1; 16]), dual());
        let outside = RememberedLease { prefix: net("10.9.0.0/24"), epoch: 1 };
        let why = Release::OutsideRanges;
        let prefix = outside.prefix;
        assert_eq!(claims.remember(outside), Change::Released { prefix, why });
    }

    #[test]
    fn lease_is_recovered_from_cluster() {
        let now = Instant::now();
        let former = [lease("10.244.1.0/24", true, 5)];
        let mut claims = Claims::new(NodeId([1; 16]), dual());
        claims.adopt(&former, &store(&[]));
        claims.saved(&store(&[]));
        assert_eq!(claims.summary().held, [net("10.244.1.0/24")]);

        let mut late = Claims::new(NodeId([1; 16]), dual());
        let changes = late.adopt(&former, &store(&[(2, "10.244.1.0/24", true, 6, None)]));
        assert_eq!(changes, []);
        assert_eq!(settle(&mut late, &store(&[(2, "10.244.1.0/24", true, 6, None)]), now).len(), 2);
    }

    #[test]
    fn persisted_lease_is_unused_before_sync() {
        let now = Instant::now();
        let prefix = net("10.244.1.0/24");
        let mut claims = Claims::new(NodeId([1; 16]), dual());
        claims.remember(RememberedLease { prefix, epoch: 5 });
        assert_eq!(claims.tick(&store(&[]), false, false, now), []);
        assert!(claims.summary().held.is_empty());
        assert!(claims.records().next().unwrap().held, "others see that it is still claimed");
        // A rival that claims or holds the subnet blocks it until the rival withdraws.
        for (held, epoch) in [(false, 6), (false, 5), (false, 4), (true, 4)] {
            let sought = store(&[(4, "10.244.1.0/25", held, epoch, None)]);
            assert_eq!(claims.tick(&sought, true, false, now), [], "{held} {epoch}");
        }
        assert_eq!(claims.tick(&store(&[]), true, false, now), [Change::Held(prefix)]);

        assert_eq!(claims.doubt(), [Change::Unproven(prefix)]);
        let taken = store(&[(4, "10.244.0.0/22", true, 6, None)]);
        let lost = Change::Lost { prefix, winner: NodeId([4; 16]), held: true };
        assert_eq!(claims.tick(&taken, false, false, now), [lost]);
    }

    #[test]
    fn cluster_lease_overrides_rolled_back_disk() {
        let (old, new) = (net("10.244.1.0/24"), net("10.244.2.0/24"));
        let mut claims = Claims::new(NodeId([1; 16]), dual());
        claims.remember(RememberedLease { prefix: old, epoch: 5 });
        let changes = claims.adopt(&[lease("10.244.2.0/24", true, 9)], &store(&[]));
        let released = Change::Released { prefix: old, why: Release::Outdated };
        assert_eq!(changes, [released, Change::Claimed(new), Change::Save]);
        assert_eq!(claims.saved(&store(&[])), [Change::Held(new)]);
        assert_eq!(claims.adopt(&[lease("10.244.3.0/24", true, 10)], &store(&[])), []);
    }

    #[test]
    fn pinned_subnet_beats_dynamic_but_not_pinned_claim() {
        let now = Instant::now();
        let fixed = net("10.244.2.0/23");
        let config = LeaseConfig {
            ranges: vec![net("10.244.0.0/22")],
            fixed: vec![fixed],
            ..LeaseConfig::default()
        };
        let others = store(&[(2, "10.244.2.0/24", true, 7, None)]);
        let mut claims = Claims::new(NodeId([9; 16]), config.clone());
        assert_eq!(
            settle(&mut claims, &others, now),
            [],
            "the current holder must release it first"
        );
        assert_eq!(claims.summary().claiming, [fixed]);
        assert!(claims.records().next().unwrap().held, "advertised as held to evict the holder");
        assert_eq!(claims.tick(&store(&[]), true, true, now), [Change::Held(fixed)]);
        // The dynamic holder yields even to a pinned claim that is not yet held.
        let mut claims = Claims::new(NodeId([9; 16]), config.clone());
        claims.tick(&others, true, true, now);
        let mut announced = record(9, 1);
        announced.leases = claims.records().collect();
        let mut seen = Store::new(10);
        seen.offer(announced, None);
        let mut chooser = Claims::new(NodeId([2; 16]), LeaseConfig::default());
        chooser.remember(RememberedLease { prefix: net("10.244.2.0/24"), epoch: 7 });
        let lost =
            Change::Lost { prefix: net("10.244.2.0/24"), winner: NodeId([9; 16]), held: true };
        assert_eq!(chooser.tick(&seen, true, false, now), [lost]);

        let mut second = Claims::new(NodeId([3; 16]), config);
        let blocked = Change::Blocked { prefix: fixed, by: NodeId([9; 16]) };
        assert_eq!(second.tick(&seen, true, true, now), [blocked]);
        assert_eq!(second.tick(&seen, true, true, now), []);
        assert_eq!(second.summary().blocked, Some((fixed, NodeId([9; 16]))));
        assert_eq!(settle(&mut second, &store(&[]), now), [fixed], "acquired once it is free");
    }

    #[test]
    fn reconfiguration_releases_only_unfit_leases() {
        let now = Instant::now();
        let mut claims = Claims::new(NodeId([1; 16]), dual());
        let held = settle(&mut claims, &store(&[]), now);
        let mut wider = dual();
        wider.ranges[0] = net("10.244.0.0/16");
        wider.prefix_len_v4 = 26;
        assert_eq!(claims.configure(wider.clone()), []);
        assert_eq!(claims.summary().held, held);

        wider.fixed = vec![net("10.244.77.0/24")];
        let moved = Change::Released { prefix: held[0], why: Release::FixedElsewhere };
        assert_eq!(claims.configure(wider.clone()), [moved]);
        assert_eq!(settle(&mut claims, &store(&[]), now), [net("10.244.77.0/24"), held[1]]);

        wider.fixed.clear();
        wider.ranges = vec![net("10.9.0.0/16")];
        let gone = |prefix| Change::Released { prefix, why: Release::OutsideRanges };
        assert_eq!(claims.configure(wider), [gone(net("10.244.77.0/24")), gone(held[1])]);
        assert_eq!(settle(&mut claims, &store(&[]), now).len(), 1);
    }
}
