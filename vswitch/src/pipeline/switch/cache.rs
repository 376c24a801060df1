//! The shortcut of established flows, which skips the stages from admit to gate.

use super::routing::{Next, is_hop, packet_len_max};
use super::sender::Sender;
use super::{Round, Switch};
use crate::flows::{self, Entrance, Hit};
use crate::frame::{Frame, Ingress};
use crate::pipeline::{nat, policy};
use crate::tables::Gate;
use crate::verdict::Egress;
use crate::wire::{self, Ip};

impl Switch {
    /// Forwards an ordinary packet to its flow's cached egress.
    ///
    /// The stages from admit to gate depend only on the tables, the ingress and the flow, all of
    /// which match the cache entry. Per-packet conditions are checked here. This never drops a
    /// packet; it returns `None` to run the full pipeline instead.
    #[inline(always)]
    pub(super) fn forward_cached(
        &self,
        round: &Round<'_, '_>,
        sender: Sender<'_>,
        frame: &mut Frame,
        ip: &Ip,
        hit: &Hit,
    ) -> Option<Egress> {
        let tables = round.context.tables;
        let egress = hit.egress(Entrance::new(tables.stamp(), frame.meta.ingress)?)?;
        let next = Next::find(tables, egress).ok()?;
        let is_hop = is_hop(sender, egress);
        let is_unusual = flows::may_begin_or_end(frame, ip)
            || (is_hop && ip.ttl <= 1)
            || packet_len_max(frame, ip).unwrap_or(usize::MAX) > usize::from(next.mtu);
        if is_unusual || (!hit.is_plain() && nat::translate(frame, ip, hit.packed()).is_err()) {
            return None;
        }
        self.flows.note_more(hit, round.ticks, frame.packets(), frame.len() as u64);
        let data = frame.data_mut();
        if is_hop {
            wire::decrement_ttl(data);
        }
        next.address(data);
        Some(egress)
    }

    /// Caches the egress of a packet that passed every stage, for [`Self::forward_cached`].
    #[inline(never)]
    pub(super) fn cache_egress(
        &self,
        round: &Round<'_, '_>,
        ingress: Ingress,
        egress: Egress,
        gate: Gate,
        hit: &Hit,
    ) {
        let tables = round.context.tables;
        let stage = policy::Stage { tables, flows: &self.flows, now: round.ticks };
        // A flow that no longer needs NAT or policies is not refreshed, so do not cache it.
        let stays = if gate.is_open() { !hit.is_plain() } else { stage.stays(hit) };
        if let Some(entrance) = Entrance::new(tables.stamp(), ingress).filter(|_| stays) {
            self.flows.set_shortcut(hit, entrance, egress);
        }
    }
}
