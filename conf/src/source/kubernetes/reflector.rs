//! The list and watch state machine for one kind. It performs no I/O: it takes responses and the
//! current time, and returns changes and the next request.
//!
//! ```text
//!            ┌──── expired (410) ─────────────────────────────┐
//!            ▼                                                │
//!   List ── page ──► List ── last page ──► Watch ── end ──► Watch, from the last version
//!     │                                      │
//!     └── failure ──► Wait ──► again ◄───────┘
//! ```
//!
//! 1. Lists are paginated. Each page is applied immediately, but objects missing from the list are
//!    only removed after the last page.
//! 2. A watch starts at the list's resource version, which bookmarks advance. The next watch
//!    resumes from there. The kind is only listed again if the version has expired.
//! 3. Failures are retried with exponential backoff and jitter, so that a thousand nodes do not
//!    reconnect at once. There is also a minimum interval between lists.
//!
//! Cached objects stay active throughout.

use std::fmt;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::resource::Resource;
use super::store::{Judged, Store};
use crate::cluster::{Change, Object, ObjectName};

/// Backoff and timeout settings for a [`Reflector`].
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// The initial backoff. It doubles after each failure, with ±50% jitter.
    pub retry_min: Duration,
    /// The maximum backoff, before jitter.
    pub retry_max: Duration,
    /// The minimum interval between the starts of two lists.
    pub list_pause: Duration,
    /// The retry interval for a resource that the server does not serve.
    pub absent_pause: Duration,
    /// The minimum watch timeout. The requested timeout is random, up to twice this value.
    pub watch_min: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            // As client-go's reflector: 800 ms to 30 s, watches of 5 to 10 minutes.
            retry_min: Duration::from_millis(800),
            retry_max: Duration::from_secs(30),
            list_pause: Duration::from_secs(10),
            // A policy CRD that is installed later must be enforced within 10 s.
            absent_pause: Duration::from_secs(8),
            watch_min: Duration::from_secs(300),
        }
    }
}

/// The longest `Retry-After` delay that is respected.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// The page size for lists, matching `kubectl`.
pub const CHUNK_LEN: u32 = 500;

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The server did not respond, or the response was truncated.
    Unreachable(String),
    /// The resource version or continue token has expired (410 Gone).
    Expired,
    /// The server does not serve the resource (404).
    NotServed,
    /// The server returned another error status.
    Refused {
        /// The HTTP status code.
        status: u16,
        /// The error message.
        message: String,
        /// The delay from the `Retry-After` header.
        retry_after: Option<Duration>,
    },
}

/// One page of a list.
#[derive(Debug)]
pub struct Page {
    /// The objects in the page.
    pub items: Vec<Judged>,
    /// The resource version of the list.
    pub version: String,
    /// The continue token, or `None` on the last page.
    pub next: Option<String>,
}

/// A watch event with its resource version.
#[derive(Debug)]
pub enum Seen {
    /// An object was added or modified.
    Set(Judged, String),
    /// An object was deleted.
    Deleted(ObjectName, String),
    /// All events up to this version have been sent.
    Bookmark(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(text) => f.write_str(text),
            Self::Expired => f.write_str("resource version expired"),
            Self::NotServed => f.write_str("status 404, resource not found"),
            Self::Refused { message, .. } => f.write_str(message),
        }
    }
}

/// What to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Wait until this time.
    Wait(Instant),
    /// Request a page of the list.
    List {
        /// The page size, or `None` for an unpaginated list.
        limit: Option<u32>,
        /// The continue token, or `None` for the first page.
        from: Option<String>,
    },
    /// Open a watch.
    Watch {
        /// The resource version to resume after.
        version: String,
        /// The server-side timeout in seconds.
        timeout_s: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Next {
    List { from: Option<String> },
    Watch,
}

/// Keeps the objects of one kind in sync with the API server.
#[derive(Debug)]
pub struct Reflector {
    resource: Resource,
    timing: Timing,
    rng: StdRng,
    store: Store,
    next: Next,
    /// The earliest time for the next request.
    not_before: Instant,
    /// The latest resource version seen.
    version: String,
    listed_at: Option<Instant>,
    /// Whether to list without pagination, because a continue token expired mid-list.
    whole: bool,
    complete: bool,
    served: bool,
    failures: u32,
    trouble: Option<Trouble>,
    /// Whether the current watch has delivered an event.
    had_event: bool,
    /// When the current watch was opened.
    opened: Instant,
}

/// An ongoing failure that may leave the cache stale.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    /// The time of the first failure.
    pub since: Instant,
    /// The most recent failure.
    pub failure: Failure,
}

