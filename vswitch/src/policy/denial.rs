//! The queue of policy denials from the workers to the control plane.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::queue::ArrayQueue;

use super::{Direction, PolicyName, RuleName, Subject};
use crate::flows::FlowProtocol;
use crate::share::Usage;

/// A policy denial of one or more consecutive packets.
#[derive(Debug, Clone)]
pub struct Denial {
    /// The denying direction: the sender's egress or the receiver's ingress.
    pub direction: Direction,
    /// The source before SNAT.
    pub from: IpAddr,
    /// The destination after DNAT.
    pub to: IpAddr,
    /// The protocol.
    pub protocol: FlowProtocol,
    /// The receiver's port; 0 for a protocol without ports.
    pub port: u16,
    /// The pod whose policies denied the packets.
    pub subject: Arc<Subject>,
    /// The pod at the other end, if it is one.
    pub peer: Option<Arc<Subject>>,
    /// The denying rule, or `None` if the pod is isolated and no rule allows the packets.
    pub rule: Option<Arc<RuleName>>,
    /// Whether the packets were forwarded anyway, in audit mode.
    pub is_audited: bool,
    /// Number of packets.
    pub packets: u64,
}

impl Denial {
    /// The policies that isolate the pod in this direction.
    pub fn isolating(&self) -> &[Arc<PolicyName>] {
        self.subject.rules(self.direction).map(|rules| rules.isolating()).unwrap_or_default()
    }
}

/// A bounded queue of denials, shared fairly among senders. Overflows are counted.
#[derive(Debug)]
pub struct Denials {
    ring: ArrayQueue<Denial>,
    lost: AtomicU64,
    usage: Usage,
}

/// Queue capacity.
const WAITING_MAX: usize = 256;

impl Denials {
    pub(crate) fn new() -> Self {
        Self { ring: ArrayQueue::new(WAITING_MAX), lost: AtomicU64::new(0), usage: Usage::new() }
    }

    pub(crate) fn push(&self, denial: Denial) {
        if self.ring.push(denial).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether the queue has room for a denial of `sender`. If not, counts one as lost.
    pub(crate) fn has_room(&self, sender: IpAddr) -> bool {
        let free = WAITING_MAX.saturating_sub(self.ring.len());
        let has_room = self.usage.take(sender, free as u64, WAITING_MAX as u64);
        if !has_room {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        has_room
    }

    /// Removes and returns the oldest denial.
    pub fn take(&self) -> Option<Denial> {
        self.ring.pop()
    }

    /// Returns and resets the number of denials lost to overflow, and each sender's usage.
    pub fn take_lost(&self) -> u64 {
        self.usage.clear();
        self.lost.swap(0, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_sender_leaves_room_in_the_queue() {
        let usage = &Denials::new().usage;
        let (total, mut free) = (WAITING_MAX as u64, WAITING_MAX as u64);
        while usage.take([10, 0, 0, 1].into(), free, total) {
            free -= 1;
        }
        assert_eq!(free, total / 2);
        assert!(usage.take([10, 0, 0, 2].into(), free, total));
    }
}
