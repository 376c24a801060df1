//! Connection tracking (conntrack) for NAT and policy enforcement. Each flow is one entry, indexed
//! by the tuples of both directions.
//!
//! ```text
//!             hash of the packet's tuple
//!                      │
//!   tags   [ 8 bytes ] ▼ of a bucket: does any tag match?    ◄── most frames end their search here
//!   positions [ 8 × (epoch, slot, direction) ]
//!                      ▼
//!   slots  [ both tuples, Service │ state │ counters of each direction ]
//! ```
//!
//! Workers share the table, and the two directions of a flow may be handled by different workers:
//!
//! - *Lookups* take no lock and write nothing. A slot's tuples are read atomically ([`cell`]) and
//!   compared with the packet, so a stale position that points to a reused slot is harmless.
//! - *Updates* lock the one or two shards that the flow's tuples hash to, lowest first. No two
//!   flows can therefore share a tuple: there are no insert races, and SNAT ports are unique. A table
//!   has up to 64 shards.
//! - Per-packet times and counters are written without a lock, to fields owned by one direction.
//!
//! All memory is mapped at startup and zeroed by the kernel on first use. A full shard samples some
//! of its flows and evicts one, or rejects the new flow: see [`evict`]. SNAT ports are reclaimed in
//! the same way.
//!
//! An entry records the Service generation that last validated it and the policy generation that
//! last allowed it. With any other generation it must be re-evaluated: see [`Hit::is_checked`] and
//! [`Hit::is_admitted`].
//!
//! A change therefore needs no cleanup pass. The design avoids three common conntrack bugs: UDP entries that
//! outlive their endpoint, insert races that lose DNS responses, and out-of-window packets that escape NAT
//! and cause resets. Only Service flows, and the flows of pods with a policy or an egress address, are
//! tracked. These alternatives were rejected:
//!
//! - Per-worker tables would require passing frames between workers.
//! - Locked lookups move a cache line between CPUs for every frame.
//! - Per-Service generations would save only two lookups per active flow after a change.
//! - Tracking all flows would let a direct connection keep a source port that it shares with a Service's flow,
//!   at a cost for every packet.

mod affinity;
mod cached;
mod cell;
mod closed;
mod early_fragments;
mod enter;
mod evict;
mod fragments;
mod lookups;
mod meter;
mod observer;
mod openers;
mod resume;
mod shortcut;
mod slot;
mod state;
mod tuple;
mod view;
mod zeroed;

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use crossbeam::utils::CachePadded;
use stable_hash::stable_hash;

pub use affinity::{Affinity, Last, SavedAffinity};
pub use cached::{Connection, FlowHandle, Progress};
use cell::Words;
pub(crate) use early_fragments::COPIES_MAX as EARLY_FRAGMENTS_MAX;
use early_fragments::EarlyFragments;
use enter::VICTIMS_MAX;
pub use fragments::{FragmentKey, Fragments};
pub(crate) use lookups::{Entry as LookupEntry, Lookup};
pub use lookups::{Expiring, Lookups, SavedLookup};
pub use meter::{Meter, Sample};
pub use observer::NatObserver;
pub use openers::{Openers, SavedOpener};
pub use resume::SavedFlow;
pub(crate) use shortcut::Entrance;
use slot::{
    Bucket, NAMES, NEVER, ORIGINAL, Position, REPLY, SERVICE, Slot, join, lower_32, upper_32,
};
use state::{Seen, UdpTimeouts};
use tuple::HashKeys;
pub use tuple::{FlowProtocol, Packed, Tuple};
pub use view::FlowView;
use zeroed::Zeroed;

use crate::frame::Frame;
use crate::policy::denial::Denials;
use crate::sync::{AtomicU32, AtomicU64, Mutex, MutexGuard, Ordering};
use crate::wire::{Fragment, Ip, Transport, sctp, tcp};

