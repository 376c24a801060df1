//! A replicated key-value table, for cluster objects and node attributes.
//!
//! Any node may write any entry. Of two versions, all nodes keep the same one: the later
//! generation, then a deletion, then the one with more writes, then the higher writer ID. Deletions
//! are kept forever, so a node that returns with an old version cannot bring it back.

use std::ops::RangeInclusive;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use crate::node_id::NodeId;

/// Maximum length of a value in bytes.
pub const VALUE_LEN_MAX: usize = 64 << 10;
/// Maximum length of an object's key in bytes.
pub const KEY_LEN_MAX: usize = 512;
/// Limits of a table, including deletions. Writers must stay below half of them, so that two
/// partitions can always merge.
pub const ENTRIES_MAX: usize = 200_000;
/// See [`ENTRIES_MAX`].
pub const BYTES_MAX: usize = 64 << 20;
/// Number of writers that an entry remembers.
const HISTORY_MAX: usize = 16;
const COUNTER_MAX: u64 = 1 << 48;
/// A smaller counter is a number of writes, as release 0.1.1 has stored it, and tells nothing about the time.
const TIMESTAMP_MIN: u64 = 1 << 40;

/// The name of an entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Key {
    /// A cluster object.
    Object(String),
    /// The attributes of a node. They are removed with its record.
    Node(NodeId),
}

/// One version of a value. The field order is part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    key: Key,
    /// How often the key was created again after a deletion.
    generation: u64,
    /// The last write of each recent writer, newest first. The first is this version.
    history: Vec<(u64, NodeId)>,
    value: Option<String>,
}

impl Entry {
    /// Creates the version that follows `previous`. A `value` of `None` is a deletion.
    pub fn after(previous: Option<&Self>, key: Key, value: Option<String>, writer: NodeId) -> Self {
        let generation =
            previous.map_or(0, |entry| entry.generation + u64::from(entry.value.is_none()));
        let counter = previous.map_or(0, |entry| entry.write().0) + 1;
        let others =
            previous.into_iter().flat_map(|entry| &entry.history).filter(|write| write.1 != writer);
        let history = [(counter, writer)].into_iter().chain(others.copied()).take(HISTORY_MAX);
        Self { key, generation, history: history.collect(), value }
    }

    /// Raises this version's counter to the time of its write, so that it outranks the concurrent
    /// writes that were made earlier. It still follows its predecessor if the clock is behind.
    #[must_use]
    pub fn at(mut self, unix_ms: u64) -> Self {
        if let Some((counter, _)) = self.history.first_mut() {
            *counter = unix_ms.min(COUNTER_MAX / 2).max(*counter);
        }
        self
    }

    /// Returns this version again, as the successor of a concurrent one that has replaced it although it
    /// was written earlier. That happens to a write that has missed a deletion.
    pub fn reasserted_over(&self, winner: &Self) -> Option<Self> {
        let ((own, writer), (theirs, _)) = (self.write(), winner.write());
        ((TIMESTAMP_MIN..own).contains(&theirs) && !winner.follows(self)).then(|| {
            Self::after(Some(winner), self.key.clone(), self.value.clone(), writer).at(own)
        })
    }

    /// The key.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// The value, unless it was deleted.
    pub fn value(&self) -> Option<&str> {
        self.value.as_deref()
    }

    /// The node that wrote this version.
    pub fn writer(&self) -> NodeId {
        self.write().1
    }

    /// Whether this version's writer had seen `other`. If not, the writes were concurrent.
    pub fn follows(&self, other: &Self) -> bool {
        let (counter, writer) = other.write();
        match self.history.iter().find(|write| write.1 == writer) {
            Some((seen, _)) => *seen >= counter && self.write() != other.write(),
            None => self.history.get(HISTORY_MAX - 1).is_some_and(|oldest| oldest.0 > counter),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, Vec::new()).expect("encoding to a Vec cannot fail")
    }

    fn write(&self) -> (u64, NodeId) {
        self.history.first().copied().unwrap_or((0, NodeId::MIN))
    }

    fn rank(&self) -> impl Ord {
        (self.generation, self.value.is_none(), self.write(), &self.value, &self.history)
    }

    fn len(&self) -> usize {
        self.value().map_or(0, str::len)
    }

    fn is_valid(&self) -> bool {
        (1..=HISTORY_MAX).contains(&self.history.len())
            && self.write().0.max(self.generation) < COUNTER_MAX
            && self.len() <= VALUE_LEN_MAX
            && !matches!(&self.key, Key::Object(key) if key.len() > KEY_LEN_MAX)
    }
}

/// The result of [`Entries::merge`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Merge {
    /// The entry was stored, in place of this version.
    Stored(Option<Arc<Entry>>),
    /// The table has the same version.
    Known,
    /// The table has a version that wins.
    Stale,
    /// The entry is invalid, or the table is full.
    Rejected,
}

/// A table of entries. Clones share their contents.
#[derive(Debug, Clone, Default)]
pub struct Entries {
    /// By the hash of the key, each with the hash of its encoding.
    map: RedBlackTreeMapSync<u64, (u64, Arc<Entry>)>,
    digest: u64,
    objects_digest: u64,
    bytes: usize,
}

