//! The switch ports of local pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipam::{Allocation, Attachment, Bandwidth};
use ipnetwork::IpNetwork;
use kernel::fast_path::Wiring;
use plan::compile;
use vswitch::device::shape::{Limits, Rate, Shaper};
use vswitch::device::veth;
use vswitch::mac::Mac;
use vswitch::offload::LongFrames;
use vswitch::port::PortIx;
use vswitch::runtime::engine::Port;

use super::device::{self, Device, DeviceError};
use super::{AttachError, LocalPods, wiring};
use crate::control::context::Context;

/// Maximum number of ports whose kernel drops are read per poll. With more ports, each one's
/// counter lags by a few seconds.
const POLLED_MAX: usize = 64;

/// An attached pod or device.
#[derive(Debug)]
pub(in crate::control) struct Attached {
    pub(in crate::control) port: PortIx,
    pub(in crate::control) mtu: u16,
    pub(in crate::control) device: Device,
    pub(in crate::control) opened: Instant,
    /// The rate limiter, if the pod has limits.
    shaper: Option<Shaper>,
    /// The interfaces that have eBPF programs, if any.
    wiring: Option<Wiring>,
    /// Packets of the pod that the kernel dropped before the switch saw them.
    pub(in crate::control) kernel_dropped: u64,
    /// The interface's current MAC address.
    pub(in crate::control) mac: Mac,
    /// When the interface was last read, and since when it has been found down.
    pub(super) polled: Instant,
    pub(super) down_since: Option<Instant>,
    /// The addresses of other containers that this one has as gateways.
    pub(super) next_hops: Vec<IpAddr>,
    /// The addresses that it has added in its network's subnet. `None` without one, or if that is unknown.
    pub(super) added: Option<Vec<IpAddr>>,
    /// A link-local address that it has outside those subnets.
    pub(super) link_local: Option<IpAddr>,
    /// A published port whose server has no IPv6 socket or address.
    pub(super) ipv4_only: Option<ipam::HostPort>,
    /// `None` until the first poll.
    pub(super) has_ipv6_disabled: Option<bool>,
    /// The ranges of a secondary network that the pod routes through another interface.
    pub(super) shadowed: Vec<IpNetwork>,
    pub(in crate::control) addresses: Vec<IpAddr>,
    is_pod: bool,
    /// Whether any policy applies to the pod.
    pub(in crate::control) is_judged: bool,
    /// When to configure the interface next, if it is out of date.
    pub(super) configure_at: Option<Instant>,
    /// The current retry delay for configuring the interface.
    pub(super) backoff: Duration,
}

impl Attached {
    /// Returns the active rate limits.
    fn limits(&self) -> Limits {
        self.shaper.as_ref().map(Shaper::limits).unwrap_or_default()
    }
}

/// Counters that are summed over ports.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::control) struct PortCounts {
    /// Packets that the kernel dropped before the switch read them.
    pub(in crate::control) kernel_drops: u64,
    /// GSO frames that a device rejected.
    pub(in crate::control) gso_fallbacks: u64,
    /// BIG TCP writes that a device rejected, for IPv4 and IPv6.
    pub(in crate::control) big_tcp_fallbacks: [u64; 2],
}

impl PortCounts {
    fn add_fallbacks(&mut self, device: &Device) {
        self.gso_fallbacks += device.gso_refused();
        for (sum, count) in self.big_tcp_fallbacks.iter_mut().zip(device.chains_refused()) {
            *sum += count;
        }
    }
}

impl LocalPods {
    /// Opens the device of an allocation and adds its port to the next tables. The caller publishes
    /// those and then gives the returned port to the engine.
    pub(in crate::control) fn open_port(
        &mut self,
        cx: &mut Context,
        allocation: &Allocation,
        mtu: u16,
        workers: usize,
    ) -> Result<(PortIx, Port), AttachError> {
        let attachment = &allocation.attachment;
        // Reserve the number first, so that no device is left behind if none is free.
        let port = self.numbers.take();
        let port = port.ok_or(AttachError::TooManyPorts(cx.config.switch.ports_max))?;
        let device = match Device::open(allocation) {
            Ok(device) => device,
            Err(error) => {
                self.numbers.put(port);
                return Err(error.into());
            }
        };
        let limits = limits_of(allocation.record.extras.bandwidth);
        let long = match device::pair_of(allocation) {
            // A veth would segment BIG TCP frames into single packets.
            Some(_) => LongFrames::NONE,
            None => self.big_tcp.allowed(),
        };
        let halves = device.port(port, workers, long);
        let shaped = match limits.is_none() {
            true => Ok((halves, None)),
            false => device.shaped(port, halves, limits, long),
        };
        let wired = shaped.and_then(|shaped| Ok((shaped, wiring::connect_fast(cx, allocation)?)));
        let ((halves, shaper), wiring) = match wired {
            Ok(wired) => wired,
            Err(error) => {
                self.numbers.put(port);
                return Err(error.into());
            }
        };
        let attached = Attached {
            port,
            mtu,
            mac: Mac(allocation.mac.0),
            polled: Instant::now(),
            down_since: None,
            next_hops: Vec::new(),
            added: None,
            link_local: None,
            ipv4_only: None,
            has_ipv6_disabled: None,
            shadowed: Vec::new(),
            addresses: allocation.addresses().collect(),
            is_pod: allocation.record.pod.is_some(),
            is_judged: false,
            configure_at: None,
            backoff: Duration::ZERO,
            device,
            opened: Instant::now(),
            shaper,
            wiring,
            kernel_dropped: 0,
        };
        self.attached.insert(attachment.clone(), attached);
        Ok((port, halves))
    }

