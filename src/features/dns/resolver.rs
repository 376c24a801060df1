//! Query resolution from static zones, cluster zones, the cache and upstream resolvers.

mod containers;
mod own_servers;
mod permission;
mod responses;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};
use ipnetwork::IpNetwork;
use jiff::Timestamp;
use share::{Limiter, Limits, Permit};
use tokio::sync::watch;
use tokio::time::timeout;

pub use self::containers::Translations;
pub use self::own_servers::OwnServers;
use self::permission::Policies;
use self::responses::Recorder;
pub use self::responses::Response;
use super::answer::{Answer, Reply};
use super::cache::{Cache, Hit, Key, capped};
use super::cluster::{ClusterZones, Found};
use super::containers::ContainerNames;
use super::containers::Runtime;
use super::directory::Directory;
use super::message::Request;
use super::records::StaticZones;
use super::recursion::Clients;
pub use super::sockets::Sockets;
use super::stats::{CountedZone, Part, QueryLine, Stats, code_name, count};
use super::upstream::{Fault, ServerStatus, Upstreams};
use super::{exchange, failover};

/// Maximum length of a CNAME chain.
const ALIASES_MAX: usize = 8;

/// Limits on queries waiting for an upstream. The total is CoreDNS's default for its forwarder.
const WAITING: Limits = Limits { all: 1000, each: 500 };

/// Overall deadline for a query. Clients give up after five seconds.
const ANSWER_MAX: Duration = Duration::from_millis(4500);

/// Limits on prefetches. They are separate so that a prefetch never displaces a query.
const PREFETCHING: Limits = Limits { all: 128, each: 32 };

/// Deadline for a forwarding loop probe.
const PROBE_MAX: Duration = Duration::from_secs(2);

/// How long to wait for an upstream before serving a stale answer (RFC 8767 §5).
const STALE_AFTER: Duration = Duration::from_millis(1800);

/// The zone used by forwarding loop probes.
const LOOP_ZONE: &str = "loop.weft.invalid.";

/// Resolver settings that are fixed at startup.
#[derive(Debug)]
pub struct Settings {
    /// The cluster's zones.
    pub cluster: ClusterZones,
    /// The static zones from the configuration.
    pub statics: StaticZones,
    /// Stub zones, which have their own upstreams and response counters.
    pub stubs: Vec<Name>,
    /// Whether to prefetch the external names in pods' search paths.
    pub autopath: bool,
    /// Maximum number of cached answers.
    pub cache_entries: usize,
    /// How long expired answers may be served.
    pub serve_stale: Duration,
}

/// Resolves DNS queries.
#[derive(Debug)]
pub struct Resolver {
    settings: Settings,
    /// `None` until the initial sync of cluster state.
    directory: RwLock<Option<Directory>>,
    /// The node's search domains, which follow the cluster's in a pod's search path.
    search: ArcSwap<Vec<Name>>,
    /// The clients that may resolve external names. `None` allows all.
    recursion: ArcSwapOption<Clients>,
    /// The addresses of the pods that are not ready.
    unready: ArcSwap<BTreeSet<IpAddr>>,
    /// The containers of the nodes that are out of reach.
    absent: ArcSwap<ContainerNames>,
    translations: ArcSwap<Translations>,
    /// The clients that do not use the upstreams.
    own_servers: watch::Sender<BTreeMap<IpAddr, OwnServers>>,
    upstreams: Mutex<Upstreams>,
    cache: Mutex<Cache>,
    /// Upstream queries in flight. Identical queries share one response.
    in_flight: Mutex<HashMap<Key, watch::Receiver<Option<Reply>>>>,
    /// Limits the queries waiting for an upstream.
    waiting: Arc<Limiter>,
    prefetching: Arc<Limiter>,
    loop_name: Name,
    loops_seen: watch::Sender<u64>,
    /// The counted zones, in the order used by `stats`: by kind, then longest first.
    zones: Vec<(Part, Name)>,
    cluster_set: ClusterZones,
    stats: Stats,
    recorder: Option<Recorder>,
    policies: Option<Policies>,
}

