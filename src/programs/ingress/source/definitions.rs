//! The objects of one kind in the files of a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use conf::cluster::ObjectName;

/// The first definition by file name wins. A change costs time only for the file's own objects.
#[derive(Debug)]
pub(super) struct Definitions<T> {
    /// The definitions of each object with their files, sorted by file.
    by_id: BTreeMap<ObjectName, Vec<(Arc<str>, T)>>,
    by_file: BTreeMap<Arc<str>, Box<[ObjectName]>>,
    changed: BTreeSet<ObjectName>,
    /// The objects with several definitions.
    duplicated: BTreeSet<ObjectName>,
}

impl<T> Default for Definitions<T> {
    fn default() -> Self {
        Self {
            by_id: BTreeMap::new(),
            by_file: BTreeMap::new(),
            changed: BTreeSet::new(),
            duplicated: BTreeSet::new(),
        }
    }
}

impl<T: Clone + PartialEq> Definitions<T> {
    /// Replaces the objects of a file. As with an API server, an invalid update leaves the previous
    /// version active. With `keeps_missing`, so does an absent one.
    pub(super) fn set_file(
        &mut self,
        (file, keeps_missing): &(Arc<str>, bool),
        mut objects: Vec<(ObjectName, T)>,
        is_valid: impl Fn(&T) -> bool,
    ) {
        let mut previous = self.remove_file(file);
        for (id, new) in &mut objects {
            if let Some(old) =
                previous.remove(id).filter(|old| old == new || (is_valid(old) && !is_valid(new)))
            {
                *new = old;
            }
        }
        if *keeps_missing {
            objects.extend(previous);
        }
        if !objects.is_empty() {
            self.by_file
                .insert(Arc::clone(file), objects.iter().map(|(id, _)| id.clone()).collect());
        }
        for (id, object) in objects {
            let all = self.by_id.entry(id.clone()).or_insert_with(|| Vec::with_capacity(1));
            all.insert(all.partition_point(|(other, _)| other <= file), (Arc::clone(file), object));
            self.changed.insert(id);
        }
    }

    /// Changes the objects of a file in place.
    pub(super) fn edit_file(&mut self, file: &str, mut edit: impl FnMut(&ObjectName, &mut T)) {
        for id in self.by_file.get(file).into_iter().flatten() {
            let all = self.by_id.get_mut(id).into_iter().flatten();
            for (_, object) in all.filter(|(other, _)| **other == *file) {
                edit(id, object);
            }
            self.changed.insert(id.clone());
        }
    }

    pub(super) fn has_file(&self, file: &str) -> bool {
        self.by_file.contains_key(file)
    }

    /// Returns the file's first definition of each object.
    fn remove_file(&mut self, file: &str) -> BTreeMap<ObjectName, T> {
        let mut removed = BTreeMap::new();
        for id in self.by_file.remove(file).unwrap_or_default() {
            let all = self.by_id.entry(id.clone()).or_default();
            for (_, object) in all.extract_if(.., |(other, _)| **other == *file) {
                removed.entry(id.clone()).or_insert(object);
            }
            if all.is_empty() {
                self.by_id.remove(&id);
            }
            self.changed.insert(id);
        }
        removed
    }

    /// Returns the objects that may have changed since the last call, each with its winning
    /// definition.
    pub(super) fn take_changes(&mut self) -> impl Iterator<Item = (ObjectName, Option<T>)> {
        std::mem::take(&mut self.changed).into_iter().map(|id| {
            let all = self.by_id.get(&id).map_or(&[][..], Vec::as_slice);
            if all.len() > 1 {
                self.duplicated.insert(id.clone());
            } else {
                self.duplicated.remove(&id);
            }
            (id, all.first().map(|(_, object)| object.clone()))
        })
    }

    /// Describes the definitions that have lost.
    pub(super) fn duplicates(&self, kind: &str) -> impl Iterator<Item = String> {
        self.duplicated.iter().flat_map(move |id| {
            let losers = self.by_id.get(id).into_iter().flatten().skip(1);
            losers.map(move |(file, _)| {
                format!("{file}: {kind} {id} is already defined; remove one definition")
            })
        })
    }
}
