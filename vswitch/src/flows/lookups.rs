//! The names under which local pods have looked up addresses, for policy rules with domain names.
//!
//! The DNS server adds an entry before it sends its response, so the pod's first packet finds it.
//! Workers read without a lock, and writers lock only one pod's entries. Names are stored instead of
//! the rules that they match, so a response compiles nothing and entries outlive a policy change.
//!
//! An expired entry opens no connection, but it stays for those that it has opened: they are
//! evaluated again after each policy change and restart. A pod without such rules keeps its latest
//! entries, so that its first policy does not cut the connections that it allows.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use foldhash::fast::RandomState;
use rpds::HashTrieMapSync;

use super::{FlowTable, Ticks};

/// Maximum number of entries per pod.
const POD_ENTRIES_MAX: usize = 4096;
/// Maximum number of entries per node. Each pod with entries has an equal share.
const NODE_ENTRIES_MAX: usize = 131_072;
/// The smallest share, which holds the 100 addresses that NPEP-133 requires for a name.
const POD_ENTRIES_MIN: usize = 128;
/// Maximum number of entries of a pod that has not looked up any name of a rule.
const UNRULED_ENTRIES_MAX: usize = 256;
/// Maximum number of names per pod and address. It bounds the time of an evaluation.
const NAMES_MAX: usize = 32;
/// This part of a pod's share is evicted at once, and as many of its latest entries are spared.
const EVICTED_PART: usize = 8;
/// How long an expired entry stays without connections, so that a denial can show its name.
const RETENTION_S: u32 = 300;
/// The same for an address that the pod has connected to. It may do so again without a lookup.
const KEPT_RETENTION_S: u32 = 86_400;
/// Maximum length of a name in text form (RFC 1035 §2.3.4).
const NAME_LEN_MAX: usize = 253;

/// The lookups of all local pods. A pod is identified by the first address of its port.
#[derive(Debug, Default)]
pub struct Lookups {
    pods: ArcSwap<HashMap<IpAddr, Arc<PodLookups>, RandomState>>,
    evicted: AtomicU64,
}

/// What a DNS response says about its addresses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lookup<'n> {
    /// The queried name, in lower case and without a trailing dot.
    pub(crate) name: &'n str,
    /// Whether no upstream resolver contributed to the response.
    pub(crate) is_local: bool,
    /// Whether a rule of the pod matches the name.
    pub(crate) is_mentioned: bool,
}

/// One name of one address.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) name: Box<str>,
    pub(crate) is_local: bool,
    expires: AtomicU32,
    /// The pod's count of recorded addresses at the last lookup.
    serial: AtomicU64,
    is_mentioned: AtomicBool,
    /// Whether the pod may have a connection to the address.
    is_used: AtomicBool,
    /// Whether the pod has tried to connect to the address since the name was last due for renewal.
    is_in_demand: AtomicBool,
    /// Whether it was ever due for renewal, so that the pod is known to keep addresses.
    is_kept: AtomicBool,
}

/// A name that a pod still connects to, and whose response is about to expire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiring {
    /// The queried name.
    pub name: String,
    /// The address that the pod uses.
    pub address: IpAddr,
}

type Entries = HashTrieMapSync<IpAddr, Vec<Arc<Entry>>, RandomState>;

#[derive(Debug)]
struct PodLookups {
    entries: ArcSwap<Entries>,
    /// Also serializes the writers.
    account: Mutex<Account>,
}

#[derive(Debug, Default)]
struct Account {
    len: usize,
    serial: u64,
    /// Whether the pod has looked up a name of a rule. Until then, only eviction removes its entries.
    is_ruled: bool,
}

impl Account {
    /// Returns how many entries the pod may have, if it is one of `pods`.
    fn share(&self, pods: usize) -> usize {
        let max = if self.is_ruled { POD_ENTRIES_MAX } else { UNRULED_ENTRIES_MAX };
        (NODE_ENTRIES_MAX / pods.max(1)).clamp(POD_ENTRIES_MIN, max)
    }
}

/// The serialized form of an entry.
#[derive(Debug, Clone, Copy, zerocopy::FromBytes, zerocopy::IntoBytes, zerocopy::Immutable)]
#[repr(C)]
pub struct SavedLookup {
    pod: [u8; 16],
    address: [u8; 16],
    remaining: u32,
    is_local: u8,
    is_mentioned: u8,
    is_used: u8,
    /// Padded with zeros.
    name: [u8; NAME_LEN_MAX],
}