impl Resolver {
    /// Creates a resolver without cluster state or upstreams.
    pub fn new(settings: Settings, secret: u64) -> Self {
        let loop_name = Name::from_ascii(format!("{secret:016x}.{LOOP_ZONE}"));
        let zones = counted_zones(&settings);
        let named = zones.iter();
        let named = named.map(|(part, zone)| CountedZone { name: zone.to_ascii(), part: *part });
        Self {
            stats: Stats::new(named),
            recorder: None,
            policies: None,
            zones,
            cluster_set: settings.cluster.of_cluster_set(),
            directory: RwLock::default(),
            search: ArcSwap::default(),
            recursion: ArcSwapOption::empty(),
            unready: ArcSwap::default(),
            absent: ArcSwap::default(),
            translations: ArcSwap::default(),
            own_servers: watch::Sender::default(),
            upstreams: Mutex::default(),
            cache: Mutex::new(Cache::new(settings.cache_entries, settings.serve_stale)),
            in_flight: Mutex::default(),
            waiting: Limiter::new(WAITING),
            prefetching: Limiter::new(PREFETCHING),
            loop_name: loop_name.unwrap_or_else(|_never| Name::root()),
            loops_seen: watch::Sender::new(0),
            settings,
        }
    }

    /// Replaces the pod and Service ranges.
    pub fn set_ranges(&self, ranges: impl IntoIterator<Item = IpNetwork>) {
        self.settings.cluster.set_ranges(ranges);
    }

    /// Restricts external names to `clients`. Other clients get only the local zones.
    pub fn restrict_recursion(&self, clients: Clients) {
        self.recursion.store(Some(Arc::new(clients)));
    }

    /// Whether any query is waiting for an upstream.
    pub fn is_waiting(&self) -> bool {
        self.waiting.total() > 0
    }

    /// Applies a change to the cluster names, effective immediately. The first call marks the
    /// initial sync complete.
    pub fn update(&self, change: impl FnOnce(&mut Directory)) {
        let mut directory = self.directory.write().unwrap_or_else(PoisonError::into_inner);
        change(directory.get_or_insert_default());
    }

    /// Replaces the upstream resolvers and the node's search domains.
    pub fn set_upstreams(&self, zones: Vec<(Name, Vec<SocketAddr>)>, search: Vec<Name>) {
        lock(&self.upstreams).set(zones);
        self.search.store(Arc::new(search));
    }

    /// Describes an outage of all default upstream resolvers.
    pub fn upstream_problem(&self, now: Instant) -> Option<String> {
        let servers = lock(&self.upstreams).all_down(now)?;
        let servers = Vec::from_iter(servers.iter().map(ToString::to_string)).join(", ");
        Some(format!(
            "external names do not resolve, because no upstream resolver answers ({servers}). \
             Check that the node reaches them, or set `upstreams` under [dns]"
        ))
    }

    /// Returns the status of the upstream resolvers.
    pub fn upstreams(&self) -> Vec<ServerStatus> {
        lock(&self.upstreams).status(Instant::now())
    }

    /// Returns the counters and the query log.
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Returns the number of cached answers.
    pub fn cached(&self) -> usize {
        lock(&self.cache).len()
    }

    /// Returns the numbers of known Services and pods, or `None` before the initial sync.
    pub fn known(&self) -> Option<(usize, usize)> {
        self.directory().as_ref().map(Directory::size)
    }

    /// The first address of a pod, given as `namespace/name`.
    pub fn address_of(&self, pod: &str) -> Option<IpAddr> {
        let (namespace, name) = pod.split_once('/')?;
        self.directory().as_ref()?.pod(namespace, name)?.addresses.first().copied()
    }

    /// Answers from local data or the cache. Returns `None` if the query needs [`Self::answer`].
    pub fn answer_now(
        self: &Arc<Self>,
        request: &Request,
        client: IpAddr,
    ) -> Option<(Answer, Part)> {
        self.reply_now(request, client).map(|(reply, part)| (reply.answer, part))
    }

