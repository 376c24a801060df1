//! Addresses, routes and MTU of the interfaces inside pods.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use cni::link::{self, PodInterface};
use ipam::{Allocation, Attachment};
use ipnetwork::IpNetwork;

use super::{AttachError, LocalPods, device};
use crate::control::context::Context;
use crate::control::node::NodeState;
use crate::control::problems::Topic;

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

    /// Configures the interfaces for which it is time.
    pub(in crate::control) fn configure_due(&mut self, cx: &mut Context, node: &NodeState) {
        let now = Instant::now();
        let due = self.attached.iter().filter_map(|(attachment, port)| {
            let at = port.configure_at.filter(|at| *at <= now)?;
            Some((at, attachment.clone()))
        });
        // Who has waited longest comes first, so that those that fail again and again hold up nobody.
        let mut due: Vec<(Instant, Attachment)> = due.collect();
        due.sort_unstable();
        let mut failures = 0;
        for (_, attachment) in due {
            // Each may have waited for a pod's kernel for a second. The others have their turn next time.
            if failures == FAILURES_MAX {
                break;
            }
            let Some(allocation) = self.ipam.get(&attachment) else { continue };
            let configured = Self::configure(cx, node, allocation);
            let Some(port) = self.attached.get_mut(&attachment) else { continue };
            if let Err(error) = configured {
                failures += 1;
                port.backoff = (port.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
                port.configure_at = Some(Instant::now() + port.backoff);
                let problem = format!(
                    "pod {attachment} may lack addresses or routes, or have an old MTU: {error}. It is tried again"
                );
                cx.diagnostics.raise(Topic::Pod(attachment), problem);
            } else {
                (port.configure_at, port.backoff) = (None, Duration::ZERO);
                cx.diagnostics.clear(&Topic::Pod(attachment));
            }
        }
    }

    /// Gives a pod's interface its addresses, routes and MTU. Returns where it leads.
    pub(in crate::control) fn configure(
        cx: &Context,
        node: &NodeState,
        allocation: &Allocation,
    ) -> Result<Vec<(IpNetwork, IpAddr)>, AttachError> {
        let Some(netns) = allocation.record.port.netns() else {
            return Ok(Vec::new());
        };
        if let Some(pair) = device::pair_of(allocation) {
            pair.connect(&netns.path, &allocation.attachment.ifname)?;
        }
        let interface = PodInterface {
            mac: allocation.mac.0,
            mtu: u32::from(node.pod_mtu()),
            addresses: allocation.addresses().collect(),
            gateways: gateways_of(node, allocation),
            ranges: cx.config.lease.ranges.clone(),
            is_secondary: cx.config.secondary,
        };
        Ok(link::configure_pod(&netns.path, &allocation.attachment.ifname, &interface)?)
    }
}

/// The gateways of the families that the pod has an address of.
pub(in crate::control) fn gateways_of(node: &NodeState, allocation: &Allocation) -> Vec<IpAddr> {
    let mut gateways = node.gateways();
    gateways.retain(|gateway| match gateway {
        IpAddr::V4(_) => allocation.v4.is_some(),
        IpAddr::V6(_) => allocation.v6.is_some(),
    });
    gateways
}
