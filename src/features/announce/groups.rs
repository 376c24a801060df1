//! Membership in IPv6 multicast groups, so that the interface and MLD-snooping switches (RFC 4541)
//! deliver the neighbor solicitations for the announced addresses.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv6Addr, UdpSocket};

/// Maximum number of groups per socket. They are charged to `net.core.optmem_max`, whose smallest
/// default holds about 360.
const PER_SOCKET_MAX: usize = 128;

/// The groups of one interface, with the sockets that hold them.
#[derive(Debug, Default)]
pub(super) struct Groups(Vec<(UdpSocket, BTreeSet<Ipv6Addr>)>);

impl Groups {
    /// Joins the `wanted` groups on the interface `ifindex`, and leaves all others.
    ///
    /// # Errors
    /// Fails if a group cannot be joined, for example if the interface has no IPv6.
    pub(super) fn set(&mut self, ifindex: u32, mut wanted: BTreeSet<Ipv6Addr>) -> io::Result<()> {
        for (socket, joined) in &mut self.0 {
            for group in joined.extract_if(.., |group| !wanted.remove(group)) {
                socket.leave_multicast_v6(&group, ifindex)?;
            }
        }
        self.0.retain(|(_, joined)| !joined.is_empty());
        for group in wanted {
            let with_room = self.0.iter().position(|(_, joined)| joined.len() < PER_SOCKET_MAX);
            let ix = with_room.unwrap_or(self.0.len());
            if with_room.is_none() {
                self.0.push((UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?, BTreeSet::new()));
            }
            let (socket, joined) = &mut self.0[ix];
            socket.join_multicast_v6(&group, ifindex)?;
            joined.insert(group);
        }
        Ok(())
    }
}
