//! The objects in a manifest directory: the active definitions and the errors in the others.
//!
//! This module performs no I/O. It takes the output of [`parse`](crate::cluster::parse::parse) and
//! returns object changes. If an object is defined more than once, the first definition by file
//! name and position wins. As with an API server, a rejected update leaves the previous version
//! active, so a typo neither exposes pods nor takes down a Service. A rejected policy with no
//! earlier version fails closed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use super::listing::{AcceptedObject, Counts, IgnoredObject, Listing, RefusedObject};
use crate::cluster::parse::probe::ProbeRule;
use crate::cluster::parse::{Accepted, FieldProblem, Ignored, Manifests, Refused, Title, mirror};
use crate::cluster::{
    Change, ClusterState, ObjectKey, ObjectKind, ObjectName, Pod, ServiceExport, ServiceView,
};
use crate::suggest::nearest;

/// The prefix of the names under which applied objects appear as files. It sorts last, so the
/// directory's own files take precedence.
pub const APPLIED: &str = "~applied/";

/// The files of a directory, and the objects that they define.
#[derive(Debug, Default)]
pub struct Directory {
    files: BTreeMap<String, File>,
    /// The definitions of each object, as a file name and an index into its accepted objects.
    definitions: BTreeMap<ObjectKey, Vec<(String, usize)>>,
    /// Why the directory as a whole cannot be read.
    problem: Option<String>,
    /// Whether that is because it does not exist.
    is_missing: bool,
    /// By file.
    probes: BTreeMap<String, Vec<ProbeRule>>,
    exports: BTreeMap<String, Vec<ServiceExport>>,
}

#[derive(Debug, Default)]
struct File {
    manifests: Manifests,
    /// The read error, if any. The file's previous objects stay active.
    unreadable: Option<String>,
    hash: u64,
}

impl Directory {
    /// Creates an empty directory.
    pub fn new() -> Self {
        Self::default()
    }

    /// Replaces a file's contents and returns the resulting changes. If an object's new definition
    /// is rejected, its previous version stays active. A rejected policy without one fails closed.
    pub fn set_file(&mut self, file: &str, mut manifests: Manifests) -> Vec<Change> {
        let kept = self.files.get(file).map(|before| kept(&before.manifests, &manifests));
        let kept = kept.unwrap_or_default();
        let closed = closed(&kept, &mut manifests.refused);
        manifests.accepted.extend(kept);
        manifests.accepted.extend(closed);
        manifests.accepted.shrink_to_fit();
        manifests.delegated.shrink_to_fit();
        manifests.ignored.shrink_to_fit();
        let new = File { manifests, ..File::default() };
        self.replace(file, Some(new))
    }

    /// Marks a file as unreadable. Its objects stay active because they were not deleted.
    pub fn set_unreadable(&mut self, file: &str, reason: String) {
        self.files.entry(file.to_owned()).or_default().unreadable = Some(reason);
    }

    /// Removes a file and its objects.
    pub fn remove_file(&mut self, file: &str) -> Vec<Change> {
        self.probes.remove(file);
        self.exports.remove(file);
        self.replace(file, None)
    }

    /// Sets or clears the directory's read error. Objects stay active.
    pub fn set_problem(&mut self, problem: Option<String>) {
        self.problem = problem;
        self.is_missing = false;
    }

    /// Records that the read error is due to a directory that does not exist.
    pub(super) fn set_missing(&mut self) {
        self.is_missing = true;
    }

    /// Describes the first part of the directory that cannot be read. A directory that has never
    /// existed is not an error: it has no objects.
    pub fn read_error(&self) -> Option<String> {
        if let Some(problem) = &self.problem {
            return (!self.is_missing || self.own_files() > 0).then(|| problem.clone());
        }
        self.files.iter().find_map(|(name, file)| {
            Some(format!("cannot read manifest {name:?}: {}", file.unreadable.as_ref()?))
        })
    }

