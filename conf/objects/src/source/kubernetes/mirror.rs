//! List and watch of any resource, for consumers that parse and store the objects themselves.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::client::Api;
use super::cursor::{Cursor, Failure, Step, Timing};
use super::store::name_of;
use super::wire;
use crate::cluster::ObjectName;
use crate::cluster::parse::ApiObject;

/// Interval at which the server is asked for a resource whose CRD is not installed.
const ABSENT_PAUSE: Duration = Duration::from_secs(5);

/// What happened to a mirrored resource.
#[derive(Debug)]
pub enum Event {
    /// An object was added or modified.
    Set(ObjectName, ApiObject),
    /// An object was deleted.
    Deleted(ObjectName),
    /// The events so far give the server's state.
    Synced,
    /// A request failed and will be retried.
    Failed(Failure),
}

/// Sends the events of the resource at `path` until `events` is closed. `selector` is an encoded
/// query such as `fieldSelector=...`, or empty. `wrap` converts each batch of events.
pub async fn run<T>(
    api: Api,
    (path, selector): (String, &str),
    events: mpsc::Sender<T>,
    wrap: impl Fn(Vec<Event>) -> T,
) {
    follow(api, (vec![path], selector), false, events, wrap).await;
}

/// Like [`run`], for a custom resource with one path for each acceptable version. While the server
/// has none of them, the resource counts as empty.
///
/// # Panics
/// Panics if there is no path.
pub async fn run_optional<T>(
    api: Api,
    paths: Vec<String>,
    events: mpsc::Sender<T>,
    wrap: impl Fn(Vec<Event>) -> T,
) {
    follow(api, (paths, ""), true, events, wrap).await;
}

async fn follow<T>(
    api: Api,
    (paths, selector): (Vec<String>, &str),
    is_optional: bool,
    events: mpsc::Sender<T>,
    wrap: impl Fn(Vec<Event>) -> T,
) {
    let seed = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), &paths);
    let timing = Timing { absent_pause: ABSENT_PAUSE, ..Timing::default() };
    let cursor = Cursor::new(timing, seed, Instant::now());
    // The index of the current path, and how many in a row the server has not had.
    let (mut current, mut misses) = (0, 0);
    let mut mirror = Mirror { api, cursor, known: BTreeSet::new(), unlisted: BTreeSet::new() };
    loop {
        let step = mirror.cursor.step(Instant::now());
        let mut request = wire::request_at(paths[current].clone(), &step).unwrap_or_default();
        if !selector.is_empty() {
            request =
                format!("{request}{}{selector}", if request.contains('?') { '&' } else { '?' });
        }
        let result = match step {
            Step::Wait(until) => {
                tokio::time::sleep_until(until.into()).await;
                continue;
            }
            Step::List { from, .. } => mirror.list(&request, from.is_none()).await,
            Step::Watch { .. } => mirror.watch(&request, &events, &wrap).await.map(|()| Vec::new()),
        };
        let batch = match result {
            Ok(batch) => batch,
            Err(Failure::NotServed) if is_optional => {
                (current, misses) = ((current + 1) % paths.len(), misses + 1);
                if misses < paths.len() {
                    mirror.cursor = Cursor::new(timing, seed, Instant::now());
                    continue;
                }
                mirror.cursor.absent(Instant::now());
                current = 0;
                std::mem::take(&mut mirror.known)
                    .into_iter()
                    .map(Event::Deleted)
                    .chain([Event::Synced])
                    .collect()
            }
            Err(failure) => {
                mirror.cursor.failed(failure.clone(), Instant::now());
                vec![Event::Failed(failure)]
            }
        };
        misses = 0;
        if events.send(wrap(batch)).await.is_err() {
            return;
        }
    }
}

struct Mirror {
    api: Api,
    cursor: Cursor,
    known: BTreeSet<ObjectName>,
    /// The known objects that the current list has not contained yet.
    unlisted: BTreeSet<ObjectName>,
}

impl Mirror {
    async fn list(&mut self, request: &str, is_first_page: bool) -> Result<Vec<Event>, Failure> {
        let (objects, version, next) = wire::raw_page(&self.api.get(request).await?)?;
        if is_first_page {
            self.unlisted.clone_from(&self.known);
        }
        let mut batch: Vec<Event> =
            objects.into_iter().filter_map(|object| self.set(object)).collect();
        if next.is_none() {
            let gone = std::mem::take(&mut self.unlisted);
            self.known.retain(|name| !gone.contains(name));
            batch.extend(gone.into_iter().map(Event::Deleted).chain([Event::Synced]));
        }
        self.cursor.listed(version, next);
        Ok(batch)
    }

    async fn watch<T>(
        &mut self,
        request: &str,
        events: &mpsc::Sender<T>,
        wrap: &impl Fn(Vec<Event>) -> T,
    ) -> Result<(), Failure> {
        let mut lines = self.api.watch(request).await?;
        let mut batch = Vec::from_iter(self.cursor.trouble().map(|_| Event::Synced));
        self.cursor.watching(Instant::now());
        loop {
            let mut result = Ok(());
            while result.is_ok()
                && let Some(line) = lines.ready()
            {
                result = wire::raw_event(line)
                    .map(|(what, object)| batch.extend(self.seen(&what, object)));
            }
            if !batch.is_empty() && events.send(wrap(std::mem::take(&mut batch))).await.is_err() {
                return Ok(());
            }
            result.map_err(|failure| self.api.on_error_response(lines.server(), failure))?;
            if !lines.more().await? {
                self.cursor.ended(Instant::now());
                return Ok(());
            }
        }
    }

    fn seen(&mut self, what: &str, object: ApiObject) -> Option<Event> {
        self.cursor.seen(object.version());
        match what {
            "ADDED" | "MODIFIED" => self.set(object),
            "DELETED" => {
                name_of(&object).filter(|name| self.known.remove(name)).map(Event::Deleted)
            }
            _ => None,
        }
    }

    fn set(&mut self, object: ApiObject) -> Option<Event> {
        let name = name_of(&object)?;
        self.unlisted.remove(&name);
        self.known.insert(name.clone());
        Some(Event::Set(name, object))
    }
}
