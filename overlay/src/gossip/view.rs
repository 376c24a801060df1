//! Construction of the subnet map and its change events.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet, HashSetExt};

use super::Gossip;
use super::event::Event;
use super::store::Stored;
use crate::alias::is_alias;
use crate::node_id::NodeId;
use crate::subnet::{Conflict, Member, MemberState, SubnetMap};

/// A possible conflict. It may be transient, caused by a node whose failure is not yet detected.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    first: Instant,
    last: Instant,
}

/// Maximum number of possible conflicts tracked.
const CANDIDATES_MAX: usize = 4096;

/// How long an intermittent conflict is still treated as the same one.
const CONFLICT_MEMORY: Duration = Duration::from_secs(60);

/// Minimum retention of a dead node. It is also kept until its lease reservation expires.
const FORGET_MIN: Duration = Duration::from_secs(3600);

impl Gossip {
    /// Rebuilds the subnet and pod maps if their inputs have changed.
    pub(super) fn view(&mut self) {
        self.viewed = self.now;
        if std::mem::take(&mut self.dirty) {
            self.view_nodes();
            // A seed has no other way back to its peers, so they are saved as soon as they are known.
            self.remember_peers();
        }
        self.view_pods();
    }

    /// Schedules a map rebuild for changes that raise no notification: suspicions that start or
    /// end, and possible conflicts that age into reported ones.
    pub(super) fn notice_suspicions(&mut self) {
        let sum = self.swim.sum();
        self.dirty |= sum != self.swim_sum || !self.candidates.is_empty();
        self.swim_sum = sum;
    }

    /// Scales the timing to the cluster's size and extent.
    pub(super) fn tune(&mut self) {
        let size = self.size.next(self.config.preset, self.swim.len());
        let is_wide = self
            .swim
            .active()
            .chain([self.swim.identity()])
            .any(|member| is_alias(member.address.ip()));
        if (size, is_wide) != (self.size, self.claims.is_wide) {
            (self.size, self.claims.is_wide) = (size, is_wide);
            let timing = self.base_timing.scaled(size);
            self.config.timing = if is_wide { timing.widened() } else { timing };
        }
        self.swim.tune(&self.config.timing);
    }

    fn view_nodes(&mut self) {
        self.tune();
        let states: HashMap<(NodeId, SocketAddr), foca::State> = self
            .swim
            .states()
            .map(|(member, state)| ((member.id, member.address), state))
            .collect();
        let found: Vec<_> = self
            .store
            .iter()
            .map(|stored| (stored.record.id, self.member_state(stored, &states), stored.dead_since))
            .collect();
        for (id, state, dead_since) in &found {
            if state.is_active() == dead_since.is_some() {
                let since = (!state.is_active()).then_some(self.now);
                self.store.set_dead_since(*id, since);
                if state.is_active() {
                    self.expect_returns();
                }
            }
        }
        let states = found.into_iter().map(|(_, state, _)| state);
        let mut map = SubnetMap { members: self.members(states), ..SubnetMap::default() };
        map.settle();
        let conflicts = self.lasting_conflicts(&map);
        map.conflicts.extend(conflicts);
        map.conflicts.sort();
        map.generation = self.map.generation;
        if map != *self.map {
            map.generation += 1;
            let former = Arc::clone(&self.map);
            self.note_members(&former, &map);
            self.emit_changes(&map);
            self.map = Arc::new(map);
        }
    }

    fn member_state(
        &self,
        stored: &Stored,
        states: &HashMap<(NodeId, SocketAddr), foca::State>,
    ) -> MemberState {
        let record = &stored.record;
        if record.left {
            return MemberState::Left;
        }
        if record.id == self.local.id && !self.suspended {
            return MemberState::Alive;
        }
        match states.get(&(record.id, record.address())) {
            Some(foca::State::Alive) => MemberState::Alive,
            Some(foca::State::Suspect) => MemberState::Suspect,
            Some(foca::State::Down) if self.appeals.is_open((record.id, record.address())) => {
                MemberState::Suspect
            }
            Some(foca::State::Down) | None => MemberState::Dead,
        }
    }

    /// Builds the members. `states` has one entry per record, in store order.
    fn members(&self, states: impl Iterator<Item = MemberState>) -> BTreeMap<NodeId, Member> {
        let members = self.store.iter().zip(states).map(|(stored, state)| {
            let record = &stored.record;
            let former = self.map.members.get(&record.id).filter(|former| former.state == state);
            let member = Member {
                profile: Arc::clone(&stored.profile),
                leases: Arc::clone(&stored.leases),
                exceptions: Vec::new(),
                state,
                since: former
                    .map_or_else(|| stored.dead_since.unwrap_or(self.now), |former| former.since),
                shadowed: false,
            };
            (record.id, member)
        });
        members.collect()
    }

