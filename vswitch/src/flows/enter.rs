//! Flow insertion, port allocation and eviction.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Instant;

use stable_hash::stable_hash;

use crate::flows::evict::{Candidate, Sample};
use crate::flows::slot::{
    NEVER, Position, Slot, WAYS, join, join_names, lower_32, split, upper_32,
};
use crate::flows::state::Seen;
use crate::flows::tuple::Packed;
use crate::flows::{
    Direction, FlowProtocol, FlowTable, Hit, NewFlow, PLAIN, Refused, SERVICE_MIN, Shard, Ticks,
    Tuple, equal_bytes, ix_of, lock, scale,
};
use crate::sync::{AtomicU32, MutexGuard, Ordering};

/// Number of slots scanned for eviction when none is free.
pub(super) const VICTIMS_MAX: usize = 64;
/// Number of ports tried before a flow is rejected.
const PORTS_TRIED: u64 = 128;
/// Lowest source port that is allocated for an ordinary client. Lower ports imply a privileged sender.
pub(super) const PORT_MIN: u16 = 1024;
/// Lowest one for a privileged client, as in Linux.
const PRIVILEGED_MIN: u16 = 600;

/// The first of Linux's default ephemeral ports.
const EPHEMERAL_MIN: u16 = 32_768;

pub(super) enum Attempt {
    Done(Hit),
    /// This existing flow has the same reply tuple.
    Taken(Hit),
    Full,
}

/// Returns the source ports among which attempt `turn` chooses.
fn port_range(new: &NewFlow, turn: u64) -> RangeInclusive<u16> {
    // NFS servers accept only privileged ports. Those are few, so other clients get the rest.
    let is_privileged =
        new.original.source.1 < PORT_MIN && new.original.protocol.service().is_some();
    if is_privileged && turn < PORTS_TRIED / 2 {
        return PRIVILEGED_MIN..=PORT_MIN - 1;
    }

    // A client's own address has its other connections in the ephemeral range.
    let last = if new.masquerade.is_none() && turn == 1 { EPHEMERAL_MIN - 1 } else { u16::MAX };
    PORT_MIN..=last
}

impl FlowTable {
    /// Inserts a flow and returns the lookup result for its first packet. If another worker
    /// inserted the flow first, returns that entry.
    ///
    /// An SNAT flow gets a source port that is unique for its endpoint. So does a flow whose reply
    /// tuple would collide with another flow's, although it keeps the client's address.
    ///
    /// # Errors
    /// If no slot or port is available.
    pub fn insert(&self, new: &NewFlow, now: Ticks) -> Result<Hit, Refused> {
        self.insert_with(new, new.opens, now)
    }

    /// Like [`Self::insert`]. A flow that `may_move` also avoids the ports of closed direct connections.
    /// A connection in progress may not.
    pub(crate) fn insert_with(
        &self,
        new: &NewFlow,
        may_move: bool,
        now: Ticks,
    ) -> Result<Hit, Refused> {
        let original = new.original.packed();
        let hash = self.keys.hash(&original);
        let address = new.masquerade.unwrap_or(new.original.source.0);
        // Untranslated flows keep their port.
        let turns = if new.service == PLAIN { 1 } else { PORTS_TRIED };
        let reply = |port| Tuple {
            source: new.endpoint,
            destination: (address, port),
            protocol: new.original.protocol,
        };
        // No direct connection has the SNAT address.
        let avoids_closed = new.service >= SERVICE_MIN && new.masquerade.is_none() && may_move;
        let (mut holders, mut adopted) = (Sample::new(), None);
        for turn in 0..turns {
            let Some(port) = self.port(new, turn, hash) else { continue };
            if turn == 0 && avoids_closed && self.was_closed(&reply(port), now) {
                continue;
            }
            let holder =
                match self.try_insert(new, &original, hash, &reply(port).packed(), Seen::LIVE, now)
                {
                    Attempt::Done(hit) => return Ok(hit),
                    Attempt::Full => return Err(Refused::Full),
                    Attempt::Taken(holder) => holder,
                };
            if new.service != PLAIN && holder.is_plain() && !holder.was_admitted() {
                // The holder is the endpoint's side of this same flow, adopted as an untranslated
                // connection.
                adopted = Some((port, holder));
                break;
            }
            if let Some(candidate) =
                self.slots.get(ix_of(holder.ix)).and_then(|slot| self.candidate(slot))
            {
                holders.add(candidate, (port, holder));
            }
        }
        let victim = adopted.or_else(|| self.victim(holders, new.original.source.0));
        let (port, holder) = victim.filter(|_| turns > 1).ok_or(Refused::NoPort)?;
        self.remove(&holder);
        match self.try_insert(new, &original, hash, &reply(port).packed(), Seen::LIVE, now) {
            Attempt::Done(hit) => Ok(hit),
            Attempt::Full => Err(Refused::Full),
            Attempt::Taken(_) => Err(Refused::NoPort),
        }
    }

