//! What the probes of the fast path have found.

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;
use vswitch::mac::Mac;

use super::route::flag;

/// The packet forms that work for each peer.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PacketForms {
    /// Whether the switch has the tunnel's port, so that only it reaches other nodes.
    pub is_encrypted: bool,
    /// Otherwise, the peers whose tunnel is encrypted. The programs get no route to them.
    pub encrypted: BTreeSet<Mac>,
    /// Whether tunnel packets must leave through a VPN device.
    pub is_bound: bool,
    /// The subnets whose direct path works.
    pub direct: BTreeSet<IpNetwork>,
    /// The peers whose unencapsulated packets have been rejected.
    pub distrusted: BTreeSet<Mac>,
    /// The peers that packets without a UDP checksum do not reach.
    pub need_checksum: BTreeSet<Mac>,
    /// The peers that the packets of the vxlan device do not reach.
    pub need_socket: BTreeSet<Mac>,
    /// Whether the host's firewall would treat those packets differently from the daemon's.
    pub has_owner_rules: bool,
}

impl PacketForms {
    pub(super) fn device_flag(&self) -> u8 {
        if self.is_bound { flag::VIA_BOUND } else { flag::VIA_DEVICE }
    }
}
