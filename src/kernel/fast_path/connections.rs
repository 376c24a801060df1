//! The kernel's connection table, and the switch's flow for each of its entries.
//!
//! The programs open, track and recycle connections, and flag each change. A worker applies the flagged
//! ones before its next batch, so a packet that the programs pass on always finds its flow. Nothing
//! here makes a system call.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use vswitch::flows::{Connection, FlowHandle, FlowProtocol, FlowTable, Progress};
use vswitch::pipeline::cache::CachedFlow;

use super::abi::{self, state};
use super::mapped::Mapped;
use super::shared::Shared;

/// Words per element of the connection table and of the usage array.
pub(super) const CONNECTION_WORDS: usize = size_of::<abi::Connection>() / 8;
pub(super) const USAGE_WORDS: usize = 4;

/// The connections that share a lock and a word of change flags.
const GROUP_LEN: usize = 64;

/// Its memory is reserved at the start, and touched when the first of its slots is used.
type Group = Vec<Option<Entry>>;

#[derive(Debug)]
pub(super) struct Connections {
    table: Mapped,
    usage: Mapped,
    shared: Arc<Shared>,
    /// The value of [`Shared::changes`] up to which all changes are applied.
    applied: AtomicU64,
    groups: Box<[Mutex<Group>]>,
}

/// What the daemon knows of a connection in the kernel.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) flow: CachedFlow,
    /// Whether it has been compared with any tables.
    pub(super) is_checked: bool,
    /// Whether a connection request with its tuple ends it.
    pub(super) is_retired: bool,
    /// When packets of the client and of the endpoint were last counted.
    pub(super) last_packets: [Option<Instant>; 2],
    /// Identifies its client.
    pub(super) owner: u32,
    /// `None` if the switch could not adopt it.
    handle: Option<FlowHandle>,
    service: u64,
    state: u64,
    /// The packets and bytes of each direction that the switch's flow includes.
    accounted: [(u64, u64); 2],
}

impl Entry {
    pub(super) fn is_over(&self) -> bool {
        Progress::from_bits(self.state).is_over()
    }

    /// Whether it is a TCP connection that has completed its handshake.
    pub(super) fn is_established_stream(&self) -> bool {
        self.flow.original.protocol == FlowProtocol::Tcp && self.state & state::CONFIRMED != 0
    }

    pub(super) fn egress_flag(&self) -> u64 {
        self.state & (state::VIA_HOLDER | state::ON_HOLDER)
    }
}

/// Whether the slot's state is that of the same live connection as `earlier`.
fn continues(state: u64, earlier: u64) -> bool {
    state >> 32 == earlier >> 32 && state & state::LIVE != 0
}

impl Connections {
    pub(super) fn new(table: Mapped, usage: Mapped, shared: Arc<Shared>) -> Self {
        let groups =
            shared.changed().iter().map(|_| Mutex::new(Vec::with_capacity(GROUP_LEN))).collect();
        Self { table, usage, shared, applied: 0.into(), groups }
    }

    /// Adopts the connections of the previous daemon, and those that were opened without any.
    pub(super) fn inherit(&self, flows: &FlowTable, now: Instant) {
        for slot in (0..abi::CONNECTIONS_MAX).filter(|slot| self.state(*slot) & state::LIVE != 0) {
            let mut group = self.lock(slot / GROUP_LEN);
            group.resize_with(GROUP_LEN, || None);
            self.update(slot, &mut group[slot % GROUP_LEN], true, flows, now);
        }
    }

    /// Applies the changes that the programs have flagged.
    pub(super) fn catch_up(&self, flows: &FlowTable, now: Instant) {
        let changes = self.shared.changes();
        if changes == self.applied.load(Ordering::Acquire) {
            return;
        }
        for (ix, flags) in self.shared.changed().iter().enumerate() {
            if flags.load(Ordering::Acquire) == 0 {
                continue;
            }
            let mut group = self.lock(ix);
            group.resize_with(GROUP_LEN, || None);
            let mut flagged = flags.load(Ordering::Acquire);
            while flagged != 0 {
                let at = flagged.trailing_zeros() as usize;
                flagged &= flagged - 1;
                let (slot, entry) = (ix * GROUP_LEN + at, &mut group[at]);
                // The flag stays until the flow exists, so that other workers wait for it.
                let state = self.update(slot, entry, false, flows, now);
                flags.fetch_and(!(1 << at), Ordering::SeqCst);
                if self.state(slot) != state {
                    self.update(slot, entry, false, flows, now);
                }
            }
        }
        self.applied.fetch_max(changes, Ordering::AcqRel);
    }

