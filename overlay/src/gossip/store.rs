//! Storage for node records, with per-bucket checksums for fast comparison between nodes.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use super::codec::VersionItem;
use super::record::{Record, stir};
use crate::node_id::NodeId;
use crate::subnet::{Lease, Profile};

/// Number of buckets. The first six bits of a node ID select the bucket, so each bucket is a
/// contiguous ID range.
pub(super) const BUCKETS: usize = 64;

/// A record with what this node observed about its owner.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) record: Arc<Record>,
    /// Parsed form of the record, shared by all maps until the record is replaced.
    pub(super) profile: Arc<Profile>,
    pub(super) leases: Arc<[Lease]>,
    pub(super) digest: u64,
    /// When the owner died or left, or `None` while it is alive.
    pub(super) dead_since: Option<Instant>,
}

impl Stored {
    fn new(record: Arc<Record>, digest: u64, dead_since: Option<Instant>) -> Self {
        let (profile, leases) = (Arc::new(record.profile()), record.map_leases());
        Self { record, profile, leases, digest, dead_since }
    }
}

/// Result of offering a record to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The record is the owner's first or is newer than the stored one.
    News,
    /// The record is already stored.
    Known,
    /// The stored record is newer.
    Stale,
    /// The record has expired and a tombstone covers it.
    Buried,
    /// The store is full.
    Full,
}

#[derive(Debug)]
pub(super) struct Store {
    records: BTreeMap<NodeId, Stored>,
    sums: [u64; BUCKETS],
    nodes_max: usize,
    /// Nodes whose record or liveness changed since the last `take_changed`.
    changed: BTreeSet<NodeId>,
    /// Tombstones of expired records, which keep peers from reintroducing them. Each holds the
    /// record version and a sequence number for evicting the oldest tombstone.
    tombstones: BTreeMap<NodeId, (u64, u64)>,
    tombstone_seq: u64,
}

impl Store {
    pub(super) fn new(nodes_max: usize) -> Self {
        Self {
            records: BTreeMap::new(),
            sums: [0; BUCKETS],
            nodes_max,
            changed: BTreeSet::new(),
            tombstones: BTreeMap::new(),
            tombstone_seq: 0,
        }
    }

    /// Stores `record` if it is newer than the existing one.
    pub(super) fn offer(
        &mut self,
        record: impl Into<Arc<Record>>,
        dead_since: Option<Instant>,
    ) -> Outcome {
        let record = record.into();
        let id = record.id;
        let digest = record.digest();
        let known = self.records.get(&id);
        match known
            .map(|known| known.record.version.cmp(&record.version).then(known.digest.cmp(&digest)))
        {
            Some(Ordering::Equal) => return Outcome::Known,
            Some(Ordering::Greater) => return Outcome::Stale,
            Some(Ordering::Less) => {}
            None if self.tombstone(id).is_some_and(|version| record.version <= version) => {
                return Outcome::Buried;
            }
            None if self.records.len() >= self.nodes_max => return Outcome::Full,
            None => {}
        }
        let dead_since = known.map_or(dead_since, |known| known.dead_since);
        self.put(Stored::new(record, digest, dead_since));
        Outcome::News
    }

    /// Stores the local node's record unconditionally.
    pub(super) fn replace(&mut self, record: Record) {
        let digest = record.digest();
        self.put(Stored::new(Arc::new(record), digest, None));
    }

