//! Session affinity (`sessionAffinity: ClientIP`).

use std::net::{IpAddr, Ipv6Addr};
use std::sync::PoisonError;
use std::time::Duration;

use stable_hash::stable_hash;

use crate::flows::{Ticks, scale};
use crate::service::address_words;
use crate::share;
use crate::sync::{Mutex, MutexGuard};

/// Maps clients to their last endpoint. Only new flows use it, so short locks suffice.
///
/// A full bucket evicts the least recently seen entry of its heaviest client or Service. Maglev then
/// chooses by the client's address alone. Expired entries are reported as such and balanced without
/// affinity; otherwise the client would never get a different endpoint.
#[derive(Debug)]
pub struct Affinity {
    buckets: Box<[Mutex<[Option<Entry>; WAYS]>]>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    service: u64,
    client: IpAddr,
    endpoint: (IpAddr, u16),
    since: Ticks,
    /// The idle time before `since`, for an entry that a previous process saved.
    idle_before: Ticks,
}

impl Entry {
    fn idle(&self, now: Ticks) -> Ticks {
        now.since(self.since).plus(self.idle_before)
    }
}

/// The serialized form of a client's affinity. IPv4 addresses are IPv4-mapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(
    not(feature = "loom"),
    derive(zerocopy::FromBytes, zerocopy::IntoBytes, zerocopy::Immutable, zerocopy::KnownLayout)
)]
#[repr(C)]
pub struct SavedAffinity {
    service: u64,
    client: [u8; 16],
    endpoint: [u8; 16],
    port: u32,
    idle: u32,
}

/// The result of an affinity lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Last {
    /// The client is new or was evicted.
    Unknown,
    /// The client is pinned to this endpoint.
    Has((IpAddr, u16)),
    /// The client's affinity has expired.
    Over,
}

const WAYS: usize = 8;

/// Age from which an entry is evicted first: the default affinity timeout.
const STALE_S: u32 = 10_800;

impl Affinity {
    /// Creates a table for about `clients_max` clients.
    pub(super) fn new(clients_max: usize) -> Self {
        let bucket = |_| Mutex::new([None; WAYS]);
        Self { buckets: (0..clients_max.div_ceil(WAYS)).map(bucket).collect() }
    }

    /// Looks up the last endpoint of `client` for a Service with the given affinity `timeout`.
    pub fn find(&self, service: u64, client: IpAddr, timeout: Ticks, now: Ticks) -> Last {
        let bucket = self.bucket(service, client);
        let mut entries = bucket.iter().flatten();
        match entries.find(|entry| entry.service == service && entry.client == client) {
            None => Last::Unknown,
            Some(entry) if entry.idle(now) < timeout => Last::Has(entry.endpoint),
            Some(_) => Last::Over,
        }
    }

    /// Pins `client` to `endpoint`.
    pub fn note(&self, service: u64, client: IpAddr, endpoint: (IpAddr, u16), now: Ticks) {
        self.insert(Entry { service, client, endpoint, since: now, idle_before: Ticks(0) });
    }

    /// Returns the Service, client and endpoint of each entry within the `timeout` of its Service.
    pub fn sessions(
        &self,
        timeout: impl Fn(u64) -> Option<Duration>,
        now: Ticks,
    ) -> impl Iterator<Item = (u64, IpAddr, (IpAddr, u16))> {
        let entries = self.buckets.iter().flat_map(|bucket| *lock(bucket)).flatten();
        entries
            .filter(move |entry| {
                timeout(entry.service)
                    .is_some_and(|timeout| entry.idle(now) < Ticks::from_duration(timeout))
            })
            .map(|entry| (entry.service, entry.client, entry.endpoint))
    }

    /// Returns all entries. Expired ones are included, because they differ from unknown clients.
    pub fn save(&self, now: Ticks) -> Vec<SavedAffinity> {
        let octets = |address| match address {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
            IpAddr::V6(v6) => v6.octets(),
        };
        let entries = self.buckets.iter().flat_map(|bucket| *lock(bucket)).flatten();
        let saved = entries.map(|entry| SavedAffinity {
            service: entry.service,
            client: octets(entry.client),
            endpoint: octets(entry.endpoint.0),
            port: entry.endpoint.1.into(),
            idle: entry.idle(now).0,
        });
        saved.collect()
    }