/// The direction of a packet within its flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Direction {
    /// From the client.
    Original,
    /// To the client.
    Reply,
}

/// Time since the table was created, in tenths of a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Ticks(u32);

impl Ticks {
    const PER_S: u32 = 10;

    pub(crate) fn from_secs(secs: u32) -> Self {
        Self(secs.saturating_mul(Self::PER_S))
    }

    pub(crate) fn from_duration(duration: Duration) -> Self {
        let tenths = duration.as_millis() / 100;
        Self(u32::try_from(tenths).unwrap_or(u32::MAX))
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    fn since(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }

    fn as_secs(self) -> u32 {
        self.0 / Self::PER_S
    }
}

/// A node's connection tracking table, with its affinity, fragment, denial and lookup state.
pub struct FlowTable {
    start: Instant,
    keys: HashKeys,
    tags: Zeroed<AtomicU64>,
    positions: Zeroed<Bucket>,
    slots: Zeroed<Slot>,
    shards: Box<[CachePadded<Mutex<Shard>>]>,
    slots_per_shard: usize,
    live: CachePadded<AtomicU32>,
    /// Connection counts, indexed by endpoint hash. Collisions are rare.
    connections: Zeroed<AtomicU32>,
    /// Flow counts, indexed by client hash.
    clients: Zeroed<AtomicU32>,
    /// By tuple hash, the time until which an untranslated connection may be in TIME-WAIT.
    closed: Zeroed<AtomicU32>,
    affinity: Affinity,
    fragments: Fragments,
    admitted_fragments: Fragments,
    early_fragments: EarlyFragments,
    denials: Denials,
    lookups: Lookups,
    observer: OnceLock<Arc<dyn NatObserver>>,
    meter: OnceLock<Meter>,
    openers: OnceLock<Openers>,
    udp_timeouts: UdpTimeouts,
}

/// Slot allocation state. The shard's lock also serializes updates to its buckets.
#[derive(Debug)]
struct Shard {
    /// Released slots.
    free: Vec<u32>,
    /// Index of the shard's first slot that was never used.
    used: usize,
    /// Position at which the eviction scan resumes.
    hand: usize,
}

/// Pseudo Service ID of an untranslated flow.
pub(crate) const PLAIN: u64 = 0;
/// Pseudo Service ID of a flow that is forwarded with SNAT only
/// ([`crate::service::Decision::HandOn`]).
pub(crate) const HANDED_ON: u64 = 1;
/// Pseudo Service ID of a direct flow whose reply tuple would collide with another flow's, and that
/// therefore has its own port.
pub(crate) const APART: u64 = 2;
/// Pseudo Service ID of a flow that the host forwarded for a pod or another node, typically after
/// DNAT. Its replies return through the host, which reverses the translation.
pub(crate) const VIA_HOST: u64 = 3;
/// Pseudo Service ID of a pod's connection to a node that was absent when it began. It keeps
/// leaving through the host, which masquerades it, when the node is back.
pub(crate) const BESIDE_TUNNEL: u64 = 4;
/// Pseudo Service ID of the flow on which a TFTP server answers another flow's request.
pub(crate) const TRANSFER: u64 = 5;
/// The lowest real Service ID.
pub(crate) const SERVICE_MIN: u64 = 6;
/// Maximum number of shards. Enough to make lock contention rare.
const SHARDS_MAX: usize = 64;
/// Size of the per-endpoint and per-client count arrays.
const COUNT_PLACES: usize = 1 << 14;
/// Number of flow slots per affinity entry.
const FLOWS_PER_CLIENT: usize = 8;

/// Returns the byte that drives state tracking: the TCP flags, or the type of the first SCTP chunk.
#[inline(always)]
pub fn mark(frame: &Frame, ip: &Ip) -> u8 {
    match ip.transport {
        Transport::Tcp { .. } => {
            frame.data().get(ip.transport_offset + tcp::FLAGS_OFFSET).copied().unwrap_or(0)
        }
        Transport::Sctp { .. } => {
            let packet = frame.data().get(ip.transport_offset..).unwrap_or_default();
            sctp::first_chunk(packet).unwrap_or(0)
        }
        Transport::Udp { .. } | Transport::Icmp { .. } | Transport::Other => 0,
    }
}

/// Whether a packet with this [`mark`] opens a connection.
#[inline]
pub fn opens(protocol: FlowProtocol, mark: u8) -> bool {
    use tcp::flag::{ACK, RST, SYN};
    match protocol {
        FlowProtocol::Tcp => mark & (SYN | ACK | RST) == SYN,
        FlowProtocol::Sctp => mark == sctp::chunk::INIT,
        FlowProtocol::Udp | FlowProtocol::Echo | FlowProtocol::Other(_) => false,
    }
}

/// Whether a packet may open or close its connection.
#[inline(always)]
pub(crate) fn may_begin_or_end(frame: &Frame, ip: &Ip) -> bool {
    use tcp::flag::{FIN, RST, SYN};
    match ip.transport {
        Transport::Tcp { .. } => mark(frame, ip) & (SYN | FIN | RST) != 0,
        Transport::Udp { .. } => false,
        Transport::Sctp { .. } | Transport::Icmp { .. } | Transport::Other => true,
    }
}

/// The result of a successful flow lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hit {
    ix: u32,
    epoch: u32,
    seen: Seen,
    /// The direction of the packet.
    pub direction: Direction,
    to: Packed,
    /// The flow's Service ID, or 0 if it is not translated.
    pub service: u64,
    /// Copied from the slot.
    checked: u64,
    /// Copied from the slot.
    admitted: u64,
    /// Copied from the slot, for the packet's direction.
    shortcut: u64,
}

