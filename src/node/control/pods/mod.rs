//! The pods and host devices that are attached to this node: addresses, devices and switch ports.

mod added_addresses;
mod admission;
mod advertise;
mod connections;
mod deletions;
pub mod device;
mod error;
pub(super) mod host_ports;
mod interfaces;
mod listeners;
mod next_hops;
mod numbers;
mod polling;
mod ports;
pub(super) mod wiring;

use std::collections::BTreeMap;
use std::time::Instant;

use api::ProblemTopic;
use ipam::{Allocation, Attachment, Ipam, PortKind};
use kernel::host::big_tcp::{self, Probed};
use vswitch::port::PortIx;

use self::advertise::KnownPods;
pub use self::advertise::{MapPods, PodNumbers};
pub use self::error::{AttachError, ReleaseError};
pub(super) use self::interfaces::{cluster_ranges, gateways_of};
use self::numbers::PortNumbers;
pub(super) use self::ports::{Attached, PortCounts};
use super::context::{Context, now_unix_s};
use super::diagnostics::Subject;

/// The local pods.
#[derive(Debug)]
pub(super) struct LocalPods {
    ipam: Ipam,
    attached: BTreeMap<Attachment, Attached>,
    numbers: PortNumbers,
    known_pods: KnownPods,
    /// The kernel's support for BIG TCP, probed at startup.
    big_tcp: Probed,
    /// Kernel drops of all ports, and offload fallbacks of ports that have been closed.
    counts: PortCounts,
    /// The position in `attached` at which the next poll of kernel drops starts.
    next_polled: usize,
    /// When the last scan for deleted network namespaces found none.
    last_scan: Instant,
    /// The count of the frames that suggest a changed interface, at the last poll.
    unexpected: u64,
}

impl LocalPods {
    pub(super) fn new(ipam: Ipam, ports_max: u16, now: Instant) -> Self {
        Self {
            ipam,
            attached: BTreeMap::new(),
            numbers: PortNumbers::new(ports_max),
            known_pods: KnownPods::default(),
            big_tcp: big_tcp::probe(),
            counts: PortCounts::default(),
            next_polled: 0,
            last_scan: now,
            unexpected: 0,
        }
    }

    pub(super) fn into_ipam(self) -> Ipam {
        self.ipam
    }

    pub(super) fn ipam_mut(&mut self) -> &mut Ipam {
        &mut self.ipam
    }

    pub(super) fn ipam(&self) -> &Ipam {
        &self.ipam
    }

    pub(super) fn attached(&self) -> &BTreeMap<Attachment, Attached> {
        &self.attached
    }

    /// Takes the number for a port that is not a pod's.
    pub(super) fn reserve_port(&mut self) -> Option<PortIx> {
        self.numbers.take()
    }

    pub(super) fn big_tcp(&self) -> &Probed {
        &self.big_tcp
    }

    /// Returns whether the attachment exists and belongs to a container, not to a host device.
    pub(super) fn is_container(&self, attachment: &Attachment) -> bool {
        let port = self.ipam.get(attachment).map(|held| &held.record.port);
        port.is_some_and(|port| !matches!(port, PortKind::AfPacket { .. }))
    }

    /// Returns whether another CNI plugin uses addresses from this node's subnet.
    pub(super) fn has_ipam_only(&self) -> bool {
        self.ipam.iter().any(|held| matches!(held.record.port, PortKind::Foreign { .. }))
    }

    /// Returns the allocations that should have a switch port and have none.
    pub(super) fn unplugged(&self) -> Vec<Allocation> {
        let missing =
            self.own_interfaces().filter(|held| !self.attached.contains_key(&held.attachment));
        missing.cloned().collect()
    }

    /// Returns the allocations whose interface Weft manages, which excludes IPAM-only ones.
    fn own_interfaces(&self) -> impl Iterator<Item = &Allocation> {
        self.ipam.iter().filter(|held| !matches!(held.record.port, PortKind::Foreign { .. }))
    }

    /// Returns whether a subnet has no free address.
    pub(super) fn is_full(&self) -> bool {
        self.ipam.usage(now_unix_s()).iter().any(|usage| usage.free() == 0)
    }

    /// Raises a problem when few or no addresses are free.
    pub(super) fn report_free_addresses(&self, cx: &mut Context) {
        let topic = Subject::Node(ProblemTopic::Addresses);
        let usage = self.ipam.usage(now_unix_s());
        let texts = usage.iter().filter(|usage| usage.is_low()).map(|usage| match usage.free() {
            0 => format!("no address of {} is free: new pods are rejected", usage.prefix),
            // Omit the count, which would raise a new problem with every pod.
            _ => format!("few addresses of {} are free", usage.prefix),
        });
        let texts: Vec<_> = texts.collect();
        if texts.is_empty() {
            cx.diagnostics.clear(topic);
            return;
        }
        let fix = "See `weft ipam` for the allocations, or use a larger subnet (`prefix_len_v4` under \
         [lease])";
        cx.diagnostics.raise(topic, format!("{}. {fix}", texts.join("; ")));
    }
}
