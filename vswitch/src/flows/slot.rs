//! Memory layout of a flow: the tuples in one cell, the state in one word, and a cache line of
//! counters per direction.

use std::net::IpAddr;

use crate::flows::cell::Cell;
use crate::flows::state::{Seen, UdpTimeouts};
use crate::flows::tuple::{Packed, TUPLE_WORDS};
use crate::flows::{Direction, FlowProtocol, Ticks, ix_of};
use crate::sync::{AtomicU32, AtomicU64, Ordering};

/// Policy generation of a flow that was never allowed or was last denied.
pub(super) const NEVER: u32 = 0;
/// Both tuples and the Service's id.
pub(super) const NAMES: usize = 2 * TUPLE_WORDS + 1;
/// Word offset of the original tuple.
pub(super) const ORIGINAL: usize = 0;
/// Word offset of the reply tuple.
pub(super) const REPLY: usize = TUPLE_WORDS;
/// Word offset of the Service ID.
pub(super) const SERVICE: usize = 2 * TUPLE_WORDS;
/// Positions per bucket: one per byte of a tag word.
pub(super) const WAYS: usize = 8;
/// The time that a cache has to return a flow after its timeout. Until then the cache still translates
/// the replies, so no other flow may get their tuple.
const CACHE_GRACE_S: u32 = 30;

/// The age from which a reply makes a UDP flow a stream.
const STREAM_AFTER_S: u32 = 2;

/// A hash bucket. Each position encodes an epoch, a slot and a direction, or is 0 if empty.
#[derive(Debug)]
#[cfg_attr(not(feature = "loom"), derive(zerocopy::FromZeros))]
#[repr(C, align(64))]
pub(super) struct Bucket(pub(super) [AtomicU64; WAYS]);

/// One flow.
#[derive(Debug)]
#[cfg_attr(not(feature = "loom"), derive(zerocopy::FromZeros))]
#[repr(C, align(64))]
pub(super) struct Slot {
    /// The tuple of each direction before translation, and the Service ID.
    pub(super) names: Cell<NAMES>,
    /// The epoch, and [`Seen`].
    pub(super) state: AtomicU64,
    /// The epoch, and the low 32 bits of the Service generation that last validated the flow.
    pub(super) checked: AtomicU64,
    /// The epoch, and the low 32 bits of the policy generation that last allowed the flow, or 0 if
    /// it was never allowed or has since been denied.
    pub(super) admitted: AtomicU64,
    pub(super) created: AtomicU32,
    pub(super) original: Track,
    pub(super) reply: Track,
}

/// Per-direction state. It has its own cache line because each direction may have its own worker.
#[derive(Debug)]
#[cfg_attr(not(feature = "loom"), derive(zerocopy::FromZeros))]
#[repr(C, align(64))]
pub(super) struct Track {
    pub(super) packets: AtomicU64,
    pub(super) bytes: AtomicU64,
    /// The cached egress, or 0 if there is none. See [`super::shortcut`].
    pub(super) shortcut: AtomicU64,
    /// Time of the last packet.
    pub(super) last: AtomicU32,
}

impl Track {
    /// Counts packets received at `now`.
    #[inline(always)]
    pub(super) fn add(&self, now: Ticks, packets: u64, bytes: u64) {
        // Only one worker handles a direction at a time, so load and store suffice. A race would
        // only lose a count.
        let add = |counter: &AtomicU64, n: u64| {
            counter.store(counter.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
        };
        add(&self.packets, packets);
        add(&self.bytes, bytes);
        if self.last.load(Ordering::Relaxed) != now.0 {
            self.last.store(now.0, Ordering::Relaxed);
        }
    }
}

impl Slot {
    #[inline(always)]
    pub(super) fn track(&self, direction: Direction) -> &Track {
        match direction {
            Direction::Original => &self.original,
            Direction::Reply => &self.reply,
        }
    }

    /// Returns the state, if the slot holds the live flow of `epoch`.
    #[inline]
    pub(super) fn live(&self, epoch: u32) -> Option<Seen> {
        let state = self.state.load(Ordering::Acquire);
        let seen = Seen(lower_32(state));
        let is_live = upper_32(state) == epoch && seen.has(Seen::LIVE) && !seen.has(Seen::DEAD);
        is_live.then_some(seen)
    }