impl Hit {
    /// The packet's tuple after translation.
    pub fn to(&self) -> Tuple {
        self.to.unpacked()
    }

    /// The translated tuple in packed form.
    #[inline]
    pub fn packed(&self) -> &Packed {
        &self.to
    }

    /// Whether the endpoint has replied.
    pub fn is_established(&self) -> bool {
        self.seen.has(Seen::REPLIED)
    }

    /// Whether the flow began with a connection request that has no reply yet.
    #[inline(always)]
    pub(crate) fn is_requesting(&self) -> bool {
        self.seen.is_requesting()
    }

    /// Whether [`FlowTable::set_tunnelled`] has marked the flow.
    #[inline(always)]
    pub(crate) fn is_tunnelled(&self) -> bool {
        self.seen.has(Seen::TUNNELLED)
    }

    /// Whether the client's packets reach another node through the host instead of the tunnel.
    #[inline(always)]
    pub(crate) fn is_detoured(&self) -> bool {
        self.service == BESIDE_TUNNEL || self.seen.has(Seen::DETOURED)
    }

    /// Whether the client is a pod whose packets pass the host, so that the replies have to pass it too.
    #[inline(always)]
    pub(crate) fn is_via_host(&self) -> bool {
        self.service == VIA_HOST || self.seen.has(Seen::FORWARDED)
    }

    /// Whether one side has begun to close.
    pub fn is_closing(&self) -> bool {
        self.seen.is_closing()
    }

    /// Whether the flow was validated against this Service `generation`.
    #[inline]
    pub fn is_checked(&self, generation: u64) -> bool {
        // Comparing the epoch excludes values written for another flow in this slot.
        self.checked == join(self.epoch, lower_32(generation))
    }

    /// Whether the flow is tracked without NAT.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.service == PLAIN
    }

    /// Whether this policy `generation` allowed the flow.
    #[inline]
    pub fn is_admitted(&self, generation: u64) -> bool {
        let generation = lower_32(generation);
        generation != NEVER && self.admitted == join(self.epoch, generation)
    }

    /// Whether any policy generation allowed the flow, with no denial since.
    pub fn was_admitted(&self) -> bool {
        upper_32(self.admitted) == self.epoch && lower_32(self.admitted) != NEVER
    }
}

