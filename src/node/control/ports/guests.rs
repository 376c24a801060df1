//! Ports on the routed network: addresses, DHCP settings and routed prefixes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use api::ports::PortSpec;
use conf::NodeConfig;
use ipam::{AddressRequest, PortKind};
use plan::addresses::PREFIXES_MAX;
use plan::inputs::ports::GuestPort;
use vswitch::frame::Frame;
use vswitch::mac::Mac;
use vswitch::pipeline::autoconf;
use vswitch::tables::{Guest, Tables};

use super::{PortTable, Ports};
use crate::control::device;
use crate::control::pods::LocalPods;
use crate::control::pods::device::{Device, device_attachment};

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

impl Ports {
    /// Lists the guests that have a port.
    pub(in crate::control) fn guests(
        &self,
        config: &NodeConfig,
        pods: &LocalPods,
    ) -> Vec<GuestPort> {
        // Docker fails to start a container that already has an advertised default route.
        let guests =
            pods.ipam().iter().filter(|held| !device::is_docker(held)).filter_map(|held| {
                let PortKind::AfPacket { device, .. } = &held.record.port else { return None };
                let pod = held.record.pod.as_ref();
                let search =
                    dns::search_domains(config, pod.map_or("default", |pod| &pod.namespace));
                Some(GuestPort {
                    port: pods.attached().get(&held.attachment)?.port,
                    settings: Guest::new(pod.map_or("", |pod| &pod.name), &search),
                    prefixes: self
                        .saved
                        .get(device)
                        .map(|port| port.spec.prefixes.clone())
                        .unwrap_or_default(),
                })
            });
        guests.collect()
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
        taken.extend(self.cx.plan.addresses.guest_prefixes.iter().map(|guest| guest.prefix));
        for prefix in &spec.prefixes {
            if let Some(why) = self.cx.plan.addresses.prefix_fault(*prefix) {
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
