//! The flows of connections that a cache outside the switch forwards and tracks.

use std::time::Instant;

use crate::flows::enter::Attempt;
use crate::flows::resume::BEFORE;
use crate::flows::slot::{SERVICE, Slot, join, lower_32, split, upper_32};
use crate::flows::state::Seen;
use crate::flows::{Direction, FlowProtocol, FlowTable, Hit, NewFlow, Tuple, ix_of};
use crate::sync::Ordering;

/// The state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress(Seen);

impl Progress {
    const ALL: Seen = Seen(0x17c);

    /// Keeps these flags of `bits`: replied (4), confirmed (8), finished by the client (16) or the
    /// endpoint (32), reset (64), and begun with a request (256).
    pub fn from_bits(bits: u64) -> Self {
        Self(Seen(lower_32(bits) & Self::ALL.0))
    }

    /// The flags of [`Progress::from_bits`].
    pub fn bits(self) -> u64 {
        self.0.0.into()
    }

    /// Whether the connection is closed or reset.
    pub fn is_over(self) -> bool {
        self.0.is_over()
    }
}

/// What the switch and a cache both know of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connection {
    /// The tuple of the client's packets before NAT.
    pub original: Tuple,
    /// The same after NAT.
    pub translated: Tuple,
    /// See [`Hit::service`].
    pub service: u64,
    /// Its state.
    pub progress: Progress,
}

/// Identifies a flow. Unlike its tuple, it never refers to a later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlowHandle {
    ix: u32,
    epoch: u32,
}

impl FlowTable {
    /// Describes the flow whose client sends with `original`.
    pub fn connection(&self, original: &Tuple, now: Instant) -> Option<Connection> {
        let hit = self.find(original, self.ticks(now))?;
        (hit.direction == Direction::Original).then(|| Connection {
            original: *original,
            translated: hit.to(),
            service: hit.service,
            progress: Progress::from_bits(hit.seen.0.into()),
        })
    }

    /// Returns the established TCP connections that no cache has.
    pub fn uncached_streams(&self, now: Instant) -> Vec<Connection> {
        let now = self.ticks(now);
        let describe = |slot: &Slot| {
            let state = Seen(lower_32(slot.state.load(Ordering::Acquire)));
            if !state.has(Seen::CONFIRMED) || state.has(Seen::CACHED) || state.is_over() {
                return None;
            }

            let (epoch, names) = slot.names.read()?;
            let seen = slot.live(epoch)?;
            let (original, reply) = split(&names);
            let is_stream = original.protocol() == FlowProtocol::Tcp;

            (is_stream && !slot.is_expired(seen, FlowProtocol::Tcp, &self.udp_timeouts, now)).then(
                || Connection {
                    original: original.unpacked(),
                    translated: reply.inverse().unpacked(),
                    service: names[SERVICE],
                    progress: Progress::from_bits(seen.0.into()),
                },
            )
        };
        self.slots.iter().filter_map(describe).collect()
    }

    /// Tracks a connection of the cache. Unless it `was_admitted`, policies have yet to count it.
    /// Returns `None` if the table is full, or if the switch has just given a tuple to another flow.
    pub fn adopt_cached(
        &self,
        connection: &Connection,
        was_admitted: bool,
        now: Instant,
    ) -> Option<FlowHandle> {
        let (Connection { original, translated, service, progress }, now) =
            (*connection, self.ticks(now));
        let reply = translated.inverse();
        let handle = |hit: &Hit| FlowHandle { ix: hit.ix, epoch: hit.epoch };
        let is_same = |hit: &Hit| hit.direction == Direction::Original && hit.to() == translated;
        for holder in [original, reply].iter().filter_map(|tuple| self.find(tuple, now)) {
            // The cache has each tuple only once, so its earlier connection is gone.
            let is_gone = holder.seen.has(Seen::CACHED) || holder.seen.is_over();
            if !is_gone && is_same(&holder) {
                // The flow may describe an earlier connection with these tuples, as one that was saved does.
                let renew =
                    |seen: Seen| seen.without(Progress::ALL).with(progress.0).with(Seen::CACHED);
                return self.change(handle(&holder), renew).map(|_| handle(&holder));
            }
            // A reply shows that the endpoint has no other connection on these ports.
            if !is_gone && !progress.0.has(Seen::REPLIED) {
                return None;
            }
            self.kill(holder.ix, holder.epoch);
        }
        let new = NewFlow {
            endpoint: translated.destination,
            service,
            admitted: was_admitted.then_some(BEFORE),
            ..NewFlow::plain(original, BEFORE, BEFORE)
        };
        let (packed, seen) = (original.packed(), Seen::LIVE.with(Seen::CACHED));
        match self.try_insert(&new, &packed, self.keys.hash(&packed), &reply.packed(), seen, now) {
            Attempt::Done(hit) if is_same(&hit) => Some(handle(&hit)),
            Attempt::Done(_) | Attempt::Taken(_) | Attempt::Full => None,
        }
    }

