//! Tracking of MAC addresses that change after ADD, as with the `tuning` plugin or KubeVirt.
//!
//! The switch accepts one source address per port and sends to that address. A netlink subscription
//! would keep the pod's namespace alive, so the interfaces are polled.

use std::time::{Duration, Instant};

use cni::link::{ExistingInterface, LinkError};
use ipam::Attachment;
use vswitch::mac::Mac;

use super::LocalPods;

/// How long after ADD an interface is polled on every call, for the rest of the plugin chain.
const CHAIN_TIME: Duration = Duration::from_secs(3);

/// Minimum interval between polls of an interface without a sign of a change.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Time after which a call polls no further interface.
const POLL_TIME_MAX: Duration = Duration::from_millis(50);

impl LocalPods {
    /// Polls new interfaces and one other. Polls all if the node's count of `spoofed` frames has
    /// grown. Call this once a second.
    pub(in crate::control) fn follow_macs(&mut self, spoofed: u64) {
        let suspects_all = std::mem::replace(&mut self.spoofed, spoofed) != spoofed;
        let started = Instant::now();
        let mut ports: Vec<_> = self.attached.iter().collect();
        ports.sort_unstable_by_key(|(_, port)| port.mac_polled);
        let due = ports.into_iter().enumerate().filter(|(rank, (_, port))| {
            let is_next = *rank == 0 && started >= port.mac_polled + IDLE_INTERVAL;
            is_next || suspects_all || port.mac_polled < port.opened + CHAIN_TIME
        });
        let due: Vec<_> = due.map(|(_, (attachment, _))| attachment.clone()).collect();
        for attachment in due.iter().take_while(|_| started.elapsed() < POLL_TIME_MAX) {
            // The pod may be about to be deleted.
            if let Err(error) = self.follow_mac(attachment) {
                tracing::debug!(%attachment, "cannot read the pod's MAC address: {error}");
            }
        }
    }

    /// Updates a port's MAC address from its interface. Returns the interface's, if it has replaced the assigned one.
    pub(in crate::control) fn follow_mac(
        &mut self,
        attachment: &Attachment,
    ) -> Result<Option<Mac>, LinkError> {
        let Some(port) = self.attached.get_mut(attachment) else { return Ok(None) };
        port.mac_polled = Instant::now();
        let Some(held) = self.ipam.get(attachment) else { return Ok(None) };
        let Some(netns) = super::device::netns_of(held) else { return Ok(None) };
        let assigned = Mac(held.mac.0);
        let mut changed = None;
        let mut mac = assigned;
        if let Some(mut interface) = ExistingInterface::find(&netns.path, assigned.0)? {
            if let Some(in_use) = interface.mac_in_use(&port.addresses)? {
                mac = Mac(in_use);
                changed = Some(mac).filter(|mac| *mac != assigned);
            } else if let Some(seen) = interface.bridged_macs()? {
                mac = of_guest(&seen, assigned).unwrap_or(port.mac);
            }
        }

        if mac != port.mac {
            tracing::debug!(%attachment, %mac, "the pod's MAC address changed");
            port.mac = mac;
        }
        Ok(changed)
    }
}

/// Returns the address of a virtual machine, if those that its bridge has `seen` leave no doubt.
fn of_guest(seen: &[[u8; 6]], assigned: Mac) -> Option<Mac> {
    match seen {
        [only] => Some(Mac(*only)),
        _ => seen.contains(&assigned.0).then_some(assigned),
    }
}
