//! Copies of the fragments that have overtaken the first one of their packet.
//!
//! Such a fragment has no ports, so the switch forwards or drops it as it is. If the first fragment then
//! turns out to need NAT or a policy's verdict, the copies pass the switch again.

use std::sync::PoisonError;

use crate::flows::{FragmentKey, Fragments, Ticks, Tuple};
use crate::frame::{Frame, Meta};
use crate::sync::{Mutex, MutexGuard};

/// Number of copies. A packet of 64 kB has 47 fragments on Ethernet.
pub(crate) const COPIES_MAX: usize = 256;
/// From this many, a sender replaces its own copies in a full table.
const SHARE: usize = COPIES_MAX / 4;
/// The length of a jumbo frame.
const LEN_MAX: usize = 9216;
const TIMEOUT_S: u32 = 3;

/// Fragments are rare, so short locks suffice.
#[derive(Debug)]
pub(crate) struct EarlyFragments {
    /// The packets whose first fragment has passed.
    begun: Fragments,
    copies: Mutex<Copies>,
}

#[derive(Debug, Default)]
struct Copies {
    entries: Vec<Option<Entry>>,
    /// [`LEN_MAX`] for each entry. Like the buffers of a pool, both are allocated on first use.
    bytes: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    key: FragmentKey,
    since: Ticks,
    meta: Meta,
    len: usize,
}

impl Entry {
    fn is_expired(&self, now: Ticks) -> bool {
        now.since(self.since) > Ticks::from_secs(TIMEOUT_S)
    }
}

impl EarlyFragments {
    pub(super) fn new() -> Self {
        Self { begun: Fragments::new(), copies: Mutex::default() }
    }

    /// Keeps a copy of a later fragment, unless its first one has passed.
    pub(crate) fn keep(&self, key: FragmentKey, frame: &Frame, now: Ticks) {
        if self.begun.find(&key, now).is_some() || frame.len() > LEN_MAX {
            return;
        }

        let mut copies = self.lock();
        if copies.entries.is_empty() {
            *copies =
                Copies { entries: vec![None; COPIES_MAX], bytes: vec![0; COPIES_MAX * LEN_MAX] };
        }

        let place = copies.place_for(&key, now);
        copies.bytes[place * LEN_MAX..][..frame.len()].copy_from_slice(frame.data());
        copies.entries[place] = Some(Entry { key, since: now, meta: frame.meta, len: frame.len() });
    }

    /// Records that a first fragment with `tuple` has passed, and hands over the copies of its packet.
    pub(crate) fn release(
        &self,
        key: FragmentKey,
        tuple: Tuple,
        now: Ticks,
        mut each: impl FnMut(Meta, &[u8]),
    ) {
        self.begun.note(key, tuple, now);

        let Copies { entries, bytes } = &mut *self.lock();
        for (place, bytes) in entries.iter_mut().zip(bytes.chunks(LEN_MAX)) {
            if let Some(entry) = place.take_if(|entry| entry.key == key)
                && !entry.is_expired(now)
            {
                each(entry.meta, &bytes[..entry.len]);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Copies> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Copies {
    /// Returns a free place, or else that of the oldest copy that the sender may replace.
    fn place_for(&self, key: &FragmentKey, now: Ticks) -> usize {
        let is_free = |place: &Option<Entry>| place.is_none_or(|entry| entry.is_expired(now));
        if let Some(free) = self.entries.iter().position(is_free) {
            return free;
        }

        let is_own = |entry: &Entry| entry.key.source == key.source;
        let is_heavy = self.entries.iter().flatten().filter(|entry| is_own(entry)).count() >= SHARE;
        let candidates = self
            .entries
            .iter()
            .flatten()
            .enumerate()
            .filter(|(_, entry)| !is_heavy || is_own(entry));
        candidates.min_by_key(|(_, entry)| entry.since).map_or(0, |(place, _)| place)
    }
}

#[cfg(all(test, not(feature = "loom")))]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::flows::FlowProtocol;

    fn key(sender: u8, id: u32) -> FragmentKey {
        FragmentKey { source: [10, 0, 0, sender].into(), destination: [10, 0, 0, 9].into(), id }
    }

    fn release(early: &EarlyFragments, key: FragmentKey, now: Ticks) -> usize {
        let end = (IpAddr::from([10, 0, 0, 9]), 1);
        let tuple = Tuple { source: end, destination: end, protocol: FlowProtocol::Udp };

        let mut count = 0;
        early.release(key, tuple, now, |_, _| count += 1);
        count
    }

    #[test]
    fn a_copy_is_released_once_and_only_in_time() {
        let early = EarlyFragments::new();
        for id in [1, 1, 2] {
            early.keep(key(1, id), &Frame::new(), Ticks(0));
        }

        assert_eq!(release(&early, key(1, 1), Ticks(30)), 2);
        assert_eq!(release(&early, key(1, 2), Ticks(31)), 0);

        early.keep(key(1, 1), &Frame::new(), Ticks(31));
        assert_eq!(release(&early, key(1, 1), Ticks(31)), 0, "it has followed the first");
    }

    #[test]
    fn a_flood_replaces_only_its_own_copies() {
        let early = EarlyFragments::new();
        (0..47).for_each(|_| early.keep(key(1, 7), &Frame::new(), Ticks(0)));
        (0..10_000).for_each(|id| early.keep(key(2, id), &Frame::new(), Ticks(1)));

        assert_eq!(release(&early, key(1, 7), Ticks(2)), 47);
    }
}