impl Entries {
    /// Stores `entry` unless the table has a version that wins.
    pub fn merge(&mut self, entry: Arc<Entry>) -> Merge {
        let id = id_of(&entry.key);
        let old = self.by_id(id).map(|(_, old)| Arc::clone(old));
        let is_full = (old.is_none() && self.len() >= ENTRIES_MAX)
            || self.bytes + entry.len() > BYTES_MAX + old.as_ref().map_or(0, |old| old.len());
        match &old {
            Some(old) if *old == entry => return Merge::Known,
            Some(old) if old.rank() > entry.rank() => return Merge::Stale,
            _ if is_full || !entry.is_valid() => return Merge::Rejected,
            _ => {}
        }
        self.remove(&entry.key);
        let fingerprint = hash(&entry.encode());
        self.toggle(&entry.key, fingerprint);
        self.bytes += entry.len();
        self.map.insert_mut(id, (fingerprint, entry));
        Merge::Stored(old)
    }

    /// Looks up the current version, which may be a deletion.
    pub fn get(&self, key: &Key) -> Option<&Arc<Entry>> {
        self.by_id(id_of(key)).map(|(_, entry)| entry)
    }

    /// Iterates over all entries in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.map.values().map(|(_, entry)| entry)
    }

    /// Iterates over the entries that `other` lacks or has in another version.
    pub fn differing<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Arc<Entry>> {
        let all = self.map.iter();
        let differing =
            all.filter(|(id, entry)| other.by_id(**id).is_none_or(|known| known.0 != entry.0));
        differing.map(|(_, (_, entry))| entry)
    }

    /// Number of entries, including deletions.
    pub fn len(&self) -> usize {
        self.map.size()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Total length of the values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// A hash of all objects and their deletions. It is zero if there are none.
    pub fn objects_digest(&self) -> u64 {
        self.objects_digest
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn by_id(&self, id: u64) -> Option<&(u64, Arc<Entry>)> {
        self.map.get(&id)
    }

    /// Iterates over the IDs in `range`, each with its entry's fingerprint.
    pub(crate) fn fingerprints(
        &self,
        range: RangeInclusive<u64>,
    ) -> impl Iterator<Item = (u64, u64)> {
        self.map.range(range).map(|(id, (fingerprint, _))| (*id, *fingerprint))
    }

    /// Forgets an entry without leaving a deletion.
    pub(crate) fn remove(&mut self, key: &Key) {
        let id = id_of(key);
        if let Some((fingerprint, old)) = self.by_id(id).cloned() {
            self.toggle(&old.key, fingerprint);
            self.bytes -= old.len();
            self.map.remove_mut(&id);
        }
    }

    fn toggle(&mut self, key: &Key, fingerprint: u64) {
        self.digest ^= fingerprint;
        if matches!(key, Key::Object(_)) {
            self.objects_digest ^= fingerprint;
        }
    }
}

pub(crate) fn id_of(key: &Key) -> u64 {
    hash(&postcard::to_extend(key, Vec::new()).expect("encoding to a Vec cannot fail"))
}

pub(crate) fn hash(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(
        *digest(&SHA256, bytes).as_ref().first_chunk().expect("SHA-256 has 32 bytes"),
    )
}

/// What a node contributes to the table.
#[derive(Debug, Clone, Default)]
pub struct Contribution {
    /// The objects that it has stored.
    pub objects: Entries,
    /// The entries of its cluster's links.
    pub links: Entries,
    /// Its attributes. Empty attributes cause no traffic.
    pub attributes: String,
    /// Whether it had the cluster's objects before this start, and need not wait for them.
    pub was_synced: bool,
}

/// A node's view of the table.
#[derive(Debug, Clone, Default)]
pub struct Replica {
    /// The objects, and the attributes of all known nodes.
    pub entries: Entries,
    /// Whether the node has had the same objects as a synced peer, or has found no such peer.
    pub is_synced: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(previous: Option<&Entry>, value: Option<&str>, writer: u8) -> Entry {
        Entry::after(
            previous,
            Key::Object("a".into()),
            value.map(str::to_owned),
            NodeId([writer; 16]),
        )
    }

    fn winner(one: &Entry, other: &Entry) -> Entry {
        let [first, second] = [[one, other], [other, one]].map(|order| {
            let mut table = Entries::default();
            order.into_iter().for_each(|entry| drop(table.merge(Arc::new(entry.clone()))));
            (table.objects_digest(), Entry::clone(table.get(one.key()).unwrap()))
        });
        assert_eq!(first, second);
        first.1
    }

    #[test]
    fn a_deletion_beats_concurrent_updates_but_not_a_later_creation() {
        let base = write(None, Some("1"), 1);
        let updated = write(Some(&write(Some(&base), Some("2"), 9)), Some("3"), 9);
        let deleted = write(Some(&base), None, 2);
        assert_eq!(winner(&updated, &deleted), deleted);
        assert!(deleted.follows(&base) && !deleted.follows(&updated));
        let again = write(Some(&deleted), Some("4"), 1);
        assert_eq!(winner(&again, &deleted), again);
        assert_eq!(winner(&again, &updated), again);
    }

    #[test]
    fn a_long_history_is_not_mistaken_for_a_conflict() {
        let first = write(None, Some("0"), 0);
        let last =
            (1..40).fold(first.clone(), |entry, writer| write(Some(&entry), Some("x"), writer));
        assert!(last.follows(&first));
    }

    #[test]
    fn oversized_values_are_rejected() {
        let entry = write(None, Some(&"x".repeat(VALUE_LEN_MAX + 1)), 1);
        assert_eq!(Entries::default().merge(Arc::new(entry)), Merge::Rejected);
    }
}
