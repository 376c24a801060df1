//! Who was refused by the tunnel and by gossip: strangers, mostly, and nodes with another key.

use std::collections::{BTreeMap, VecDeque};

use overlay::decap::RejectedDatagram;
use overlay::gossip::UnauthenticatedPeer;

use crate::api::RejectedSender;
use crate::events::{Code, EventLog};

/// Senders of refused tunnel packets that are remembered.
const OFFENDERS_MAX: usize = 64;

/// What is known of them.
#[derive(Debug, Default)]
pub(super) struct Refused {
    /// Senders of refused tunnel packets, the latest first.
    pub(super) offenders: VecDeque<RejectedSender>,
    /// How many messages of gossip were refused, by reason.
    pub(super) gossip: BTreeMap<String, u64>,
    /// Who speaks with a wrong seal or none.
    pub(super) strangers: Vec<UnauthenticatedPeer>,
}

impl Refused {
    /// Takes up a report of the tunnel. A new sender is logged, as long as there are `lines` left for that: whoever
    /// invents senders must not fill the log.
    pub(super) fn note(&mut self, offence: &RejectedDatagram, lines: &mut u32, events: &EventLog) {
        let address = offence.from.ip();
        let reason = offence.reason.to_string();
        let known = self.offenders.iter().position(|o| o.address == address && o.reason == reason);
        let known = known.and_then(|ix| self.offenders.remove(ix));
        if known.is_none() && *lines > 0 {
            *lines -= 1;
            let text = format!("tunnel packets refused: {}", offence.reason.describe());
            let about: [(&str, &dyn ToString); 2] = [("address", &address), ("reason", &reason)];
            events.emit(Code::TunnelRefused, text, &about);
        }
        let reports = known.map_or(1, |offender| offender.reports.saturating_add(1));
        self.offenders.push_front(RejectedSender { address, reason, reports });
        self.offenders.truncate(OFFENDERS_MAX);
    }
}
