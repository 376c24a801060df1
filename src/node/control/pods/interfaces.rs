//! Addresses, routes and MTU of the interfaces inside pods.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use api::containers::PODMAN;
use cni::link::{self, ExistingInterface, PodInterface};
use ipam::{Allocation, Attachment};
use ipnetwork::IpNetwork;
use plan::inputs::membership;
use vswitch::mac::Mac;

use super::{AttachError, LocalPods, device, wiring};
use crate::control::cluster::ClusterView;
use crate::control::context::Context;
use crate::control::diagnostics::{Repaired, Subject};
use crate::control::node::NodeState;

/// Bounds of the backoff after configuring an interface fails. An attempt can take a second.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// Maximum number of failed attempts per call, which bounds how long the control plane is blocked.
const FAILURES_MAX: u32 = 2;

impl LocalPods {
    /// Schedules all interfaces for the current MTU and gateways.
    pub(in crate::control) fn schedule_all(&mut self, node: &NodeState) {
        let (mtu, now) = (node.pod_mtu(), Instant::now());
        for port in self.attached.values_mut() {
            (port.mtu, port.configure_at) = (mtu, Some(now));
        }
    }

    /// Schedules the interface of a reattached pod for [`LocalPods::configure_due`].
    pub(in crate::control) fn schedule(&mut self, attachment: &Attachment) {
        if let Some(port) = self.attached.get_mut(attachment) {
            port.configure_at = Some(Instant::now());
        }
    }

    /// Configures the interfaces that are due.
    pub(in crate::control) fn configure_due(
        &mut self,
        cx: &mut Context,
        node: &NodeState,
        cluster: &ClusterView,
    ) {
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
            let configured = Self::refresh(cx, node, cluster, allocation);
            let Some(port) = self.attached.get_mut(&attachment) else { continue };
            if let Err(error) = configured {
                failures += 1;
                port.backoff = (port.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
                port.configure_at = Some(Instant::now() + port.backoff);
                let problem = format!(
                    "pod {attachment} may lack addresses or routes, or have an old MTU: \
                     {error}. Retrying"
                );
                cx.diagnostics.raise(Subject::Pod(attachment), problem);
            } else {
                (port.configure_at, port.backoff) = (None, Duration::ZERO);
                self.check_overlap(cx, &attachment);
                cx.diagnostics.clear(Subject::Pod(attachment));
            }
        }
    }

    /// Records the ranges of a secondary network that the pod routes through another interface.
    pub(in crate::control) fn check_overlap(&mut self, cx: &Context, attachment: &Attachment) {
        let held = self.ipam.get(attachment).filter(|_| cx.config.secondary);
        let (Some(held), Some(port)) = (held, self.attached.get_mut(attachment)) else { return };
        let Some(netns) = device::netns_of(held) else { return };
        let shadowed = ExistingInterface::find(&netns.path, held.mac.0).and_then(|found| {
            found.map_or_else(
                || Ok(Vec::new()),
                |mut interface| interface.shadowed(&cx.config.lease.ranges),
            )
        });
        match shadowed {
            Ok(shadowed) => port.shadowed = shadowed,
            Err(error) => tracing::warn!(%attachment, "cannot read the pod's routes: {error}"),
        }
    }

    /// Reports a pod that has no interface with a route to this network.
    pub(in crate::control) fn report_overlap(&self, cx: &mut Context) {
        let netns_of = |attachment| Some(self.ipam.get(attachment)?.record.port.netns()?.inode);
        let (routed, shadowed): (Vec<_>, Vec<_>) =
            self.attached.iter().partition(|(_, port)| port.shadowed.is_empty());
        let found = shadowed.into_iter().find_map(|(attachment, port)| {
            let has_route = routed.iter().any(|(other, _)| netns_of(other) == netns_of(attachment));
            Some((attachment, port.shadowed.first()?)).filter(|_| !has_route)
        });
        let problem = found.map(|(attachment, range)| {
            format!(
                "the range {range} overlaps another network of pod {attachment}, so connections to \
                 it leave by the other interface unless they are bound to this one. Set `ranges` \
                 under [lease] to a range that no other network uses"
            )
        });
        cx.diagnostics.set_problem(Subject::NetworkOverlap, problem);
    }

