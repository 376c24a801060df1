//! The addresses that a program in a container adds in its network's subnet, as keepalived does.

use std::net::IpAddr;

use cni::link::{ADDED_MAX, ExistingInterface, LinkError};
use ipam::Allocation;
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

impl LocalPods {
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