/// A flow to insert.
#[derive(Debug, Clone, Copy)]
pub struct NewFlow {
    /// The tuple of the client's packets before translation.
    pub original: Tuple,
    /// The destination after DNAT.
    pub endpoint: (IpAddr, u16),
    /// The SNAT source address, if any.
    pub masquerade: Option<IpAddr>,
    /// The Service's id.
    pub service: u64,
    /// Whether the flow starts with a connection request and no earlier flow had the same tuple.
    pub opens: bool,
    /// The Service generation that selected the endpoint.
    pub generation: u64,
    /// The policy generation that allowed the flow, if policies were evaluated.
    pub admitted: Option<u64>,
}

impl NewFlow {
    /// Describes an untranslated flow that policies have allowed.
    pub fn plain(original: Tuple, services: u64, policies: u64) -> Self {
        Self {
            original,
            endpoint: original.destination,
            masquerade: None,
            service: PLAIN,
            opens: false,
            generation: services,
            admitted: Some(policies),
        }
    }
}

/// Why a flow could not be inserted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// The table is full.
    Full,
    /// Every source port tried is in use for this endpoint.
    NoPort,
}

impl FlowTable {
    /// Creates a table with a capacity of at least `flows_max` flows and less than twice that.
    ///
    /// Each flow takes up to 256 bytes, plus up to 72 bytes of index. An attacker who knows `seed`
    /// can fill a chosen bucket, but nothing worse.
    pub fn new(flows_max: u32, seed: u64, now: Instant) -> Self {
        let wanted = usize::try_from(flows_max).unwrap_or(usize::MAX).clamp(1, 1 << 30);
        let shards =
            (wanted / VICTIMS_MAX).clamp(1, SHARDS_MAX).next_power_of_two().min(SHARDS_MAX);
        let slots_per_shard = wanted.div_ceil(shards);
        let slots = shards * slots_per_shard;
        // On average two of eight positions are used, so a bucket rarely fills before the table.
        let buckets = slots.next_power_of_two();
        let shard = |_| {
            // Reserve the capacity now. The kernel commits it on first use.
            let free = Vec::with_capacity(slots_per_shard);
            CachePadded::new(Mutex::new(Shard { free, used: 0, hand: 0 }))
        };
        Self {
            start: now,
            keys: HashKeys::new(seed),
            tags: zeroed::words(buckets),
            positions: zeroed::buckets(buckets),
            slots: zeroed::slots(slots),
            shards: (0..shards).map(shard).collect(),
            slots_per_shard,
            live: CachePadded::new(AtomicU32::new(0)),
            connections: zeroed::counts(COUNT_PLACES.min(slots.next_power_of_two())),
            clients: zeroed::counts(COUNT_PLACES.min(slots.next_power_of_two())),
            closed: zeroed::counts(closed::PLACES_MAX.min(slots.next_power_of_two())),
            affinity: Affinity::new(slots.div_ceil(FLOWS_PER_CLIENT)),
            fragments: Fragments::new(),
            admitted_fragments: Fragments::new(),
            early_fragments: EarlyFragments::new(),
            denials: Denials::new(),
            lookups: Lookups::default(),
            observer: OnceLock::new(),
            meter: OnceLock::new(),
            openers: OnceLock::new(),
            udp_timeouts: UdpTimeouts::default(),
        }
    }

    /// Converts `now` to the table's time base.
    pub fn ticks(&self, now: Instant) -> Ticks {
        Ticks::from_duration(now.saturating_duration_since(self.start))
    }

    /// Number of flows, including expired ones that are not reclaimed yet.
    pub fn len(&self) -> usize {
        usize::try_from(self.live.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
    }

    /// Whether the table is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.live.load(Ordering::Relaxed) == 0
    }