    /// Like [`Self::answer_now`], with the AD bit.
    pub(crate) fn reply_now(
        self: &Arc<Self>,
        request: &Request,
        client: IpAddr,
    ) -> Option<(Reply, Part)> {
        if self.is_loop_test(&request.name) {
            return Some((Answer::failure(ResponseCode::NXDomain).into(), Part::Forward));
        }
        if self.is_from_stand_in(request, client) {
            return None;
        }
        if let Some(answer) = self.answer_for_network(request, client, Runtime::Podman) {
            return Some((answer.into(), Part::Cluster));
        }
        if let Some(answer) = self.answer_short_name(request, client) {
            return Some((answer.into(), Part::Cluster));
        }
        if self.may_have_own_servers(client) {
            let (found, part) = self.look_up(&request.name, request.kind);
            let Found::Answer(answer) = found else { return None };
            return Some((answer.into(), part));
        }
        if self.recursion.load().as_ref().is_some_and(|clients| !clients.contains(client))
            || self.is_confined(client)
        {
            let (answer, part) = self.answer_alone(request, client);
            let refused = || Answer::failure(ResponseCode::Refused);
            return Some((if part == Part::Forward { refused() } else { answer }.into(), part));
        }
        let (found, part) = self.look_up(&request.name, request.kind);
        match found {
            Found::Answer(answer) => {
                if self.settings.autopath && answer.rcode == ResponseCode::NXDomain {
                    self.prefetch_search_path(request, client);
                }
                Some((answer.into(), part))
            }
            Found::Alias(answer, target) => {
                self.follow_now(answer, target, request.kind).map(|answer| (answer.into(), part))
            }
            Found::Foreign => {
                if let Some(denial) = self.denial(client, &request.name) {
                    return Some((denial.into(), Part::Forward));
                }

                let key = key(&request.name, request);
                let hit = lock(&self.cache).get_with_ad(&key, Instant::now());
                let (Hit::Fresh { answer, renew }, authentic) = hit else { return None };
                count(&self.stats.cache_hits);
                if renew && self.prefetch(key, client) {
                    count(&self.stats.prefetches);
                }
                Some((Reply { answer, authentic }, Part::Forward))
            }
        }
    }

    /// Answers a query, forwarding it upstream if necessary.
    pub async fn answer(self: &Arc<Self>, request: &Request, client: IpAddr) -> (Answer, Part) {
        let (reply, part) = self.reply(request, client).await;
        (reply.answer, part)
    }

    /// Like [`Self::answer`], with the AD bit.
    pub(crate) async fn reply(
        self: &Arc<Self>,
        request: &Request,
        client: IpAddr,
    ) -> (Reply, Part) {
        if let Some(done) = self.reply_now(request, client) {
            return done;
        }
        if self.is_from_stand_in(request, client) {
            let (answer, part) = self.answer_stand_in(request, client).await;
            return (answer.into(), part);
        }
        let work = async {
            match self.reply_for_own_servers(request, client).await {
                Some(done) => done,
                None => self.reply_slowly(request, client).await,
            }
        };
        timeout(ANSWER_MAX, work).await.unwrap_or_else(|_late| (servfail(), Part::Forward))
    }

    async fn reply_slowly(self: &Arc<Self>, request: &Request, client: IpAddr) -> (Reply, Part) {
        let (found, part) = self.look_up(&request.name, request.kind);
        let reply = match found {
            Found::Foreign => match self.denial(client, &request.name) {
                Some(denial) => denial.into(),
                None => self.forward(&key(&request.name, request), client).await,
            },
            // The local CNAME is unsigned, so the chain is not authentic even if its end is.
            Found::Alias(answer, target) => {
                self.follow(answer, target, request, client).await.into()
            }
            Found::Answer(answer) => answer.into(),
        };
        (reply, part)
    }

    /// Counts a response and writes it to the query log.
    pub fn finish(
        &self,
        request: &Request,
        client: IpAddr,
        answer: &Answer,
        part: Part,
        took: Duration,
    ) {
        self.stats.responded(self.zone_of(part, &request.name), answer.rcode, took);
        if !self.stats.is_watched() {
            return;
        }
        let directory = self.directory();
        let pod = directory.as_ref().and_then(|directory| directory.client(client));
        self.stats.log(QueryLine {
            time: Timestamp::now(),
            client,
            pod: pod.map(|(namespace, name)| format!("{namespace}/{name}")),
            name: request.name.to_ascii(),
            kind: request.kind.to_string(),
            rcode: code_name(answer.rcode),
            answers: answer.answers.len(),
            part,
            took_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
        });
    }

    /// Returns the index of the counted zone for a response.
    fn zone_of(&self, part: Part, name: &Name) -> Option<usize> {
        let is_it = |(of, zone): &(Part, Name)| *of == part && zone.zone_of(name);
        let found = self.zones.iter().position(is_it);
        // A CNAME can end in a different zone.
        found.or_else(|| self.zones.iter().rposition(|(of, _)| *of == part))
    }