impl Reflector {
    /// Creates a reflector with an empty store. `seed` seeds the backoff jitter.
    pub fn new(resource: Resource, timing: Timing, seed: u64, now: Instant) -> Self {
        Self {
            resource,
            timing,
            rng: StdRng::seed_from_u64(seed),
            store: Store::new(resource.kind),
            next: Next::List { from: None },
            not_before: now,
            version: String::new(),
            listed_at: None,
            whole: false,
            complete: false,
            served: true,
            failures: 0,
            trouble: None,
            had_event: false,
            opened: now,
        }
    }

    /// Restores an object from a snapshot. Must be called before the first request. The object
    /// stays active until the first list completes.
    pub fn restore(&mut self, object: Object) {
        self.store.restore(object);
    }

    /// Removes an object that is known only from the snapshot, and returns the resulting change.
    pub fn forget_remembered(&mut self, id: &ObjectName) -> Option<Change> {
        self.store.forget_remembered(id)
    }

    /// Returns the next action.
    pub fn step(&mut self, now: Instant) -> Step {
        if now < self.not_before {
            return Step::Wait(self.not_before);
        }
        match &self.next {
            Next::List { from } => {
                let from = from.clone();
                if from.is_none() {
                    self.store.begin_list();
                    self.listed_at = Some(now);
                }
                Step::List { limit: (!self.whole).then_some(CHUNK_LEN), from }
            }
            Next::Watch => {
                let least = self.timing.watch_min.as_secs().max(1);
                let timeout_s = self.rng.random_range(least..=least * 2);
                Step::Watch { version: self.version.clone(), timeout_s }
            }
        }
    }

    /// Applies a page of a list.
    pub fn listed(&mut self, page: Page) -> Vec<Change> {
        self.answered();
        self.failures = 0;
        self.served = true;
        let mut changes: Vec<Change> =
            page.items.into_iter().filter_map(|item| self.store.set_listed(item)).collect();
        match page.next {
            Some(next) => self.next = Next::List { from: Some(next) },
            None => {
                changes.extend(self.store.end_list());
                self.version = page.version;
                self.complete = true;
                self.whole = false;
                self.next = Next::Watch;
            }
        }
        changes
    }

    /// Records that a watch was opened.
    pub fn watching(&mut self, now: Instant) {
        self.answered();
        self.had_event = false;
        self.opened = now;
    }

    /// Applies a watch event.
    pub fn seen(&mut self, seen: Seen) -> Option<Change> {
        self.had_event = true;
        self.failures = 0;
        match seen {
            Seen::Set(judged, version) => {
                self.advance(version);
                self.store.set_seen(judged)
            }
            Seen::Deleted(name, version) => {
                let number = super::store::number(&version);
                self.advance(version);
                self.store.set_deleted(&name, number)
            }
            Seen::Bookmark(version) => {
                self.advance(version);
                None
            }
        }
    }

    /// Records that a watch ended normally.
    pub fn ended(&mut self, now: Instant) {
        // Servers before 1.30 may send nothing for minutes if a kind has no objects.
        let was_open = now.saturating_duration_since(self.opened);
        if self.had_event || was_open >= self.timing.retry_max {
            return;
        }
        // Back off if the watch ended early without events, to avoid a reconnect loop.
        self.failures = self.failures.saturating_add(1);
        self.not_before = now + self.backoff();
    }

    /// Records a failed request or a broken watch.
    pub fn failed(&mut self, failure: Failure, now: Instant) -> Vec<Change> {
        let mut changes = Vec::new();
        self.failures = self.failures.saturating_add(1);
        let mut wait = self.backoff();
        match &failure {
            Failure::Expired => {
                if let Next::List { from: Some(_) } = self.next {
                    self.whole = true;
                }
                self.next = Next::List { from: None };
                // The server is healthy. Cached objects stay until the new list completes.
                let earliest = self.listed_at.map_or(now, |at| at + self.timing.list_pause);
                wait = wait.max(earliest.saturating_duration_since(now));
            }
            Failure::NotServed if self.resource.optional => {
                self.store.begin_list();
                changes = self.store.end_list();
                self.complete = true;
                self.served = false;
                self.next = Next::List { from: None };
                // Polls must not lengthen the backoff: a new CRD may fail its first request.
                self.failures = 0;
                wait = self.timing.absent_pause;
            }
            Failure::NotServed => self.next = Next::List { from: None },
            // Retry the same page. The continue token is valid for several minutes.
            Failure::Unreachable(_) => {}
            Failure::Refused { retry_after, .. } => {
                wait = wait.max(retry_after.unwrap_or_default().min(RETRY_AFTER_MAX));
            }
        }
        self.not_before = now + wait;
        if failure == Failure::NotServed && self.resource.optional {
            self.answered();
        } else {
            let since = self.trouble.as_ref().map_or(now, |trouble| trouble.since);
            self.trouble = Some(Trouble { since, failure });
        }
        changes
    }