    /// Maximum number of flows.
    pub fn capacity(&self) -> usize {
        self.slots.len()
    }

    /// Raises the idle timeouts of single UDP exchanges and of streams above their defaults, up to a day.
    pub fn set_udp_timeouts(&self, single_s: u32, stream_s: u32) {
        self.udp_timeouts.set(single_s, stream_s);
    }

    /// The session affinity table.
    pub fn affinity(&self) -> &Affinity {
        &self.affinity
    }

    /// Translations for later fragments.
    pub fn fragments(&self) -> &Fragments {
        &self.fragments
    }

    /// Packets whose first fragment was allowed by policies, keyed by their addresses before NAT.
    pub fn admitted_fragments(&self) -> &Fragments {
        &self.admitted_fragments
    }

    pub(crate) fn early_fragments(&self) -> &EarlyFragments {
        &self.early_fragments
    }

    /// Policy denials waiting to be reported.
    pub fn denials(&self) -> &Denials {
        &self.denials
    }

    /// Makes the switch count its packets in a meter, unless it has one already.
    pub fn start_meter(&self, meter: impl FnOnce() -> Meter) {
        self.meter.get_or_init(meter);
    }

    /// The meter, if the flow log is on.
    #[inline]
    pub fn meter(&self) -> Option<&Meter> {
        self.meter.get()
    }

    /// Returns an unpredictable number for the `turn`th random choice for a tuple.
    pub fn chance(&self, tuple: &Tuple, turn: u64) -> u64 {
        stable_hash(self.keys.hash(&tuple.packed()), &[turn])
    }

    /// Number of open connections to an endpoint. In rare cases, endpoints share a counter.
    pub fn connections(&self, endpoint: (IpAddr, u16)) -> u32 {
        self.count_of(endpoint).load(Ordering::Relaxed)
    }

    /// Finds the flow of an unfragmented packet that has ports.
    #[inline(always)]
    pub(crate) fn find_packet(&self, ip: &Ip, now: Ticks) -> Option<Hit> {
        if self.is_empty() || ip.fragment != Fragment::Whole {
            return None;
        }
        self.find_packed(&Packed::of(ip)?, now)
    }

    /// Finds the flow that a packet with `tuple` belongs to.
    pub fn find(&self, tuple: &Tuple, now: Ticks) -> Option<Hit> {
        self.find_packed(&tuple.packed(), now)
    }

    /// Like [`Self::find`], for a packed tuple.
    #[inline(always)]
    pub fn find_packed(&self, tuple: &Packed, now: Ticks) -> Option<Hit> {
        let (bucket, tag) = self.bucket_of(self.keys.hash(tuple));
        let candidates = equal_bytes(self.tags[bucket].load(Ordering::Acquire), tag);
        if candidates == 0 {
            return None;
        }
        // There is rarely more than one candidate.
        let hit = self.look_at(bucket, candidates, tuple, now);
        if hit.is_some() || candidates & (candidates - 1) == 0 {
            return hit;
        }
        self.find_among(bucket, candidates & (candidates - 1), tuple, now)
    }

    #[inline(never)]
    fn find_among(
        &self,
        bucket: usize,
        mut candidates: u64,
        tuple: &Packed,
        now: Ticks,
    ) -> Option<Hit> {
        while candidates != 0 {
            let hit = self.look_at(bucket, candidates, tuple, now);
            if hit.is_some() {
                return hit;
            }
            candidates &= candidates - 1;
        }
        None
    }

