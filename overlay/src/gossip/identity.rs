//! Member identity in the failure detector.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::node_id::NodeId;

/// Exclusive upper bound for received counters, so that a peer cannot raise a counter to a value
/// that its owner cannot exceed.
pub(crate) const COUNTER_MAX: u64 = 1 << 48;

/// One incarnation of a node at an address.
///
/// The failure detector treats two identities as the same member if both ID *and* address match. A
/// restarted node has a higher incarnation and replaces its predecessor immediately. Clones of one
/// ID, or two nodes with one address, remain separate members: they are reported as a conflict
/// instead of repeatedly evicting each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) id: NodeId,
    pub(super) address: SocketAddr,
    pub(super) incarnation: u64,
}

impl Identity {
    /// Returns whether the incarnation is in range and the address is a valid destination.
    pub(super) fn is_valid(&self) -> bool {
        self.incarnation < COUNTER_MAX && is_reachable(self.address)
    }
}

/// Returns whether `address` is a valid unicast destination.
pub(super) fn is_reachable(address: SocketAddr) -> bool {
    let ip = address.ip();
    let broadcast = ip == IpAddr::from([255, 255, 255, 255]);
    address.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && !broadcast
}

impl foca::Identity for Identity {
    type Addr = (NodeId, SocketAddr);

    fn renew(&self) -> Option<Self> {
        Some(Self { incarnation: self.incarnation + 1, ..*self })
    }

    fn addr(&self) -> Self::Addr {
        (self.id, self.address)
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.incarnation > adversary.incarnation
    }
}

#[cfg(test)]
mod tests {
    use foca::Identity as _;

    use super::*;

    #[test]
    fn renewed_identity_replaces_old_one() {
        let old = Identity {
            id: NodeId([1; 16]),
            address: "192.0.2.1:7946".parse().unwrap(),
            incarnation: 7,
        };
        let new = old.renew().unwrap();
        assert_eq!(new.addr(), old.addr());
        assert!(new.win_addr_conflict(&old) && !old.win_addr_conflict(&new));
    }

    #[test]
    fn unreachable_identities_are_invalid() {
        let identity = |address: &str, incarnation| Identity {
            id: NodeId([1; 16]),
            address: address.parse().unwrap(),
            incarnation,
        };
        assert!(identity("192.0.2.1:7946", 1).is_valid());
        assert!(identity("127.0.0.1:1", 0).is_valid());
        for wrong in ["0.0.0.0:1", "[::]:1", "224.0.0.1:1", "255.255.255.255:1", "192.0.2.1:0"] {
            assert!(!identity(wrong, 1).is_valid(), "{wrong}");
        }
        assert!(!identity("192.0.2.1:7946", COUNTER_MAX).is_valid());
    }
}