    /// Answers from local zones only. A CNAME to an external name is returned unresolved, and
    /// external names get SERVFAIL. All clients get the same answer.
    pub fn answer_alone(&self, request: &Request, _client: IpAddr) -> (Answer, Part) {
        let (found, part) = self.look_up(&request.name, request.kind);
        match found {
            Found::Foreign => (Answer::failure(ResponseCode::ServFail), Part::Forward),
            Found::Alias(answer, target) => {
                (self.follow_offline(answer, target, request.kind), part)
            }
            Found::Answer(answer) => (answer, part),
        }
    }

    /// Follows a CNAME chain until it leaves the local zones.
    fn follow_offline(&self, mut answer: Answer, mut target: Name, kind: RecordType) -> Answer {
        for _ in 0..ALIASES_MAX {
            match self.look_up(&target, kind).0 {
                Found::Answer(last) => return joined(answer, last),
                Found::Alias(next, further) => {
                    answer = joined(answer, next);
                    target = further;
                }
                Found::Foreign => return answer,
            }
        }
        Answer::failure(ResponseCode::ServFail)
    }

    /// Probes each upstream with a name unique to this server. If the probe arrives back here, that
    /// upstream loops. Returns the servers whose loop state changed.
    pub async fn look_for_loops(&self) -> Vec<(SocketAddr, bool)> {
        let servers = lock(&self.upstreams).addresses();
        let mut changes = Vec::new();
        for server in servers {
            let before = *self.loops_seen.borrow();
            let question = Key {
                name: self.loop_name.clone(),
                kind: RecordType::HINFO,
                dnssec: (false, false),
            };
            let deadline = tokio::time::Instant::now() + PROBE_MAX;
            let result = exchange::ask(&Sockets::Host, server, &question, deadline).await;
            let answered = matches!(result, Ok(_) | Err(Fault::Error));
            let looping = *self.loops_seen.borrow() != before;
            let known = looping || answered;
            if known && lock(&self.upstreams).set_looping(server, looping, Instant::now()) {
                changes.push((server, looping));
            }
        }
        changes
    }

    fn directory(&self) -> RwLockReadGuard<'_, Option<Directory>> {
        // The directory remains usable after a panicked update.
        self.directory.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_loop_test(&self, name: &Name) -> bool {
        let hit = *name == self.loop_name;
        if hit {
            self.loops_seen.send_modify(|seen| *seen += 1);
        }
        hit
    }

    /// Looks up a name in the static and cluster zones.
    fn look_up(&self, name: &Name, kind: RecordType) -> (Found, Part) {
        match self.settings.statics.answer(name, kind) {
            Found::Foreign => {}
            found @ (Found::Answer(_) | Found::Alias(..)) => return (found, Part::Static),
        }
        let directory = self.directory();
        // Without imports, another implementation may serve that zone.
        let imports = directory.as_ref().and_then(Directory::imports);
        let found = match imports.filter(|_| self.cluster_set.domain().zone_of(name)) {
            Some(imports) => self.cluster_set.answer(Some(imports), name, kind),
            None => self.settings.cluster.answer(directory.as_ref(), name, kind),
        };
        // An address has one reverse name, and that in this cluster comes first.
        let found = match (found, imports) {
            (Found::Answer(answer), _) if answer.rcode != ResponseCode::NXDomain => {
                Found::Answer(answer)
            }
            (found, Some(imports)) => {
                self.cluster_set.pointer(imports, name, kind).map_or(found, Found::Answer)
            }
            (found, None) => found,
        };
        match found {
            Found::Foreign => (Found::Foreign, Part::Forward),
            found @ (Found::Answer(_) | Found::Alias(..)) => (found, Part::Cluster),
        }
    }

    /// Follows a CNAME chain within the local zones. Returns `None` if it leaves them.
    fn follow_now(&self, mut answer: Answer, mut target: Name, kind: RecordType) -> Option<Answer> {
        for _ in 0..ALIASES_MAX {
            match self.look_up(&target, kind).0 {
                Found::Answer(last) => return Some(joined(answer, last)),
                Found::Alias(next, further) => {
                    answer = joined(answer, next);
                    target = further;
                }
                Found::Foreign => return None,
            }
        }
        Some(Answer::failure(ResponseCode::ServFail))
    }

