//! The second pass of the fragments that have arrived before their first one.

use super::{Round, Switch};
use crate::flows::{FlowProtocol, Tuple};
use crate::frame::Frame;
use crate::pipeline::service::fragment_key;
use crate::wire::{Fragment, Ip};

impl Switch {
    /// Keeps a copy of a later fragment that may be early.
    #[cold]
    pub(super) fn keep_early_fragment(&self, round: &Round<'_, '_>, frame: &Frame, ip: &Ip) {
        if let Some(key) = fragment_key(frame, ip).filter(|_| ip.fragment == Fragment::Later) {
            self.flows.early_fragments().keep(key, frame, round.ticks);
        }
    }

    /// Queues the copies that belong to a first fragment which has passed, unless they have `needed_nothing`
    /// from it and were delivered.
    #[cold]
    pub(super) fn release_early_fragments(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        ip: &Ip,
        needed_nothing: bool,
    ) {
        let Some(key) = fragment_key(frame, ip).filter(|_| ip.fragment == Fragment::First) else {
            return;
        };
        let tuple = Tuple {
            source: (ip.source, 0),
            destination: (ip.destination, 0),
            protocol: FlowProtocol::Other(ip.protocol),
        };

        // The original has been counted, so a copy that finds no buffer is not a further drop.
        let queue = &mut self.early_fragments;
        self.flows.early_fragments().release(key, tuple, round.ticks, |meta, bytes| {
            if !needed_nothing
                && queue.len() < queue.capacity()
                && let Some(mut copy) = round.context.pool.take()
            {
                let is_appended = copy.append(bytes);
                debug_assert!(is_appended, "the copy has been a frame");

                copy.meta = meta;
                round.context.counters.originated.add(copy.packets());
                queue.push(copy);
            }
        });
    }
}