    /// Returns the directory's read error.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    fn replace(&mut self, file: &str, new: Option<File>) -> Vec<Change> {
        let old = self.files.get(file).map(|file| &file.manifests.accepted[..]).unwrap_or_default();
        let new_objects = new.as_ref().map(|file| &file.manifests.accepted[..]).unwrap_or_default();
        let keys: BTreeSet<ObjectKey> =
            old.iter().chain(new_objects).map(|found| found.object.key()).collect();
        let before: Vec<_> = keys.iter().map(|key| self.active(key).cloned()).collect();
        for found in old.iter().map(|found| found.object.key()).collect::<BTreeSet<_>>() {
            if let Some(places) = self.definitions.get_mut(&found) {
                places.retain(|(place, _)| place != file);
                if places.is_empty() {
                    self.definitions.remove(&found);
                }
            }
        }
        for (ix, found) in new_objects.iter().enumerate() {
            let places = self.definitions.entry(found.object.key()).or_default();
            // Nearly every object has one definition.
            places.reserve_exact(1);
            places.push((file.to_owned(), ix));
        }
        match new {
            Some(new) => self.files.insert(file.to_owned(), new),
            None => self.files.remove(file),
        };
        let mut changes = Vec::new();
        for (key, before) in keys.into_iter().zip(before) {
            match (before, self.active(&key)) {
                (Some(before), Some(after)) if before.object == after.object => {}
                (_, Some(after)) => changes.push(Change::Set(after.object.clone())),
                (Some(_), None) => changes.push(Change::Remove(key)),
                (None, None) => {}
            }
        }
        changes
    }

    /// Returns the winning definition of an object with its file and index. Current definitions
    /// take precedence over those kept from before a rejected update.
    fn winning(&self, key: &ObjectKey) -> Option<(&str, usize, &Accepted)> {
        let places = self.definitions.get(key)?.iter();
        let found = places.filter_map(|(file, ix)| {
            let found = self.files.get(file)?.manifests.accepted.get(*ix)?;
            Some((file.as_str(), *ix, found))
        });
        found.min_by_key(|(file, ix, found)| (found.is_kept, found.object.is_closed(), *file, *ix))
    }

    /// Whether a file has no rejected object, and none from an earlier text.
    pub(super) fn is_valid(&self, file: &str) -> bool {
        self.files.get(file).is_some_and(|File { manifests, .. }| {
            manifests.refused.is_empty() && !manifests.accepted.iter().any(|found| found.is_kept)
        })
    }

    /// Whether a file has any object that is in use.
    pub(super) fn has_objects(&self, file: &str) -> bool {
        let has_accepted = |known: &File| !known.manifests.accepted.is_empty();
        self.files.get(file).is_some_and(has_accepted) || self.exports.contains_key(file)
    }

    fn own_files(&self) -> usize {
        self.files.keys().filter(|name| !name.starts_with(APPLIED)).count()
    }

    /// Replaces each change with the object's current state. Changes to files and to applied
    /// objects come from different threads, and may arrive out of order.
    pub fn refresh(&self, changes: &mut [Change]) {
        for change in changes {
            let key = match &*change {
                Change::Set(object) => object.key(),
                Change::Remove(key) => key.clone(),
                Change::SetPod(_)
                | Change::RemovePod { .. }
                | Change::SetNode(_)
                | Change::RemoveNode(_) => continue,
            };
            *change = match self.active(&key) {
                Some(found) => Change::Set(found.object.clone()),
                None => Change::Remove(key),
            };
        }
    }

    /// Records the probes and the hash of a file's text. Call this after [`Directory::set_file`].
    pub(super) fn set_text(&mut self, file: &str, probes: Vec<ProbeRule>, hash: u64) {
        let Some(known) = self.files.get_mut(file) else { return };
        known.hash = hash;
        // A rejected update leaves the previous probes active, like the previous objects.
        if probes.is_empty() && known.manifests.refused.is_empty() {
            self.probes.remove(file);
        } else if !probes.is_empty() {
            self.probes.insert(file.to_owned(), probes);
        }
    }

    /// Records the ServiceExports of a file. Call this after [`Directory::set_file`]. A rejected one keeps
    /// its previous version.
    pub(super) fn set_service_exports(&mut self, file: &str, mut exports: Vec<ServiceExport>) {
        let refused = self.files.get(file).map_or(&[][..], |file| &file.manifests.refused);
        let is_rejected = |old: &ServiceExport| {
            let title = Title::new(ServiceExport::KIND, &old.id.namespace, &old.id.name);
            refused.iter().any(|refused| is_unknown(refused) || refused.title == title)
        };
        exports.extend(self.exports.remove(file).into_iter().flatten().filter(is_rejected));
        exports.sort_by(|one, other| one.id.cmp(&other.id));
        exports.dedup_by(|later, first| later.id == first.id);
        if !exports.is_empty() {
            self.exports.insert(file.to_owned(), exports);
        }
    }

    /// Returns the first definition of each ServiceExport.
    pub fn service_exports(&self) -> BTreeMap<ObjectName, ServiceExport> {
        self.exports
            .values()
            .flatten()
            .rev()
            .map(|export| (export.id.clone(), export.clone()))
            .collect()
    }

    /// Returns the pod templates of all workloads.
    pub fn templates(&self) -> Vec<Arc<Pod>> {
        let ignored = self.files.values().flat_map(|file| &file.manifests.ignored);
        ignored.filter_map(|object| object.pod.clone()).collect()
    }

    /// Iterates over the readiness probes of all objects.
    pub fn probes(&self) -> impl Iterator<Item = &ProbeRule> {
        self.probes.values().flatten()
    }

    /// A hash of the contents of the directory's own files, whatever their names. Zero without any.
    pub fn digest(&self) -> u64 {
        let own = self.files.iter().filter(|(name, _)| !name.starts_with(APPLIED));
        own.fold(0, |sum, (_, file)| sum.wrapping_add(file.hash))
    }

    fn active(&self, key: &ObjectKey) -> Option<&Accepted> {
        self.winning(key).map(|(.., found)| found)
    }

    /// Returns the kind and a template pod of each workload in the files.
    pub fn workload_pods(&self) -> impl Iterator<Item = (&str, &Arc<Pod>)> {
        let ignored = self.files.values().flat_map(|file| &file.manifests.ignored);
        ignored.filter_map(|ignored| Some((ignored.title.kind.as_str(), ignored.pod.as_ref()?)))
    }

    /// Returns the errors of all rejected objects.
    pub fn refused(&self, state: &ClusterState) -> Vec<RefusedObject> {
        // This runs on every change and most directories have no errors, so skip the listing.
        if self.counts(state).refused == 0 { Vec::new() } else { self.listing(state).refused }
    }

    /// Describes a policy of another network plugin, which Weft does not enforce.
    pub fn foreign_policy(&self) -> Option<String> {
        // The proxy closes the routes that a Gateway's policy protects, and reports that itself.
        self.policy_problems(|ignored| !ignored.is_gateway_policy()).next()
    }

    /// Describes all policies of other products.
    pub fn foreign_policies(&self) -> impl Iterator<Item = String> {
        self.policy_problems(|_| true)
    }

    fn policy_problems(&self, is_wanted: fn(&Ignored) -> bool) -> impl Iterator<Item = String> {
        self.files.iter().flat_map(move |(name, file)| {
            let wanted = file.manifests.ignored.iter().filter(move |ignored| is_wanted(ignored));
            wanted.filter_map(move |ignored| {
                Some(format!("{name}:{}: {}", ignored.line, ignored.policy_problem()?))
            })
        })
    }

    /// Lists every object with its status. `state` supplies the errors that arise from conflicts
    /// between Services.
    pub fn listing(&self, state: &ClusterState) -> Listing {
        let mut listing = Listing::default();
        listing.problems.extend(self.problem.clone());
        for (name, file) in &self.files {
            self.list_file(name, file, state, &mut listing);
        }
        listing
    }

    fn list_file(&self, name: &str, file: &File, state: &ClusterState, listing: &mut Listing) {
        if let Some(reason) = &file.unreadable {
            let title = Title::default();
            let reason = format!("{reason}; weftd denies pod traffic if it starts in this state");
            let problem = FieldProblem { line: 0, field: String::new(), reason };
            listing.refused.push(RefusedObject::new(name, &title, &problem));
        }
        for refused in &file.manifests.refused {
            for problem in &refused.problems {
                listing.refused.push(RefusedObject::new(name, &refused.title, problem));
            }
            let is_known = file.manifests.accepted.iter().any(|found| found.is_kept);
            if let Some(last) = listing.refused.last_mut()
                && refused.title.kind.is_empty()
                && !is_known
            {
                last.reason.push_str(POLICY_WARNING);
            }
        }
        for delegated in &file.manifests.delegated {
            listing.accepted.push(AcceptedObject {
                file: name.to_owned(),
                line: delegated.line,
                kind: delegated.title.kind.clone(),
                namespace: delegated.title.namespace.clone(),
                name: delegated.title.name.clone(),
                notes: vec![delegated.note.to_owned()],
            });
        }
        for ignored in &file.manifests.ignored {
            listing.ignored.push(IgnoredObject {
                file: name.to_owned(),
                line: ignored.line,
                kind: ignored.title.kind.clone(),
                namespace: ignored.title.namespace.clone(),
                name: ignored.title.name.clone(),
                reason: ignored.reason.to_string(),
            });
        }
        for (ix, found) in file.manifests.accepted.iter().enumerate() {
            let key = found.object.key();
            let title = title(&key);
            if let Some((other, other_ix, counts)) = self.winning(&key)
                && (other, other_ix) != (name, ix)
            {
                if found.is_kept {
                    continue;
                }
                let problem = duplicate(found.line, other, counts.line);
                listing.refused.push(RefusedObject::new(name, &title, &problem));
                continue;
            }
            if found.object.is_closed() {
                if let Some(reason) = found.object.shuts() {
                    let problem = FieldProblem { line: found.line, field: String::new(), reason };
                    listing.refused.push(RefusedObject::new(name, &title, &problem));
                }
                continue;
            }
            let view = service_view(state, &key);
            if let Some(refused) = view.and_then(|view| view.refused.as_ref()) {
                let line = found.line_of(&refused.field);
                let problem = FieldProblem {
                    line,
                    field: refused.field.clone(),
                    reason: refused.reason.clone(),
                };
                listing.refused.push(RefusedObject::new(name, &title, &problem));
                continue;
            }
            let notes = found.notes.iter().map(ToString::to_string);
            let problems = view.into_iter().flat_map(|view| &view.problems);
            let problems = problems.map(|found| note(&found.field, &found.reason));
            let hint = (key.kind == ObjectKind::EgressAddress).then(|| EGRESS_HINT.to_owned());
            listing.accepted.push(AcceptedObject {
                file: name.to_owned(),
                line: found.line,
                kind: title.kind,
                namespace: title.namespace,
                name: title.name,
                notes: notes.chain(problems).chain(hint).collect(),
            });
        }
    }

    /// Counts objects by status. Cheaper than building a [`Listing`].
    pub fn counts(&self, state: &ClusterState) -> Counts {
        let mut counts = Counts { files: self.own_files(), ..Counts::default() };
        for file in self.files.values() {
            let Manifests { accepted, delegated, refused, ignored } = &file.manifests;
            counts.refused += refused.len() + usize::from(file.unreadable.is_some());
            counts.ignored += ignored.len();
            counts.accepted += accepted.len() + delegated.len();
        }
        let refused_later = self.definitions.values().map(|places| places.len() - 1).sum::<usize>()
            + state.services().filter(|view| view.refused.is_some()).count();
        counts.accepted = counts.accepted.saturating_sub(refused_later);
        counts.refused += refused_later;
        // Replacements were already counted with the rejected objects that they replace.
        for (name, file) in &self.files {
            let found = file.manifests.accepted.iter().enumerate();
            for (ix, found) in found.filter(|(_, found)| found.is_kept) {
                let winning = self.winning(&found.object.key());
                if winning.is_none_or(|(file, other, _)| (file, other) != (name, ix)) {
                    counts.refused -= 1;
                } else if found.object.is_closed() {
                    counts.accepted = counts.accepted.saturating_sub(1);
                }
            }
        }
        counts
    }
}