    /// Returns the source port for attempt `turn`: first the client's own, then a sequence derived
    /// from the original tuple, so that a flow is likely to get the same port after a restart.
    fn port(&self, new: &NewFlow, turn: u64, hash: u64) -> Option<u16> {
        let own = new.original.source.1;
        if turn == 0 {
            return (new.masquerade.is_none() || own >= PRIVILEGED_MIN).then_some(own);
        }
        let packed = new.original.packed();
        let [meta, addresses @ ..] = packed.words();
        let start = stable_hash(*meta, addresses);
        let range = port_range(new, turn);
        // Switch to a hashed stride halfway, because linear probes of nearby flows collide.
        let jump = if turn < PORTS_TRIED / 2 { turn } else { turn.wrapping_mul(hash | 1) };
        let offset = start.wrapping_add(jump) % range.len() as u64;
        Some(range.start() + u16::try_from(offset).unwrap_or(0))
    }

    pub(super) fn try_insert(
        &self,
        new: &NewFlow,
        original: &Packed,
        hash: u64,
        reply: &Packed,
        mut seen: Seen,
        now: Ticks,
    ) -> Attempt {
        let places = [self.bucket_of(hash), self.bucket_of(self.keys.hash(reply))];
        let [(own, own_tag), (other, other_tag)] = places;
        let (mut shard, _other_shard) = self.lock_both(self.shard_of(own), self.shard_of(other));
        if let Some(hit) = self.find_locked(own, own_tag, original, now) {
            return match hit.direction {
                Direction::Original => Attempt::Done(hit),
                // The tuple is another flow's reply tuple.
                Direction::Reply => Attempt::Full,
            };
        }
        if let Some(holder) = self.find_locked(other, other_tag, reply, now) {
            return Attempt::Taken(holder);
        }
        let client = new.original.source.0;
        let Some(way) = self.free_way(own, None, client, now) else { return Attempt::Full };
        let same = (own == other).then_some(way);
        let Some(other_way) = self.free_way(other, same, client, now) else { return Attempt::Full };
        let Some(ix) = self.free_slot(self.shard_of(own), &mut shard, client, now) else {
            return Attempt::Full;
        };
        let slot = &self.slots[ix_of(ix)];
        let epoch = slot.names.write(&join_names(original, reply, new.service));
        let is_counted = new.service != PLAIN;

        if is_counted {
            seen = seen.with(Seen::COUNTED);
        }
        if new.opens {
            seen = seen.with(Seen::REQUESTED);
        }
        slot.begin(now);
        slot.checked.store(join(epoch, lower_32(new.generation)), Ordering::Relaxed);
        let admitted = new.admitted.map_or(NEVER, lower_32);
        slot.admitted.store(join(epoch, admitted), Ordering::Relaxed);
        slot.state.store(join(epoch, seen.0), Ordering::Release);
        self.live.fetch_add(1, Ordering::Relaxed);
        self.client_count(new.original.source.0).fetch_add(1, Ordering::Relaxed);
        if is_counted {
            self.count_of(new.endpoint).fetch_add(1, Ordering::Relaxed);
        }
        self.report(original, reply, new.service, seen);
        self.set(own, way, own_tag, Position { ix, epoch, direction: Direction::Original });
        self.set(other, other_way, other_tag, Position { ix, epoch, direction: Direction::Reply });
        match self.find_locked(own, own_tag, original, now) {
            Some(hit) => Attempt::Done(hit),
            // Unreachable: the flow was just inserted under the lock.
            None => Attempt::Full,
        }
    }