    /// Applies the cache's state, and its further packets and bytes of the client and the endpoint.
    pub fn update_cached(
        &self,
        flow: FlowHandle,
        progress: Progress,
        traffic: [(u64, u64); 2],
        now: Instant,
    ) {
        let Some(slot) = self.slots.get(ix_of(flow.ix)) else { return };
        // Read this first: the slot may be reused right after the change.
        let endpoint = slot.endpoint(flow.epoch);
        let advance = |seen: Seen| {
            let seen = seen.without(Seen::RESET).with(progress.0);
            if seen.is_over() { seen.without(Seen::COUNTED) } else { seen }
        };
        let Some(before) = self.change(flow, advance) else { return };
        if before.has(Seen::COUNTED) && !advance(before).has(Seen::COUNTED) {
            self.uncount(endpoint);
        }
        for (track, (packets, bytes)) in [&slot.original, &slot.reply].into_iter().zip(traffic) {
            if packets > 0 {
                track.add(self.ticks(now), packets, bytes);
            }
        }
    }

    /// Whether the flow is still in the table.
    pub fn has_cached(&self, flow: FlowHandle) -> bool {
        self.slots.get(ix_of(flow.ix)).is_some_and(|slot| slot.live(flow.epoch).is_some())
    }

    /// Whether the flow has been idle for its timeout, so that the cache has to release it.
    pub fn has_timed_out(&self, flow: FlowHandle, now: Instant) -> bool {
        self.slots.get(ix_of(flow.ix)).is_some_and(|slot| {
            let (Some(seen), Some(protocol)) = (slot.live(flow.epoch), slot.protocol()) else {
                return false;
            };
            slot.is_expired(
                seen.without(Seen::CACHED),
                protocol,
                &self.udp_timeouts,
                self.ticks(now),
            )
        })
    }

    /// Returns a flow to the switch. Call this before the cache forgets it.
    pub fn release_cached(&self, flow: FlowHandle, now: Instant) {
        if self.change(flow, |seen| seen.without(Seen::CACHED)).is_some()
            && let Some((_, names)) = self.slots[ix_of(flow.ix)].names.read()
        {
            let (original, reply) = split(&names);
            // Most flows leave the cache because they have expired, and need no report.
            if self.find_packed(&original, self.ticks(now)).is_some() {
                self.report(&original, &reply, names[SERVICE], Seen::LIVE);
            } else {
                self.end_cached(flow);
            }
        }
    }

    /// Removes a flow whose connection the cache has ended.
    pub fn end_cached(&self, flow: FlowHandle) {
        self.kill(flow.ix, flow.epoch);
    }

    /// Changes the state of a live flow, and returns the previous one.
    fn change(&self, flow: FlowHandle, change: impl Fn(Seen) -> Seen) -> Option<Seen> {
        let changed = |state| {
            let seen = Seen(lower_32(state));
            let is_live =
                upper_32(state) == flow.epoch && seen.has(Seen::LIVE) && !seen.has(Seen::DEAD);
            is_live.then(|| join(flow.epoch, change(seen).0))
        };
        let state = &self.slots.get(ix_of(flow.ix))?.state;
        state
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, changed)
            .ok()
            .map(|state| Seen(lower_32(state)))
    }
}