impl Lookups {
    /// Records the `addresses` of a response, each with the time at which it expires.
    pub(crate) fn record(
        &self,
        pod: IpAddr,
        lookup: Lookup<'_>,
        addresses: impl Iterator<Item = (IpAddr, Ticks)>,
        now: Ticks,
    ) {
        let (own, pods) = self.of_pod(pod);
        let mut account = own.lock();
        account.is_ruled |= lookup.is_mentioned;
        let share = account.share(pods);
        let before = own.entries.load();
        // Most responses only renew their entries, and copy nothing.
        let mut changed: Option<Entries> = None;
        for (address, expires) in addresses.take(share - share / EVICTED_PART) {
            account.serial += 1;
            let known = changed.as_ref().unwrap_or(&before).get(&address).into_iter().flatten();
            let is_same = |entry: &&Arc<Entry>| {
                *entry.name == *lookup.name && entry.is_local == lookup.is_local
            };
            if let Some(entry) = known.clone().find(is_same) {
                entry.renew(lookup, expires, account.serial);
                continue;
            }
            let mut names = Vec::from_iter(known.cloned());
            let entries = changed.get_or_insert_with(|| Entries::clone(&before));
            if names.len() >= NAMES_MAX {
                names.sort_by_key(|entry| std::cmp::Reverse(entry.worth(now)));
                self.count_evicted(names.pop().as_deref(), now);
            } else {
                account.len += 1;
            }
            names.push(Arc::new(Entry::new(lookup, expires, account.serial)));
            entries.insert_mut(address, names);
        }
        if let Some(mut entries) = changed {
            self.trim(&mut entries, &mut account, share, now);
            own.entries.store(Arc::new(entries));
        }
    }

    /// Returns the entries of `pod`, which are created if necessary, and the number of pods.
    fn of_pod(&self, pod: IpAddr) -> (Arc<PodLookups>, usize) {
        loop {
            let pods = self.pods.load();
            if let Some(own) = pods.get(&pod) {
                return (Arc::clone(own), pods.len());
            }
            let mut more = HashMap::clone(&pods);
            more.insert(pod, Arc::new(PodLookups::new()));
            self.pods.compare_and_swap(&pods, Arc::new(more));
        }
    }

    /// Evicts the entries of the least worth if a pod exceeds its share.
    fn trim(&self, entries: &mut Entries, account: &mut Account, share: usize, now: Ticks) {
        if account.len <= share {
            return;
        }
        let batch = share / EVICTED_PART;
        let all = entries
            .iter()
            .flat_map(|(address, names)| names.iter().map(|entry| (*address, Arc::clone(entry))));
        let mut all = Vec::from_iter(all);
        // The connection that follows a lookup may not have begun yet.
        let is_latest = |entry: &Entry| {
            entry.is_mentioned.load(Ordering::Relaxed)
                && account.serial - entry.serial.load(Ordering::Relaxed) < batch as u64
        };
        all.sort_by_cached_key(|(_, entry)| (is_latest(entry), entry.worth(now)));
        for (address, victim) in all.iter().take(account.len + batch - share) {
            self.count_evicted(Some(victim), now);
            account.len -= remove(entries, *address, |entry| std::ptr::eq(entry, &**victim));
        }
    }

    fn count_evicted(&self, entry: Option<&Entry>, now: Ticks) {
        let was_needed = entry.is_some_and(|entry| entry.is_needed(now));
        self.evicted.fetch_add(was_needed.into(), Ordering::Relaxed);
    }

    /// Calls `read` with the names under which `pod` has looked up `address`.
    pub(crate) fn read<T>(
        &self,
        pod: IpAddr,
        address: IpAddr,
        read: impl FnOnce(&[Arc<Entry>]) -> T,
    ) -> T {
        let pods = self.pods.load();
        let entries = pods.get(&pod).map(|own| own.entries.load());
        read(entries.as_ref().and_then(|entries| entries.get(&address)).map_or(&[], Vec::as_slice))
    }

    /// Makes the entries of `pod` count `until` then, if its first rules are the first to mention them.
    pub(crate) fn revive(&self, pod: IpAddr, is_mentioned: impl Fn(&str) -> bool, until: Ticks) {
        let Some(own) = self.pods.load().get(&pod).cloned() else { return };
        let mut account = own.lock();
        for entry in own.entries.load().values().flatten() {
            if !entry.is_mentioned.load(Ordering::Relaxed) && is_mentioned(&entry.name) {
                entry.is_mentioned.store(true, Ordering::Relaxed);
                entry.expires.fetch_max(until.0, Ordering::Release);
                account.is_ruled = true;
            }
        }
    }

