//! The Kubernetes API server as an object source.
//!
//! One task per kind runs the requests that its [`reflector`] chooses and forwards the changes.
//! [`client`] performs the I/O. The logic is free of I/O: [`resource`] (watched kinds), [`wire`]
//! (request paths and responses), [`store`] (object cache), [`reflector`] (list and watch state
//! machine) and [`snapshot`] (on-disk cache for starting without the server).

pub mod client;
mod connection;
mod cursor;
pub mod election;
pub mod journal;
pub mod mirror;
pub mod objects;
pub mod reflector;
pub mod resource;
pub mod snapshot;
pub mod store;
pub mod wire;
pub mod writes;

use std::time::Instant;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep_until;

pub use client::{Access, Api};
pub use objects::{Health, SharedObjects};
pub use reflector::Timing;

use self::client::Lines;
use self::reflector::{Failure, Step};
use super::watch::Update;
use crate::cluster::{Change, ObjectKind};

/// Capacity of the update queue. When it is full, backpressure reaches the server.
const UPDATES_MAX: usize = 16;

/// Maximum number of watch events applied in one batch.
const BATCH_LEN_MAX: usize = 1000;

/// An update from the task of one kind.
#[derive(Debug)]
struct KindUpdate {
    /// The index of the kind.
    ix: usize,
    update: Update,
    /// Whether the kind's initial list is complete as of this update.
    complete: bool,
}

/// The list and watch tasks, which run until this value is dropped.
#[derive(Debug)]
pub struct Source {
    objects: SharedObjects,
    updates: mpsc::Receiver<KindUpdate>,
    /// Aborts the tasks on drop.
    _tasks: JoinSet<()>,
}

impl Source {
    /// Starts syncing objects from an API server, which need not be reachable yet. Must be called
    /// within a tokio runtime.
    pub fn start(api: Api, timing: Timing, seed: u64) -> Self {
        Self::resume(SharedObjects::new(api, timing, seed))
    }

    /// Like [`Source::start`], but with objects that may have been restored from a snapshot. Must
    /// be called within a tokio runtime.
    pub fn resume(objects: SharedObjects) -> Self {
        let (send, updates) = mpsc::channel(UPDATES_MAX);
        let mut tasks = JoinSet::new();
        for ix in 0..objects.len() {
            tasks.spawn(sync_kind(objects.clone(), ix, send.clone()));
        }
        Self { objects, updates, _tasks: tasks }
    }

    /// Returns a handle to the objects and their sync status.
    pub fn objects(&self) -> SharedObjects {
        self.objects.clone()
    }

    /// Waits for the next update. An empty update means that only the sync status changed. The
    /// caller must apply the update before it queries the sync status. Cancel-safe.
    pub async fn next(&mut self) -> Update {
        self.combine(1).await
    }

    /// Like [`Source::next`], but combines all queued updates, so that a slow caller does not fall behind.
    pub async fn next_queued(&mut self) -> Update {
        self.combine(UPDATES_MAX).await
    }

    async fn combine(&mut self, limit: usize) -> Update {
        let mut queued = Vec::new();
        if self.updates.recv_many(&mut queued, limit).await == 0 {
            // The tasks only end when the source is dropped.
            return std::future::pending().await;
        }

        let mut changes = Vec::new();
        for KindUpdate { ix, update, complete } in queued {
            if complete {
                self.objects.set_passed_on(ix);
            }
            changes.extend(update.changes);
        }
        Update { changes, files: 0 }
    }
}

/// Lists and watches one kind until the source is dropped.
async fn sync_kind(objects: SharedObjects, ix: usize, updates: mpsc::Sender<KindUpdate>) {
    let kind = objects.lock(ix).resource().kind;
    let mut returns = objects.returns();
    while !updates.is_closed() {
        returns.borrow_and_update();
        let (step, path) = {
            let mut reflector = objects.lock(ix);
            let step = reflector.step(Instant::now());
            let path = wire::request(reflector.resource(), &step);
            (step, path)
        };
        match (step, path) {
            (Step::Wait(until), _) => tokio::select! {
                () = sleep_until(until.into()) => {}
                // Cannot fail: `objects` owns the sender.
                _ = returns.changed() => {}
            },
            (Step::List { .. }, Some(path)) => list(&objects, ix, kind, &path, &updates).await,
            (Step::Watch { .. }, Some(path)) => watch(&objects, ix, kind, &path, &updates).await,
            // Every request has a path.
            (Step::List { .. } | Step::Watch { .. }, None) => return,
        }
    }
}

