//! The rules for addresses that stay with their holder, such as egress addresses. No I/O.
//!
//! Whichever node takes such an address keeps it. A node must therefore not take one merely because
//! it is itself cut off from the link, or from the rest of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use overlay::node_id::NodeId;
use plan::announcements::election::Incumbents;
use vswitch::mac::Mac;

use super::probes::{IN_TURN, Turn};

/// Interval at which a holder asks whether another host has its addresses.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// For how long another host must keep answering before that is more than a failover.
const RIVALRY_MIN: Duration = Duration::from_secs(5);

/// How recent a frame must be to show that the link works. A holder counts as silent only later.
const HEARD_MAX: Duration = Duration::from_millis(500);

/// After this time without any frame, other nodes are asked to answer.
const QUIET_MAX: Duration = Duration::from_millis(300);

/// What a node has heard on one link.
#[derive(Debug, Default)]
pub(super) struct Incumbency {
    pub(super) known: Incumbents,
    last_frame: Option<Instant>,
    next_check: Option<Instant>,
    turn: Turn,
    /// The other host that answers for each address of this node, and its first and last answer.
    rivals: BTreeMap<IpAddr, (Mac, Instant, Instant)>,
}

impl Incumbency {
    pub(super) fn holder(&self, address: IpAddr) -> Option<NodeId> {
        self.known.holders.get(&address).copied().flatten()
    }

    pub(super) fn yields(&self, address: IpAddr) -> bool {
        self.known.is_minority && self.known.holders.contains_key(&address)
    }

    pub(super) fn note_frame(&mut self, now: Instant) {
        self.last_frame = Some(now);
    }

    pub(super) fn is_link_working(&self, now: Instant) -> bool {
        self.last_frame.is_some_and(|last| now < last + HEARD_MAX)
    }

    /// Whether other nodes have to show that the link works, in case a holder turns out to be silent.
    pub(super) fn needs_witness(&self, now: Instant) -> bool {
        !self.known.holders.is_empty() && self.last_frame.is_none_or(|last| now >= last + QUIET_MAX)
    }

    /// Records that the host with `mac` answers for an address that this node holds.
    pub(super) fn note_rival(&mut self, address: IpAddr, mac: Mac, now: Instant) {
        let (_, first, _) = self.rivals.get(&address).copied().unwrap_or((mac, now, now));
        self.rivals.insert(address, (mac, first, now));
    }

    /// Returns the addresses for which it is time to look for rivals. There may be very many that
    /// have no incumbent, so those that this node has `held` take turns.
    pub(super) fn take_checks<V>(
        &mut self,
        held: impl FnOnce() -> BTreeMap<IpAddr, V>,
        now: Instant,
    ) -> BTreeSet<IpAddr> {
        if self.next_check.is_some_and(|next| now < next) {
            return BTreeSet::new();
        }
        self.next_check = Some(now + CHECK_INTERVAL);
        self.rivals.retain(|_, (.., last)| now < *last + 2 * CHECK_INTERVAL);

        let held = held();
        let mut checks = BTreeSet::from_iter(self.turn.take(&held, IN_TURN));
        let always = self.known.holders.keys().chain(self.rivals.keys().take(IN_TURN));
        checks.extend(always.filter(|address| held.contains_key(address)));
        checks
    }

    pub(super) fn problem(&self) -> Option<String> {
        let (address, (mac, ..)) =
            self.rivals.iter().find(|(_, (_, first, last))| *last >= *first + RIVALRY_MIN)?;
        Some(format!(
            "the host with the MAC address {mac} also answers for {address}, so replies get lost. Choose an unused address"
        ))
    }
}
