//! A filter of the direct TCP connections that have closed recently.
//!
//! An endpoint in TIME-WAIT ignores a request that reuses such a connection's ports through a Service,
//! because the client's sequence numbers and timestamps depend on the destination. That request
//! therefore gets another source port. A collision in the filter has only the same effect.

use crate::flows::{FlowProtocol, FlowTable, Packed, Ticks, Tuple, scale};
use crate::sync::{AtomicU32, Ordering};
use crate::wire::Ip;

/// Maximum size of the filter.
pub(super) const PLACES_MAX: usize = 1 << 16;

/// A little more than Linux's TIME-WAIT.
const MEMORY_S: u32 = 64;

impl FlowTable {
    /// Records an untracked segment with FIN.
    #[inline(never)]
    pub(crate) fn note_closed(&self, ip: &Ip, now: Ticks) {
        if let Some(tuple) = Packed::of(ip) {
            self.closed_until(&tuple)
                .store(now.plus(Ticks::from_secs(MEMORY_S)).0, Ordering::Relaxed);
        }
    }

    /// Whether the sender of `tuple` may still remember a closed connection.
    pub(super) fn was_closed(&self, tuple: &Tuple, now: Ticks) -> bool {
        tuple.protocol == FlowProtocol::Tcp
            && (now.0 < self.closed_until(&tuple.packed()).load(Ordering::Relaxed)
                || self.observer.get().is_some_and(|observer| observer.was_closed(tuple)))
    }

    fn closed_until(&self, tuple: &Packed) -> &AtomicU32 {
        &self.closed[scale(self.keys.hash(tuple), self.closed.len())]
    }
}
