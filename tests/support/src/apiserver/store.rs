//! The objects of the mock API server, their history, and the faults to inject.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::sync::watch;

/// Fault probabilities.
#[derive(Debug, Clone, Copy, Default)]
pub struct Faults {
    /// A request fails with an error status.
    pub refuse: f64,
    /// A continue token or a watch's resource version has expired.
    pub forget: f64,
    /// A response is truncated in the middle of an object.
    pub cut: f64,
    /// A watch ends cleanly after an event.
    pub end: f64,
    /// An event is delivered twice.
    pub again: f64,
    /// Two events are delivered out of order.
    pub swap: f64,
    /// An event is split across chunks.
    pub slow: f64,
}

/// A recorded request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Recorded {
    /// The RBAC verb: `list`, `watch`, `get`, `create`, `update`, `patch` or `delete`.
    pub verb: String,
    /// The API group; empty for the core.
    pub group: String,
    /// The resource, optionally followed by `/` and a subresource.
    pub resource: String,
    /// The namespace; empty for all.
    pub namespace: String,
    /// The name; empty for all.
    pub name: String,
}

/// Cluster state, which can outlive a server and be reused by the next.
#[derive(Debug, Clone)]
pub struct Store(Arc<Mutex<World>>);

#[derive(Debug)]
pub(super) struct World {
    pub(super) version: u64,
    /// Keyed by resource, namespace and name.
    pub(super) objects: BTreeMap<(String, String, String), Value>,
    pub(super) history: Vec<Happened>,
    /// History up to this resource version is compacted.
    pub(super) forgotten: u64,
    /// Resource versions of reordered events, the earlier one first.
    pub(super) swapped: Vec<[u64; 2]>,
    pub(super) chunk_len_max: usize,
    /// Paginated lists in progress, keyed by number, with their resource versions.
    pub(super) lists: Vec<(u64, Vec<Value>)>,
    pub(super) faults: Faults,
    pub(super) rng: StdRng,
    pub(super) requests: Vec<Recorded>,
    /// Resources that the server does not serve.
    pub(super) absent: Vec<String>,
    /// Whether a load balancer answers all requests with its own 404 page.
    pub(super) is_hidden: bool,
    /// Accepted bearer tokens; `None` disables authentication.
    pub(super) tokens: Option<Vec<String>>,
    pub(super) changed: watch::Sender<u64>,
    /// Resources whose list requests block.
    pub(super) held: watch::Sender<Vec<String>>,
}

#[derive(Debug, Clone)]
pub(super) struct Happened {
    pub(super) version: u64,
    pub(super) plural: String,
    pub(super) what: &'static str,
    pub(super) object: Value,
}

impl Store {
    /// An empty cluster. The seed decides which requests fail.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(World {
            // Real clusters do not start at resource version zero.
            version: 1000,
            objects: BTreeMap::new(),
            history: Vec::new(),
            forgotten: 0,
            swapped: Vec::new(),
            chunk_len_max: 500,
            lists: Vec::new(),
            faults: Faults::default(),
            rng: StdRng::seed_from_u64(seed),
            requests: Vec::new(),
            absent: Vec::new(),
            is_hidden: false,
            tokens: None,
            changed: watch::Sender::new(0),
            held: watch::Sender::new(Vec::new()),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the fault probabilities.
    pub fn set_faults(&self, faults: Faults) {
        self.lock().faults = faults;
    }

    /// Caps the page size, regardless of the client's `limit`.
    pub fn set_chunk_len_max(&self, len: usize) {
        self.lock().chunk_len_max = len;
    }

    /// Sets the resources that the server does not serve.
    /// An entry such as `v1/tlsroutes` stands for one version.
    pub fn set_absent(&self, plurals: &[&str]) {
        self.lock().absent = plurals.iter().map(|plural| (*plural).to_owned()).collect();
    }

    /// Lets a load balancer answer all new requests with its own 404 page.
    pub fn set_hidden(&self, is_hidden: bool) {
        self.lock().is_hidden = is_hidden;
    }