async fn list(
    objects: &SharedObjects,
    ix: usize,
    kind: ObjectKind,
    path: &str,
    updates: &mpsc::Sender<KindUpdate>,
) {
    let page = match objects.api().get(path).await {
        Ok(body) => {
            // Parsing a page of pods takes several milliseconds.
            let read = tokio::task::spawn_blocking(move || wire::page(kind, &body)).await;
            read.unwrap_or_else(|_panic| {
                Err(Failure::Unreachable("cannot parse the list response".into()))
            })
        }
        Err(failure) => Err(failure),
    };
    let (was_unreachable, changes) = match page {
        Ok(page) => {
            let mut reflector = objects.lock(ix);
            (reflector.is_unreachable(), reflector.listed(page))
        }
        Err(failure) => return fail(objects, ix, failure, updates).await,
    };
    if was_unreachable {
        objects.returned(Instant::now());
    }
    send_update(objects, ix, changes, updates).await;
}

async fn watch(
    objects: &SharedObjects,
    ix: usize,
    kind: ObjectKind,
    path: &str,
    updates: &mpsc::Sender<KindUpdate>,
) {
    let mut lines = match objects.api().watch(path).await {
        Ok(lines) => lines,
        Err(failure) => return fail(objects, ix, failure, updates).await,
    };
    let (was_unreachable, had_trouble) = {
        let mut reflector = objects.lock(ix);
        let before = (reflector.is_unreachable(), reflector.trouble().is_some());
        reflector.watching(Instant::now());
        before
    };
    if was_unreachable {
        objects.returned(Instant::now());
    }
    if had_trouble {
        send_update(objects, ix, Vec::new(), updates).await;
    }
    loop {
        match lines.more().await {
            Ok(true) => {}
            Ok(false) => return objects.lock(ix).ended(Instant::now()),
            Err(failure) => return fail(objects, ix, failure, updates).await,
        }
        loop {
            let (count, changes, failure) = apply_events(objects, ix, kind, &mut lines);
            if !changes.is_empty() {
                send_update(objects, ix, changes, updates).await;
            }
            if let Some(failure) = failure {
                let failure = objects.api().on_error_response(lines.server(), failure);
                return fail(objects, ix, failure, updates).await;
            }
            if count < BATCH_LEN_MAX {
                break;
            }
        }
    }
}

/// Applies buffered watch events. Returns their count, the changes and any failure that ends the
/// watch.
fn apply_events(
    objects: &SharedObjects,
    ix: usize,
    kind: ObjectKind,
    lines: &mut Lines,
) -> (usize, Vec<Change>, Option<Failure>) {
    let (mut seen, mut failure, mut count) = (Vec::new(), None, 0);
    while count < BATCH_LEN_MAX
        && let Some(line) = lines.ready()
    {
        count += 1;
        match wire::event(kind, line) {
            Ok(event) => seen.extend(event),
            Err(found) => {
                failure = Some(found);
                break;
            }
        }
    }
    let mut reflector = objects.lock(ix);
    let changes = seen.into_iter().filter_map(|seen| reflector.seen(seen)).collect();
    (count, changes, failure)
}

async fn fail(
    objects: &SharedObjects,
    ix: usize,
    failure: Failure,
    updates: &mpsc::Sender<KindUpdate>,
) {
    let (is_still_absent, changes) = {
        let mut reflector = objects.lock(ix);
        let was_absent = !reflector.is_served() && reflector.trouble().is_none();
        (was_absent && failure == Failure::NotServed, reflector.failed(failure, Instant::now()))
    };
    if !is_still_absent {
        send_update(objects, ix, changes, updates).await;
    }
}

async fn send_update(
    objects: &SharedObjects,
    ix: usize,
    changes: Vec<Change>,
    updates: &mpsc::Sender<KindUpdate>,
) {
    let complete = {
        let reflector = objects.lock(ix);
        reflector.is_complete() || reflector.denial().is_some()
    };
    let update = Update { changes, files: 0 };
    // Sending fails only if the source was dropped, which also ends this task.
    let _ = updates.send(KindUpdate { ix, update, complete }).await;
}
