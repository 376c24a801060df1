//! The addresses that a program in a container adds in its network's subnet, as keepalived does.

use std::net::IpAddr;

use cni::link::{ExistingInterface, LinkError};
use ipam::Allocation;
use plan::inputs::membership;

use super::LocalPods;

/// Maximum number of added addresses of one interface.
const ADDED_MAX: usize = 16;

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
    /// Returns the records that differ from their interfaces in those addresses, with new labels.
    pub(in crate::control) fn with_new_added_addresses(&self) -> Vec<Allocation> {
        let changed = self.attached.iter().filter_map(|(attachment, port)| {
            let found = port.added.as_ref()?;
            let held = self.ipam.get(attachment)?;
            let network = membership::network_of(held)?;
            (*found != membership::added_to(held)).then(|| {
                let mut held = held.clone();
                membership::set_added(&mut held.record.labels, network, found);
                held
            })
        });
        changed.collect()
    }
}
