//! The saved addresses of all nodes, which a node that starts alone would not know.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How long after the first contact gossip may take to repeat a saved address.
const CONFIRMATION_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default)]
pub(super) struct SavedAddresses {
    pub(super) known: BTreeSet<IpAddr>,
    /// Those from the file that this run has yet to learn, and when they are forgotten.
    unconfirmed: BTreeSet<IpAddr>,
    deadline: Option<Instant>,
}

impl SavedAddresses {
    pub(super) fn resume(stored: &BTreeSet<IpAddr>) -> Self {
        Self { known: stored.clone(), unconfirmed: stored.clone(), deadline: None }
    }

    /// Replaces the addresses. Unless `current` `is_complete`, the earlier ones stay too.
    pub(super) fn follow(
        &mut self,
        mut current: BTreeSet<IpAddr>,
        is_complete: bool,
        now: Instant,
    ) {
        let is_overdue =
            is_complete && now >= *self.deadline.get_or_insert(now + CONFIRMATION_TIME);
        self.unconfirmed.retain(|address| !is_overdue && !current.contains(address));

        current.extend(&self.unconfirmed);
        current.extend(self.known.iter().filter(|_| !is_complete));
        self.known = current;
    }

    /// Drops an address that this node itself no longer has.
    pub(super) fn forget(&mut self, address: IpAddr) {
        self.unconfirmed.remove(&address);
        self.known.remove(&address);
    }
}