/// The note for an active EgressAddress.
const EGRESS_HINT: &str = "see `weft status` for the node that holds the address";

/// Appended to the error for an unidentifiable document that has no earlier version.
const POLICY_WARNING: &str = "; any policies in it are not enforced";

/// The error for the object on `line` that repeats the one at line `at` of the file `other`.
fn duplicate(line: usize, other: &str, at: usize) -> FieldProblem {
    let reason = format!("Duplicate value: already defined at {other}:{at}; remove one definition");
    FieldProblem { line, field: "metadata.name".into(), reason }
}

/// Whether the errors make it impossible to identify the object.
fn is_unknown(refused: &Refused) -> bool {
    let names = ["kind", "metadata", "metadata.name", "metadata.namespace"];
    refused.title.kind.is_empty()
        || refused.title.name.is_empty()
        || refused.problems.iter().any(|problem| names.contains(&problem.field.as_str()))
}

/// Returns the fail-closed substitutes for rejected policies that have no earlier version.
fn closed(kept: &[Accepted], refused: &mut [Refused]) -> Vec<Accepted> {
    let substitutes = refused.iter().filter_map(|refused| refused.closed.as_ref());
    let named: BTreeSet<_> = substitutes.map(|closed| closed.object.key()).collect();
    let kept_keys: BTreeSet<_> = kept.iter().map(|kept| kept.object.key()).collect();
    // Each remaining earlier version can account for one policy whose name is unreliable.
    let mut unclaimed: Vec<ObjectKind> = (kept.iter())
        .filter(|kept| !kept.object.is_closed() && !named.contains(&kept.object.key()))
        .map(|kept| kept.object.key().kind)
        .collect();
    let mut found = Vec::new();
    for refused in refused {
        let Some(closed) = refused.closed.take() else { continue };
        let key = closed.object.key();
        if kept_keys.contains(&key) {
            continue;
        }
        let earlier = unclaimed
            .iter()
            .position(|kind| *kind == key.kind || kind.as_str() == refused.title.kind);
        if let Some(ix) = earlier.filter(|_| is_unknown(refused)) {
            unclaimed.swap_remove(ix);
        } else {
            found.push(closed);
        }
    }
    found
}

