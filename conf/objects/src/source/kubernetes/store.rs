//! The cache of API server objects for one kind. Performs no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cluster::linked::SLICE_MANAGER;
use crate::cluster::parse::{Accepted, ApiObject, FieldProblem, parse_api};
use crate::cluster::{Change, Object, ObjectKey, ObjectKind, ObjectName};

/// Maximum number of tombstones, which stop late events from recreating deleted objects.
const TOMBSTONES_MAX: usize = 4096;

/// A parsed and validated object. Built outside any lock.
#[derive(Debug)]
pub struct Judged {
    name: ObjectName,
    version: Option<u64>,
    uid: Option<u128>,
    fate: Fate,
}

impl Judged {
    /// Validates an object. Returns `None` if it has no name, which API servers never send.
    pub fn new(kind: ObjectKind, object: &ApiObject) -> Option<Self> {
        let name = name_of(object)?;
        let fate = match parse_api(kind, object) {
            // A node has these endpoints from the link, and they stay current without the API server.
            Ok(Accepted { object: Object::EndpointSlice(mut slice), .. })
                if object.label(SLICE_MANAGER.0) == SLICE_MANAGER.1 =>
            {
                Arc::make_mut(&mut slice).service = None;
                Fate::InForce { object: Object::EndpointSlice(slice), notes: Box::default() }
            }
            Ok(Accepted { object, notes, .. }) => {
                Fate::InForce { object, notes: notes.into_boxed_slice() }
            }
            Err(refused) => Fate::Refused {
                problems: refused.problems.into_boxed_slice(),
                kept: refused.closed.map(|closed| closed.object),
            },
        };
        Some(Self { name, version: number(object.version()), uid: uid_number(object.uid()), fate })
    }
}

/// Returns an object's name without validating the object.
pub fn name_of(object: &ApiObject) -> Option<ObjectName> {
    let name = object.name();
    (!name.is_empty()).then(|| ObjectName::new(object.namespace(), name))
}

/// Parses a resource version as a number. KEP-5504 makes versions comparable; they used to be
/// opaque. If a version is not numeric, every event is treated as new.
pub fn number(version: &str) -> Option<u64> {
    version.parse().ok()
}

/// Packs a UID into an integer to save memory. API servers assign random UUIDs (RFC 9562 §5.4);
/// other UIDs are not stored.
fn uid_number(uid: &str) -> Option<u128> {
    let digits: String = uid.split('-').collect();
    let is_uuid = uid.len() == 36 && digits.len() == 32;
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_uuid)
}

/// Formats a packed UID.
fn uid_text(number: u128) -> String {
    let digits = format!("{number:032x}");
    let parts = [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]);
    parts.join("-")
}

/// The validation result of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// The object is active.
    InForce {
        /// The object.
        object: Object,
        /// Warnings about ignored fields.
        notes: Box<[FieldProblem]>,
    },
    /// The object is rejected.
    Refused {
        /// The errors. Never empty.
        problems: Box<[FieldProblem]>,
        /// For a policy, the previous version or a fail-closed substitute, which stays active so
        /// that its pods remain protected.
        kept: Option<Object>,
    },
}

impl Fate {
    /// Returns the active object or its replacement.
    pub fn in_force(&self) -> Option<&Object> {
        match self {
            Self::InForce { object, .. } => Some(object),
            Self::Refused { kept, .. } => kept.as_ref(),
        }
    }

    fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }
}

#[derive(Debug)]
struct Entry {
    version: Option<u64>,
    uid: Option<u128>,
    /// The generation of the last list that contained the object.
    list: u32,
    /// Whether the object came from a snapshot and the server has not sent it since.
    is_restored: bool,
    fate: Fate,
}

/// The objects of one kind.
#[derive(Debug)]
pub struct Store {
    kind: ObjectKind,
    entries: BTreeMap<ObjectName, Entry>,
    /// Tombstones, with the resource version of each deletion.
    deleted: BTreeMap<ObjectName, u64>,
    refused: usize,
    list: u32,
}

impl Store {
    /// Creates an empty store.
    pub fn new(kind: ObjectKind) -> Self {
        Self { kind, entries: BTreeMap::new(), deleted: BTreeMap::new(), refused: 0, list: 0 }
    }