    /// Updates the interface of a running pod and keeps what the pod changed. Only a new device, or
    /// a new gateway after the node lost its subnet, leads to a full configuration.
    fn refresh(
        cx: &Context,
        node: &NodeState,
        cluster: &ClusterView,
        allocation: &Allocation,
    ) -> Result<(), AttachError> {
        let Some(netns) = device::netns_of(allocation) else {
            return Ok(wiring::connect_macvlan(cx, allocation)?);
        };
        let Some(mut existing) = ExistingInterface::find(&netns.path, allocation.mac.0)? else {
            return Self::configure(cx, node, cluster, allocation).map(drop);
        };
        let wanted = pod_interface(cx, node, cluster, allocation);
        wiring::connect_macvlan(cx, allocation)?;
        prepare_for_ecmp(cx, &netns.path);
        if existing.has_stale_gateways(&wanted) {
            let (name, pinned) = (&existing.link().name, cluster_ranges(cx, cluster));
            link::configure_pod_with(&netns.path, name, &wanted, &pinned)?;
        } else if node.underlay().is_some() && node.mtu_problem().is_none() {
            // An MTU that is too small for IPv6 would remove the pod's IPv6 addresses for good.
            existing.update_mtu(&wanted)?;
        }
        if !device::is_docker(allocation) {
            let ifname = &allocation.attachment.ifname;
            existing.restore_after_down(ifname, &wanted, &cluster_ranges(cx, cluster))?;
        } else if existing.link().is_up {
            // Docker maintains the default route, and a VPN client may delete it.
            let keeps_replies = membership::rank(allocation) > 0
                && !existing.has_default_route(&wanted.gateways)?;
            existing.route_by_rules(&wanted, &cluster_ranges(cx, cluster), keeps_replies)?;
        }
        // A pod that has set its interface down cannot have neighbours.
        if existing.link().is_up {
            existing.pin_gateways(&wanted, Mac::ROUTER.0)?;
        }
        Ok(())
    }

    /// Gives the default route of a Docker container to the interface `chosen`, if one of the `others` has it.
    pub(in crate::control) fn move_default_route(
        cx: &Context,
        node: &NodeState,
        cluster: &ClusterView,
        chosen: &Allocation,
        others: &[Allocation],
    ) -> Result<(), AttachError> {
        let Some(mut interface) = Self::running_interface(chosen)? else { return Ok(()) };
        if !interface.take_default_route(&gateways_of(node, chosen))? {
            return Ok(());
        }

        for other in others {
            if let Some(mut interface) = Self::running_interface(other)? {
                let wanted = pod_interface(cx, node, cluster, other);
                interface.route_by_rules(&wanted, &cluster_ranges(cx, cluster), true)?;
            }
        }
        Ok(())
    }

    /// Finds the interface of a Docker container, if it is up. The namespace may not exist yet, or any more.
    pub(in crate::control) fn running_interface(
        held: &Allocation,
    ) -> Result<Option<ExistingInterface>, AttachError> {
        let netns = held.record.port.netns().filter(|netns| cni::netns::is_netns(&netns.path));
        let Some(netns) = netns else { return Ok(None) };

        let found = ExistingInterface::find(&netns.path, held.mac.0)?;
        Ok(found.filter(|interface| interface.link().is_up))
    }

    /// Sends all packets from an interface's addresses through it, whatever the default route.
    pub(in crate::control) fn route_replies(allocation: &Allocation) -> Result<(), AttachError> {
        if let Some(netns) = device::netns_of(allocation)
            && let Some(mut interface) = ExistingInterface::find(&netns.path, allocation.mac.0)?
        {
            allocation.addresses().try_for_each(|address| interface.route_from(address))?;
        }
        Ok(())
    }