    async fn follow(
        self: &Arc<Self>,
        mut answer: Answer,
        mut target: Name,
        request: &Request,
        client: IpAddr,
    ) -> Answer {
        for _ in 0..ALIASES_MAX {
            match self.look_up(&target, request.kind).0 {
                Found::Answer(last) => return joined(answer, last),
                Found::Alias(next, further) => {
                    answer = joined(answer, next);
                    target = further;
                }
                Found::Foreign => {
                    // A rule for the queried name covers its aliases.
                    if !self.may_forward(client, &request.name)
                        && let Some(denial) = self.denial(client, &target)
                    {
                        return joined(answer, denial);
                    }

                    let last = self.forward(&key(&target, request), client).await;
                    return joined(answer, last.answer);
                }
            }
        }
        Answer::failure(ResponseCode::ServFail)
    }

    /// Returns the name the pod probably looked up and the default remainder of its search path.
    fn search_path(&self, name: &Name, client: IpAddr) -> Option<(Name, Vec<Name>)> {
        let directory = self.directory();
        let (namespace, _) = directory.as_ref()?.client(client)?;
        let domain = self.settings.cluster.domain();
        let services = domain.prepend_label("svc").ok()?;
        let first = services.prepend_label(namespace.as_str()).ok()?;
        if !first.zone_of(name) || name.num_labels() <= first.num_labels() {
            return None;
        }
        let count = usize::from(name.num_labels() - first.num_labels());
        let base = Name::from_labels(name.iter().take(count)).ok()?;
        let mut path = vec![services, domain.clone()];
        path.extend(self.search.load().iter().cloned());
        path.push(Name::root());
        Some((base, path))
    }

    /// Autopath: fetches concurrently the external names that the pod is about to query in turn.
    ///
    /// The response to `request` is never altered. `dnsPolicy`, `dnsConfig`, the kubelet and the
    /// pod's libc all affect the search and are unknown here, so only the pod can complete it.
    fn prefetch_search_path(self: &Arc<Self>, request: &Request, client: IpAddr) {
        if self.search.load().is_empty() {
            return;
        }
        let Some((base, path)) = self.search_path(&request.name, client) else { return };
        let mut keys = Vec::new();
        for candidate in path.iter().filter_map(|domain| with_domain(&base, domain)) {
            match self.look_up(&candidate, request.kind).0 {
                Found::Answer(answer) if answer.rcode == ResponseCode::NXDomain => {}
                Found::Answer(_) | Found::Alias(..) => break,
                // A single label is an internal name, not a top-level domain.
                Found::Foreign if candidate.num_labels() == 1 => {}
                Found::Foreign => keys.push(key(&candidate, request)),
            }
        }
        keys.retain(|key| self.may_forward(client, &key.name));
        keys.retain(|key| lock(&self.cache).lacks(key, Instant::now()));
        // A single query has nothing to overlap with.
        if keys.len() < 2 {
            return;
        }
        let mut started = false;
        for key in keys {
            started |= self.prefetch(key, client);
        }
        if started {
            count(&self.stats.autopath);
        }
    }

