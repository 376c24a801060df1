//! Adoption of existing connections, whether saved by the previous process, reported by a pod's
//! kernel, or detected from an endpoint's reply.

use std::net::IpAddr;
use std::time::Instant;

use crate::flows::enter::Attempt;
use crate::flows::slot::{NAMES, NEVER, SERVICE, join, join_names, lower_32, split, upper_32};
use crate::flows::state::Seen;
use crate::flows::{APART, FlowTable, Hit, NewFlow, PLAIN, Ticks, Tuple};
use crate::sync::Ordering;

/// The serialized form of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(
    not(feature = "loom"),
    derive(zerocopy::FromBytes, zerocopy::IntoBytes, zerocopy::Immutable, zerocopy::KnownLayout)
)]
#[repr(C)]
pub struct SavedFlow {
    names: [u64; NAMES],
    seen: u32,
    /// 1 if policies had allowed the flow, otherwise 0.
    was_admitted: u32,
}

impl SavedFlow {
    /// Returns the tuple of the client's packets.
    pub(crate) fn original(&self) -> Tuple {
        split(&self.names).0.unpacked()
    }

    /// Returns the real client with its destination before and after DNAT, if the flow was allowed or has had a reply.
    pub(super) fn open_ends(&self) -> Option<(IpAddr, [IpAddr; 2])> {
        let (original, reply) = split(&self.names);
        let is_open = self.was_admitted != 0 || Seen(self.seen).has(Seen::REPLIED);
        is_open.then(|| (original.source(), [original.destination(), reply.source()]))
    }
}

/// A generation that no table has, which forces re-evaluation on the flow's next packet.
pub(super) const BEFORE: u64 = u32::MAX as u64 - 1;

impl FlowTable {
    /// Returns all flows that are still open. Workers keep running meanwhile.
    pub fn save(&self, now: Instant) -> Vec<SavedFlow> {
        self.catch_up(now);
        let now = self.ticks(now);
        let used = self.shards.iter().enumerate().flat_map(|(number, shard)| {
            let first = number * self.slots_per_shard;
            first..first + super::lock(shard).used
        });
        used.filter_map(|ix| self.save_slot(ix, now)).collect()
    }

    fn save_slot(&self, ix: usize, now: Ticks) -> Option<SavedFlow> {
        let slot = &self.slots[ix];
        let (epoch, names) = slot.names.read()?;
        let seen = slot.live(epoch)?;
        let protocol = split(&names).0.protocol();
        if seen.is_over() || slot.is_expired(seen, protocol, &self.udp_timeouts, now) {
            return None;
        }
        let admitted = slot.admitted.load(Ordering::Relaxed);
        let was_admitted = upper_32(admitted) == epoch && lower_32(admitted) != NEVER;
        Some(SavedFlow { names, seen: seen.0, was_admitted: u32::from(was_admitted) })
    }

    /// Restores [saved](Self::save) flows with fresh timeouts. Each is re-evaluated on its next
    /// packet. Returns the number of flows that fit.
    pub fn resume(&self, flows: &[SavedFlow], now: Instant) -> usize {
        let now = self.ticks(now);
        flows.iter().filter(|flow| self.resume_one(flow, now).is_some()).count()
    }

    fn resume_one(&self, flow: &SavedFlow, now: Ticks) -> Option<()> {
        let (original, reply) = split(&flow.names);
        let (from, to) = (original.unpacked(), reply.unpacked());
        let is_whole = join_names(&from.packed(), &to.packed(), flow.names[SERVICE]) == flow.names;
        let new = NewFlow {
            original: from,
            endpoint: to.source,
            masquerade: None,
            service: flow.names[SERVICE],
            opens: false,
            generation: BEFORE,
            admitted: (flow.was_admitted != 0).then_some(BEFORE),
        };
        is_whole.then(|| self.go_on(&new, &to, Seen(flow.seen), now))?
    }

    /// Tracks an existing connection that is not to a Service. Policies have yet to evaluate
    /// it. A connection that is already tracked keeps its direction.
    pub fn adopt(&self, connection: &Tuple, now: Instant) {
        self.adopt_at(connection, self.ticks(now));
    }

    pub(crate) fn adopt_at(&self, connection: &Tuple, now: Ticks) {
        let new = NewFlow { admitted: None, ..NewFlow::plain(*connection, BEFORE, BEFORE) };
        debug_assert!(new.service == PLAIN, "adopted connections are not translated");
        let seen = Seen::REPLIED.with(Seen::CONFIRMED);
        self.go_on(&new, &connection.inverse(), seen, now);
    }

    /// Tracks a direct connection to an endpoint whose replies were mistaken for those of a Service
    /// flow. It is already open, so it keeps its port. Returns `None` if the table is full or the
    /// port is taken.
    pub(crate) fn set_apart(&self, connection: &Tuple, services: u64, now: Ticks) -> Option<()> {
        let new = NewFlow {
            service: APART,
            admitted: None,
            ..NewFlow::plain(*connection, services, BEFORE)
        };
        self.go_on(&new, &connection.inverse(), Seen(0), now)
    }

    /// Tracks a flow that begins with the endpoint's packet, and returns the lookup result for that `reply`.
    /// Returns `None` if the table is full or a tuple is taken.
    pub(crate) fn insert_answered(&self, new: &NewFlow, reply: &Tuple, now: Ticks) -> Option<Hit> {
        self.go_on(new, reply, Seen(0), now)?;
        self.find(reply, now)
    }

    /// Inserts a flow with the reply tuple `reply` and the state `seen`.
    fn go_on(&self, new: &NewFlow, reply: &Tuple, seen: Seen, now: Ticks) -> Option<()> {
        let original = new.original.packed();
        let hash = self.keys.hash(&original);
        let Attempt::Done(hit) =
            self.try_insert(new, &original, hash, &reply.packed(), Seen::LIVE, now)
        else {
            return None;
        };
        let slot = self.slots.get(super::ix_of(hit.ix))?;
        // A concurrent update takes precedence.
        let state = join(hit.epoch, hit.seen.0);
        let further = join(hit.epoch, hit.seen.with(seen.progress()).0);
        let _known =
            slot.state.compare_exchange(state, further, Ordering::AcqRel, Ordering::Relaxed);
        Some(())
    }
}
