//! The addresses that a program in a container adds in its network's subnet, as keepalived does.

use std::net::IpAddr;

use cni::link::{ADDED_MAX, ExistingInterface, LinkError};
use ipam::{Allocation, Attachment};
use plan::inputs::membership::{self, IPV6_DISABLED};

use super::LocalPods;

/// Returns those of an interface, or `None` if its network has no subnet.
pub(super) fn read(
    interface: &mut ExistingInterface,
    held: &Allocation,
) -> Result<Option<Vec<IpAddr>>, LinkError> {
    let Some(own) = membership::of_interface(held).filter(|own| !own.subnets.is_empty()) else {
        return Ok(None);
    };
    let is_added = |address: &IpAddr| {
        own.subnets.iter().any(|subnet| subnet.contains(*address)) && !own.fixed.contains(address)
    };

    let added = interface.addresses()?.into_iter().filter(is_added);
    Ok(Some(added.take(ADDED_MAX).collect()))
}

/// Returns an IPv4 link-local address that a container's network does not carry, as from `--link-local-ip`.
pub(super) fn link_local(
    interface: &mut ExistingInterface,
    held: &Allocation,
) -> Result<Option<IpAddr>, LinkError> {
    let Some(own) = membership::of_interface(held) else { return Ok(None) };
    let is_link_local = |address: &IpAddr| matches!(address, IpAddr::V4(v4) if v4.is_link_local());
    let is_carried = |address: &IpAddr| {
        held.addresses().any(|own| own == *address)
            || own.subnets.iter().any(|subnet| subnet.contains(*address))
    };

    let addresses = interface.addresses()?.into_iter();
    Ok(addresses.filter(is_link_local).find(|address| !is_carried(address)))
}

impl LocalPods {
    /// Returns the address that [`link_local`] has last found for an interface.
    pub(in crate::control) fn link_local_address(&self, attachment: &Attachment) -> Option<IpAddr> {
        self.attached.get(attachment)?.link_local
    }

    /// Returns the records that differ from their interfaces in those addresses, or in having IPv6, with new labels.
    pub(in crate::control) fn with_changed_addresses(&self) -> Vec<Allocation> {
        let changed = self.attached.iter().filter_map(|(attachment, port)| {
            let held = self.ipam.get(attachment)?;
            let network = membership::network_of(held)?;
            let added = port.added.as_ref().filter(|found| **found != membership::added_to(held));
            let was_disabled = held.record.labels.contains_key(IPV6_DISABLED);
            let is_disabled = port.has_ipv6_disabled.unwrap_or(was_disabled);
            if added.is_none() && is_disabled == was_disabled {
                return None;
            }

            let mut held = held.clone();
            let labels = &mut held.record.labels;
            if let Some(found) = added {
                membership::set_added(labels, network, found);
            }
            labels.remove(IPV6_DISABLED);
            labels.extend(is_disabled.then(|| (IPV6_DISABLED.to_owned(), String::new())));
            Some(held)
        });
        changed.collect()
    }
}