    /// Reclaims expired flows in one eighth of the table, without stalling workers. Calling it once
    /// a second covers the table every eight seconds.
    pub fn tidy(&self, now: Instant) {
        const PARTS: usize = 8;
        let now = self.ticks(now);
        self.sweep(now, ix_of(now.as_secs()) % PARTS, PARTS);
    }

    /// Reclaims expired flows in part `part` of `parts`. Lookups ignore an expired flow
    /// immediately, but its slot stays in use until it is reclaimed.
    pub(super) fn sweep(&self, now: Ticks, part: usize, parts: usize) {
        for number in (0..self.shards.len()).filter(|shard| shard % parts.max(1) == part) {
            let first = number * self.slots_per_shard;
            // Release the lock between chunks, so that workers wait only briefly.
            for turn in 0..self.slots_per_shard.div_ceil(VICTIMS_MAX) {
                let start = turn * VICTIMS_MAX;
                let mut shard = lock(&self.shards[number]);
                for ix in start..(start + VICTIMS_MAX).min(shard.used) {
                    self.reclaim(first + ix, &mut shard, now);
                }
            }
        }
    }

    /// Frees the slot if its flow is dead or expired.
    fn reclaim(&self, ix: usize, shard: &mut Shard, now: Ticks) {
        let slot = &self.slots[ix];
        let state = slot.state.load(Ordering::Acquire);
        let (epoch, seen) = (upper_32(state), Seen(lower_32(state)));
        let Ok(number) = u32::try_from(ix) else { return };
        if !seen.has(Seen::LIVE) {
            return;
        }
        if !seen.has(Seen::DEAD) {
            let is_expired = slot
                .protocol()
                .is_none_or(|protocol| slot.is_expired(seen, protocol, &self.udp_timeouts, now));
            if !is_expired || !self.kill(number, epoch) {
                return;
            }
        }
        slot.state.store(join(epoch, 0), Ordering::Release);
        shard.free.push(number);
    }

    /// Finds a slot in the shard for a new flow of `client`, evicting a flow if none is free.
    fn free_slot(
        &self,
        number: usize,
        shard: &mut Shard,
        client: IpAddr,
        now: Ticks,
    ) -> Option<u32> {
        if let Some(ix) = shard.free.pop() {
            return Some(ix);
        }
        let first = number * self.slots_per_shard;
        if shard.used < self.slots_per_shard {
            shard.used += 1;
            return u32::try_from(first + shard.used - 1).ok();
        }
        let mut sample = Sample::new();
        for _ in 0..VICTIMS_MAX.min(self.slots_per_shard) {
            let ix = first + shard.hand;
            shard.hand = (shard.hand + 1) % self.slots_per_shard;
            self.reclaim(ix, shard, now);
            if let Some(free) = shard.free.pop() {
                return Some(free);
            }
            if let Some(candidate) = self.candidate(&self.slots[ix]) {
                sample.add(candidate, ix);
            }
        }
        let ix = self.victim(sample, client)?;
        let epoch = upper_32(self.slots[ix].state.load(Ordering::Acquire));
        let ix = u32::try_from(ix).ok()?;
        // If this fails, another thread has just removed the flow, and the slot is still usable.
        self.kill(ix, epoch);
        Some(ix)
    }

    fn candidate(&self, slot: &Slot) -> Option<Candidate> {
        let (_, names) = slot.names.read()?;
        let original = split(&names).0;
        let protocol = original.protocol();
        let is_active = Seen(lower_32(slot.state.load(Ordering::Acquire))).is_assured(protocol);
        Some(Candidate {
            flows: self.client_count(original.source()).load(Ordering::Relaxed),
            is_active,
            is_assured: is_active && protocol != FlowProtocol::Udp,
            last: slot.last(),
        })
    }

    /// Chooses the flow of `sample` that makes room for a new flow of `client`.
    fn victim<T>(&self, sample: Sample<T>, client: IpAddr) -> Option<T> {
        let own = self.client_count(client).load(Ordering::Relaxed);
        sample.victim(own, self.live.load(Ordering::Relaxed))
    }

