//! The shared cache of API server objects and their status.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::sync::watch;

use super::client::Api;
use super::reflector::{Reflector, Timing, Trouble};
use super::resource::{Resource, WATCHED};
use super::store::Fate;
use crate::cluster::parse::{FieldProblem, Title};
use crate::cluster::{Change, ClusterState, Object, ObjectKey, ObjectKind, ObjectName};
use crate::source::manifests::{
    AcceptedObject, Counts, Listing, RefusedObject, note, service_view,
};

/// A shared handle to the objects of an API server.
#[derive(Debug, Clone)]
pub struct SharedObjects {
    api: Api,
    reflectors: Arc<[Mutex<Reflector>]>,
    /// Per kind, whether a complete list has been delivered to the consumer of the updates.
    passed_on: Arc<[AtomicBool]>,
    /// Counts how often the server has become reachable again.
    returns: watch::Sender<u64>,
}

/// The sync status of the API server connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// The current server.
    pub server: String,
    /// Whether the initial list of every kind has been delivered.
    pub complete: bool,
    /// The time since which some objects may be stale.
    pub stale_since: Option<Instant>,
    /// The reason why they may be stale.
    pub reason: Option<String>,
}

impl SharedObjects {
    /// Creates an empty cache. `seed` randomizes the backoff so that nodes do not retry together.
    pub fn new(api: Api, timing: Timing, seed: u64) -> Self {
        let now = Instant::now();
        let reflector = |(ix, resource): (u64, &Resource)| {
            Mutex::new(Reflector::new(*resource, timing, seed.wrapping_add(ix), now))
        };
        let reflectors = (0..).zip(WATCHED).map(reflector).collect();
        let passed_on = WATCHED.iter().map(|_| AtomicBool::new(false)).collect();
        Self { api, reflectors, passed_on, returns: watch::Sender::new(0) }
    }

    /// Restores objects from an earlier run and returns the resulting changes. The objects stay active
    /// until their kind is listed. Kinds that are unwatched or already listed are skipped.
    pub fn restore(&self, remembered: Vec<Object>) -> Vec<Change> {
        let mut changes = Vec::new();
        for object in remembered {
            let kind = object.key().kind;
            let Some(ix) = WATCHED.iter().position(|resource| resource.kind == kind) else {
                continue;
            };
            changes.extend(self.lock(ix).restore(object));
        }
        changes
    }

    /// Removes a pod that is known only from the snapshot, and returns the resulting change.
    pub fn forget_remembered_pod(&self, id: &ObjectName) -> Option<Change> {
        let ix = WATCHED.iter().position(|resource| resource.kind == ObjectKind::Pod)?;
        self.lock(ix).forget_remembered(id)
    }

    /// Returns all active objects, grouped by kind.
    pub fn in_force(&self) -> Vec<Object> {
        let mut objects = Vec::new();
        for reflector in self.reflectors.iter().map(lock) {
            let fates = reflector.store().iter().map(|(_, fate)| fate);
            objects.extend(fates.filter_map(Fate::in_force).cloned());
        }
        objects
    }

    /// Returns the API client.
    pub fn api(&self) -> &Api {
        &self.api
    }

    /// Returns the number of watched kinds.
    pub(super) fn len(&self) -> usize {
        self.reflectors.len()
    }