    /// Fetches an answer into the cache in the background. Returns false outside a runtime or
    /// at the limit.
    fn prefetch(self: &Arc<Self>, key: Key, client: IpAddr) -> bool {
        let Some(permit) = self.prefetching.take(client) else { return false };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return false };
        let resolver = Arc::clone(self);
        runtime.spawn(async move { resolver.fetch(&key, permit).await });
        true
    }

    /// Answers from the cache or an upstream, falling back to a stale answer. A fresh cache hit
    /// needs no permit.
    async fn forward(self: &Arc<Self>, key: &Key, client: IpAddr) -> Reply {
        let (hit, authentic) = lock(&self.cache).get_with_ad(key, Instant::now());
        let stale = match hit {
            Hit::Fresh { answer, .. } => {
                count(&self.stats.cache_hits);
                return Reply { answer, authentic };
            }
            Hit::Stale(answer) => Some(answer),
            Hit::Miss => None,
        };
        count(&self.stats.cache_misses);
        let fetched = match (self.waiting.take(client), &stale) {
            (Some(permit), Some(_)) => timeout(STALE_AFTER, self.fetch(key, permit)).await.ok(),
            (Some(permit), None) => Some(self.fetch(key, permit).await),
            (None, _) => {
                count(&self.stats.overload);
                None
            }
        };
        match (fetched.filter(|reply| reply.answer.rcode != ResponseCode::ServFail), stale) {
            (Some(reply), _) => reply,
            (None, Some(old)) => {
                count(&self.stats.stale);
                old.into()
            }
            (None, None) => servfail(),
        }
    }

    /// Queries the upstreams, sharing one request among identical queries. The first caller's
    /// permit is held until that request ends.
    async fn fetch(self: &Arc<Self>, key: &Key, permit: Permit) -> Reply {
        let revoked = permit.revocation.wait();
        let (mut receiver, _permit) = match lock(&self.in_flight).entry(key.clone()) {
            Entry::Occupied(entry) => (entry.get().clone(), Some(permit)),
            Entry::Vacant(entry) => {
                let (sender, receiver) = watch::channel(None);
                // A separate task finishes the request even if the first caller gives up.
                tokio::spawn(Arc::clone(self).request(key.clone(), permit, sender));
                (entry.insert(receiver).clone(), None)
            }
        };
        tokio::select! {
            answered = receiver.wait_for(Option::is_some) => {
                answered.ok().and_then(|reply| reply.clone()).unwrap_or_else(servfail)
            }
            () = revoked => {
                count(&self.stats.overload);
                servfail()
            }
        }
    }

    async fn request(
        self: Arc<Self>,
        key: Key,
        permit: Permit,
        done: watch::Sender<Option<Reply>>,
    ) {
        let reply = tokio::select! {
            reply = self.query_upstreams(&key) => reply,
            () = permit.revocation.wait() => servfail(),
        };
        lock(&self.cache).put_for(permit.client(), key.clone(), &reply, Instant::now());
        drop(permit);
        lock(&self.in_flight).remove(&key);
        done.send_replace(Some(reply));
    }

    async fn query_upstreams(&self, key: &Key) -> Reply {
        let servers = lock(&self.upstreams).choose(&key.name, Instant::now());
        let failed = |server, fault| {
            count(&self.stats.forward_failures);
            lock(&self.upstreams).failed_for(server, &key.name, fault, Instant::now());
        };
        let Some((server, reply)) = failover::ask(&Sockets::Host, servers, key, failed).await
        else {
            return servfail();
        };
        lock(&self.upstreams).answered(server);
        Reply { answer: capped(&reply.answer, key.kind), ..reply }
    }
}

/// Lists the counted zones, longest first, so that the first match is the most specific.
fn counted_zones(settings: &Settings) -> Vec<(Part, Name)> {
    let cluster = settings.cluster.zones().into_iter().map(|zone| (Part::Cluster, zone));
    // Static records outside any configured zone are counted under the root.
    let root = [Part::Static, Part::Forward].map(|part| (part, Name::root()));
    let statics = settings.statics.zones().iter().map(|zone| (Part::Static, zone.clone()));
    let stubs = settings.stubs.iter().map(|zone| (Part::Forward, zone.clone()));
    let mut zones: Vec<_> = cluster.chain(statics).chain(stubs).chain(root).collect();
    zones.sort_by_key(|(part, zone)| (*part, std::cmp::Reverse(zone.num_labels())));
    zones.dedup();
    zones
}

/// Appends a search domain to `base`.
fn with_domain(base: &Name, domain: &Name) -> Option<Name> {
    let mut name = base.clone();
    name.set_fqdn(false);
    let mut candidate = name.append_domain(domain).ok()?;
    candidate.set_fqdn(true);
    Some(candidate)
}

fn servfail() -> Reply {
    Answer::failure(ResponseCode::ServFail).into()
}

fn key(name: &Name, request: &Request) -> Key {
    let dnssec_ok = request.edns.is_some_and(|edns| edns.dnssec_ok);
    Key { name: name.clone(), kind: request.kind, dnssec: (dnssec_ok, request.checking_disabled) }
}

/// Joins a CNAME with its target's answer, using the last name's code (RFC 6604 §3).
fn joined(first: Answer, last: Answer) -> Answer {
    let mut answers = first.answers;
    answers.extend(last.answers);
    Answer { answers, authoritative: first.authoritative, ..last }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The guarded data is consistent after every statement, so poisoning is harmless.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
#[path = "tests/resolver.rs"]
mod tests;