    /// Sets the addresses, routes and MTU of a pod's interface. Returns the routes.
    pub(in crate::control) fn configure(
        cx: &Context,
        node: &NodeState,
        cluster: &ClusterView,
        allocation: &Allocation,
    ) -> Result<Vec<(IpNetwork, IpAddr)>, AttachError> {
        wiring::connect_macvlan(cx, allocation)?;
        let Some(netns) = device::netns_of(allocation) else { return Ok(Vec::new()) };
        let ifname = &allocation.attachment.ifname;
        prepare_for_ecmp(cx, &netns.path);
        let wanted = pod_interface(cx, node, cluster, allocation);
        let routes =
            link::configure_pod_with(&netns.path, ifname, &wanted, &cluster_ranges(cx, cluster))?;
        if let Some(mut interface) = ExistingInterface::find(&netns.path, allocation.mac.0)? {
            interface.pin_gateways(&wanted, Mac::ROUTER.0)?;

            // podman does not call this plugin when the container leaves a bridge that has the default route.
            let is_first = allocation.record.network == PODMAN && membership::rank(allocation) == 0;
            for gateway in wanted.gateways.iter().filter(|_| is_first && !wanted.is_secondary) {
                if !routes.iter().any(|(range, via)| range.prefix() == 0 && via == gateway) {
                    interface.add_fallback_route(*gateway)?;
                }
            }
        }
        Ok(routes)
    }

    /// Restores the host's devices of veth pods and added ports, where they were changed.
    pub(in crate::control) fn repair_host_devices(&self, cx: &mut Context) {
        let mut problem = None;
        for held in self.ipam.iter() {
            if self.attached.get(&held.attachment).is_none_or(|port| port.configure_at.is_some()) {
                continue;
            }
            match wiring::repair_host_side(cx, held) {
                Ok(Some(drift)) => {
                    cx.diagnostics.repaired(Repaired::PodDevices, &drift, Instant::now());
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
        cx.diagnostics.set_problem(Subject::PodDevices, problem);
    }
}

/// Returns the destinations that must keep using this interface if the default route moves.
pub(in crate::control) fn cluster_ranges(cx: &Context, cluster: &ClusterView) -> Vec<IpNetwork> {
    let services = cluster.service_tables();
    let mut ranges = [&cx.config.lease.ranges, services.ranges()].concat();
    let is_outside = |dns: &&IpAddr| !ranges.iter().any(|range| range.contains(**dns));
    let dns: Vec<_> = services.names().iter().filter(is_outside).copied().collect();
    ranges.extend(dns.into_iter().map(IpNetwork::from));
    ranges
}

fn pod_interface(
    cx: &Context,
    node: &NodeState,
    cluster: &ClusterView,
    allocation: &Allocation,
) -> PodInterface {
    let ranges = if allocation.record.network == PODMAN && !cx.config.secondary {
        // A container's default route may be on a bridge, but its DNS server is here.
        cluster_ranges(cx, cluster)
    } else {
        cx.config.lease.ranges.clone()
    };

    PodInterface {
        mac: allocation.mac.0,
        mtu: u32::from(node.pod_mtu()),
        addresses: allocation.addresses().collect(),
        gateways: gateways_of(node, allocation),
        ranges,
        // An internal network leaves the default route to a container's other networks.
        is_secondary: cx.config.secondary
            || (allocation.record.network == PODMAN && membership::is_internal(allocation)),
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

/// With ECMP, an ICMP error may reach a node that does not have the connection that it is about.
fn prepare_for_ecmp(cx: &Context, netns: &Path) {
    if cx.config.bgp.is_enabled()
        && let Err(error) = link::enable_mtu_probing(netns)
    {
        tracing::warn!(netns = %netns.display(), "cannot turn on TCP MTU probing in a pod: {error}");
    }
}