    /// Removes a port from the next tables. The caller publishes those, removes the port from the
    /// engine and calls [`LocalPods::retire_port`].
    pub(in crate::control) fn take_port(
        &mut self,
        attachment: &Attachment,
    ) -> Result<Option<Attached>, DeviceError> {
        let Some(attached) = self.attached.remove(attachment) else { return Ok(None) };
        if let Some(shaper) = &attached.shaper {
            shaper.release().map_err(DeviceError::Shape)?;
        }
        Ok(Some(attached))
    }

    /// Frees the number of a port that the engine no longer uses and keeps its counters.
    pub(in crate::control) fn retire_port(
        &mut self,
        cx: &mut Context,
        attached: Attached,
    ) -> Device {
        let Attached { port, mut device, wiring, .. } = attached;
        if let (Some(fast_path), Some(wiring)) = (&mut cx.fast_path, wiring)
            && let Err(error) = fast_path.disconnect(wiring)
        {
            tracing::warn!("cannot remove a pod from the eBPF maps: {error:#}");
        }
        self.numbers.put(port);
        self.counts.kernel_drops += device.take_kernel_drops();
        self.counts.add_fallbacks(&device);
        device
    }

    /// Applies the rate limits of an allocation to its port. Returns `false` if the port has no
    /// shaper and must be reopened to get one.
    pub(in crate::control) fn apply_limits(
        &self,
        allocation: &Allocation,
    ) -> Result<bool, DeviceError> {
        let limits = limits_of(allocation.record.extras.bandwidth);
        let attached = self.attached.get(&allocation.attachment);
        let Some(attached) = attached.filter(|attached| attached.limits() != limits) else {
            return Ok(true);
        };
        let Some(shaper) = &attached.shaper else { return Ok(false) };
        shaper.set(limits).map_err(DeviceError::Shape)?;
        Ok(true)
    }

    pub(in crate::control) fn collect_kernel_drops(&mut self) {
        if self.next_polled >= self.attached.len() {
            self.next_polled = 0;
        }
        for attached in self.attached.values_mut().skip(self.next_polled).take(POLLED_MAX) {
            let new = attached.device.take_kernel_drops();
            attached.kernel_dropped += new;
            self.counts.kernel_drops += new;
        }
        self.next_polled += POLLED_MAX;
    }

    /// Retries enlarging the receive buffers of host devices that the kernel limited.
    pub(in crate::control) fn grow_buffers(&self) {
        for attached in self.attached.values() {
            if let Device::Veth { veth, .. } = &attached.device
                && veth.receive_buffer().is_ok_and(|granted| granted < veth::RECEIVE_BUFFER)
                && let Err(error) = veth.grow_receive_buffer()
            {
                tracing::debug!(device = veth.name(), %error, "cannot enlarge the receive buffer");
            }
        }
    }

    /// Returns the counters of all ports since startup.
    pub(in crate::control) fn counts(&self) -> PortCounts {
        let mut counts = self.counts;
        self.attached.values().for_each(|attached| counts.add_fallbacks(&attached.device));
        counts
    }

    pub(in crate::control) fn table_entries(&self) -> Vec<compile::Pod> {
        let entry = |&Attached { port, mac, mtu, ref addresses, is_pod, .. }| compile::Pod {
            port,
            mac,
            mtu,
            addresses: addresses.clone(),
            is_pod,
        };
        self.attached.values().map(entry).collect()
    }

    /// Returns the host ends of the pods that the kernel may forward for.
    pub(in crate::control) fn fast_veths(&self) -> BTreeMap<PortIx, u32> {
        self.attached.values().filter_map(|pod| Some((pod.port, pod.wiring?.veth))).collect()
    }

    pub(in crate::control) fn rate_limited(&self) -> BTreeSet<PortIx> {
        self.attached.values().filter(|pod| pod.shaper.is_some()).map(|pod| pod.port).collect()
    }

    /// Starts to use the namespace that an interface was moved into.
    pub(in crate::control) fn enter_netns(
        &mut self,
        allocation: &Allocation,
    ) -> Result<(), DeviceError> {
        self.schedule(&allocation.attachment);
        let port = self.attached.get_mut(&allocation.attachment);
        if let Some(Attached { device: Device::Tap { connections, .. }, .. }) = port {
            *connections = device::open_connections(allocation)?;
        }
        Ok(())
    }

    /// Records that an attached container has received its name.
    pub(in crate::control) fn set_named(&mut self, attachment: &Attachment) {
        if let Some(port) = self.attached.get_mut(attachment) {
            port.is_pod = true;
        }
    }

    pub(in crate::control) fn attachment_at(&self, port: PortIx) -> Option<Attachment> {
        let found = self.attached.iter().find(|(_, attached)| attached.port == port);
        found.map(|(attachment, _)| attachment.clone())
    }

    /// Returns the ports whose veth pair was deleted, which their TAP device does not report.
    pub(in crate::control) fn ports_without_pair(&self, cx: &mut Context) -> Vec<PortIx> {
        let lost = self.ipam.iter().filter_map(|held| {
            let port =
                self.attached.get(&held.attachment).filter(|port| port.configure_at.is_none())?;
            // If the query fails, the next call retries.
            wiring::is_gone(cx, held).ok()?.then_some(port.port)
        });
        lost.collect()
    }
}

fn limits_of(bandwidth: Option<Bandwidth>) -> Limits {
    let rate = |rate_bps, burst_bits| (rate_bps > 0).then_some(Rate { rate_bps, burst_bits });
    let Bandwidth { ingress_rate_bps, ingress_burst_bits, egress_rate_bps, egress_burst_bits } =
        bandwidth.unwrap_or_default();
    Limits {
        to_pod: rate(ingress_rate_bps, ingress_burst_bits),
        from_pod: rate(egress_rate_bps, egress_burst_bits),
    }
}