    /// Returns the entries of `pod` that are in demand and expire before `until`, and clears their demand.
    pub(crate) fn take_expiring(&self, pod: IpAddr, until: Ticks) -> Vec<Expiring> {
        let Some(own) = self.pods.load().get(&pod).cloned() else { return Vec::new() };
        let mut expiring = Vec::new();
        for (address, names) in own.entries.load().iter() {
            for entry in names {
                let is_due = entry.is_mentioned.load(Ordering::Relaxed) && entry.expires() < until;
                if is_due && entry.is_in_demand.swap(false, Ordering::Relaxed) {
                    entry.is_kept.store(true, Ordering::Relaxed);
                    expiring.push(Expiring { name: entry.name.to_string(), address: *address });
                }
            }
        }
        expiring
    }

    /// Removes the entries of the pods that have gone, so that their successors inherit nothing.
    pub fn retain_pods(&self, exists: impl Fn(IpAddr) -> bool) {
        if self.pods.load().keys().all(|pod| exists(*pod)) {
            return;
        }
        self.pods.rcu(|pods| {
            let mut pods = HashMap::clone(pods);
            pods.retain(|pod, _| exists(*pod));
            pods
        });
    }

    /// The pods that have had an entry.
    pub fn pods(&self) -> Vec<IpAddr> {
        self.pods.load().keys().copied().collect()
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.pods.load().values().map(|own| own.lock().len).sum()
    }

    /// Whether none of the current pods has had an entry.
    pub fn is_empty(&self) -> bool {
        self.pods.load().is_empty()
    }

    /// Number of entries that were evicted while they allowed traffic.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// Returns all entries, those of the least worth first.
    pub fn save(&self, now: Ticks) -> Vec<SavedLookup> {
        let mut saved = Vec::new();
        for (pod, own) in self.pods.load().iter() {
            // Wait for a response that is being recorded.
            let entries = (own.lock(), own.entries.load_full()).1;
            for (address, names) in entries.iter() {
                saved.extend(
                    names.iter().map(|entry| (entry.worth(now), entry.save(*pod, *address, now))),
                );
            }
        }
        saved.sort_unstable_by_key(|(worth, _)| *worth);
        saved.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Restores entries that were [saved](Self::save) `age` ago.
    pub fn resume(&self, saved: &[SavedLookup], age: Duration, now: Ticks) {
        // A pod's share depends on these entries, which come last.
        for entry in saved.iter().filter(|entry| entry.is_mentioned != 0) {
            self.of_pod(Ipv6Addr::from(entry.pod).to_canonical()).0.lock().is_ruled = true;
        }
        for entry in saved {
            let bytes = entry.name.split(|byte| *byte == 0).next().unwrap_or_default();
            let Ok(name) = str::from_utf8(bytes) else { continue };
            let [pod, address] =
                [entry.pod, entry.address].map(|octets| Ipv6Addr::from(octets).to_canonical());
            let lookup = Lookup {
                name,
                is_local: entry.is_local != 0,
                is_mentioned: entry.is_mentioned != 0,
            };
            let expires = now.plus(Ticks(entry.remaining).since(Ticks::from_duration(age)));
            self.record(pod, lookup, [(address, expires)].into_iter(), now);
            if entry.is_used != 0 {
                self.read(pod, address, |names| names.iter().for_each(|name| name.note_use()));
            }
        }
    }
}

impl FlowTable {
    /// The names that local pods have looked up.
    pub fn lookups(&self) -> &Lookups {
        &self.lookups
    }