    /// Returns the nodes whose record or liveness changed since the last call.
    pub(super) fn take_changed(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.changed)
    }

    /// Compacts the store, replacing each record with an equal one from `exchange`.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn repack(&mut self, mut exchange: impl FnMut(&Stored) -> Stored) {
        let records = std::mem::take(&mut self.records).into_iter();
        self.records = records.map(|(id, stored)| (id, exchange(&stored))).collect();
    }

    pub(super) fn put(&mut self, stored: Stored) {
        let id = stored.record.id;
        self.changed.insert(id);
        self.tombstones.remove(&id);
        let sum = &mut self.sums[bucket(id)];
        *sum = sum.wrapping_add(weight(&stored));
        if let Some(old) = self.records.insert(id, stored) {
            *sum = sum.wrapping_sub(weight(&old));
        }
    }

    pub(super) fn remove(&mut self, id: NodeId) -> Option<Arc<Record>> {
        let old = self.records.remove(&id)?;
        self.changed.insert(id);
        let sum = &mut self.sums[bucket(id)];
        *sum = sum.wrapping_sub(weight(&old));
        Some(old.record)
    }

    /// Replaces a record with a tombstone, so that peers cannot reintroduce it.
    pub(super) fn bury(&mut self, id: NodeId) {
        let Some(record) = self.remove(id) else { return };
        if self.tombstones.len() >= self.nodes_max {
            let oldest = self.tombstones.iter().min_by_key(|(_, (_, burial))| *burial);
            if let Some(id) = oldest.map(|(id, _)| *id) {
                self.tombstones.remove(&id);
            }
        }
        self.tombstone_seq += 1;
        self.tombstones.insert(id, (record.version, self.tombstone_seq));
    }

    /// Returns the version in a node's tombstone.
    pub(super) fn tombstone(&self, id: NodeId) -> Option<u64> {
        self.tombstones.get(&id).map(|(version, _)| *version)
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&Stored> {
        self.records.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Stored> {
        self.records.values()
    }

    pub(super) fn set_dead_since(&mut self, id: NodeId, dead_since: Option<Instant>) {
        if let Some(stored) = self.records.get_mut(&id) {
            stored.dead_since = dead_since;
            self.changed.insert(id);
        }
    }

    /// Returns the bucket checksums in wire format.
    pub(super) fn sums(&self) -> Vec<u8> {
        self.sums.map(u64::to_be_bytes).as_flattened().to_vec()
    }

    /// Returns a bitmask of the buckets that differ from a peer's `sums`, or `None` if `sums` is
    /// malformed.
    pub(super) fn differing(&self, sums: &[u8]) -> Option<u64> {
        differing(&self.sums, sums)
    }

    /// The versions of all records in the buckets of `mask` with ids from `low` to `high`, in order.
    pub(super) fn versions(
        &self,
        mask: u64,
        low: NodeId,
        high: NodeId,
    ) -> impl Iterator<Item = VersionItem> {
        let range = (low <= high).then(|| self.records.range(low..=high));
        let records = range.into_iter().flatten();
        let listed = records.filter(move |(id, _)| mask >> bucket(**id) & 1 == 1);
        listed.map(|(id, stored)| VersionItem {
            id: *id,
            version: stored.record.version,
            digest: stored.digest,
        })
    }
}

/// Returns a bitmask of the buckets whose checksums differ, or `None` if `theirs` is malformed.
pub(super) fn differing(own: &[u64; BUCKETS], theirs: &[u8]) -> Option<u64> {
    let (theirs, []) = theirs.as_chunks::<8>() else { return None };
    if theirs.len() != BUCKETS {
        return None;
    }
    let pairs = own.iter().zip(theirs).enumerate();
    let differing = pairs.filter(|(_, (own, theirs))| own.to_be_bytes() != **theirs);
    Some(differing.fold(0, |mask, (ix, _)| mask | 1 << ix))
}

pub(super) fn bucket(id: NodeId) -> usize {
    usize::from(id.0[0] >> 2)
}

fn weight(stored: &Stored) -> u64 {
    stir(stored.digest ^ stored.record.version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::record::tests::record;

    #[test]
    fn newest_record_wins_in_any_order() {
        let records = [record(1, 1), record(1, 2), record(1, 3)];
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut store = Store::new(10);
            for ix in order {
                store.offer(records[ix].clone(), None);
            }
            assert_eq!(store.get(records[0].id).unwrap().record.version, 3);
            assert_eq!(store.offer(records[2].clone(), None), Outcome::Known);
            assert_eq!(store.offer(records[0].clone(), None), Outcome::Stale);
        }
    }

    #[test]
    fn checksums_depend_only_on_content() {
        let mut one = Store::new(10);
        let mut other = Store::new(10);
        for id in 1..5 {
            one.offer(record(id, 1), None);
            one.offer(record(id, 2), None);
        }
        one.offer(record(9, 1), None);
        one.remove(NodeId([9; 16]));
        for id in (1..5).rev() {
            other.offer(record(id, 2), None);
        }
        assert_eq!(one.differing(&other.sums()), Some(0));
        other.offer(record(1, 3), None);
        assert_eq!(one.differing(&other.sums()), Some(1));
        assert_eq!(one.differing(&[0; 511]), None);
    }

    #[test]
    fn record_count_is_limited() {
        let mut store = Store::new(2);
        assert_eq!(store.offer(record(1, 1), None), Outcome::News);
        assert_eq!(store.offer(record(2, 1), None), Outcome::News);
        assert_eq!(store.offer(record(3, 1), None), Outcome::Full);
        assert_eq!(store.offer(record(2, 2), None), Outcome::News);
    }

    #[test]
    fn only_newer_record_replaces_tombstone() {
        let mut store = Store::new(2);
        store.offer(record(1, 5), None);
        store.bury(record(1, 5).id);
        assert_eq!(store.offer(record(1, 5), None), Outcome::Buried);
        assert_eq!(store.offer(record(1, 4), None), Outcome::Buried);
        assert_eq!(store.offer(record(1, 6), None), Outcome::News);
        assert_eq!(store.tombstone(record(1, 6).id), None);

        // Tombstones have the same limit as records, and the oldest is evicted.
        for id in 2..5 {
            store.offer(record(id, 1), None);
            store.bury(record(id, 1).id);
        }
        let tombstones = [2, 3, 4].map(|id| store.tombstone(record(id, 1).id));
        assert_eq!(tombstones, [None, Some(1), Some(1)]);
    }

    #[test]
    fn versions_are_listed_by_bucket_and_range() {
        let mut store = Store::new(10);
        for id in [1, 2, 200] {
            store.offer(record(id, 1), None);
        }
        let list = |mask, low, high| {
            let items = store.versions(mask, NodeId([low; 16]), NodeId([high; 16]));
            items.map(|item| item.id.0[0]).collect::<Vec<_>>()
        };
        assert_eq!(list(u64::MAX, 0, 255), [1, 2, 200]);
        assert_eq!(list(1, 0, 255), [1, 2]);
        assert_eq!(list(1, 2, 255), [2]);
        assert_eq!(list(1, 2, 1), [0; 0]);
    }
}
