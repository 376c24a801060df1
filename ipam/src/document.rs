//! The serialized form of the allocation file.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::policy::{Kept, Quarantined};
use crate::record::{Allocation, Attachment};
use crate::state::{Cursor, Lease, State};
use crate::store::StoreError;

/// File format version. Other versions are rejected.
pub(crate) const FORMAT: u32 = 1;

/// The JSON snapshot at the start of the file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Document {
    pub(crate) format: u32,
    #[serde(default)]
    pub(crate) lease: Lease,
    #[serde(default)]
    pub(crate) cursor: Cursor,
    #[serde(default)]
    pub(crate) allocations: Vec<Arc<Allocation>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) lent: BTreeMap<IpAddr, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) resting: BTreeMap<IpAddr, Quarantined>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) kept: BTreeMap<IpAddr, Kept>,
}

impl From<&State> for Document {
    fn from(state: &State) -> Self {
        Self {
            format: FORMAT,
            lease: state.lease,
            cursor: state.cursor,
            allocations: state.allocations.values().cloned().collect(),
            lent: state.lent.clone(),
            resting: state.resting.clone(),
            kept: state.kept.clone(),
        }
    }
}

/// A journal entry, stored after the snapshot.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Change {
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<Lease>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<Cursor>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    allocated: Vec<Arc<Allocation>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    released: Vec<Attachment>,
    /// In this map and the following ones, null marks a removed entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    lent: BTreeMap<IpAddr, Option<String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    resting: BTreeMap<IpAddr, Option<Quarantined>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    kept: BTreeMap<IpAddr, Option<Kept>>,
}

impl Change {
    pub(crate) fn between(before: &State, after: &State) -> Self {
        let mut change = Self {
            lease: (after.lease != before.lease).then_some(after.lease),
            cursor: (after.cursor != before.cursor).then_some(after.cursor),
            lent: differences(&before.lent, &after.lent),
            resting: differences(&before.resting, &after.resting),
            kept: differences(&before.kept, &after.kept),
            ..Self::default()
        };
        for (attachment, allocation) in differences(&before.allocations, &after.allocations) {
            match allocation {
                Some(allocation) => change.allocated.push(allocation),
                None => change.released.push(attachment),
            }
        }
        change
    }

    fn apply(self, document: &mut Document) {
        document.lease = self.lease.unwrap_or(document.lease);
        document.cursor = self.cursor.unwrap_or(document.cursor);
        let is_other = |held: &Arc<Allocation>| {
            !self.released.contains(&held.attachment)
                && !self.allocated.iter().any(|new| new.attachment == held.attachment)
        };
        document.allocations.retain(is_other);
        document.allocations.extend(self.allocated);
        put(&mut document.lent, self.lent);
        put(&mut document.resting, self.resting);
        put(&mut document.kept, self.kept);
    }
}

fn differences<K: Ord + Clone, V: PartialEq + Clone>(
    before: &BTreeMap<K, V>,
    after: &BTreeMap<K, V>,
) -> BTreeMap<K, Option<V>> {
    let gone = before.keys().filter(|key| !after.contains_key(*key));
    let gone = gone.map(|key| (key.clone(), None));
    let new = after.iter().filter(|(key, value)| before.get(*key) != Some(*value));
    gone.chain(new.map(|(key, value)| (key.clone(), Some(value.clone())))).collect()
}

fn put<K: Ord, V>(map: &mut BTreeMap<K, V>, differences: BTreeMap<K, Option<V>>) {
    for (key, value) in differences {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}

impl Document {
    /// Applies `changes` and validates the resulting state.
    pub(crate) fn into_state(mut self, changes: Vec<Change>, path: &Path) -> Result<State, Error> {
        if self.format != FORMAT {
            return Err(Error::Format { path: path.to_owned(), found: self.format });
        }
        changes.into_iter().for_each(|change| change.apply(&mut self));
        let damaged = |why| Error::Store(StoreError::Damaged { path: path.to_owned(), why });
        let mut state = State { lease: self.lease, cursor: self.cursor, ..State::default() };
        state.lease.pools()?;
        for allocation in self.allocations {
            for address in allocation.addresses() {
                if !state.taken.insert(address) {
                    return Err(damaged(format!("{address} is allocated twice")));
                }
            }
            let attachment = allocation.attachment.clone();
            if state.allocations.insert(attachment.clone(), allocation).is_some() {
                return Err(damaged(format!("{attachment} appears twice")));
            }
        }
        if let Some(address) = self.lent.keys().find(|address| state.taken.contains(*address)) {
            return Err(damaged(format!(
                "{address} is both allocated here and lent to another node"
            )));
        }
        state.lent = self.lent;
        let rests = self.resting.keys().chain(self.kept.keys());
        if let Some(address) = rests.into_iter().find(|address| state.taken.contains(*address)) {
            return Err(damaged(format!("{address} is both allocated and released")));
        }
        state.resting = self.resting;
        state.kept = self.kept;
        Ok(state)
    }
}