    /// Locks the reflector of one kind.
    pub(super) fn lock(&self, ix: usize) -> MutexGuard<'_, Reflector> {
        lock(&self.reflectors[ix])
    }

    /// Returns the server's error if it does not permit reading the EgressAddresses.
    pub fn egress_denial(&self) -> Option<String> {
        self.reflectors
            .iter()
            .find_map(|reflector| lock(reflector).denial().map(ToString::to_string))
    }

    /// Subscribes to notifications that the server is reachable again.
    pub(super) fn returns(&self) -> watch::Receiver<u64> {
        self.returns.subscribe()
    }

    /// Signals that the server is reachable again, so that kinds in backoff retry immediately.
    pub fn returned(&self, now: Instant) {
        self.reflectors.iter().for_each(|reflector| lock(reflector).heard_of(now));
        self.returns.send_modify(|count| *count += 1);
    }

    /// Records that the initial list of a kind has been delivered.
    pub(super) fn set_passed_on(&self, ix: usize) {
        self.passed_on[ix].store(true, Ordering::Release);
    }

    /// Whether the initial list of `kind` has been delivered.
    pub fn is_known(&self, kind: ObjectKind) -> bool {
        let mut kinds = WATCHED.iter().zip(self.passed_on.iter());
        kinds
            .any(|(resource, passed_on)| resource.kind == kind && passed_on.load(Ordering::Acquire))
    }

    /// Returns an object's `metadata.uid`, if the server has sent it.
    pub fn uid(&self, kind: ObjectKind, id: &ObjectName) -> Option<String> {
        let ix = WATCHED.iter().position(|resource| resource.kind == kind)?;
        self.lock(ix).store().uid(id)
    }

    /// Returns a Pod and its `metadata.uid`, which the consumer of the updates may not have seen yet.
    pub fn pod(&self, id: &ObjectName) -> Option<(Object, Option<String>)> {
        let reflector =
            self.lock(WATCHED.iter().position(|resource| resource.kind == ObjectKind::Pod)?);
        Some((reflector.store().get(id)?.clone(), reflector.store().uid(id)))
    }

    /// Returns the sync status.
    pub fn health(&self) -> Health {
        let complete = self.passed_on.iter().all(|passed_on| passed_on.load(Ordering::Acquire));
        let mut oldest: Option<(Trouble, &'static str)> = None;
        for reflector in self.reflectors.iter().map(lock) {
            if let Some(trouble) = reflector.trouble()
                && reflector.denial().is_none()
                && oldest.as_ref().is_none_or(|(other, _)| trouble.since < other.since)
            {
                oldest = Some((trouble.clone(), reflector.resource().plural));
            }
        }
        Health {
            server: self.api.server(),
            complete,
            stale_since: oldest.as_ref().map(|(trouble, _)| trouble.since),
            reason: oldest.map(|(trouble, plural)| format!("{plural}: {}", trouble.failure)),
        }
    }

    /// Returns the errors of all rejected objects.
    pub fn refused(&self, state: &ClusterState) -> Vec<RefusedObject> {
        let mut listing = Listing::default();
        for reflector in self.reflectors.iter().map(lock) {
            let store = reflector.store();
            if store.counts().1 == 0 && store.kind() != ObjectKind::Service {
                continue;
            }
            let is_refused = |id: &ObjectName, fate: &Fate| {
                matches!(fate, Fate::Refused { .. })
                    || state
                        .service(&id.namespace, &id.name)
                        .is_some_and(|view| view.refused.is_some())
            };
            for (id, fate) in store.iter().filter(|(id, fate)| is_refused(id, fate)) {
                let key = ObjectKey { kind: store.kind(), id: id.clone() };
                list(&key, fate, state, &mut listing);
            }
        }
        listing.refused
    }

    /// Lists every watched object with its status.
    pub fn listing(&self, state: &ClusterState) -> Listing {
        let mut listing = Listing::default();
        for reflector in self.reflectors.iter().map(lock) {
            let store = reflector.store();
            for (id, fate) in store.iter() {
                let key = ObjectKey { kind: store.kind(), id: id.clone() };
                list(&key, fate, state, &mut listing);
            }
        }
        listing
    }

    /// Counts objects by status. Cheaper than building a [`Listing`].
    pub fn counts(&self, state: &ClusterState) -> Counts {
        let mut counts = Counts::default();
        for reflector in self.reflectors.iter().map(lock) {
            let (all, refused) = reflector.store().counts();
            counts.accepted += all - refused;
            counts.refused += refused;
        }
        let later = state.services().filter(|view| view.refused.is_some()).count();
        counts.accepted = counts.accepted.saturating_sub(later);
        counts.refused += later;
        counts
    }
}

fn list(key: &ObjectKey, fate: &Fate, state: &ClusterState, listing: &mut Listing) {
    let title = Title {
        kind: key.kind.as_str().to_owned(),
        namespace: key.id.namespace.to_string(),
        name: key.id.name.to_string(),
    };
    let mut refuse = |field: &str, reason: &str| {
        let problem = FieldProblem { line: 0, field: field.into(), reason: reason.into() };
        listing.refused.push(RefusedObject::new("", &title, &problem));
    };
    let notes = match fate {
        Fate::Refused { problems, kept } => {
            problems.iter().for_each(|problem| refuse(&problem.field, &problem.reason));
            if let Some(shuts) = kept.as_ref().and_then(Object::shuts) {
                refuse("", &shuts);
            }
            return;
        }
        Fate::InForce { notes, .. } => notes,
    };
    let view = service_view(state, key);
    if let Some(refused) = view.and_then(|view| view.refused.as_ref()) {
        return refuse(&refused.field, &refused.reason);
    }
    let notes = notes.iter().map(|found| note(&found.field, &found.reason));
    let problems = view.into_iter().flat_map(|view| &view.problems);
    let problems = problems.map(|found| note(&found.field, &found.reason));
    listing.accepted.push(AcceptedObject {
        file: String::new(),
        line: 0,
        kind: title.kind,
        namespace: title.namespace,
        name: title.name,
        notes: notes.chain(problems).collect(),
    });
}

/// Locks a reflector, ignoring poisoning: the next list repairs any inconsistent state.
fn lock(reflector: &Mutex<Reflector>) -> MutexGuard<'_, Reflector> {
    reflector.lock().unwrap_or_else(PoisonError::into_inner)
}
