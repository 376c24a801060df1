//! Fragment tracking. Later fragments have no ports, so they follow the first fragment.

use std::net::IpAddr;
use std::sync::PoisonError;

use stable_hash::stable_hash;

use crate::flows::{Ticks, Tuple, scale};
use crate::service::address_words;
use crate::share;
use crate::sync::{AtomicU32, Mutex, MutexGuard, Ordering};

/// Identifies the fragments of one packet (RFC 791 §3.2, RFC 8200 §4.5). IPv6 does not include the
/// protocol, so it is omitted for IPv4 too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FragmentKey {
    /// Source address.
    pub source: IpAddr,
    /// Destination address.
    pub destination: IpAddr,
    /// Identification.
    pub id: u32,
}

/// Packets whose first fragment has been seen.
///
/// Fragments are rare, so short locks suffice. A full bucket evicts the oldest packet of its heaviest
/// sender, whose later fragments are then dropped.
#[derive(Debug)]
pub struct Fragments {
    buckets: Box<[Mutex<[Option<Entry>; WAYS]>]>,
    /// Time of the last insertion plus one, or 0 if there was none.
    last: AtomicU32,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    key: FragmentKey,
    to: Tuple,
    since: Ticks,
}

#[cfg(not(feature = "loom"))]
const BUCKETS: usize = 64;
#[cfg(feature = "loom")]
const BUCKETS: usize = 1;
const WAYS: usize = 8;

/// Maximum reassembly timeout (RFC 8200 §4.5; RFC 791 §3.2 allows a shorter one).
const TIMEOUT_S: u32 = 60;

impl Fragments {
    pub(super) fn new() -> Self {
        let bucket = |_| Mutex::new([None; WAYS]);
        Self { buckets: (0..BUCKETS).map(bucket).collect(), last: AtomicU32::new(0) }
    }

    /// Records the tuple to use for a packet's remaining fragments.
    pub fn note(&self, key: FragmentKey, to: Tuple, now: Ticks) {
        self.last.store(now.0.saturating_add(1), Ordering::Relaxed);
        let mut bucket = self.bucket(&key);
        let own = bucket.iter().position(|entry| entry.is_some_and(|entry| entry.key == key));
        let age = |entry: &Entry| {
            let age = now.since(entry.since);
            (age.0, age.as_secs() > TIMEOUT_S)
        };
        let shared = |a: &Entry, b: &Entry| usize::from(a.key.source == b.key.source);
        let place = own.unwrap_or_else(|| share::victim(&*bucket, age, shared));
        bucket[place] = Some(Entry { key, to, since: now });
    }

    /// Returns the tuple recorded for the packet's first fragment, if any.
    pub fn find(&self, key: &FragmentKey, now: Ticks) -> Option<Tuple> {
        let timeout = Ticks::from_secs(TIMEOUT_S);
        let last = self.last.load(Ordering::Relaxed);
        if last == 0 || now.since(Ticks(last)) > timeout {
            return None;
        }
        let bucket = self.bucket(key);
        let entry = bucket.iter().flatten().find(|entry| entry.key == *key)?;
        (now.since(entry.since) <= timeout).then_some(entry.to)
    }

    fn bucket(&self, key: &FragmentKey) -> MutexGuard<'_, [Option<Entry>; WAYS]> {
        let ([a, b], [c, d]) = (address_words(key.source), address_words(key.destination));
        let ix = scale(stable_hash(key.id.into(), &[a, b, c, d]), self.buckets.len());
        self.buckets[ix].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(all(test, not(feature = "loom")))]
mod tests {
    use super::*;
    use crate::flows::FlowProtocol;

    #[test]
    fn later_fragments_follow_first_until_timeout() {
        let fragments = Fragments::new();
        let address = |n| IpAddr::from([10, 0, 0, n]);
        let key = |id| FragmentKey { source: address(1), destination: address(2), id };
        let to = Tuple {
            source: (address(1), 5),
            destination: (address(3), 6),
            protocol: FlowProtocol::Udp,
        };
        assert_eq!(fragments.find(&key(7), Ticks(0)), None);
        fragments.note(key(7), to, Ticks(0));
        assert_eq!(fragments.find(&key(7), Ticks(600)), Some(to));
        assert_eq!(fragments.find(&key(8), Ticks(600)), None);
        assert_eq!(fragments.find(&key(7), Ticks(602)), None);
        (100..2000).for_each(|id| fragments.note(key(id), to, Ticks(700)));
        let kept = (100..2000).filter(|id| fragments.find(&key(*id), Ticks(700)).is_some()).count();
        assert_eq!(kept, BUCKETS * WAYS, "the table is bounded");
    }

    #[test]
    fn busy_sender_evicts_only_its_own_packets() {
        let fragments = Fragments::new();
        let address = |n| IpAddr::from([10, 0, 0, n]);
        let key = |from, id| FragmentKey { source: address(from), destination: address(9), id };
        let (source, destination) = ((address(1), 5), (address(9), 6));
        let to = Tuple { source, destination, protocol: FlowProtocol::Udp };
        (0..20).for_each(|id| fragments.note(key(1, id), to, Ticks(1)));
        (0..20_000).for_each(|id| fragments.note(key(2, id), to, Ticks(2)));
        assert!((0..20).all(|id| fragments.find(&key(1, id), Ticks(3)).is_some()));
    }
}
