//! Addresses, routes and MTU of the interfaces inside pods.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use cni::link::{self, ExistingInterface, PodInterface};
use ipam::{Allocation, Attachment};
use ipnetwork::IpNetwork;

use super::{AttachError, LocalPods, device};
use crate::control::context::Context;
use crate::control::node::NodeState;
use crate::control::problems::Topic;
use crate::control::repairs::Subject;

/// Bounds of the backoff after configuring an interface fails. An attempt can take a second.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// Maximum number of failed attempts per call, which bounds how long the control plane is blocked.
const FAILURES_MAX: u32 = 2;

impl LocalPods {
    /// Applies the current MTU and gateways to all interfaces.
    pub(in crate::control) fn configure_all(&mut self, cx: &mut Context, node: &NodeState) {
        let (mtu, now) = (node.pod_mtu(), Instant::now());
        for port in self.attached.values_mut() {
            (port.mtu, port.configure_at) = (mtu, Some(now));
        }
        cx.dirty.tables = true;
        self.configure_due(cx, node);
    }

    /// Schedules the interface of a reattached pod for [`LocalPods::configure_due`].
    pub(in crate::control) fn schedule(&mut self, attachment: &Attachment) {
        if let Some(port) = self.attached.get_mut(attachment) {
            port.configure_at = Some(Instant::now());
        }
    }

    /// Configures the interfaces that are due.
    pub(in crate::control) fn configure_due(&mut self, cx: &mut Context, node: &NodeState) {
        let now = Instant::now();
        let due = self.attached.iter().filter_map(|(attachment, port)| {
            let at = port.configure_at.filter(|at| *at <= now)?;
            Some((at, attachment.clone()))
        });
        // Oldest first, so that repeated failures do not starve other pods.
        let mut due: Vec<(Instant, Attachment)> = due.collect();
        due.sort_unstable();
        let mut failures = 0;
        for (_, attachment) in due {
            // Each failure may have blocked for a second. Leave the rest for the next call.
            if failures == FAILURES_MAX {
                break;
            }
            let Some(allocation) = self.ipam.get(&attachment) else { continue };
            let configured = Self::refresh(cx, node, allocation);
            let Some(port) = self.attached.get_mut(&attachment) else { continue };
            if let Err(error) = configured {
                failures += 1;
                port.backoff = (port.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
                port.configure_at = Some(Instant::now() + port.backoff);
                let problem = format!(
                    "pod {attachment} may lack addresses or routes, or have an old MTU: \
                     {error}. Retrying"
                );
                cx.diagnostics.raise(Topic::Pod(attachment), problem);
            } else {
                (port.configure_at, port.backoff) = (None, Duration::ZERO);
                cx.diagnostics.clear(&Topic::Pod(attachment));
            }
        }
    }

    /// Updates the interface of a running pod and keeps what the pod changed. Only a new device, or
    /// a new gateway after the node lost its subnet, leads to a full configuration.
    fn refresh(cx: &Context, node: &NodeState, allocation: &Allocation) -> Result<(), AttachError> {
        let Some(netns) = allocation.record.port.netns() else { return Ok(()) };
        let Some(mut existing) = ExistingInterface::find(&netns.path, allocation.mac.0)? else {
            return Self::configure(cx, node, allocation).map(drop);
        };
        let wanted = pod_interface(cx, node, allocation);
        if let Some(pair) = device::pair_of(allocation) {
            pair.connect(&netns.path, &allocation.attachment.ifname)?;
        }
        if existing.has_stale_gateways(&wanted) {
            link::configure_pod(&netns.path, &existing.link().name, &wanted)?;
        } else if node.underlay().is_some() && node.mtu_problem().is_none() {
            // An MTU that is too small for IPv6 would remove the pod's IPv6 addresses for good.
            existing.update_mtu(&wanted)?;
        }
        Ok(existing.forget_gateways(&wanted)?)
    }

    /// Sets the addresses, routes and MTU of a pod's interface. Returns the routes.
    pub(in crate::control) fn configure(
        cx: &Context,
        node: &NodeState,
        allocation: &Allocation,
    ) -> Result<Vec<(IpNetwork, IpAddr)>, AttachError> {
        let Some(netns) = allocation.record.port.netns() else { return Ok(Vec::new()) };
        let ifname = &allocation.attachment.ifname;
        if let Some(pair) = device::pair_of(allocation) {
            pair.connect(&netns.path, ifname)?;
        }
        Ok(link::configure_pod(&netns.path, ifname, &pod_interface(cx, node, allocation))?)
    }

    /// Restores the host's devices of veth pods and added ports, where they were changed.
    pub(in crate::control) fn repair_host_devices(&self, cx: &mut Context) {
        let mut problem = None;
        for held in self.ipam.iter() {
            if self.attached.get(&held.attachment).is_none_or(|port| port.configure_at.is_some()) {
                continue;
            }
            match device::repair_host_side(held) {
                Ok(Some(drift)) => {
                    cx.diagnostics.repaired(Subject::PodDevices, &drift, Instant::now());
                }
                Ok(None) => {}
                Err(error) => {
                    problem = Some(format!(
                        "cannot restore the host's devices of {}: {error}",
                        held.attachment
                    ));
                }
            }
        }
        cx.diagnostics.set_host_problem(Subject::PodDevices, problem);
    }
}

fn pod_interface(cx: &Context, node: &NodeState, allocation: &Allocation) -> PodInterface {
    PodInterface {
        mac: allocation.mac.0,
        mtu: u32::from(node.pod_mtu()),
        addresses: allocation.addresses().collect(),
        gateways: gateways_of(node, allocation),
        ranges: cx.config.lease.ranges.clone(),
        is_secondary: cx.config.secondary,
    }
}

/// Returns the gateways for the pod's address families.
pub(in crate::control) fn gateways_of(node: &NodeState, allocation: &Allocation) -> Vec<IpAddr> {
    let mut gateways = node.gateways();
    gateways.retain(|gateway| match gateway {
        IpAddr::V4(_) => allocation.v4.is_some(),
        IpAddr::V6(_) => allocation.v6.is_some(),
    });
    gateways
}