    /// Restores an object from an earlier run, unless the server has sent it. The next list that completes
    /// overrides it, even if that list has already begun.
    pub fn restore(&mut self, object: Object) -> Option<Change> {
        let name = object.key().id;
        if self.entries.contains_key(&name) {
            return None;
        }

        let change = Change::Set(object.clone());
        let fate = if object.is_closed() {
            self.refused += 1;
            let reason = "was rejected before the restart and has not been listed since";
            let problem = FieldProblem { line: 0, field: String::new(), reason: reason.to_owned() };
            Fate::Refused { problems: Box::new([problem]), kept: Some(object) }
        } else {
            Fate::InForce { object, notes: Box::default() }
        };
        let list = self.list.wrapping_sub(1);
        let entry = Entry { version: None, uid: None, list, is_restored: true, fate };
        self.entries.insert(name, entry);
        Some(change)
    }

    /// Removes an object that is known only from the snapshot, because a new object now has its
    /// name.
    pub fn forget_remembered(&mut self, name: &ObjectName) -> Option<Change> {
        let is_restored = self.entries.get(name).is_some_and(|entry| entry.is_restored);
        if is_restored { self.remove(name) } else { None }
    }

    /// Begins a list. Existing objects stay until it completes.
    pub fn begin_list(&mut self) {
        self.list = self.list.wrapping_add(1);
    }

    /// Applies a listed object regardless of its version, because versions go back when a cluster
    /// is restored to an earlier state.
    pub fn set_listed(&mut self, judged: Judged) -> Option<Change> {
        self.set(judged)
    }

    /// Completes a list and removes the objects that it did not contain.
    pub fn end_list(&mut self) -> Vec<Change> {
        self.deleted.clear();
        let list = self.list;
        let gone: Vec<ObjectName> = (self.entries.iter())
            .filter(|(_, entry)| entry.list != list)
            .map(|(name, _)| name.clone())
            .collect();
        gone.into_iter().filter_map(|name| self.remove(&name)).collect()
    }

    /// Applies an add or modify event, unless it is stale.
    pub fn set_seen(&mut self, judged: Judged) -> Option<Change> {
        let known = self.entries.get(&judged.name).and_then(|entry| entry.version);
        let known = known.max(self.deleted.get(&judged.name).copied());
        if judged.version.zip(known).is_some_and(|(new, known)| new <= known) {
            return None;
        }
        self.deleted.remove(&judged.name);
        self.set(judged)
    }

    /// Applies a delete event, unless it is stale.
    pub fn set_deleted(&mut self, name: &ObjectName, version: Option<u64>) -> Option<Change> {
        let known = self.entries.get(name).and_then(|entry| entry.version);
        if version.zip(known).is_some_and(|(new, known)| new < known) {
            return None;
        }
        if let Some(version) = version {
            let before = self.deleted.get(name).copied().unwrap_or(0);
            self.deleted.insert(name.clone(), version.max(before));
            self.prune_tombstones();
        }
        self.remove(name)
    }

    fn set(&mut self, judged: Judged) -> Option<Change> {
        let Judged { name, version, uid, mut fate } = judged;
        let before = self.entries.remove(&name).map(|entry| entry.fate);
        if let Some(before) = &before {
            self.refused -= usize::from(before.is_refused());
        }
        let before = before.as_ref().and_then(Fate::in_force);
        if let Fate::Refused { kept, .. } = &mut fate
            && let Some(before) = before.filter(|before| !before.is_closed())
            && self.kind.fails_closed()
        {
            *kept = Some(before.clone());
        }
        let after = fate.in_force().cloned();
        self.refused += usize::from(fate.is_refused());
        let change = match (before, after) {
            (Some(before), Some(after)) if *before == after => None,
            (_, Some(after)) => Some(Change::Set(after)),
            (Some(_), None) => {
                Some(Change::Remove(ObjectKey { kind: self.kind, id: name.clone() }))
            }
            (None, None) => None,
        };
        let entry = Entry { version, uid, list: self.list, is_restored: false, fate };
        self.entries.insert(name, entry);
        change
    }

