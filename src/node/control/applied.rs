//! The objects of `weft apply`: their file, their changes and their state on other nodes.
//!
//! A local write is stored before it takes effect or is passed to gossip. A node advertises the
//! digest of what it has stored, so an equal digest means that it holds the same objects durably.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io, mem};

use anyhow::{Context as _, Result, bail, ensure};
use api::applied::{
    Action, AppliedList, AppliedObject, BYTES_MAX, DeleteRequest, ListQuery, ObjectId, Outcome,
    Replication,
};
use api::events::Code;
use clusterset::table::is_of_link;
use conf::ObjectSource;
use conf::source::manifests::APPLIED;
use conf::source::scan::Found;
use overlay::entries::{Entries, Entry, Key, Merge, Replica};
use overlay::gossip::replicates_entries;
use overlay::node_id::NodeId;
use overlay::state_file;
use overlay::subnet::SubnetMap;
use plan::inputs::applied::{Submitted, pin_addresses, record_age, redacted};
use plan::inputs::peer_capabilities::PeerCapabilities;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::allocations::{self, Recorded, is_record};
use super::cluster::ClusterView;
use super::context::Context;
use super::diagnostics::Subject;
use super::node::NodeState;

const FILE: &str = "applied.json";

/// An empty file that distinguishes a lost [`FILE`] from an upgrade of a release without one.
const MARKER: &str = "applied-stored";
const FORMAT: u32 = 1;

/// Maximum number of objects, and of names that were ever used.
const OBJECTS_MAX: usize = 10_000;
const NAMES_MAX: usize = 90_000;

/// How long a node's objects may differ before that is a problem.
const DIFFERENCE_MAX: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    objects: Vec<Entry>,
}

#[derive(Debug, Default)]
pub(super) struct Applied {
    objects: Entries,
    /// Whether the node has ever had the cluster's objects.
    is_complete: bool,
    is_unsaved: bool,
    /// The discarded concurrent write of each object, until its next change.
    conflicts: BTreeMap<Key, String>,
    /// Since when each peer has differed, and how.
    differences: BTreeMap<(String, &'static str), Instant>,
    /// What this node has last recorded the allocations for, and whether that failed.
    pub(super) recorded: Option<Recorded>,
    pub(super) is_record_failing: bool,
}

impl Applied {
    /// Returns all objects as manifest files.
    pub(super) fn files(&self) -> Vec<Found> {
        self.objects.iter().filter_map(|entry| as_file(entry)).collect()
    }

    fn get(&self, id: &ObjectId) -> Result<Value> {
        let text = self.objects.get(&Key::Object(id.key())).and_then(|entry| entry.value());
        Ok(text.map(serde_json::from_str).transpose()?.unwrap_or_default())
    }
}

fn check_limit(count: usize, (max, unit): (usize, &str)) -> Result<()> {
    ensure!(
        count <= max,
        "the limit is {max} {unit}; for a larger cluster, store the objects in a Kubernetes API server"
    );
    Ok(())
}

fn as_file(entry: &Entry) -> Option<Found> {
    let Key::Object(key) = entry.key() else { return None };
    let file = format!("{APPLIED}{key}");
    Some(match entry.value() {
        Some(text) => Found::Text { file, text: text.to_owned() },
        None => Found::Gone { file },
    })
}

/// The applied objects, with the parts that they use.
pub(crate) struct AppliedObjects<'a> {
    pub(super) applied: &'a mut Applied,
    pub(super) cx: &'a mut Context,
    pub(super) cluster: &'a mut ClusterView,
    pub(super) node: &'a NodeState,
    pub(super) gossip: &'a SubnetMap,
}