    /// Ends the backoff for an unreachable server once it has responded for another kind. Nodes
    /// still reconnect at different times because their first retry is jittered.
    pub fn heard_of(&mut self, now: Instant) {
        if self.is_unreachable() {
            self.not_before = self.not_before.min(now);
        }
    }

    /// Whether the last request got no response.
    pub fn is_unreachable(&self) -> bool {
        let failure = self.trouble.as_ref().map(|trouble| &trouble.failure);
        matches!(failure, Some(Failure::Unreachable(_)))
    }

    fn answered(&mut self) {
        self.trouble = None;
    }

    fn advance(&mut self, version: String) {
        // Events may arrive out of order, so keep the highest version.
        let (new, known) = (super::store::number(&version), super::store::number(&self.version));
        if !version.is_empty() && new.zip(known).is_none_or(|(new, known)| new > known) {
            self.version = version;
        }
    }

    fn backoff(&mut self) -> Duration {
        let doublings = self.failures.saturating_sub(1).min(16);
        let full = (self.timing.retry_min * (1 << doublings)).min(self.timing.retry_max);
        full.mul_f64(self.rng.random_range(0.5..1.5))
    }

    /// Returns the watched resource.
    pub fn resource(&self) -> &Resource {
        &self.resource
    }

    /// Returns the object store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Whether the initial list has completed, so that an object missing from the store does not
    /// exist.
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// Whether the server serves this resource.
    pub fn is_served(&self) -> bool {
        self.served
    }