    /// Returns the conflicts that are confirmed or have persisted long enough to report.
    fn lasting_conflicts(&mut self, map: &SubnetMap) -> BTreeSet<Conflict> {
        let (now, wait) = (self.now, self.config.timing.conflict);
        let mut seen = shared_addresses(map);
        seen.extend(self.shared_ids());
        seen.extend(refused_exceptions(map));
        for conflict in seen {
            if self.candidates.len() >= CANDIDATES_MAX && !self.candidates.contains_key(&conflict) {
                continue;
            }
            let candidate =
                self.candidates.entry(conflict).or_insert(Candidate { first: now, last: now });
            candidate.last = now;
        }
        self.candidates.retain(|conflict, candidate| {
            let is_recent = now < candidate.last + CONFLICT_MEMORY;
            candidate.last == now || (is_recent && may_recur(conflict, map))
        });
        let lasting = self.candidates.iter().filter(|(_, seen)| seen.last >= seen.first + wait);
        let mut conflicts: BTreeSet<_> = lasting.map(|(conflict, _)| conflict.clone()).collect();
        if let Some(other) = self.twin.map(|twin| twin.address) {
            let own = self.swim.identity().address;
            let addresses = [own.min(other), own.max(other)];
            conflicts.insert(Conflict::Identity { id: self.local.id, addresses });
        }
        conflicts
    }

    fn shared_ids(&self) -> Vec<Conflict> {
        let mut ids = HashSet::with_capacity(self.swim.len());
        if self.swim.active().all(|member| ids.insert(member.id)) {
            return Vec::new();
        }
        let mut active: Vec<_> =
            self.swim.active().map(|member| (member.id, member.address)).collect();
        active.sort_unstable();
        let pairs = active.windows(2).filter(|pair| pair[0].0 == pair[1].0);
        pairs
            .map(|pair| Conflict::Identity { id: pair[0].0, addresses: [pair[0].1, pair[1].1] })
            .collect()
    }

    fn emit_changes(&mut self, map: &SubnetMap) {
        let (former, own) = (Arc::clone(&self.map), self.local.id);
        for member in map.changed_since(&former).filter(|member| member.id != own) {
            let before = former.members.get(&member.id).map(|former| former.state);
            let was_active = before.is_some_and(MemberState::is_active);
            let (id, name) = (member.id, member.name.clone());
            match member.state {
                MemberState::Alive | MemberState::Suspect if !was_active => {
                    self.event(Event::MemberUp { id, name, underlay: member.underlay });
                }
                MemberState::Dead if was_active => self.event(Event::MemberDown { id, name }),
                MemberState::Left if was_active => self.event(Event::MemberLeft { id, name }),
                MemberState::Alive
                | MemberState::Suspect
                | MemberState::Dead
                | MemberState::Left => {}
            }
        }
        for conflict in map.conflicts.iter().filter(|new| !former.conflicts.contains(new)) {
            self.event(Event::Conflict(conflict.clone()));
        }
        for conflict in former.conflicts.iter().filter(|old| !map.conflicts.contains(old)) {
            self.event(Event::ConflictResolved(conflict.clone()));
        }
    }

    /// Returns how long dead nodes are retained.
    pub(super) fn forget_after(&self) -> Duration {
        Duration::from_secs(u64::from(self.config.lease.hold_s)).max(FORGET_MIN)
    }

    /// Removes expired dead nodes and, if the table is nearly full, dead members without a record.
    pub(super) fn forget_expired(&mut self) {
        let (now, after) = (self.now, self.forget_after());
        let expired = self.store.iter().filter(|stored| {
            stored.dead_since.is_some_and(|since| now.saturating_duration_since(since) >= after)
        });
        let expired: BTreeSet<NodeId> = expired.map(|stored| stored.record.id).collect();
        for id in &expired {
            self.store.bury(*id);
            self.forget_pods(*id);
            self.dirty = true;
        }
        let crowded = self.swim.states().count() > self.config.nodes_max / 4 * 3;
        let dead = self.swim.states().filter(|(_, state)| *state == foca::State::Down);
        let dead = dead.filter(|(member, _)| {
            let known = self.store.get(member.id);
            let is_known = known.is_some_and(|known| known.record.address() == member.address);
            expired.contains(&member.id) || (crowded && !is_known)
        });
        for member in dead.map(|(member, _)| member).collect::<Vec<_>>() {
            self.swim.forget(member, now);
        }
    }
}

/// Whether a conflict that is absent from `map` may only have paused. Nodes that change or swap
/// their addresses cause a brief conflict each time, and those must not add up to a lasting one.
fn may_recur(conflict: &Conflict, map: &SubnetMap) -> bool {
    match conflict {
        Conflict::Identity { .. } => false,
        Conflict::Address { address, nodes, .. } => {
            let mut members = nodes.iter().filter_map(|id| map.members.get(id));
            members.all(|member| member.underlay == *address)
        }
        Conflict::Exception { .. } | Conflict::Lease { .. } => true,
    }
}

fn refused_exceptions(map: &SubnetMap) -> impl Iterator<Item = Conflict> {
    map.refused.iter().map(|(address, holder, claimant)| Conflict::Exception {
        address: *address,
        holder: *holder,
        claimant: *claimant,
    })
}

fn shared_addresses(map: &SubnetMap) -> BTreeSet<Conflict> {
    let shadowed = map.members.values().filter(|member| member.shadowed);
    let shared: BTreeSet<_> = shadowed.map(|member| member.underlay).collect();
    let active = map.members.values().filter(|member| member.state.is_active());
    let active = active.filter(|member| shared.contains(&member.underlay));
    let mut by_address: Vec<_> =
        active.map(|member| (member.underlay, member.id, &member.name)).collect();
    by_address.sort_unstable();
    let pairs = by_address.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    pairs
        .map(|pair| Conflict::Address {
            address: pair[0].0,
            nodes: [pair[0].1, pair[1].1],
            names: [pair[0].2.clone(), pair[1].2.clone()],
        })
        .collect()
}