    /// Finds a position in the bucket, other than `not`, for a new flow of `client`.
    fn free_way(
        &self,
        bucket: usize,
        not: Option<usize>,
        client: IpAddr,
        now: Ticks,
    ) -> Option<usize> {
        let ways = || (0..WAYS).filter(|way| Some(*way) != not);
        let position = |way: usize| {
            Position::of(self.positions[bucket].0[way].load(Ordering::Relaxed))
                .and_then(|position| Some((position, self.slots.get(position.slot())?)))
        };
        let unused = ways().find(|way| {
            position(*way).is_none_or(|(position, slot)| match slot.live(position.epoch) {
                None => true,
                Some(seen) => {
                    let protocol = slot.protocol();
                    let over = protocol.is_none_or(|protocol| {
                        slot.is_expired(seen, protocol, &self.udp_timeouts, now)
                    });
                    // Reuse the position only once the flow cannot be revived.
                    over && self.kill(position.ix, position.epoch)
                }
            })
        });
        unused.or_else(|| {
            let mut sample = Sample::new();
            for way in ways() {
                if let Some((found, slot)) = position(way)
                    && slot.live(found.epoch).is_some()
                    && let Some(candidate) = self.candidate(slot)
                {
                    sample.add(candidate, (way, found));
                }
            }
            let (way, found) = self.victim(sample, client)?;
            self.kill(found.ix, found.epoch);
            Some(way)
        })
    }

    /// Marks a flow as dead. Returns whether this call changed its state.
    pub(super) fn kill(&self, ix: u32, epoch: u32) -> bool {
        let Some(slot) = self.slots.get(ix_of(ix)) else { return false };
        let mut state = slot.state.load(Ordering::Acquire);
        loop {
            let seen = Seen(lower_32(state));
            if upper_32(state) != epoch || !seen.has(Seen::LIVE) || seen.has(Seen::DEAD) {
                return false;
            }
            // Read these first: the slot may be reused right after the exchange.
            let (client, endpoint) = (slot.client(epoch), slot.endpoint(epoch));
            let dead = join(epoch, seen.with(Seen::DEAD).without(Seen::COUNTED).0);
            match slot.state.compare_exchange(state, dead, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) => {
                    self.live.fetch_sub(1, Ordering::Relaxed);
                    if let Some(client) = client {
                        self.client_count(client).fetch_sub(1, Ordering::Relaxed);
                    }
                    if seen.has(Seen::COUNTED) {
                        self.uncount(endpoint);
                    }
                    return true;
                }
                Err(now_is) => state = now_is,
            }
        }
    }

    /// Decrements the endpoint's connection count.
    pub(super) fn uncount(&self, endpoint: Option<(IpAddr, u16)>) {
        if let Some(endpoint) = endpoint {
            self.count_of(endpoint).fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(super) fn count_of(&self, endpoint: (IpAddr, u16)) -> &AtomicU32 {
        let [upper, lower] = crate::service::address_words(endpoint.0);
        let hash = stable_hash(endpoint.1.into(), &[upper, lower]);
        &self.connections[scale(hash, self.connections.len())]
    }

    fn client_count(&self, client: IpAddr) -> &AtomicU32 {
        let hash = stable_hash(0, &crate::service::address_words(client));
        &self.clients[scale(hash, self.clients.len())]
    }

    fn find_locked(&self, bucket: usize, tag: u8, tuple: &Packed, now: Ticks) -> Option<Hit> {
        let candidates = equal_bytes(self.tags[bucket].load(Ordering::Relaxed), tag);
        self.find_among(bucket, candidates, tuple, now)
    }

    fn set(&self, bucket: usize, way: usize, tag: u8, position: Position) {
        self.positions[bucket].0[way].store(position.word(), Ordering::Release);
        let shift = 8 * way;
        let tags = self.tags[bucket].load(Ordering::Relaxed) & !(0xff << shift);
        self.tags[bucket].store(tags | u64::from(tag) << shift, Ordering::Release);
    }

    /// Locks two shards, or one if they are equal. The first guard returned belongs to `first`.
    fn lock_both(
        &self,
        first: usize,
        second: usize,
    ) -> (MutexGuard<'_, Shard>, Option<MutexGuard<'_, Shard>>) {
        match first.cmp(&second) {
            std::cmp::Ordering::Equal => (lock(&self.shards[first]), None),
            std::cmp::Ordering::Less => {
                let guard = lock(&self.shards[first]);
                (guard, Some(lock(&self.shards[second])))
            }
            std::cmp::Ordering::Greater => {
                let guard = lock(&self.shards[second]);
                (lock(&self.shards[first]), Some(guard))
            }
        }
    }
}