    /// Returns the ongoing failure, if any.
    pub fn trouble(&self) -> Option<&Trouble> {
        self.trouble.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ObjectKind;
    use crate::cluster::parse::ApiObject;

    const NAMESPACES: Resource =
        Resource { kind: ObjectKind::Namespace, plural: "namespaces", optional: false };

    fn judged(name: &str, version: u64) -> Judged {
        let text = format!(r#"{{"metadata":{{"name":"{name}","resourceVersion":"{version}"}}}}"#);
        let object: ApiObject = serde_json::from_str(&text).unwrap();
        Judged::new(ObjectKind::Namespace, &object).unwrap()
    }

    fn page(names: &[&str], version: &str, next: Option<&str>) -> Page {
        let items = names.iter().map(|name| judged(name, 1)).collect();
        Page { items, version: version.into(), next: next.map(Into::into) }
    }

    fn reflector(resource: Resource, now: Instant) -> Reflector {
        Reflector::new(resource, Timing::default(), 1, now)
    }

    fn unreachable() -> Failure {
        Failure::Unreachable("no route".into())
    }

    /// Skips any wait and returns the next request with its time.
    fn next(reflector: &mut Reflector, now: Instant) -> (Instant, Step) {
        match reflector.step(now) {
            Step::Wait(until) => (until, reflector.step(until)),
            step @ (Step::List { .. } | Step::Watch { .. }) => (now, step),
        }
    }

    #[test]
    fn paginated_list_is_followed_by_watch() {
        let now = Instant::now();
        let mut reflector = reflector(NAMESPACES, now);
        assert_eq!(reflector.step(now), Step::List { limit: Some(CHUNK_LEN), from: None });
        assert_eq!(reflector.listed(page(&["a"], "5", Some("next"))).len(), 1);
        assert!(!reflector.is_complete());
        // Only the failed page is retried, not the whole list.
        reflector.failed(unreachable(), now);
        let (later, step) = next(&mut reflector, now);
        assert_eq!(step, Step::List { limit: Some(CHUNK_LEN), from: Some("next".into()) });
        assert_eq!(reflector.listed(page(&["b"], "5", None)).len(), 1);
        assert!(reflector.is_complete() && reflector.trouble().is_none());
        let Step::Watch { version, timeout_s } = reflector.step(later) else {
            panic!("expected a watch")
        };
        assert_eq!(version, "5");
        assert!((300..=600).contains(&timeout_s));
        reflector.watching(later);
        reflector.seen(Seen::Bookmark("9".into()));
        reflector.seen(Seen::Set(judged("c", 8), "8".into()));
        reflector.ended(later);
        let Step::Watch { version, .. } = reflector.step(later) else { panic!("expected a watch") };
        assert_eq!(version, "9", "an out-of-order event must not lower the version");
    }

    #[test]
    fn expired_version_triggers_one_relist() {
        let now = Instant::now();
        let mut reflector = reflector(NAMESPACES, now);
        reflector.step(now);
        reflector.listed(page(&["a", "b"], "5", None));
        assert!(reflector.failed(Failure::Expired, now).is_empty());
        let (later, step) = next(&mut reflector, now);
        assert_eq!(step, Step::List { limit: Some(CHUNK_LEN), from: None });
        assert!(later >= now + Timing::default().list_pause);
        assert_eq!(reflector.store().counts(), (2, 0), "objects stay until the list completes");
        // If the continue token expires, the next list is unpaginated.
        assert!(reflector.listed(page(&["b"], "7", Some("next"))).is_empty());
        reflector.failed(Failure::Expired, later);
        let (_, step) = next(&mut reflector, later);
        assert_eq!(step, Step::List { limit: None, from: None });
        assert_eq!(reflector.listed(page(&["b"], "8", None)).len(), 1);
    }

    #[test]
    fn backoff_is_bounded_and_jittered() {
        let now = Instant::now();
        let backoffs = |seed: u64| {
            let mut reflector = Reflector::new(NAMESPACES, Timing::default(), seed, now);
            let mut at = now;
            let backoff = |_| {
                reflector.failed(unreachable(), at);
                let (until, _) = next(&mut reflector, at);
                let backoff = until - at;
                at = until;
                backoff
            };
            (0..12).map(backoff).collect::<Vec<_>>()
        };
        let one = backoffs(1);
        assert!(one[0] < Duration::from_millis(1300) && one[0] > Duration::from_millis(300));
        assert!(one.iter().all(|backoff| *backoff < Duration::from_secs(46)));
        assert!(one[9..].iter().all(|backoff| *backoff > Duration::from_secs(14)), "{one:?}");
        assert_ne!(one, backoffs(2));
    }

    #[test]
    fn backoff_ends_when_server_is_reachable() {
        let now = Instant::now();
        let mut away = reflector(NAMESPACES, now);
        away.failed(unreachable(), now);
        assert!(matches!(away.step(now), Step::Wait(_)));
        away.heard_of(now);
        assert!(matches!(away.step(now), Step::List { .. }));
        let mut refused = reflector(NAMESPACES, now);
        let (message, retry_after) = ("busy".into(), None);
        refused.failed(Failure::Refused { status: 429, message, retry_after }, now);
        refused.heard_of(now);
        assert!(matches!(refused.step(now), Step::Wait(_)), "a 429 response keeps its backoff");
    }

    #[test]
    fn long_idle_watch_reopens_immediately() {
        let now = Instant::now();
        let mut reflector = reflector(NAMESPACES, now);
        reflector.step(now);
        reflector.listed(page(&[], "5", None));
        reflector.watching(now);
        reflector.ended(now + Duration::from_secs(1));
        let (later, _) = next(&mut reflector, now + Duration::from_secs(1));
        assert!(later > now + Duration::from_secs(1), "a watch that ends early must back off");
        reflector.watching(later);
        let end = later + Duration::from_secs(90);
        reflector.ended(end);
        assert!(matches!(reflector.step(end), Step::Watch { .. }));
    }

    #[test]
    fn trouble_dates_from_first_failure() {
        let now = Instant::now();
        let mut reflector = reflector(NAMESPACES, now);
        reflector.failed(unreachable(), now);
        reflector.failed(Failure::NotServed, now + Duration::from_secs(9));
        assert_eq!(reflector.trouble().map(|trouble| trouble.since), Some(now));
        reflector.listed(page(&[], "1", None));
        assert!(reflector.trouble().is_none());
    }

    #[test]
    fn respects_retry_after() {
        let now = Instant::now();
        let mut reflector = reflector(NAMESPACES, now);
        let retry_after = Some(Duration::from_secs(17));
        let failure = Failure::Refused { status: 429, message: "busy".into(), retry_after };
        reflector.failed(failure, now);
        assert!(next(&mut reflector, now).0 >= now + Duration::from_secs(17));
    }

    #[test]
    fn absent_optional_resource_is_empty() {
        let now = Instant::now();
        let mut reflector = reflector(Resource { optional: true, ..NAMESPACES }, now);
        reflector.step(now);
        reflector.listed(page(&["a"], "5", None));
        assert_eq!(reflector.failed(Failure::NotServed, now).len(), 1);
        assert!(reflector.is_complete() && !reflector.is_served());
        assert!(reflector.trouble().is_none());
        let (later, step) = next(&mut reflector, now);
        assert_eq!(step, Step::List { limit: Some(CHUNK_LEN), from: None });
        assert!(later >= now + Timing::default().absent_pause);
    }

    #[test]
    fn new_crd_is_listed_within_ten_seconds() {
        let mut now = Instant::now();
        let mut reflector = reflector(Resource { optional: true, ..NAMESPACES }, now);
        let mut installed = now;
        for _ in 0..20 {
            reflector.failed(Failure::NotServed, now);
            installed = now;
            now = next(&mut reflector, now).0;
        }
        assert!(now - installed >= Duration::from_secs(8), "the server is polled too often");
        // The server rejects requests while it initializes the watch cache of a new resource.
        let (message, retry_after) = ("initializing".into(), Some(Duration::from_secs(1)));
        reflector.failed(Failure::Refused { status: 429, message, retry_after }, now);
        assert!(next(&mut reflector, now).0 - installed < Duration::from_secs(10));
    }
}