    /// Removes the expired lookups that no connection needs. `pod_of` identifies a client's pod.
    pub(crate) fn tidy_lookups(&self, pod_of: impl Fn(IpAddr) -> Option<IpAddr>, now: Instant) {
        let pods = self.lookups.pods.load_full();
        if !pods.values().any(|own| own.lock().is_ruled) {
            return;
        }
        let flows = self.save(now);
        let ends = flows.iter().filter_map(|flow| flow.open_ends());
        let connected: HashSet<_, RandomState> = ends
            .filter_map(|(client, to)| pod_of(client).map(|pod| to.map(|to| (pod, to))))
            .flatten()
            .collect();
        let now = self.ticks(now);
        for (pod, own) in pods.iter() {
            let mut account = own.lock();
            let before = own.entries.load_full();
            let mut entries = Entries::clone(&before);
            for (address, names) in before.iter() {
                let is_used = connected.contains(&(*pod, *address));
                names.iter().for_each(|entry| entry.is_used.store(is_used, Ordering::Relaxed));
                let may_go = account.is_ruled && !is_used;
                let is_old = |entry: &Entry| may_go && entry.is_old(now);
                if names.iter().any(|entry| is_old(entry)) {
                    account.len -= remove(&mut entries, *address, is_old);
                }
            }
            let share = account.share(pods.len());
            self.lookups.trim(&mut entries, &mut account, share, now);
            own.entries.store(Arc::new(entries));
        }
    }
}

impl PodLookups {
    fn new() -> Self {
        let entries = Entries::new_with_hasher_and_ptr_kind(RandomState::default());
        Self { entries: ArcSwap::from_pointee(entries), account: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Account> {
        self.account.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn new(lookup: Lookup<'_>, expires: Ticks, serial: u64) -> Self {
        Self {
            name: lookup.name.into(),
            is_local: lookup.is_local,
            expires: expires.0.into(),
            serial: serial.into(),
            is_mentioned: lookup.is_mentioned.into(),
            is_used: false.into(),
            is_in_demand: false.into(),
            is_kept: false.into(),
        }
    }

    /// Another process of the pod may still use the earlier response, so the lifetime never shrinks.
    fn renew(&self, lookup: Lookup<'_>, expires: Ticks, serial: u64) {
        self.expires.fetch_max(expires.0, Ordering::Release);
        self.serial.store(serial, Ordering::Relaxed);
        self.is_mentioned.store(lookup.is_mentioned, Ordering::Relaxed);
    }

    pub(crate) fn expires(&self) -> Ticks {
        Ticks(self.expires.load(Ordering::Acquire))
    }

    /// Protects the entry from eviction.
    pub(crate) fn note_use(&self) {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }

    /// Asks for the entry's renewal.
    pub(crate) fn note_demand(&self) {
        if !self.is_in_demand.load(Ordering::Relaxed) {
            self.is_in_demand.store(true, Ordering::Relaxed);
        }
    }

    /// Whether it has been expired for so long that it may be removed.
    fn is_old(&self, now: Ticks) -> bool {
        let is_kept = self.is_kept.load(Ordering::Relaxed);
        let retention_s = if is_kept { KEPT_RETENTION_S } else { RETENTION_S };
        now.since(self.expires()).as_secs() >= retention_s
    }

    /// Whether it allows a connection, now or in the future.
    fn is_needed(&self, now: Ticks) -> bool {
        self.is_mentioned.load(Ordering::Relaxed)
            && (self.is_used.load(Ordering::Relaxed) || now < self.expires())
    }

    /// The eviction order.
    fn worth(&self, now: Ticks) -> (bool, bool, u64) {
        let is_used = self.is_used.load(Ordering::Relaxed);
        (self.is_needed(now), is_used, self.serial.load(Ordering::Relaxed))
    }

    fn save(&self, pod: IpAddr, address: IpAddr, now: Ticks) -> SavedLookup {
        let octets = |address| match address {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
            IpAddr::V6(v6) => v6.octets(),
        };
        let mut name = [0; NAME_LEN_MAX];
        name.iter_mut().zip(self.name.bytes()).for_each(|(place, byte)| *place = byte);
        SavedLookup {
            pod: octets(pod),
            address: octets(address),
            remaining: self.expires().since(now).0,
            is_local: self.is_local.into(),
            is_mentioned: self.is_mentioned.load(Ordering::Relaxed).into(),
            is_used: self.is_used.load(Ordering::Relaxed).into(),
            name,
        }
    }
}

/// Removes the names of `address` that `is_removed`, and returns their number.
fn remove(entries: &mut Entries, address: IpAddr, is_removed: impl Fn(&Entry) -> bool) -> usize {
    let Some(names) = entries.get_mut(&address) else { return 0 };
    let removed = names.extract_if(.., |entry| is_removed(entry)).count();
    if names.is_empty() {
        entries.remove_mut(&address);
    }
    removed
}

#[cfg(all(test, not(feature = "loom")))]
mod tests;