/// Returns the previous objects of a file that stay active: those whose new definition is rejected
/// and, if a rejected object cannot be identified, all that are now missing.
fn kept(before: &Manifests, now: &Manifests) -> Vec<Accepted> {
    let is_unknown = now.refused.iter().any(is_unknown);
    // A new substitute replaces the old one. After a syntax error there is none, so keep the old
    // one.
    let is_unparsable = now.refused.iter().any(|refused| refused.title.kind.is_empty());
    let closed = now.refused.iter().filter_map(|refused| refused.closed.as_ref());
    let closed: BTreeSet<_> = closed.map(|found| found.object.key()).collect();
    let refused: BTreeSet<_> = now.refused.iter().map(|refused| &refused.title).collect();
    let defined: BTreeSet<_> = now.accepted.iter().map(|found| found.object.key()).collect();
    let kept = before.accepted.iter().filter(|found| {
        let key = found.object.key();
        let title = title(&key);
        let is_misspelt = || now.ignored.iter().any(|ignored| is_typo(&ignored.title, &title));
        !defined.contains(&key)
            && (is_unknown || refused.contains(&title) || is_misspelt())
            && (!found.object.is_closed() || (is_unparsable && !closed.contains(&key)))
    });
    let reason = "the new definition was rejected; the previous version stays active";
    kept.map(|found| {
        let problem =
            FieldProblem { line: found.line, field: String::new(), reason: reason.to_owned() };
        let mut found = found.clone();
        if !found.object.is_closed() {
            found.notes = vec![problem];
        }
        found.is_kept = true;
        found
    })
    .collect()
}

/// Whether an ignored document is probably `object` with a misspelled group or kind.
fn is_typo(ignored: &Title, object: &Title) -> bool {
    ignored.name == object.name
        && (ignored.namespace.is_empty() || ignored.namespace == object.namespace)
        && nearest(&ignored.kind, [object.kind.as_str()]).is_some()
}

fn title(key: &ObjectKey) -> Title {
    match mirror::source_of(&key.id.name).filter(|_| key.kind == ObjectKind::EndpointSlice) {
        Some(name) => Title::new(mirror::KIND, &key.id.namespace, name),
        None => Title::new(key.kind.as_str(), &key.id.namespace, &key.id.name),
    }
}

/// Formats a warning about a field.
pub(super) fn note(field: &str, reason: &str) -> String {
    format!("{field}: {reason}")
}

/// Returns the Service's view if `key` refers to a Service.
pub(super) fn service_view<'s>(
    state: &'s ClusterState,
    key: &ObjectKey,
) -> Option<&'s ServiceView> {
    let ObjectName { namespace, name } = &key.id;
    let view = state.service(namespace, name).filter(|_| key.kind == ObjectKind::Service)?;
    Some(view)
}

#[cfg(test)]
mod tests;
