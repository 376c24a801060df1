//! Selection of the flow to evict when slots, bucket positions or SNAT ports run out.
//!
//! The heaviest client loses first. Source addresses of external clients can be spoofed, so a flood
//! may look like many light clients. All flows that are not assured therefore also count together,
//! as if they had one client. Their number is estimated from the sample.

use std::cmp::Reverse;

use crate::flows::Ticks;

/// Clients with at most this many flows are equally light.
const FEW: u32 = 16;

/// What eviction needs to know about a flow.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    /// Number of flows of its client.
    pub(super) flows: u32,
    /// Whether packets have passed in both directions and the connection is open.
    pub(super) is_active: bool,
    /// Whether it is active and its client has proved its address, which a UDP client cannot.
    pub(super) is_assured: bool,
    pub(super) last: Ticks,
}

impl Candidate {
    /// The client's weight. It is logarithmic, so that age decides between similar clients.
    fn class(&self) -> u32 {
        self.flows.saturating_sub(1).max(FEW - 1).ilog2()
    }

    /// The lowest rank is evicted first.
    fn rank(&self) -> impl Ord + use<> {
        (Reverse(self.class()), self.is_active, self.last)
    }
}

/// The best victims among the flows examined so far. `T` identifies a flow.
#[derive(Debug)]
pub(super) struct Sample<T> {
    assured: Option<(Candidate, T)>,
    unassured: Option<(Candidate, T)>,
    len: u32,
    unassured_len: u32,
}

impl<T> Sample<T> {
    pub(super) fn new() -> Self {
        Self { assured: None, unassured: None, len: 0, unassured_len: 0 }
    }

    pub(super) fn add(&mut self, candidate: Candidate, flow: T) {
        self.len += 1;
        self.unassured_len += u32::from(!candidate.is_assured);
        let best = if candidate.is_assured { &mut self.assured } else { &mut self.unassured };
        if best.as_ref().is_none_or(|(best, _)| candidate.rank() < best.rank()) {
            *best = Some((candidate, flow));
        }
    }

    /// Returns the flow to evict for a client that has `own` of the table's `live` flows, or `None`
    /// if that client should be rejected instead.
    pub(super) fn victim(self, own: u32, live: u32) -> Option<T> {
        let crowd = u64::from(live) * u64::from(self.unassured_len) / u64::from(self.len.max(1));
        let assured =
            self.assured.filter(|(victim, _)| victim.flows > own.saturating_mul(2).max(FEW));
        let unassured = self.unassured.filter(|(victim, _)| {
            own <= FEW || u64::from(own) <= 2 * crowd.max(u64::from(victim.flows))
        });
        match (assured, unassured) {
            (Some((heavy, flow)), Some((other, _)))
                if heavy.class() > other.class() && u64::from(heavy.flows) > crowd =>
            {
                Some(flow)
            }
            (assured, unassured) => unassured.or(assured).map(|(_, flow)| flow),
        }
    }
}
