//! Tracking of what pods do to their interfaces after ADD.
//!
//! The `tuning` plugin and KubeVirt change the MAC address, which the switch must know. An interface that
//! goes down loses its routes. A netlink subscription would keep the pod's namespace alive, so the
//! interfaces are polled.

use std::time::{Duration, Instant};

use cni::link::{ExistingInterface, LinkError};
use ipam::Attachment;
use vswitch::mac::Mac;

use super::{Attached, LocalPods, added_addresses, listeners, next_hops};

/// How long after ADD an interface is polled on every call, for the rest of the plugin chain.
const CHAIN_TIME: Duration = Duration::from_secs(3);

/// How long an interface may be down before that is a problem. Renaming one takes it down briefly.
const DOWN_TIME_MAX: Duration = Duration::from_secs(3);

/// The longest interval between the polls of a container that can add addresses.
const ADDED_INTERVAL: Duration = Duration::from_secs(5);

/// Time after which a call polls no further interface.
const POLL_TIME_MAX: Duration = Duration::from_millis(50);

impl LocalPods {
    /// Polls the interfaces that are new, down or have added addresses, and one other. Polls all if the node's count of
    /// `unexpected` frames has grown, which a new MAC address or gateway causes. Call this once a second.
    pub(in crate::control) fn poll_interfaces(&mut self, unexpected: u64) {
        let suspects_all = std::mem::replace(&mut self.unexpected, unexpected) != unexpected;
        let started = Instant::now();
        let mut ports: Vec<_> = self.attached.iter().collect();
        ports.sort_unstable_by_key(|(_, port)| port.polled);
        let due = ports.into_iter().enumerate().filter(|(rank, (_, port))| {
            let is_new = port.polled < port.opened + CHAIN_TIME;
            let may_have_moved = port
                .added
                .as_ref()
                .is_some_and(|added| !added.is_empty() || port.polled + ADDED_INTERVAL < started);
            *rank == 0 || suspects_all || is_new || may_have_moved || port.down_since.is_some()
        });
        let due: Vec<_> = due.map(|(_, (attachment, _))| attachment.clone()).collect();
        for attachment in due.iter().take_while(|_| started.elapsed() < POLL_TIME_MAX) {
            // The pod may be about to be deleted.
            if let Err(error) = self.poll_interface(attachment) {
                tracing::debug!(%attachment, "cannot read the pod's interface: {error}");
            }
        }
    }

    /// Describes the interfaces that stay down.
    pub(in crate::control) fn down_problem(&self, now: Instant) -> Option<String> {
        let stays_down =
            |port: &Attached| port.down_since.is_some_and(|since| now >= since + DOWN_TIME_MAX);
        let mut down = self.attached.iter().filter(|(_, port)| stays_down(port));
        let (first, _) = down.next()?;

        let name = self.name_of(first)?;
        let others = match down.count() {
            0 => String::new(),
            count => format!(", and so are {count} others"),
        };
        Some(format!(
            "the interface of pod {name} is down{others}. Set it up from inside the pod, or restart the pod"
        ))
    }

    pub(super) fn name_of(&self, attachment: &Attachment) -> Option<String> {
        let pod = self.ipam.get(attachment)?.record.pod.as_ref();
        let named = pod.map(|pod| format!("{}/{}", pod.namespace, pod.name));
        Some(named.unwrap_or_else(|| attachment.to_string()))
    }

    /// Updates a port from its interface. Returns the interface's MAC address, if it has replaced the assigned one.
    pub(in crate::control) fn poll_interface(
        &mut self,
        attachment: &Attachment,
    ) -> Result<Option<Mac>, LinkError> {
        let Some(port) = self.attached.get_mut(attachment) else { return Ok(None) };
        port.polled = Instant::now();
        let Some(held) = self.ipam.get(attachment) else { return Ok(None) };
        let Some(netns) = super::device::netns_of(held) else { return Ok(None) };
        let assigned = Mac(held.mac.0);
        let mut changed = None;
        let mut mac = assigned;
        if let Some(mut interface) = ExistingInterface::find(&netns.path, assigned.0)? {
            follow_state(port, &mut interface)?;
            port.next_hops =
                next_hops::pin(&mut interface, held, &self.known_pods, &port.next_hops)?;
            port.added = added_addresses::read(&mut interface, held)?;
            port.link_local = added_addresses::link_local(&mut interface, held)?;
            let has_ipv6_disabled = listeners::has_ipv6_disabled(held, &mut interface)?;
            port.has_ipv6_disabled = Some(has_ipv6_disabled);
            port.ipv4_only = listeners::ipv4_only(held, &netns.path, has_ipv6_disabled)?;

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

/// Notes that the interface is down, or schedules it for configuration if it has been.
fn follow_state(port: &mut Attached, interface: &mut ExistingInterface) -> Result<(), LinkError> {
    if !interface.link().is_up {
        port.down_since.get_or_insert(port.polled);
        return Ok(());
    }

    port.down_since = None;
    if port.configure_at.is_none() && !interface.has_pinned_gateways()? {
        port.configure_at = Some(port.polled);
    }
    Ok(())
}

/// Returns the address of a virtual machine, if those that its bridge has `seen` leave no doubt.
fn of_guest(seen: &[[u8; 6]], assigned: Mac) -> Option<Mac> {
    match seen {
        [only] => Some(Mac(*only)),
        _ => seen.contains(&assigned.0).then_some(assigned),
    }
}