    /// Updates the flows of the entries that are `due`, and returns each to the switch unless it `stays`.
    pub(super) fn retain(
        &self,
        flows: &FlowTable,
        now: Instant,
        due: impl Fn(&Entry) -> bool,
        mut stays: impl FnMut(&mut Entry) -> bool,
    ) {
        self.catch_up(flows, now);
        for ix in 0..self.groups.len() {
            for (at, place) in self
                .lock(ix)
                .iter_mut()
                .enumerate()
                .filter(|(_, place)| place.as_ref().is_some_and(&due))
            {
                let slot = ix * GROUP_LEN + at;
                self.update(slot, place, false, flows, now);
                let leaves = |entry: &mut Entry| {
                    let has_flow = entry.handle.is_some_and(|handle| {
                        flows.has_cached(handle) && !flows.has_timed_out(handle, now)
                    });
                    !has_flow || entry.state & state::PAUSED != 0 || !stays(entry)
                };
                if let Some(entry) = place.take_if(leaves) {
                    self.release(slot, &entry, flows, now);
                } else if let Some(entry) = place {
                    self.publish_retirement(slot, entry);
                }
            }
        }
    }

    fn publish_retirement(&self, slot: usize, entry: &Entry) {
        let flag = if entry.is_retired { state::RETIRED } else { 0 };
        let change = |state| {
            let is_outdated = continues(state, entry.state) && state & state::RETIRED != flag;
            is_outdated.then_some(state ^ state::RETIRED)
        };
        let _was_outdated =
            self.words(slot)[0].fetch_update(Ordering::SeqCst, Ordering::SeqCst, change);
    }

    fn release(&self, slot: usize, entry: &Entry, flows: &FlowTable, now: Instant) {
        // The flow's marks must come first, or its replies would pass without NAT.
        if let Some(handle) = entry.handle {
            flows.release_cached(handle, now);
        }
        let end = |state| continues(state, entry.state).then_some(state & !state::LIVE);
        if self.words(slot)[0].fetch_update(Ordering::SeqCst, Ordering::SeqCst, end).is_ok() {
            for [_, _, is_open, _] in self.usage(slot) {
                is_open.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Makes `place` and its flow match the slot. Returns the state that it has found.
    fn update(
        &self,
        slot: usize,
        place: &mut Option<Entry>,
        is_inherited: bool,
        flows: &FlowTable,
        now: Instant,
    ) -> u64 {
        // The counters come first, so that they are not those of the slot's next connection.
        let totals = self.usage(slot).map(|[packets, bytes, ..]| {
            (packets.load(Ordering::Acquire), bytes.load(Ordering::Acquire))
        });
        let state = self.state(slot);
        if let Some(handle) =
            place.take_if(|entry| !continues(state, entry.state)).and_then(|ended| ended.handle)
        {
            flows.end_cached(handle);
        }
        if place.is_none() {
            *place = self.read(slot, state);
            // The counters may be those of the slot's previous connection.
            return if place.is_some() {
                self.update(slot, place, is_inherited, flows, now)
            } else {
                state
            };
        }
        let Some(entry) = place else { return state };
        if entry.handle.is_some() && (entry.state, entry.accounted) == (state, totals) {
            return state;
        }
        entry.state = state;
        let (CachedFlow { original, translated, .. }, progress) =
            (&entry.flow, Progress::from_bits(state));
        let connection = Connection {
            original: *original,
            translated: *translated,
            service: entry.service,
            progress,
        };
        entry.handle = entry.handle.or_else(|| flows.adopt_cached(&connection, is_inherited, now));
        let Some(handle) = entry.handle else { return state };
        let before = std::mem::replace(&mut entry.accounted, totals);
        let more = [0, 1].map(|side| {
            (
                totals[side].0.saturating_sub(before[side].0),
                totals[side].1.saturating_sub(before[side].1),
            )
        });
        for (last, (packets, _)) in entry.last_packets.iter_mut().zip(more) {
            if packets > 0 {
                *last = Some(now);
            }
        }
        flows.update_cached(handle, progress, more, now);
        state
    }

    /// Reads a slot, unless it is free or is recycled meanwhile.
    fn read(&self, slot: usize, state: u64) -> Option<Entry> {
        let words = self.words(slot).each_ref().map(|word| word.load(Ordering::Acquire));
        let abi::Connection { original, translated, service, owner, .. } =
            zerocopy::transmute!(words);
        (state & state::LIVE != 0 && continues(self.state(slot), state)).then(|| Entry {
            flow: CachedFlow::inherited(original.tuple(), translated.tuple()),
            is_checked: false,
            is_retired: state & state::RETIRED != 0,
            last_packets: [None; 2],
            owner,
            handle: None,
            service,
            state,
            accounted: [(0, 0); 2],
        })
    }

    fn words(&self, slot: usize) -> &[AtomicU64; CONNECTION_WORDS] {
        &self.table.as_chunks().0[slot]
    }

    fn state(&self, slot: usize) -> u64 {
        self.words(slot)[0].load(Ordering::SeqCst)
    }

    fn usage(&self, slot: usize) -> [&[AtomicU64; USAGE_WORDS]; 2] {
        [2 * slot, 2 * slot + 1].map(|half| &self.usage.as_chunks().0[half])
    }

    fn lock(&self, group: usize) -> MutexGuard<'_, Group> {
        self.groups[group].lock().unwrap_or_else(PoisonError::into_inner)
    }
}
