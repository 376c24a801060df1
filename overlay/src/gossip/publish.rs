//! Publication of the local record.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::Gossip;
use super::addresses::{ADDRESSES_MAX, Addresses};
use super::codec::{self, RecordItem};
use super::departure::LEAVE_FANOUT;
use super::event::{Event, PersistedState};
use super::identity::COUNTER_MAX;
use super::record::{GRANTS_MAX, Grant, LeaseRecord, Prefix, RECORD_LEN_MAX, Record};
use super::timing::FANOUT;
use crate::config::{RANGES_MAX, covers};
use crate::node_id::NodeId;

/// Maximum number of members persisted as seeds for the next start.
const PEERS_MAX: usize = 8;

/// Number of versions reserved on disk at once, so that most changes need no write.
pub(super) const RESERVE: u64 = 1024;

/// Counters reported by peers are ignored from this value up.
pub(super) const COUNTER_SANE: u64 = COUNTER_MAX / 2;

impl Gossip {
    /// Rewrites the local record if its content has changed.
    pub(super) fn publish(&mut self) {
        self.reserve(self.version);
        if self.suspended || self.is_published() || self.may_have_a_past() {
            return;
        }
        let id = self.local.id;
        let identity = self.swim.identity();
        let mut record = Record {
            id,
            version: self.version,
            incarnation: identity.incarnation,
            name: self.local.name.clone(),
            underlay: self.local.underlay,
            gossip_port: self.local.gossip_port,
            vxlan_port: self.local.vxlan_port,
            underlay_mtu: self.local.underlay_mtu,
            vtep_mac: id.vtep_mac(),
            left: self.departure.is_some(),
            software: self.local.software.clone(),
            keys: self.envelopes.keys(),
            leases: self.claims.records().collect(),
            ranges: self.announced_ranges(),
            reserved: self.config.lease.reserved.iter().map(|net| Prefix::new(*net)).collect(),
            exceptions: Addresses::default(),
            grants: Vec::new(),
            origin: self.origin.get(),
        };
        let left_out = self.announce_addresses(&mut record);
        if left_out != self.left_out {
            self.left_out = left_out;
            if left_out > 0 {
                self.event(Event::ExceptionsLeftOut { left_out });
            }
        }
        match self.store.get(id) {
            Some(stored) if *stored.record == record => {
                self.unpublished = false;
                return;
            }
            Some(_) => record.version += 1,
            None => {}
        }
        self.reserve(record.version);
        // The first record is exempt: nothing is sent until the initial reservation is saved.
        if record.version > self.persistence.on_disk && self.store.get(id).is_some() {
            return;
        }
        self.version = record.version;
        self.unpublished = false;
        self.has_held |= record.leases.iter().any(|lease| lease.held);
        self.store.replace(record);
        self.dirty = true;
        self.spread(id);
    }

    /// Returns whether the cluster may still have a lease for this node that it has not recovered.
    ///
    /// If so, the first record is not updated. It is older than any record with a lease, whereas a
    /// later version could overwrite the only copy.
    fn may_have_a_past(&self) -> bool {
        self.origin.get().is_none()
            && self.has_forgotten()
            && self.departure.is_none()
            && self.claims.records().next().is_none()
            && self.store.get(self.local.id).is_some()
    }

    /// Returns whether the local record is up to date. Called after every datagram.
    fn is_published(&self) -> bool {
        let own = self.store.get(self.local.id).filter(|_| !self.unpublished);
        own.map(|own| &own.record).is_some_and(|record| {
            record.version == self.version
                && record.incarnation == self.swim.identity().incarnation
                && record.left == self.departure.is_some()
                && record.origin == self.origin.get()
                && record.leases.iter().copied().eq(self.claims.records())
        })
    }

    /// Returns the configured ranges plus any retained subnets outside them.
    fn announced_ranges(&self) -> Vec<Prefix> {
        let ranges = &self.config.lease.ranges;
        let is_outside = |net: &&IpNetwork| !ranges.iter().any(|range| covers(*range, **net));
        let former = self.retained.iter().filter(is_outside);
        let all = ranges.iter().chain(former).take(RANGES_MAX);
        all.map(|range| Prefix::new(*range)).collect()
    }

    /// Adds as many exceptions and grants to `record` as fit. Returns the number omitted.
    fn announce_addresses(&self, record: &mut Record) -> usize {
        let leases: Vec<_> = record.leases.iter().filter_map(LeaseRecord::prefix).collect();
        let ranges: Vec<_> = record.ranges.iter().filter_map(|range| range.network()).collect();
        let is_in = |prefixes: &[IpNetwork], address: &IpAddr| {
            prefixes.iter().any(|prefix| prefix.contains(*address))
        };
        let held = record.leases.iter().filter(|lease| lease.held);
        let held: Vec<_> = held.filter_map(LeaseRecord::prefix).collect();
        let exceptions = self.holdings.pods.iter();
        let mut exceptions: BTreeSet<IpAddr> =
            exceptions.filter(|a| is_in(&ranges, a) && !is_in(&leases, a)).copied().collect();
        let mut grants: BTreeMap<NodeId, BTreeSet<IpAddr>> = BTreeMap::new();
        for (address, to) in self.holdings.grants.iter().filter(|(a, _)| is_in(&held, a)) {
            grants.entry(*to).or_default().insert(*address);
        }
        let mut left_out = 0;
        loop {
            record.exceptions = Addresses::new(&exceptions);
            let granted = grants.iter().map(|(to, set)| (*to, Addresses::new(set)));
            record.grants = granted.map(|(to, addresses)| Grant { to, addresses }).collect();
            let count = grants.values().map(BTreeSet::len).sum::<usize>();
            let fits = codec::encoded_len(record) <= RECORD_LEN_MAX
                && exceptions.len() <= ADDRESSES_MAX
                && count <= ADDRESSES_MAX
                && grants.len() <= GRANTS_MAX;
            // Drop exceptions first: local pods can be restarted, but revoking a grant breaks pods
            // on other nodes.
            if fits {
                return left_out;
            } else if exceptions.pop_last().is_none() {
                let last = grants.keys().next_back().copied();
                let Some(set) = last.and_then(|last| grants.get_mut(&last)) else {
                    return left_out;
                };
                set.pop_last();
                grants.retain(|_, set| !set.is_empty());
            }
            left_out += 1;
        }
    }

