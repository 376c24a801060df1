//! The queue of policy denials from the workers to the control plane.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::queue::ArrayQueue;

use super::{Direction, PolicyName, RuleName, Subject};
use crate::flows::FlowProtocol;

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

/// A bounded queue of denials. Overflows are counted.
#[derive(Debug)]
pub struct Denials {
    ring: ArrayQueue<Denial>,
    lost: AtomicU64,
}

/// Queue capacity.
const WAITING_MAX: usize = 256;

impl Denials {
    pub(crate) fn new() -> Self {
        Self { ring: ArrayQueue::new(WAITING_MAX), lost: AtomicU64::new(0) }
    }

    pub(crate) fn push(&self, denial: Denial) {
        if self.ring.push(denial).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether the queue has room. If not, counts one denial as lost.
    pub(crate) fn has_room(&self) -> bool {
        let has_room = !self.ring.is_full();
        if !has_room {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        has_room
    }

    /// Removes and returns the oldest denial.
    pub fn take(&self) -> Option<Denial> {
        self.ring.pop()
    }

    /// Returns and resets the number of denials lost to overflow.
    pub fn take_lost(&self) -> u64 {
        self.lost.swap(0, Ordering::Relaxed)
    }
}
