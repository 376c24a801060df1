//! A record of which end has opened each untracked UDP flow.
//!
//! Pods without policies have no entries in the flow table. When one gets its first policy, the next datagram of
//! each flow would decide which end is the client, and a server that kept sending would keep a denied client.
//!
//! Each flow has one word, at the place that a secret hash of both ends selects:
//!
//! ```text
//!  63            34     33        32      31          0
//!  ┌───────────────┬─────────┬────────┬──────────────┐
//!  │  fingerprint  │ lasting │ opener │  last packet │
//!  └───────────────┴─────────┴────────┴──────────────┘
//! ```
//!
//! A flow that has lasted for a second keeps its place, so a flood of short ones displaces only short ones. The
//! eBPF programs write to the same memory, with the code in `openers.h`.

use std::fmt;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use zerocopy::{FromBytes, Immutable, IntoBytes};

use super::slot::{join, lower_32, upper_32};
use super::{FlowProtocol, FlowTable, Ticks, Tuple};

const PLACE_BITS: u32 = 16;

/// The first words are the hash's keys.
const KEYS: usize = 8;

/// The flags in the upper half of a word.
const OPENER: u32 = 1;
const LASTING: u32 = 2;

/// The timeout of an ongoing UDP flow, and the interval at which its time is updated.
const TIMEOUT: Ticks = Ticks(120 * Ticks::PER_S);
const REFRESH: Ticks = Ticks(Ticks::PER_S);

/// See the module documentation.
pub struct Openers {
    words: Box<dyn Deref<Target = [AtomicU64]> + Send + Sync>,
    /// The monotonic clock at the flow table's tick 0.
    origin: u32,
    /// Whether no earlier daemon has used the memory.
    is_new: bool,
}

/// A word for the next daemon.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct SavedOpener {
    index: u64,
    word: u64,
}

/// The word of a datagram's flow.
struct Place<'o> {
    word: &'o AtomicU64,
    /// The upper half that it has if the datagram's sender is the opener.
    mark: u32,
    /// The monotonic clock.
    now: u32,
}

/// What a [`Place`] holds.
struct Entry {
    flags: u32,
    is_same_flow: bool,
    age: Ticks,
}

impl Openers {
    /// The length of its memory.
    pub const WORDS: usize = KEYS + (1 << PLACE_BITS);

    /// Returns zeroed memory.
    pub fn memory() -> Vec<AtomicU64> {
        Vec::from_iter((0..Self::WORDS).map(|_| AtomicU64::new(0)))
    }

    /// Notes a datagram that has passed without a flow.
    #[inline(always)]
    pub(crate) fn note(&self, tuple: &Tuple, now: Ticks) {
        let place = self.place(tuple, now);
        let flags = match place.entry() {
            Some(Entry { is_same_flow: true, age, .. }) if age < REFRESH => return,
            Some(Entry { is_same_flow: true, flags, .. }) => flags | LASTING,
            Some(Entry { flags, .. }) if flags & LASTING != 0 => return,
            Some(_) | None => place.mark,
        };
        place.word.store(join(flags, place.now), Relaxed);
    }

    /// Whether the destination of `tuple` has opened its flow.
    pub(crate) fn is_reply(&self, tuple: &Tuple, now: Ticks) -> bool {
        let place = self.place(tuple, now);
        place
            .entry()
            .is_some_and(|entry| entry.is_same_flow && entry.flags & !LASTING != place.mark)
    }

    #[inline(always)]
    fn place(&self, tuple: &Tuple, now: Ticks) -> Place<'_> {
        let (keys, places) = self.words.split_first_chunk::<KEYS>().expect("it has `WORDS` words");
        let key = |index: usize| keys[index].load(Relaxed);
        let hash_end = |(address, port): (IpAddr, u16)| {
            let of_address = match address {
                IpAddr::V4(v4) => key(3).wrapping_mul(v4.to_bits().into()),
                IpAddr::V6(v6) => {
                    let octets = v6.octets();
                    let words = octets.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word));
                    let products =
                        words.enumerate().map(|(at, word)| key(at).wrapping_mul(word.into()));
                    products.fold(0, u64::wrapping_add)
                }
            };
            let sum = of_address.wrapping_add(key(4).wrapping_mul(port.into()));
            // The programs compare by subtraction, which needs a spare bit.
            (sum ^ sum >> 32) & u64::MAX >> 1
        };

        let source = hash_end(tuple.source);
        let destination = hash_end(tuple.destination);
        let lower = source.min(destination).wrapping_mul(key(5));
        let hash = source.max(destination).wrapping_mul(key(6)).wrapping_add(lower);

        let opener = if source > destination { OPENER } else { 0 };
        Place {
            word: &places[(hash >> (64 - PLACE_BITS)) as usize],
            mark: upper_32(hash << PLACE_BITS) & !(OPENER | LASTING) | opener,
            now: self.origin.wrapping_add(now.0),
        }
    }

    /// Returns the keys and the flows that have not expired, or nothing if there is no such flow.
    pub fn save(&self, now: Ticks) -> Vec<SavedOpener> {
        let now = self.origin.wrapping_add(now.0);
        let all = (0..).zip(self.words.iter());
        let all = all.map(|(index, word)| SavedOpener { index, word: word.load(Relaxed) });
        let needed =
            all.filter(|saved| saved.index < KEYS as u64 || age(saved.word, now).is_some());

        let saved = Vec::from_iter(needed);
        if saved.len() > KEYS { saved } else { Vec::new() }
    }

    /// Restores what a daemon has [saved](Self::save) since the boot, unless it has left its memory.
    pub fn resume(&self, saved: &[SavedOpener]) {
        for SavedOpener { index, word } in saved.iter().filter(|_| self.is_new) {
            let place = usize::try_from(*index).ok().and_then(|index| self.words.get(index));
            place.into_iter().for_each(|place| place.store(*word, Relaxed));
        }
    }
}

