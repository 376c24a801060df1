//! Hooks for a cache that forwards packets outside the switch.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use crate::flows::slot::{SERVICE, split};
use crate::flows::state::Seen;
use crate::flows::{Direction, FlowProtocol, FlowTable, Hit, PLAIN, Packed, Tuple, ix_of, lock};
use crate::sync::Ordering;

/// A receiver of the tuples whose packets need NAT, although they may look like ordinary traffic
/// between pods.
pub trait NatObserver: Send + Sync + fmt::Debug {
    /// Called with both tuples of a translated flow before its first packet is forwarded. It runs
    /// on the workers, so it must not block or allocate.
    fn note(&self, tuple: &Tuple);

    /// Called when a packet removes or replaces an open flow. The same restrictions apply.
    fn note_removal(&self);

    /// Passes the connections that the cache has opened or changed on to `flows`. Called before each
    /// batch, so it must be quick if there are none.
    fn catch_up(&self, _flows: &FlowTable, _now: Instant) {}

    /// Whether the cache has recently forwarded the end of an untranslated connection with `tuple`.
    fn was_closed(&self, _tuple: &Tuple) -> bool {
        false
    }
}

impl FlowTable {
    /// Sets the observer and reports the existing flows to it. Returns `false` if there is one.
    pub fn set_observer(&self, observer: Arc<dyn NatObserver>) -> bool {
        let is_set = self.observer.set(observer).is_ok();
        self.report_translated();
        is_set
    }

    /// Reports every translated flow to the observer again.
    pub fn report_translated(&self) {
        for (number, shard) in self.shards.iter().enumerate() {
            let used = lock(shard).used;
            for slot in &self.slots[number * self.slots_per_shard..][..used] {
                if let Some((epoch, names)) = slot.names.read()
                    && let Some(seen) = slot.live(epoch)
                {
                    let (original, reply) = split(&names);
                    self.report(&original, &reply, names[SERVICE], seen);
                }
            }
        }
    }

    /// Reports a flow that only the switch has. An untranslated UDP flow counts too,
    /// because its replies look like the start of another flow.
    #[inline]
    pub(super) fn report(&self, original: &Packed, reply: &Packed, service: u64, seen: Seen) {
        if let Some(observer) = self.observer.get()
            && !seen.has(Seen::CACHED)
            && (service != PLAIN || original.protocol() == FlowProtocol::Udp)
        {
            observer.note(&original.unpacked());
            observer.note(&reply.unpacked());
        }
    }

    /// See [`NatObserver::catch_up`].
    #[inline]
    pub(crate) fn catch_up(&self, now: Instant) {
        if let Some(observer) = self.observer.get() {
            observer.catch_up(self, now);
        }
    }

    /// Number of packets of a flow in both directions.
    pub(crate) fn packets(&self, hit: &Hit) -> u64 {
        let Some(slot) = self.slots.get(ix_of(hit.ix)) else { return 0 };
        slot.original.packets.load(Ordering::Relaxed) + slot.reply.packets.load(Ordering::Relaxed)
    }
}

impl Hit {
    /// Whether the connection is closed or reset.
    pub(crate) fn is_over(&self) -> bool {
        self.seen.is_over()
    }

    /// Whether the connection is open and the client's ordinary packets leave its state unchanged.
    pub(crate) fn is_settled(&self) -> bool {
        self.seen.is_steady(Direction::Original) && !self.seen.is_over()
    }
}
