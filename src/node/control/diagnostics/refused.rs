//! Senders that the tunnel or gossip rejected, such as unknown hosts and nodes with another key.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use api::RejectedSender;
use api::events::{Code, EventLog};
use overlay::decap::RejectedDatagram;
use overlay::gossip::UnauthenticatedPeer;

/// Maximum number of log lines about new senders of rejected tunnel packets, per collection.
pub(in crate::control) const REJECTED_LINES_MAX: u32 = 3;

/// Maximum number of tracked senders of rejected tunnel packets.
const SENDERS_MAX: usize = 64;

/// The record of rejected traffic.
#[derive(Debug, Default)]
pub(in crate::control) struct Refused {
    /// Senders of rejected tunnel packets with the time of the last, most recent first.
    pub(in crate::control) senders: VecDeque<(RejectedSender, Instant)>,
    /// Rejected gossip messages, by reason.
    pub(in crate::control) gossip: BTreeMap<String, u64>,
    /// Gossip senders that use a wrong key or none.
    pub(in crate::control) unauthenticated: Vec<UnauthenticatedPeer>,
}

impl Refused {
    /// Records a rejected datagram. Logs a new sender only while the `lines` budget lasts, so that
    /// spoofed sources cannot flood the log.
    pub(in crate::control) fn note(
        &mut self,
        datagram: &RejectedDatagram,
        lines: &mut u32,
        events: &EventLog,
    ) {
        let address = datagram.from.ip();
        let reason = datagram.reason.to_string();
        let known =
            self.senders.iter().position(|(o, _)| o.address == address && o.reason == reason);
        let known = known.and_then(|ix| self.senders.remove(ix));
        if known.is_none() && *lines > 0 {
            *lines -= 1;
            let text = format!("tunnel packets rejected: {}", datagram.reason.describe());
            let about: [(&str, &dyn ToString); 2] = [("address", &address), ("reason", &reason)];
            events.emit(Code::TunnelRefused, text, &about);
        }
        let reports = known.map_or(1, |(sender, _)| sender.reports.saturating_add(1));
        self.senders.push_front((RejectedSender { address, reason, reports }, Instant::now()));
        self.senders.truncate(SENDERS_MAX);
    }
}
