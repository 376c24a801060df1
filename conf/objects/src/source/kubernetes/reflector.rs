//! The cached objects of one kind, kept in sync by lists and watches. Performs no I/O.
//!
//! [`cursor`](super::cursor) chooses the requests. Cached objects stay active throughout.
//!
//! Weft uses `kube-client` only for kubeconfig, authentication and TLS, and must therefore follow changes to
//! the watch protocol itself. In return, paging, bookmarks, 410 Gone and backoff depend only on the
//! responses, the time and a random seed, and are tested without a server or real delays. The reflector also
//! starts from the on-disk cache, and feeds the same validated object model as the manifest directory. These
//! alternatives were rejected:
//!
//! - `kube-runtime` covers paging, bookmarks and backoff, but as asynchronous streams. It would replace
//!   tested, deterministic code without adding a feature that Weft needs.
//! - `k8s-openapi` types provide neither validation nor line numbers, so the manifest parser would still be
//!   needed.

use std::time::Instant;

use super::cursor::Cursor;
pub use super::cursor::{CHUNK_LEN, Failure, Step, Timing, Trouble};
use super::resource::Resource;
use super::store::{Judged, Store, number};
use crate::cluster::{Change, Object, ObjectKind, ObjectName};

const FORBIDDEN: u16 = 403;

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

/// Keeps the objects of one kind in sync with the API server.
#[derive(Debug)]
pub struct Reflector {
    resource: Resource,
    cursor: Cursor,
    store: Store,
    complete: bool,
    served: bool,
}

impl Reflector {
    /// Creates a reflector with an empty store. `seed` seeds the backoff jitter.
    pub fn new(resource: Resource, timing: Timing, seed: u64, now: Instant) -> Self {
        let (cursor, store) = (Cursor::new(timing, seed, now), Store::new(resource.kind));
        Self { resource, cursor, store, complete: false, served: true }
    }

    /// Restores an object from an earlier run, unless the server's objects are known. It stays active until
    /// the first list completes.
    pub fn restore(&mut self, object: Object) -> Option<Change> {
        if self.complete { None } else { self.store.restore(object) }
    }

    /// Removes an object that is known only from the snapshot, and returns the resulting change.
    pub fn forget_remembered(&mut self, id: &ObjectName) -> Option<Change> {
        self.store.forget_remembered(id)
    }

    /// Returns the next action.
    pub fn step(&mut self, now: Instant) -> Step {
        let step = self.cursor.step(now);
        if let Step::List { from: None, .. } = step {
            self.store.begin_list();
        }
        step
    }

    /// Applies a page of a list.
    pub fn listed(&mut self, page: Page) -> Vec<Change> {
        self.served = true;
        let mut changes: Vec<Change> =
            page.items.into_iter().filter_map(|item| self.store.set_listed(item)).collect();
        if page.next.is_none() {
            changes.extend(self.store.end_list());
            self.complete = true;
        }
        self.cursor.listed(page.version, page.next);
        changes
    }

    /// Records that a watch was opened.
    pub fn watching(&mut self, now: Instant) {
        self.cursor.watching(now);
    }

    /// Applies a watch event.
    pub fn seen(&mut self, seen: Seen) -> Option<Change> {
        let (Seen::Set(_, version) | Seen::Deleted(_, version) | Seen::Bookmark(version)) = &seen;
        self.cursor.seen(version);
        match seen {
            Seen::Set(judged, _) => self.store.set_seen(judged),
            Seen::Deleted(name, version) => self.store.set_deleted(&name, number(&version)),
            Seen::Bookmark(_) => None,
        }
    }

    /// Records that a watch ended normally.
    pub fn ended(&mut self, now: Instant) {
        self.cursor.ended(now);
    }

    /// Records a failed request or a broken watch.
    pub fn failed(&mut self, failure: Failure, now: Instant) -> Vec<Change> {
        if failure != Failure::NotServed || !self.resource.optional {
            self.cursor.failed(failure, now);
            return Vec::new();
        }
        self.cursor.absent(now);
        (self.complete, self.served) = (true, false);
        self.store.begin_list();
        self.store.end_list()
    }

    /// Ends the backoff for an unreachable server once it has responded for another kind.
    pub fn heard_of(&mut self, now: Instant) {
        self.cursor.heard_of(now);
    }

    /// Whether the last request got no response.
    pub fn is_unreachable(&self) -> bool {
        self.cursor.is_unreachable()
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
        self.cursor.trouble()
    }

    /// Returns the ongoing failure if the node's role forbids reading the EgressAddresses. Unlike other
    /// failures, that must not keep the node from starting.
    pub fn denial(&self) -> Option<&Failure> {
        let failure = &self.trouble()?.failure;
        let is_forbidden = matches!(failure, Failure::Refused { status: FORBIDDEN, .. });
        (is_forbidden && self.resource.kind == ObjectKind::EgressAddress).then_some(failure)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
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
    fn restored_objects_yield_to_a_list_that_has_already_begun() {
        let object = |name| {
            let text = format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}");
            crate::cluster::parse::parse(&text).accepted.remove(0).object
        };
        let now = Instant::now();
        let mut reflector = reflector(NAMESPACES, now);
        reflector.step(now);
        reflector.listed(page(&["listed"], "5", Some("next")));

        assert!(reflector.restore(object("listed")).is_none());
        assert!(reflector.restore(object("gone")).is_some());

        let changes = reflector.listed(page(&[], "5", None));
        assert!(matches!(&changes[..], [Change::Remove(key)] if &*key.id.name == "gone"));
        assert!(reflector.restore(object("late")).is_none());
    }

    #[test]
    fn only_forbidden_egress_addresses_are_a_denial() {
        let now = Instant::now();
        let is_denied = |kind, status| {
            let mut reflector = reflector(Resource { kind, ..NAMESPACES }, now);
            let failure = Failure::Refused { status, message: String::new(), retry_after: None };
            reflector.step(now);
            reflector.failed(failure, now);
            reflector.denial().is_some()
        };

        assert!(is_denied(ObjectKind::EgressAddress, FORBIDDEN));
        assert!(!is_denied(ObjectKind::EgressAddress, 500));
        assert!(!is_denied(ObjectKind::NetworkPolicy, FORBIDDEN));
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