impl AppliedObjects<'_> {
    /// Reads the stored objects. Without them policies would be missing, so an error is fatal.
    pub(super) fn load(&mut self, has_pods: bool) -> Result<()> {
        let path = self.cx.config.paths.state.join(FILE);
        let mut objects = self.applied.objects.clone();
        let mut read = || {
            let bytes = match fs::read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
                bytes => bytes?,
            };
            let Document { format, objects: stored } = serde_json::from_slice(&bytes)?;
            ensure!(format == FORMAT, "its format {format} is from a newer release");
            // Release 0.1.1 stores all entries of the replicated table.
            for entry in stored.into_iter().filter(|entry| !is_of_link(entry.key())) {
                ensure!(objects.merge(Arc::new(entry)) != Merge::Rejected, "an object is invalid");
            }
            Ok(true)
        };
        let exists = self.applies_objects()
            && read().with_context(|| {
                format!("cannot read {} (another node's copy can replace it)", path.display())
            })?;
        // A node that is upgraded from release 0.1.0 must keep its pods connected.
        let is_upgraded = has_pods && !path.with_file_name(MARKER).exists();
        let is_complete = exists || !self.applies_objects() || is_upgraded;
        self.use_objects(objects, is_complete);
        Ok(())
    }

    pub(super) fn applies_objects(&self) -> bool {
        self.cx.config.objects.source == ObjectSource::Manifests
    }

    fn save(&self, objects: &Entries) -> Result<()> {
        let objects = objects.iter().map(|entry| Entry::clone(entry)).collect();
        let bytes = serde_json::to_vec(&Document { format: FORMAT, objects })?;
        let [file, marker] = [FILE, MARKER].map(|name| self.cx.config.paths.state.join(name));
        state_file::write_with_mode(&file, &bytes, 0o600)?;
        if !marker.exists() {
            state_file::write(&marker, &[])?;
        }
        Ok(())
    }

    /// Puts `objects` into effect and passes them to gossip.
    fn use_objects(&mut self, objects: Entries, is_complete: bool) {
        let before = mem::replace(&mut self.applied.objects, objects.clone());
        self.applied.is_complete |= is_complete;
        let (digest, was_synced) = (objects.objects_digest(), self.applied.is_complete);
        let is_changed = |entry: &&Arc<Entry>| {
            before.get(entry.key()).is_none_or(|old| old.value() != entry.value())
        };
        let files = objects
            .differing(&before)
            .filter(is_changed)
            .filter_map(|entry| as_file(entry))
            .collect();
        self.cluster.update_applied(self.cx, files, was_synced);
        self.cx.attributes.channels.own.send_modify(|own| {
            (own.objects, own.was_synced) = (objects, was_synced);
        });
        if !self.applied.is_unsaved {
            self.cx.attributes.edit(|own| own.objects = digest);
        }
    }

    /// Merges the objects that gossip has received. Call [`Self::flush`] once they are in effect.
    pub(super) fn receive(&mut self, replica: &Replica) {
        let (known, is_first) =
            (self.applied.objects.clone(), replica.is_synced && !self.applied.is_complete);
        if !self.applies_objects()
            || (!is_first && replica.entries.objects_digest() == known.objects_digest())
        {
            return;
        }
        let mut objects = known.clone();
        for new in replica.entries.differing(&known).filter(|new| !is_of_link(new.key())) {
            let Key::Object(key) = new.key() else { continue };
            let Merge::Stored(Some(old)) = objects.merge(Arc::clone(new)) else { continue };
            if is_record(new) {
                if let Some(again) = allocations::reasserted(&old, new) {
                    objects.merge(Arc::new(again));
                }
                continue;
            }

            self.applied.conflicts.remove(new.key());
            if new.value() != old.value()
                && let Some(again) = old.reasserted_over(new)
            {
                // Every node that holds the later write derives the same version.
                objects.merge(Arc::new(again));
                continue;
            }
            if !new.follows(&old) && new.value() != old.value() {
                let [loser, winner] = [&old, new].map(|entry| self.node_name(entry.writer()));
                let what = if new.value().is_some() { "write" } else { "deletion" };
                let text =
                    format!("the change made on {loser} lost to a concurrent {what} on {winner}");
                self.cx.diagnostics.events.emit(
                    Code::ObjectConflict,
                    format!("{key}: {text}"),
                    &[("object", key)],
                );
                self.applied.conflicts.insert(new.key().clone(), text);
            }
        }
        if is_first || objects.objects_digest() != known.objects_digest() {
            // A policy must take effect even if the disk is full.
            self.applied.is_unsaved = true;
            self.use_objects(objects, replica.is_synced);
        }
    }

    /// Stores received objects. An existing file means that they were complete.
    pub(super) fn flush(&mut self) {
        if !self.applied.is_unsaved || !self.applied.is_complete {
            return;
        }
        let error = self.save(&self.applied.objects).err();
        self.applied.is_unsaved = error.is_some();
        if error.is_none() {
            let digest = self.applied.objects.objects_digest();
            self.cx.attributes.edit(|own| own.objects = digest);
        }
        let error = error.filter(|_| !self.applied.objects.is_empty());
        self.cx.diagnostics.set_problem(
            Subject::AppliedFile,
            error.map(|error| format!("cannot store the applied objects: {error}. Retrying")),
        );
    }

    fn node_name(&self, id: NodeId) -> String {
        self.node
            .map()
            .members
            .get(&id)
            .map_or_else(|| id.to_string(), |member| member.name.clone())
    }

    fn check_writable(&self) -> Result<()> {
        ensure!(self.applies_objects(), "this node takes its objects from Kubernetes: use kubectl");
        ensure!(
            self.cluster.is_synced(),
            "this node has not loaded the cluster's objects yet: see `weft status`"
        );
        Ok(())
    }

    /// Applies all objects or none.
    pub(crate) fn apply(&mut self, mut all: Vec<Submitted>, dry_run: bool) -> Result<Vec<Outcome>> {
        self.check_writable()?;
        // Assigning addresses takes long, so do not try it for a request that cannot fit.
        check_limit(
            all.iter().filter(|submitted| submitted.object.is_some()).count(),
            (OBJECTS_MAX, "objects"),
        )?;
        pin_addresses(&mut all, &self.cluster.shared().read()).map_err(anyhow::Error::msg)?;
        let (mut outcomes, mut writes) = (Vec::new(), Vec::new());
        let now = (!dry_run).then(jiff::Timestamp::now);
        for Submitted { id, mut object, warnings } in all {
            let before = self.applied.get(&id)?;
            object.iter_mut().for_each(|object| record_age(object, &before, now));
            let action = match &object {
                None => Action::Ignored,
                Some(object) if *object == before => Action::Unchanged,
                Some(_) if before.is_null() => Action::Created,
                Some(_) => Action::Configured,
            };
            // An unchanged object is written too, because this node may have missed a change.
            writes.extend(object.as_ref().map(|object| (id.key(), Some(object.to_string()))));
            let versions = object.filter(|_| dry_run && action != Action::Unchanged).map(|after| {
                let after = redacted(after, Some(&before));
                [redacted(before, None), after]
            });
            outcomes.push(Outcome { id, action, warnings, versions });
        }
        self.write_objects(writes, dry_run)?;
        if !dry_run {
            self.record_own_allocations();
        }
        Ok(outcomes)
    }

    /// Deletes all objects or none.
    pub(crate) fn delete(&mut self, request: DeleteRequest) -> Result<Vec<Outcome>> {
        self.check_writable()?;
        let mut outcomes = Vec::new();
        for id in std::collections::BTreeSet::from_iter(request.objects) {
            if !self.applied.get(&id)?.is_null() {
                outcomes.push(Outcome {
                    id,
                    action: Action::Deleted,
                    warnings: Vec::new(),
                    versions: None,
                });
            } else if !request.ignore_not_found {
                bail!(
                    "{id} not found among the applied objects; `weft objects` also lists those from files"
                );
            }
        }
        self.write_objects(
            outcomes.iter().map(|outcome| (outcome.id.key(), None)).collect(),
            false,
        )?;
        self.record_own_allocations();
        Ok(outcomes)
    }

    pub(super) fn write_objects(
        &mut self,
        writes: Vec<(String, Option<String>)>,
        dry_run: bool,
    ) -> Result<()> {
        let size = |all: &Entries| {
            let texts =
                || all.iter().filter(|entry| !is_record(entry)).filter_map(|entry| entry.value());
            [texts().count(), all.len(), texts().map(str::len).sum()]
        };
        let (mut objects, is_empty) = (self.applied.objects.clone(), writes.is_empty());
        let now_ms = u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0);
        for (name, value) in writes {
            let key = Key::Object(name.clone());
            let entry = Entry::after(
                objects.get(&key).map(|entry| &**entry),
                key,
                value,
                self.cx.identity.id,
            )
            .at(now_ms);
            ensure!(
                matches!(objects.merge(Arc::new(entry)), Merge::Stored(_)),
                "{name} is too large"
            );
        }
        let limits = [
            (OBJECTS_MAX, "objects"),
            (NAMES_MAX, "names, including deleted ones"),
            (BYTES_MAX, "bytes"),
        ];
        // Merged partitions can exceed a limit, and must still be able to shrink.
        for ((new, old), limit) in
            size(&objects).into_iter().zip(size(&self.applied.objects)).zip(limits)
        {
            if new > old {
                check_limit(new, limit)?;
            }
        }
        if !dry_run && !is_empty {
            self.save(&objects)?;
            for entry in objects.differing(&self.applied.objects) {
                self.applied.conflicts.remove(entry.key());
            }
            self.use_objects(objects, true);
        }
        Ok(())
    }

    pub(crate) fn list(&self, query: &ListQuery) -> Result<AppliedList> {
        // Digests combine by XOR.
        let mut hidden = Entries::default();
        for entry in self
            .applied
            .objects
            .iter()
            .take_while(|_| !query.allocations)
            .filter(|entry| is_record(entry))
        {
            hidden.merge(Arc::clone(entry));
        }
        let digest = self.applied.objects.objects_digest() ^ hidden.objects_digest();
        let digest = format!("{digest:016x}");

        let mut objects = Vec::new();
        for entry in
            self.applied.objects.iter().take_while(|_| query.unless.as_ref() != Some(&digest))
        {
            let (Key::Object(key), Some(text)) = (entry.key(), entry.value()) else { continue };
            if is_record(entry) && !query.allocations {
                continue;
            }

            let object = serde_json::from_str(text)?;
            objects.push(AppliedObject {
                id: ObjectId::of_key(key),
                writer: self.node_name(entry.writer()),
                conflict: self.applied.conflicts.get(entry.key()).cloned(),
                object: if query.secrets { object } else { redacted(object, None) },
            });
        }
        objects.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(AppliedList { digest, objects })
    }

    /// Returns whether each node, by name, has stored this node's objects.
    pub(crate) fn replication(&self) -> BTreeMap<String, Replication> {
        let (attributes, own) = (&self.cx.attributes, self.cx.identity.id);
        let mut members = Vec::from_iter(self.gossip.members.values());
        members.retain(|member| !PeerCapabilities::of(member).is_removed);
        // An active node replaces an absent one of the same name.
        members.sort_by_key(|member| member.state.is_active());
        let digest = self.applied.objects.objects_digest();
        let states = members.into_iter().map(|member| {
            let theirs = if member.id == own {
                Some(&attributes.own)
            } else {
                attributes.others.get(&member.id)
            };
            let state = if theirs.map_or(0, |theirs| theirs.objects) == digest {
                Replication::Current
            } else if !member.state.is_active() {
                Replication::Unreachable
            } else if replicates_entries(&member.software) {
                Replication::Differs
            } else {
                Replication::TooOld
            };
            (member.name.clone(), state)
        });
        states.collect()
    }

    /// Retries storing the objects, and reports the nodes whose objects differ.
    pub(super) fn maintain(&mut self) {
        if !self.applies_objects() {
            return;
        }
        self.flush();
        self.maintain_allocations();

        let has_objects = || self.applied.objects.iter().any(|entry| !is_record(entry));
        let mut found = Vec::from_iter(self.replication().into_iter().filter_map(
            |(name, state)| match state {
                Replication::Differs => Some((name, "has other applied objects")),
                Replication::TooOld => {
                    has_objects().then_some((name, "is too old to receive applied objects"))
                }
                Replication::Current | Replication::Unreachable => None,
            },
        ));
        let attributes = &self.cx.attributes;
        for member in self
            .node
            .map()
            .reachable(self.cx.identity.id)
            .filter(|member| replicates_entries(&member.software))
        {
            if attributes.others.get(&member.id).map_or(0, |theirs| theirs.manifests)
                != attributes.own.manifests
            {
                found.push((member.name.clone(), "has other files in its manifests directory"));
            }
        }
        let known = mem::take(&mut self.applied.differences);
        let since = |difference| known.get(&difference).map_or_else(Instant::now, |since| *since);
        self.applied.differences =
            found.into_iter().map(|difference| (difference.clone(), since(difference))).collect();
        let lasting =
            self.applied.differences.iter().filter(|(_, since)| since.elapsed() > DIFFERENCE_MAX);
        let lasting =
            Vec::from_iter(lasting.take(10).map(|((name, how), _)| format!("{name} {how}")));
        let problem =
            format!("Services and policies may differ between nodes: {}", lasting.join("; "));
        self.cx
            .diagnostics
            .set_problem(Subject::Replication, (!lasting.is_empty()).then_some(problem));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_write_is_stored_and_advertised_unless_it_is_a_dry_run() {
        let Parts { cx, node, cluster, .. } = &mut Parts::new("");
        let mut objects = AppliedObjects {
            applied: &mut Applied::default(),
            cx,
            cluster,
            node,
            gossip: node.map(),
        };
        for (dry_run, stored) in [(true, 0), (false, 1)] {
            objects
                .write_objects(vec![("Namespace//shop".to_owned(), Some("{}".to_owned()))], dry_run)
                .unwrap();
            assert_eq!(objects.cx.attributes.own.objects != 0, !dry_run);
            *objects.applied = Applied::default();
            objects.load(false).unwrap();
            assert_eq!(
                (objects.applied.files().len(), objects.applied.is_complete),
                (stored, !dry_run)
            );
        }
        // A node that has lost the file waits for its peers, even if it has pods.
        fs::remove_file(objects.cx.config.paths.state.join(FILE)).unwrap();
        *objects.applied = Applied::default();
        objects.load(true).unwrap();
        assert!(!objects.applied.is_complete);
    }
}