    /// Returns the flow at the first of the nonempty `candidates`, if it is live and matches
    /// `tuple`.
    #[inline]
    fn look_at(&self, bucket: usize, candidates: u64, tuple: &Packed, now: Ticks) -> Option<Hit> {
        let way = (candidates.trailing_zeros() / 8) as usize;
        let position = Position::of(self.positions[bucket].0[way].load(Ordering::Acquire))?;
        let slot = self.slots.get(position.slot())?;
        let (own, other) = match position.direction {
            Direction::Original => (ORIGINAL, REPLY),
            Direction::Reply => (REPLY, ORIGINAL),
        };
        let (epoch, found) = slot.names.read_with(|words: Words<'_, NAMES>| {
            tuple.is_in(|ix| words.get(own + ix)).then(|| {
                let other = Packed::from_words(|ix| words.get(other + ix));
                (other.inverse(), words.get(SERVICE))
            })
        })?;
        let (to, service) = found?;
        if epoch != position.epoch {
            return None;
        }
        let track = slot.track(position.direction);
        // Load this before the state: if the flow is then still live, the value cannot belong to
        // the slot's next flow. It cannot belong to the previous one either, because the position
        // is written after the slot.
        let shortcut = track.shortcut.load(Ordering::Acquire);
        let seen = slot.live(epoch)?;
        // A recently active flow cannot have expired. Otherwise check both directions and the
        // state.
        let is_fresh = now.since(Ticks(track.last.load(Ordering::Relaxed))) <= state::TIMEOUT_MIN;
        if !is_fresh && slot.is_expired(seen, tuple.protocol(), &self.udp_timeouts, now) {
            return None;
        }
        Some(Hit {
            ix: position.ix,
            epoch,
            seen,
            direction: position.direction,
            to,
            service,
            checked: slot.checked.load(Ordering::Relaxed),
            admitted: slot.admitted.load(Ordering::Relaxed),
            shortcut,
        })
    }

    /// Records a packet of the flow. `mark` is the result of [`mark`].
    #[inline(always)]
    pub fn note(&self, hit: &Hit, now: Ticks, packets: u64, bytes: u64, mark: u8) {
        let Some(slot) = self.slots.get(ix_of(hit.ix)) else { return };
        slot.track(hit.direction).add(now, packets, bytes);
        self.advance(slot, hit, mark);
    }

    #[inline]
    fn advance(&self, slot: &Slot, hit: &Hit, mark: u8) {
        let protocol = hit.to.protocol();
        let state = slot.state.load(Ordering::Relaxed);
        let seen = Seen(lower_32(state));
        if seen.after(protocol, hit.direction, mark) != seen {
            self.advance_from(slot, hit, mark, state);
        }
    }

    #[inline(never)]
    fn advance_from(&self, slot: &Slot, hit: &Hit, mark: u8, mut state: u64) {
        let protocol = hit.to.protocol();
        loop {
            let seen = Seen(lower_32(state));
            if upper_32(state) != hit.epoch || !seen.has(Seen::LIVE) || seen.has(Seen::DEAD) {
                return;
            }
            let after = seen.after(protocol, hit.direction, mark);
            if after == seen {
                return;
            }
            // Read this first: the slot may be reused right after the exchange.
            let endpoint = slot.endpoint(hit.epoch);
            let new = join(hit.epoch, after.0);
            match slot.state.compare_exchange(state, new, Ordering::AcqRel, Ordering::Relaxed) {
                Ok(_) if seen.has(Seen::COUNTED) && !after.has(Seen::COUNTED) => {
                    return self.uncount(endpoint);
                }
                Ok(_) => return,
                Err(now_is) => state = now_is,
            }
        }
    }

    /// Records that the flow was validated against this Service `generation`.
    pub fn set_checked(&self, hit: &Hit, generation: u64) {
        if let Some(slot) = self.slots.get(ix_of(hit.ix)) {
            slot.checked.store(join(hit.epoch, lower_32(generation)), Ordering::Relaxed);
        }
    }

    /// Records that the client of a new flow is another node's host that sends through the tunnel.
    #[cold]
    pub(crate) fn set_tunnelled(&self, hit: &mut Hit) {
        self.set_flag(hit, Seen::TUNNELLED);
    }

    /// Records that a new flow reaches its endpoint, an absent node, through the host.
    #[cold]
    pub(crate) fn set_detoured(&self, hit: &mut Hit) {
        self.set_flag(hit, Seen::DETOURED);
    }

    /// Records that the host has forwarded the first packet of a pod's Service flow.
    #[cold]
    pub(crate) fn set_forwarded(&self, hit: &mut Hit) {
        self.set_flag(hit, Seen::FORWARDED);
    }

    fn set_flag(&self, hit: &mut Hit, flag: Seen) {
        let Some(slot) = self.slots.get(ix_of(hit.ix)) else { return };
        let add = |state| {
            (upper_32(state) == hit.epoch && Seen(lower_32(state)).has(Seen::LIVE))
                .then_some(state | u64::from(flag.0))
        };
        if slot.state.fetch_update(Ordering::AcqRel, Ordering::Relaxed, add).is_ok() {
            hit.seen = hit.seen.with(flag);
        }
    }

    /// Records that this policy `generation` allows the flow.
    pub fn set_admitted(&self, hit: &Hit, generation: u64) {
        if let Some(slot) = self.slots.get(ix_of(hit.ix)) {
            slot.admitted.store(join(hit.epoch, lower_32(generation)), Ordering::Relaxed);
        }
    }

    /// Records that policies now deny the flow. Only denied packets from the client extend its
    /// lifetime, so a peer that receives nothing can eventually open a flow in the opposite
    /// direction.
    pub fn set_denied(&self, hit: &Hit, now: Ticks) {
        let Some(slot) = self.slots.get(ix_of(hit.ix)) else { return };
        slot.admitted.store(join(hit.epoch, NEVER), Ordering::Relaxed);
        if hit.direction == Direction::Original {
            slot.original.last.store(now.0, Ordering::Relaxed);
        }
    }

    /// Returns the time since the client's last packet, whether or not that has passed.
    pub(crate) fn silence_of_client(&self, hit: &Hit, now: Ticks) -> Option<Ticks> {
        let slot = self.slots.get(ix_of(hit.ix))?;
        Some(now.since(Ticks(slot.original.last.load(Ordering::Relaxed))))
    }

    /// Removes a flow. The next packet starts a new one.
    pub fn remove(&self, hit: &Hit) {
        self.kill(hit.ix, hit.epoch);
        if let Some(observer) =
            self.observer.get().filter(|_| hit.seen.has(Seen::CACHED) || !hit.seen.is_over())
        {
            observer.note_removal();
        }
    }

    /// Returns the bucket and the nonzero one-byte tag for a hash.
    #[inline]
    fn bucket_of(&self, hash: u64) -> (usize, u8) {
        let [tag, ..] = hash.to_le_bytes();
        (scale(hash, self.tags.len()), tag | 1)
    }

    fn shard_of(&self, bucket: usize) -> usize {
        bucket & (self.shards.len() - 1)
    }
}

impl fmt::Debug for FlowTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FlowTable({} of {} flows)", self.len(), self.capacity())
    }
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    // Ignore poisoning, so that one worker's panic does not stop the others.
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

#[inline]
fn ix_of(ix: u32) -> usize {
    usize::try_from(ix).unwrap_or(usize::MAX)
}

/// Maps a hash to `0..len` using its upper bits.
#[inline]
fn scale(hash: u64, len: usize) -> usize {
    let scaled = u128::from(hash) * len as u128;
    usize::try_from(scaled >> 64).unwrap_or(0)
}

/// Sets the top bit of each byte of `word` that equals `byte`. Bytes above a match may be false
/// positives.
#[inline]
fn equal_bytes(word: u64, byte: u8) -> u64 {
    const LOW: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x8080_8080_8080_8080;
    let differing = word ^ (LOW * u64::from(byte));
    differing.wrapping_sub(LOW) & !differing & HIGH
}

#[cfg(all(test, feature = "loom"))]
mod loom;
#[cfg(all(test, not(feature = "loom")))]
mod tests;