impl Place<'_> {
    #[inline(always)]
    fn entry(&self) -> Option<Entry> {
        let word = self.word.load(Relaxed);
        let flags = upper_32(word);
        let is_same_flow = (flags ^ self.mark) & !(OPENER | LASTING) == 0;
        Some(Entry { flags, is_same_flow, age: age(word, self.now)? })
    }
}

/// Returns the time since the last packet of a word's flow, unless it has none or that has expired.
#[inline(always)]
fn age(word: u64, now: u32) -> Option<Ticks> {
    // Another writer's clock may be slightly ahead.
    let age = Ticks(now.wrapping_sub(lower_32(word)).cast_signed().max(0).cast_unsigned());
    (word != 0 && age <= TIMEOUT).then_some(age)
}

impl fmt::Debug for Openers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Openers").finish_non_exhaustive()
    }
}

impl FlowTable {
    /// Makes the switch record the openers of UDP flows, unless it does already. `memory` is zeroed, or
    /// that of an earlier daemon. The monotonic clock reads `uptime` at `now`.
    ///
    /// # Panics
    /// Unless it has [`Openers::WORDS`] words.
    pub fn start_openers(
        &self,
        memory: impl Deref<Target = [AtomicU64]> + Send + Sync + 'static,
        uptime: Duration,
        now: Instant,
    ) {
        assert_eq!(memory.len(), Openers::WORDS);

        let is_new = memory[0].load(Relaxed) == 0;
        let nowhere = (IpAddr::from([0; 4]), 0);
        let any = Tuple { source: nowhere, destination: nowhere, protocol: FlowProtocol::Udp };
        for (turn, key) in (0..).zip(&memory[..KEYS]).filter(|_| is_new) {
            key.store(self.chance(&any, turn) | 1, Relaxed);
        }

        let origin = Ticks::from_duration(uptime).0.wrapping_sub(self.ticks(now).0);
        self.openers.get_or_init(|| Openers { words: Box::new(memory), origin, is_new });
    }

    /// The openers of UDP flows, if they are recorded.
    #[inline]
    pub fn openers(&self) -> Option<&Openers> {
        self.openers.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(seed: u64, uptime_s: u64) -> FlowTable {
        let now = Instant::now();
        let table = FlowTable::new(16, seed, now);
        table.start_openers(Openers::memory(), Duration::from_secs(uptime_s), now);
        table
    }

    fn flow(client: impl Into<IpAddr>, port: u16) -> Tuple {
        let client = client.into();
        Tuple { source: (client, port), destination: (client, 53), protocol: FlowProtocol::Udp }
    }

    #[test]
    fn the_first_sender_is_the_opener_until_the_flow_expires() {
        for request in [flow([10, 0, 0, 1], 4000), flow([0xfd00, 0, 0, 0, 0, 0, 0, 1], 4000)] {
            let table = table(1, 1000);
            let openers = table.openers().unwrap();
            let reply = request.inverse();
            assert!(!openers.is_reply(&reply, Ticks(0)));

            openers.note(&request, Ticks(0));
            openers.note(&reply, Ticks::from_secs(100));
            assert!(openers.is_reply(&reply, Ticks::from_secs(220)));
            assert!(!openers.is_reply(&request, Ticks::from_secs(220)));

            openers.note(&reply, Ticks::from_secs(221));
            assert!(openers.is_reply(&request, Ticks::from_secs(221)));
        }
    }

    #[test]
    fn a_lasting_flow_outlives_a_flood_and_its_daemon() {
        let first = table(1, 1000);
        let openers = first.openers().unwrap();
        assert!(openers.save(Ticks(0)).is_empty());

        let request = flow([10, 0, 0, 1], 4000);
        openers.note(&request, Ticks(0));
        openers.note(&request, REFRESH);
        for client in 2..10 {
            (0..=u16::MAX).for_each(|port| openers.note(&flow([10, 0, 0, client], port), REFRESH));
        }

        let next = table(2, 1100);
        let resumed = next.openers().unwrap();
        resumed.resume(&openers.save(REFRESH));
        assert!(resumed.is_reply(&request.inverse(), Ticks::from_secs(21)));
        assert!(!resumed.is_reply(&request.inverse(), Ticks::from_secs(22)));
    }
}