    /// Extends the reservation on disk so that no version or incarnation is reused after a restart.
    fn reserve(&mut self, version: u64) {
        let used = version.max(self.swim.identity().incarnation);
        if used + RESERVE / 4 > self.persistence.reserved {
            self.persistence.reserved = used + RESERVE;
            self.persistence.unsaved = true;
        }
    }

    /// Returns whether the current incarnation and record version are reserved on disk, which is
    /// required before sending.
    pub(super) fn may_send(&self) -> bool {
        // While suspended, the stored record belongs to the other node with this ID.
        let own = self.store.get(self.local.id).filter(|_| !self.suspended);
        own.map_or(0, |own| own.record.version).max(self.swim.identity().incarnation)
            <= self.persistence.on_disk
    }

    pub(super) fn memory(&self) -> PersistedState {
        PersistedState {
            counter: self.persistence.reserved,
            clock: self.claims.clock(),
            leases: self.claims.to_save(),
            retained: self.retained.clone(),
            peers: self.peers.clone(),
            origin: self.origin.get(),
        }
    }

    pub(crate) fn remembered_peers(&self) -> &[std::net::SocketAddr] {
        &self.peers
    }

    /// Resamples the persisted peers when fewer than half of the maximum are alive, and others are. This
    /// rarely causes a write in a stable cluster.
    pub(crate) fn remember_peers(&mut self) {
        let alive = self.swim.active().filter(|member| self.peers.contains(&member.address));
        if alive.count() < (PEERS_MAX / 2).min(self.swim.len() - 1) {
            self.peers = self.some_members(PEERS_MAX);
            self.peers.sort_unstable();
            self.persistence.unsaved = true;
        }
    }

    /// Ensures that the next local record version exceeds `known`, a version seen in the cluster.
    pub(super) fn go_above(&mut self, known: u64) {
        if known > self.version {
            self.event(Event::MemoryRecovered { version: known });
            // `publish` increments the version, because the stored record now differs.
            self.version = known;
        }
    }

    /// Returns whether the node started without persisted state, being new or having lost its disk.
    pub(super) fn has_forgotten(&self) -> bool {
        self.local.memory == PersistedState::default()
    }

    /// Handles a received record that carries the local node's ID.
    pub(super) fn meet_own_record(&mut self, item: RecordItem) {
        let RecordItem { record, .. } = item;
        let address = record.address();
        let newer =
            self.store.get(self.local.id).is_none_or(|own| own.record.compare(&record).is_lt());
        if address == self.swim.identity().address {
            // After a loss of state, the version and incarnation may have caught up with the
            // earlier ones.
            let is_former = record.incarnation < self.swim.identity().incarnation
                || (!self.has_held && record.leases.iter().any(|lease| lease.held));
            if (newer || (self.has_forgotten() && is_former)) && record.version < COUNTER_SANE {
                self.go_above(record.version);
                // Increment to supersede an equal version with different content.
                self.version = self.version.max(record.version + 1);
                let changes = self.claims.adopt(&record.leases, &self.store);
                self.apply_changes(changes);
            }
            return;
        }
        if newer && record.version < COUNTER_SANE {
            self.go_above(record.version);
            self.version = self.version.max(record.version + 1);
        }
        // This is either an earlier incarnation at another address or a clone. Only a clone
        // responds.
        let asked = self.probed_twin.is_some_and(|at| self.now < at + self.config.timing.sync);
        if !asked {
            self.probed_twin = Some(self.now);
            let hello = self.hello(None);
            self.send(address, hello);
        }
    }

    /// Queues a record for forwarding to a few members.
    pub(super) fn spread(&mut self, id: NodeId) {
        self.rumors.insert(id);
        let at = self.now + self.config.timing.rumor;
        self.rumor_at.get_or_insert(at);
    }

    pub(super) fn spread_rumors(&mut self) {
        self.rumor_at = None;
        let members = self.some_members(FANOUT);
        let ids: Vec<_> = self.rumors.iter().copied().take(RUMORS_MAX).collect();
        for id in &ids {
            self.rumors.remove(id);
        }
        if !self.rumors.is_empty() {
            self.rumor_at = Some(self.now + self.config.timing.rumor);
        }
        self.spread_pods(&members);
        if members.is_empty() {
            return;
        }
        let items: Vec<_> = ids.into_iter().filter_map(|id| self.record_item(id)).collect();
        for message in self.pack_records(items) {
            for member in &members {
                self.send(*member, message.clone());
            }
        }
    }

    pub(super) fn send_leave(&mut self) {
        let Some(departure) = &self.departure else { return };
        let members = if departure.targets.is_empty() {
            self.some_members(LEAVE_FANOUT)
        } else {
            departure.targets.clone()
        };
        let items: Vec<_> = self.record_item(self.local.id).into_iter().collect();
        for message in self.pack_records(items) {
            for member in &members {
                self.send(*member, message.clone());
            }
        }
        if let Some(departure) = &mut self.departure {
            departure.note_sent(members, self.now);
        }
    }
}

/// Maximum records forwarded per round.
const RUMORS_MAX: usize = 64;