    /// Restores entries that were [saved](Self::save) `elapsed` ago.
    pub fn resume(&self, entries: &[SavedAffinity], elapsed: Duration, now: Ticks) {
        let address = |octets: [u8; 16]| Ipv6Addr::from(octets).to_canonical();
        for saved in entries {
            let Ok(port) = u16::try_from(saved.port) else { continue };
            self.insert(Entry {
                service: saved.service,
                client: address(saved.client),
                endpoint: (address(saved.endpoint), port),
                since: now,
                idle_before: Ticks(saved.idle).plus(Ticks::from_duration(elapsed)),
            });
        }
    }

    fn insert(&self, new: Entry) {
        let mut bucket = self.bucket(new.service, new.client);
        let is_own = |entry: &Entry| entry.service == new.service && entry.client == new.client;
        let own = bucket.iter().position(|entry| entry.as_ref().is_some_and(is_own));
        let age = |entry: &Entry| {
            let age = entry.idle(new.since);
            (age.0, age.as_secs() > STALE_S)
        };
        let shared = |a: &Entry, b: &Entry| {
            usize::from(a.client == b.client) + usize::from(a.service == b.service)
        };
        let place = own.unwrap_or_else(|| share::victim(&*bucket, age, shared));
        bucket[place] = Some(new);
    }

    fn bucket(&self, service: u64, client: IpAddr) -> MutexGuard<'_, [Option<Entry>; WAYS]> {
        let ix = scale(stable_hash(service, &address_words(client)), self.buckets.len());
        lock(&self.buckets[ix])
    }
}

fn lock<T>(bucket: &Mutex<T>) -> MutexGuard<'_, T> {
    bucket.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(all(test, not(feature = "loom")))]
mod tests {
    use super::*;

    const HOUR: fn() -> Ticks = || Ticks::from_secs(3600);

    fn client(n: u8) -> IpAddr {
        IpAddr::from([10, 244, 1, n])
    }

    #[test]
    fn affinity_expires_after_timeout() {
        let affinity = Affinity::new(8);
        let endpoint = (client(9), 80);
        affinity.note(1, client(1), endpoint, Ticks(50));
        assert_eq!(affinity.find(1, client(1), HOUR(), Ticks(60)), Last::Has(endpoint));
        assert_eq!(affinity.find(2, client(1), HOUR(), Ticks(60)), Last::Unknown);
        assert_eq!(affinity.find(1, client(2), HOUR(), Ticks(60)), Last::Unknown);
        assert_eq!(affinity.find(1, client(1), HOUR(), Ticks(50).plus(HOUR())), Last::Over);
        affinity.note(1, client(1), (client(8), 80), Ticks(70));
        assert_eq!(affinity.find(1, client(1), HOUR(), Ticks(70)), Last::Has((client(8), 80)));
    }

    #[test]
    fn least_recent_client_is_evicted() {
        let affinity = Affinity::new(8);
        for n in 1..=9 {
            affinity.note(1, client(n), (client(100), 80), Ticks(n.into()));
        }
        let find = |n| affinity.find(1, client(n), HOUR(), Ticks(10));
        assert_eq!(find(1), Last::Unknown);
        assert!((2..=9).all(|n| find(n) != Last::Unknown));
    }

    #[test]
    fn busy_client_and_busy_service_evict_only_their_own_entries() {
        let (affinity, endpoint) = (Affinity::new(8), (client(100), 80));
        affinity.note(1, client(1), endpoint, Ticks(0));
        (10..200).for_each(|n| affinity.note(2, client(n), endpoint, Ticks(1)));
        (10..200).for_each(|service| affinity.note(service, client(2), endpoint, Ticks(2)));
        assert_eq!(affinity.find(1, client(1), HOUR(), Ticks(3)), Last::Has(endpoint));
    }

    #[test]
    fn saved_entries_keep_their_endpoint_and_remaining_time() {
        let (old, new) = (Affinity::new(8), Affinity::new(64));
        let v6: IpAddr = "fd00::7".parse().unwrap();
        old.note(1, client(1), (client(9), 80), Ticks(1000));
        old.note(2, v6, (v6, 81), Ticks(0));
        new.resume(&old.save(Ticks(2000)), Duration::from_secs(50), Ticks(0));
        assert_eq!(new.find(2, v6, HOUR(), Ticks(0)), Last::Has((v6, 81)));
        let find = |now| new.find(1, client(1), Ticks(1600), Ticks(now));
        assert_eq!((find(99), find(100)), (Last::Has((client(9), 80)), Last::Over));
    }
}
