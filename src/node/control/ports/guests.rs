//! Ports on the routed network: addresses, DHCP settings and routed prefixes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use ipam::{AddressRequest, PortKind};
use vswitch::frame::Frame;
use vswitch::mac::Mac;
use vswitch::pipeline::autoconf;
use vswitch::tables::{Guest, Tables};
use vswitch::verdict::Egress;

use super::PortTable;
use crate::control::device;
use crate::control::pods::device::Device;
use crate::control::pods::device::device_attachment;
use crate::control::prefixes::PREFIXES_MAX;
use api::ports::PortSpec;

/// Interval between unsolicited router advertisements.
const ADVERTISEMENT_INTERVAL: Duration = Duration::from_secs(60);

fn pod_of(spec: &PortSpec) -> Option<ipam::Pod> {
    let namespace = spec.namespace.as_deref().unwrap_or("default").to_owned();
    Some(ipam::Pod { namespace, name: spec.name.clone()?, uid: None })
}

/// What the node needs to give a guest its addresses.
pub(in crate::control) struct GuestRequest<'a> {
    pub(in crate::control) device: &'a str,
    pub(in crate::control) mac: Mac,
    /// The name and labels.
    pub(in crate::control) identity: (Option<ipam::Pod>, BTreeMap<String, String>),
    pub(in crate::control) addresses: AddressRequest,
}

impl<'a> GuestRequest<'a> {
    pub(super) fn of(spec: &'a PortSpec) -> Result<Self> {
        Ok(Self {
            device: &spec.device,
            mac: spec.mac.context("the port has no MAC address")?,
            identity: (pod_of(spec), spec.labels.clone()),
            addresses: AddressRequest {
                addresses: spec.addresses.clone(),
                ..AddressRequest::default()
            },
        })
    }
}

impl PortTable<'_> {
    pub(super) fn check_guest(&self, spec: &PortSpec) -> Result<()> {
        ensure!(spec.mac.is_some(), "pass the MAC address of the guest's interface");
        if let Some(ipam::Pod { namespace, name, .. }) = pod_of(spec) {
            let is_this = |held: &ipam::Allocation| held.record.pod == pod_of(spec);
            let is_own =
                self.pods.ipam().get(&device_attachment(&spec.device)).is_some_and(is_this);
            let holder = self
                .cluster
                .shared()
                .read()
                .pod(&namespace, &name)
                .filter(|pod| pod.attached)
                .cloned();
            if let Some(node) = holder.and_then(|pod| pod.node.clone()).filter(|_| !is_own) {
                bail!("the name {namespace}/{name} is in use on {node}");
            }
        }
        let others = self.ports.saved.values().filter(|port| port.spec.device != spec.device);
        let mut taken = Vec::from_iter(others.flat_map(|port| &port.spec.prefixes).copied());
        ensure!(
            taken.len() + spec.prefixes.len() <= PREFIXES_MAX,
            "a node has at most {PREFIXES_MAX} prefixes"
        );
        taken.extend(self.prefixes().of_peers().into_iter().map(|(prefix, _)| prefix));
        for prefix in &spec.prefixes {
            if let Some(why) = self.prefixes().fault(*prefix) {
                bail!("the prefix {prefix} {why}");
            }
            ensure!(
                !taken.contains(prefix),
                "the prefix {prefix} is already routed to another port"
            );
        }
        Ok(())
    }

    pub(super) fn advertise_prefixes(&mut self) {
        let prefixes =
            self.ports.saved.values().flat_map(|port| &port.spec.prefixes).copied().collect();
        self.cx.attributes.edit(|own| own.prefixes = prefixes);
        self.cx.dirty.tables = true;
    }

    /// Adds the guests' settings and all routed prefixes to the tables.
    pub(in crate::control) fn with_ports(&self, tables: Tables) -> Tables {
        let (mut guests, mut prefixes) = (Vec::new(), Vec::new());
        for held in self.pods.ipam().iter() {
            let PortKind::AfPacket { device, .. } = &held.record.port else { continue };
            let Some(attached) = self.pods.attached().get(&held.attachment) else { continue };
            // Docker fails to start a container that already has an advertised default route.
            if device::is_docker(held) {
                continue;
            }
            let (namespace, name) =
                held.record.pod.as_ref().map_or(("default", ""), |pod| (&pod.namespace, &pod.name));
            guests.push((
                attached.port,
                Guest::new(name, &dns::search_domains(&self.cx.config, namespace)),
            ));
            let own = self.ports.saved.get(device).into_iter().flat_map(|port| &port.spec.prefixes);
            prefixes.extend(own.map(|prefix| (*prefix, Egress::Port(attached.port))));
        }
        for (prefix, node) in self.prefixes().of_peers() {
            prefixes.extend(tables.peer_by_underlay(node).map(|ix| (prefix, Egress::Node(ix))));
        }
        let segment_port = self.ports.segments.as_ref().map(|_| self.cx.config.segments.port);
        tables.with_guests(guests).with_prefixes(prefixes).with_segment_port(segment_port)
    }

    /// Renews the guests' IPv6 default routes.
    pub(in crate::control) fn advertise_routers(&mut self, tables: &Tables) {
        if self.ports.advertised.is_some_and(|at| at.elapsed() < ADVERTISEMENT_INTERVAL) {
            return;
        }
        self.ports.advertised = Some(Instant::now());
        let mut frame = Frame::new();
        for attached in self.pods.attached().values() {
            if let (Device::Veth { veth, .. }, Some(port)) =
                (&attached.device, tables.port(attached.port))
                && autoconf::advertise(tables, port, &mut frame)
                && let Err(error) = veth.write(frame.data())
            {
                // The guest may be powered off.
                tracing::debug!(
                    device = veth.name(),
                    "cannot send a router advertisement: {error}"
                );
            }
        }
    }
}
