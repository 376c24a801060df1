//! The containers that were already running when their runtime described them, as after a boot.
//!
//! They stay blocked until their namespace translates the addresses in their subnets. A connection that
//! has been waiting for such an address would otherwise leave by the host's default route, and fail there.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipam::{Allocation, Ipam};

use super::{Containers, UNIDENTIFIED, unidentified};
use crate::control::pods::device;

/// The pod addresses of those that wait.
#[derive(Debug, Default)]
pub(in crate::control) struct Late(BTreeSet<IpAddr>);

impl Late {
    /// Call this before an interface gets its labels.
    pub(super) fn note(&mut self, held: &Allocation) {
        if held.record.labels.contains_key(UNIDENTIFIED) && device::netns_of(held).is_some() {
            self.0.extend(held.addresses());
        }
    }

    /// Returns the addresses of all containers whose traffic is blocked.
    pub(in crate::control) fn blocked(&self, ipam: &Ipam) -> impl Iterator<Item = IpAddr> {
        unidentified(ipam).flat_map(Allocation::addresses).chain(self.0.iter().copied())
    }
}

impl Containers<'_> {
    /// Returns the waiting addresses for which [`Self::views`] is complete.
    pub(crate) fn late(&self) -> BTreeSet<IpAddr> {
        let ipam = self.pods.ipam();
        let mut complete = self.docker.late.0.clone();

        for unknown in unidentified(ipam).filter_map(device::netns_of) {
            let beside = ipam.iter().filter(|held| device::netns_of(held) == Some(unknown));
            for address in beside.flat_map(Allocation::addresses) {
                complete.remove(&address);
            }
        }
        complete
    }

    pub(crate) fn unblock(&mut self, addresses: &BTreeSet<IpAddr>) {
        self.docker.late.0.retain(|address| !addresses.contains(address));
        self.cx.dirty.pods = true;
    }
}