    fn remove(&mut self, name: &ObjectName) -> Option<Change> {
        let gone = self.entries.remove(name)?.fate;
        self.refused -= usize::from(gone.is_refused());
        let key = ObjectKey { kind: self.kind, id: name.clone() };
        gone.in_force().is_some().then_some(Change::Remove(key))
    }

    fn prune_tombstones(&mut self) {
        if self.deleted.len() <= TOMBSTONES_MAX {
            return;
        }
        let mut versions: Vec<u64> = self.deleted.values().copied().collect();
        let (_, median, _) = versions.select_nth_unstable(TOMBSTONES_MAX / 2);
        let median = *median;
        self.deleted.retain(|_, version| *version > median);
    }

    /// The kind.
    pub fn kind(&self) -> ObjectKind {
        self.kind
    }

    /// Iterates over all objects and their status in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&ObjectName, &Fate)> {
        self.entries.iter().map(|(name, entry)| (name, &entry.fate))
    }

    /// Returns the active version of an object.
    pub(super) fn get(&self, name: &ObjectName) -> Option<&Object> {
        self.entries.get(name)?.fate.in_force()
    }

    /// `metadata.uid` of an object.
    pub fn uid(&self, name: &ObjectName) -> Option<String> {
        self.entries.get(name)?.uid.map(uid_text)
    }

    /// Returns the total number of objects and the number of rejected ones.
    pub fn counts(&self) -> (usize, usize) {
        (self.entries.len(), self.refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn namespace(name: &str, version: u64, team: &str) -> Judged {
        let text = format!(
            r#"{{"metadata":{{"name":"{name}","resourceVersion":"{version}","labels":{{"team":"{team}"}}}}}}"#
        );
        let object = serde_json::from_str(&text).unwrap();
        Judged::new(ObjectKind::Namespace, &object).unwrap()
    }

    fn id(name: &str) -> ObjectName {
        ObjectName::new("", name)
    }

    #[test]
    fn uids_round_trip() {
        let uid = "0d1f5a2c-0000-4000-8000-00000000a001";
        assert_eq!(uid_number(uid).map(uid_text).as_deref(), Some(uid));
        for none in ["", "n1", "0d1f5a2c00004000800000000000a0011234", "é".repeat(18).as_str()] {
            assert_eq!(uid_number(none), None, "{none}");
        }
    }

    #[test]
    fn restored_objects_stay_until_list_completes() {
        let mut store = Store::new(ObjectKind::Namespace);
        for name in ["a", "b", "c"] {
            let Fate::InForce { object, .. } = namespace(name, 5, "x").fate else { panic!() };
            store.restore(object);
        }
        store.begin_list();
        assert!(store.set_listed(namespace("a", 2, "x")).is_none(), "the object is unchanged");
        assert!(matches!(store.set_listed(namespace("b", 3, "y")), Some(Change::Set(_))));
        assert_eq!(store.counts(), (3, 0));
        let gone = store.end_list();
        assert!(matches!(&gone[..], [Change::Remove(key)] if key.id == id("c")));
    }

    #[test]
    fn stale_events_are_ignored() {
        let mut store = Store::new(ObjectKind::Namespace);
        assert!(matches!(store.set_seen(namespace("a", 5, "x")), Some(Change::Set(_))));
        assert!(store.set_seen(namespace("a", 4, "y")).is_none());
        assert!(store.set_seen(namespace("a", 5, "y")).is_none());
        assert!(store.set_deleted(&id("a"), Some(4)).is_none());
        assert!(matches!(store.set_deleted(&id("a"), Some(7)), Some(Change::Remove(_))));
        // A late event does not recreate a deleted object, but a newer one does.
        assert!(store.set_seen(namespace("a", 6, "y")).is_none());
        assert!(store.set_seen(namespace("a", 8, "y")).is_some());
        assert!(store.set_deleted(&id("a"), Some(7)).is_none());
        assert_eq!(store.counts(), (1, 0));
    }

    #[test]
    fn only_complete_list_removes_objects() {
        let mut store = Store::new(ObjectKind::Namespace);
        store.begin_list();
        store.set_listed(namespace("a", 5, "x"));
        store.set_listed(namespace("b", 6, "x"));
        assert!(store.end_list().is_empty());
        // The cluster was restored, so versions are lower than before.
        store.begin_list();
        assert!(store.set_listed(namespace("b", 2, "y")).is_some());
        assert_eq!(store.counts(), (2, 0));
        // That list never completed, and the next one contains a different object.
        store.begin_list();
        store.set_listed(namespace("a", 3, "x"));
        let gone = store.end_list();
        assert_eq!(gone.len(), 1);
        assert!(matches!(&gone[0], Change::Remove(key) if key.id == id("b")));
    }

    #[test]
    fn invalid_update_removes_object() {
        let mut store = Store::new(ObjectKind::Namespace);
        store.set_seen(namespace("a", 5, "x"));
        assert!(matches!(store.set_seen(namespace("a", 6, "no label!")), Some(Change::Remove(_))));
        assert_eq!(store.counts(), (1, 1));
        assert!(store.set_deleted(&id("a"), Some(7)).is_none());
        assert_eq!(store.counts(), (0, 0));
    }

    #[test]
    fn invalid_policy_update_keeps_previous_version() {
        let policy = |version: u64, spec: &str| {
            let text = format!(
                r#"{{"metadata":{{"name":"p","namespace":"a","resourceVersion":"{version}"}},"spec":{spec}}}"#
            );
            Judged::new(ObjectKind::NetworkPolicy, &serde_json::from_str(&text).unwrap()).unwrap()
        };
        let id = ObjectName::new("a", "p");
        let mut store = Store::new(ObjectKind::NetworkPolicy);
        let wrong = r#"{"podSelector":{},"ingress":[{"ports":[{"port":0}]}]}"#;
        let Some(Change::Set(closed)) = store.set_seen(policy(1, wrong)) else {
            panic!("expected a fail-closed substitute")
        };
        assert!(closed.is_closed());
        // A substitute does not count as an earlier version, even after a restore.
        let mut later = Store::new(ObjectKind::NetworkPolicy);
        later.restore(closed.clone());
        assert_eq!(later.counts(), (1, 1));
        assert!(later.set_listed(policy(1, wrong)).is_none(), "the object is unchanged");
        let other = wrong.replace("{},", r#"{"matchLabels":{"app":"db"}},"#);
        let Some(Change::Set(other)) = later.set_listed(policy(2, &other)) else { panic!() };
        assert!(other.is_closed() && other != closed);
        assert_eq!(later.counts(), (1, 1));
        assert!(matches!(store.set_seen(policy(5, r#"{"podSelector":{}}"#)), Some(Change::Set(_))));
        for version in [6, 7] {
            assert!(store.set_seen(policy(version, wrong)).is_none());
            assert_eq!(store.counts(), (1, 1));
            assert!(store.iter().all(|(_, fate)| fate.in_force().is_some()));
        }
        assert!(matches!(store.set_deleted(&id, Some(8)), Some(Change::Remove(_))));
        assert_eq!(store.counts(), (0, 0));
    }

    #[test]
    fn forgets_only_snapshot_objects() {
        let mut store = Store::new(ObjectKind::Namespace);
        for name in ["a", "b"] {
            let Fate::InForce { object, .. } = namespace(name, 5, "x").fate else { panic!() };
            store.restore(object);
        }
        store.set_listed(namespace("b", 6, "x"));
        assert!(matches!(store.forget_remembered(&id("a")), Some(Change::Remove(_))));
        assert!(store.forget_remembered(&id("b")).is_none(), "the server has listed it");
        assert!(matches!(store.set_listed(namespace("a", 6, "x")), Some(Change::Set(_))));
    }

    #[test]
    fn tombstones_are_bounded() {
        let mut store = Store::new(ObjectKind::Namespace);
        for version in 0..3 * TOMBSTONES_MAX as u64 {
            store.set_deleted(&id(&format!("n{version}")), Some(version));
        }
        assert!(store.deleted.len() <= TOMBSTONES_MAX);
        let last = 3 * TOMBSTONES_MAX as u64 - 1;
        assert!(store.deleted.contains_key(&id(&format!("n{last}"))));
    }
}