    pub(super) fn begin(&self, now: Ticks) {
        self.created.store(now.0, Ordering::Relaxed);
        for track in [&self.original, &self.reply] {
            track.packets.store(0, Ordering::Relaxed);
            track.bytes.store(0, Ordering::Relaxed);
            track.shortcut.store(0, Ordering::Relaxed);
            track.last.store(now.0, Ordering::Relaxed);
        }
    }

    /// Time of the last packet in either direction.
    pub(super) fn last(&self) -> Ticks {
        let [original, reply] =
            [&self.original, &self.reply].map(|track| track.last.load(Ordering::Relaxed));
        Ticks(original.max(reply))
    }

    pub(super) fn is_expired(
        &self,
        seen: Seen,
        protocol: FlowProtocol,
        udp: &UdpTimeouts,
        now: Ticks,
    ) -> bool {
        let grace = Ticks::from_secs(if seen.has(Seen::CACHED) { CACHE_GRACE_S } else { 0 });
        now.since(self.last()) > self.with_stream(seen, protocol).timeout(protocol, udp).plus(grace)
    }

    /// Confirms a UDP flow whose server has kept sending to a silent client, as conntrack does.
    pub(super) fn with_stream(&self, seen: Seen, protocol: FlowProtocol) -> Seen {
        let created = Ticks(self.created.load(Ordering::Relaxed));
        let replied = Ticks(self.reply.last.load(Ordering::Relaxed));

        let is_stream = protocol == FlowProtocol::Udp
            && seen.has(Seen::REPLIED)
            && replied.since(created) > Ticks::from_secs(STREAM_AFTER_S);
        if is_stream { seen.with(Seen::CONFIRMED) } else { seen }
    }

    /// Returns the endpoint, if the slot holds the flow of `epoch`.
    pub(super) fn endpoint(&self, epoch: u32) -> Option<(IpAddr, u16)> {
        let (read_epoch, names) = self.names.read()?;
        let reply = split(&names).1;
        (read_epoch == epoch).then(|| (reply.source(), reply.source_port()))
    }

    /// Returns the client, if the slot holds the flow of `epoch`.
    pub(super) fn client(&self, epoch: u32) -> Option<IpAddr> {
        let (read_epoch, names) = self.names.read()?;
        (read_epoch == epoch).then(|| split(&names).0.source())
    }

    pub(super) fn protocol(&self) -> Option<FlowProtocol> {
        let (_, names) = self.names.read()?;
        Some(split(&names).0.protocol())
    }
}

/// A decoded bucket position.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    pub(super) ix: u32,
    pub(super) epoch: u32,
    pub(super) direction: Direction,
}

impl Position {
    pub(super) fn of(word: u64) -> Option<Self> {
        let rest = lower_32(word);
        let direction = if rest & 1 == 0 { Direction::Original } else { Direction::Reply };
        // Epochs are never 0.
        (word != 0).then_some(Self { ix: rest >> 1, epoch: upper_32(word), direction })
    }

    pub(super) fn word(self) -> u64 {
        join(self.epoch, self.ix << 1 | u32::from(self.direction == Direction::Reply))
    }

    pub(super) fn slot(self) -> usize {
        ix_of(self.ix)
    }
}

/// The tuples of both directions.
pub(super) fn split(names: &[u64; NAMES]) -> (Packed, Packed) {
    let at = |start: usize| Packed::from_words(|ix| names[start + ix]);
    (at(ORIGINAL), at(REPLY))
}

pub(super) fn join_names(original: &Packed, reply: &Packed, service: u64) -> [u64; NAMES] {
    let [a, b, c, d, e] = *original.words();
    let [f, g, h, i, j] = *reply.words();
    [a, b, c, d, e, f, g, h, i, j, service]
}

#[inline]
pub(super) fn join(upper: u32, lower: u32) -> u64 {
    u64::from(upper) << 32 | u64::from(lower)
}

#[inline]
pub(super) fn upper_32(word: u64) -> u32 {
    let [a, b, c, d, ..] = word.to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

#[inline]
pub(super) fn lower_32(word: u64) -> u32 {
    let [.., a, b, c, d] = word.to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}