    /// Blocks list requests for these resources until a later call omits them.
    pub fn hold(&self, plurals: &[&str]) {
        let held = plurals.iter().map(|plural| (*plural).to_owned()).collect();
        self.lock().held.send_replace(held);
    }

    /// Requires one of these bearer tokens on all further requests.
    pub fn set_tokens(&self, tokens: &[&str]) {
        self.lock().tokens = Some(tokens.iter().map(|token| (*token).to_owned()).collect());
    }

    /// Creates or updates an object.
    pub fn set(&self, plural: &str, object: &Value) {
        self.lock().set(plural, object.clone());
    }

    /// Deletes an object.
    pub fn delete(&self, plural: &str, namespace: &str, name: &str) {
        let mut world = self.lock();
        let key = (plural.to_owned(), namespace.to_owned(), name.to_owned());
        let Some(mut object) = world.objects.remove(&key) else { return };
        world.version += 1;
        object["metadata"]["resourceVersion"] = world.version.to_string().into();
        world.happen(plural, "DELETED", object);
    }

    /// Returns the current version of an object.
    pub fn get(&self, plural: &str, namespace: &str, name: &str) -> Option<Value> {
        let key = (plural.to_owned(), namespace.to_owned(), name.to_owned());
        self.lock().objects.get(&key).cloned()
    }

    /// All objects of a kind.
    pub fn all(&self, plural: &str) -> Vec<Value> {
        let world = self.lock();
        let of_kind = world.objects.iter().filter(|((kind, ..), _)| kind == plural);
        of_kind.map(|(_, object)| object.clone()).collect()
    }

    /// Discards the history, like etcd compaction: new watches cannot start at an earlier version.
    /// Open watches still receive every event, because a real server never drops one silently.
    pub fn forget(&self) {
        let mut world = self.lock();
        // Keep the next list's version distinct from that of swapped events, for which watches
        // resume earlier.
        world.version += 1;
        world.forgotten = world.version;
    }

    /// Every request so far.
    pub fn requests(&self) -> Vec<Recorded> {
        self.lock().requests.clone()
    }
}

impl World {
    pub(super) fn set(&mut self, plural: &str, mut object: Value) -> Value {
        self.version += 1;
        let text = |object: &Value, field: &str| {
            object["metadata"][field].as_str().unwrap_or_default().to_owned()
        };
        let key = (plural.to_owned(), text(&object, "namespace"), text(&object, "name"));
        let known = self.objects.get(&key).map(|known| known["metadata"]["uid"].clone());
        let is_new = known.is_none();
        let new = || format!("0d1f5a2c-0000-4000-8000-{:012x}", self.version).into();
        let uid = known.unwrap_or_else(new);
        let meta = &mut object["metadata"];
        meta["resourceVersion"] = self.version.to_string().into();
        meta["uid"] = uid;
        meta["creationTimestamp"] = "2026-05-04T03:02:01Z".into();
        meta["generation"] = 1.into();
        meta["managedFields"] = json!([{
            "manager": "kubectl-client-side-apply", "operation": "Update", "apiVersion": "v1",
            "time": "2026-05-04T03:02:01Z", "fieldsType": "FieldsV1",
            "fieldsV1": {"f:spec": {"f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}}}}}
        }]);
        self.objects.insert(key, object.clone());
        self.happen(plural, if is_new { "ADDED" } else { "MODIFIED" }, object.clone());
        object
    }

    fn happen(&mut self, plural: &str, what: &'static str, object: Value) {
        let version = self.version;
        self.history.push(Happened { version, plural: plural.to_owned(), what, object });
        self.changed.send_replace(version);
    }

    /// Returns an empty object with the type of a resource, which Go clients check. `suffix` extends its kind.
    pub(super) fn typed(&self, plural: &str, suffix: &str) -> Value {
        let example = self.history.iter().find(|event| event.plural == plural);
        let field = |name: &str| example.and_then(|event| event.object[name].as_str());
        let kind = field("kind").unwrap_or("Unknown");
        json!({"kind": format!("{kind}{suffix}"), "apiVersion": field("apiVersion").unwrap_or("v1")})
    }

    pub(super) fn by_chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.rng.random_bool(probability)
    }
}
