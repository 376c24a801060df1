//! Resolution of a duplicate node ID, as after cloning a disk.
//!
//! Each side sends its *seniority*: its uptime when it first heard from the other, or 0 while it is
//! suspended. Both compare the same two numbers, so exactly one stays active, and a node that was
//! already running keeps its ID. The lower address wins a tie. It also wins if its seniority
//! does not arrive.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::Gossip;
use super::codec::{Field, Message};

/// How long a node with a duplicate ID counts as present after it was last heard.
const TWIN_MEMORY: Duration = Duration::from_secs(30);

/// How long to wait for the other node's seniority.
const SENIORITY_WAIT: Duration = Duration::from_secs(5);

/// Minimum interval between messages to the other node.
const SEND_PAUSE: Duration = Duration::from_millis(200);

/// Another node that uses the local ID.
#[derive(Debug, Clone, Copy)]
pub(super) struct Twin {
    pub(super) address: SocketAddr,
    met: Instant,
    heard: Instant,
    sent: Option<Instant>,
    has_seniority: bool,
}

impl Gossip {
    /// Handles a message from a node at `address` that uses the local ID.
    pub(super) fn meet_twin(&mut self, address: SocketAddr) {
        let now = self.now;
        let twin = match self.twin {
            Some(known) if known.address == address => Twin { heard: now, ..known },
            // Of several duplicates, track the lowest address.
            Some(known) if known.address < address => return,
            Some(_) | None => {
                self.dirty = true;
                Twin { address, met: now, heard: now, sent: None, has_seniority: false }
            }
        };
        self.twin = Some(twin);
        let is_higher = self.swim.identity().address > address;
        if !twin.has_seniority && now >= twin.met + SENIORITY_WAIT && is_higher {
            self.suspend();
        }
        if twin.sent.is_none() {
            self.send_seniority();
        }
    }

    /// Compares the seniority of the node at `address` with the local one.
    pub(super) fn compare_seniority(&mut self, address: SocketAddr, theirs: u64) {
        let own = (self.seniority(), Reverse(self.swim.identity().address));
        let loses = own < (theirs, Reverse(address));
        match &mut self.twin {
            Some(twin) if twin.address == address => twin.has_seniority = true,
            // An untracked third node may outrank this one, but cannot show that none does.
            Some(_) if loses => {}
            Some(_) | None => return,
        }
        if loses {
            self.suspend();
        } else {
            self.resume();
        }
        self.send_seniority();
    }

    /// Sends the local seniority to the duplicate, if there is one.
    pub(super) fn send_seniority(&mut self) {
        let (now, seniority) = (self.now, self.seniority());
        let Some(twin) = &mut self.twin else { return };
        if twin.sent.is_none_or(|sent| now >= sent + SEND_PAUSE) {
            twin.sent = Some(now);
            let address = twin.address;
            self.send(address, Message::Extended { fields: vec![Field::seniority(seniority)] });
        }
    }

    /// Resumes using the node ID once the duplicate is gone.
    pub(super) fn resume_if_alone(&mut self) {
        let now = self.now;
        if self.twin.take_if(|twin| now >= twin.heard + TWIN_MEMORY).is_some() {
            self.dirty = true;
            self.resume();
        }
    }

    fn seniority(&self) -> u64 {
        let active = self.twin.filter(|_| !self.suspended);
        active.map_or(0, |twin| 1 + twin.met.saturating_duration_since(self.started).as_secs())
    }

    fn suspend(&mut self) {
        if !std::mem::replace(&mut self.suspended, true) {
            let changes = self.claims.drop_all(self.local.id);
            self.apply_changes(changes);
            self.store.remove(self.local.id);
            self.forget_pods(self.local.id);
            self.dirty = true;
        }
    }

    fn resume(&mut self) {
        if std::mem::take(&mut self.suspended) {
            let theirs = self.store.remove(self.local.id).map_or(0, |record| record.version);
            self.version = self.version.max(theirs) + 1;
            self.forget_pods(self.local.id);
            self.begin_pods();
            self.dirty = true;
        }
    }
}
