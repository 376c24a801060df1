//! `weft port add`: virtual machines on the routed network, and members of L2 segments.

mod file;
mod guests;
mod pod_members;
mod segments;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use cni::link::{Netlink, keep_host_off};
use conf::cluster::names;
use ipam::AddressRequest;
use rand::TryRng as _;
use rand::rngs::SysRng;
use vswitch::device::tap::Tap;
use vswitch::device::veth::Veth;
use vswitch::mac::Mac;

pub(crate) use self::file::remove_all;
use self::file::{SavedPort, SavedPorts};
use super::Control;
use super::attach::device_attachment;
use super::diagnostics::Subject;
use crate::api::ports::{AddedPort, PortSpec};
use crate::segments::Segments;

/// Maximum number of saved ports, including segment members.
const PORTS_MAX: usize = 4096;
/// The smallest MTU of the devices that Weft creates, which is the default of guests.
const ETHERNET_MTU: u16 = 1500;

#[derive(Debug, Default)]
pub(super) struct Ports {
    saved: SavedPorts,
    /// Why the file cannot be read. It is then left as it is.
    unreadable: Option<String>,
    /// The open devices of segment members.
    members: BTreeMap<String, Arc<Veth>>,
    /// The bridges, while there are members.
    segments: Option<Segments>,
    /// When routers were last advertised to guests.
    advertised: Option<Instant>,
}

/// The operations on ports. They attach and detach pods, which involves every part.
pub(crate) struct HostDevices<'c>(pub(super) &'c mut Control);

impl HostDevices<'_> {
    /// Attaches a host device. Repeating the call changes the labels and prefixes.
    pub(crate) fn add_port(&mut self, mut spec: PortSpec) -> Result<AddedPort> {
        let device = spec.device.clone();
        let known = self.0.ports.saved.get(&device).cloned();
        if let Some(SavedPort { spec: old, .. }) = &known {
            let is_same = spec.mac.is_none_or(|mac| old.mac == Some(mac))
                && spec.addresses.iter().all(|address| old.addresses.contains(address))
                && spec.segment == old.segment;
            ensure!(
                is_same,
                "{device} is already a port with other settings: run `weft port remove {device}` first"
            );
            // The repeated request of an older client has only the device and the MAC address.
            let is_bare =
                spec == PortSpec { device: device.clone(), mac: spec.mac, ..PortSpec::default() };
            let PortSpec { mac, create_for, addresses, .. } = old.clone();
            spec =
                if is_bare { old.clone() } else { PortSpec { mac, create_for, addresses, ..spec } };
        } else if spec.create_for.is_some() && spec.segment.is_none() && spec.mac.is_none() {
            let [a, b, c, _] =
                SysRng.try_next_u32().context("cannot generate a MAC address")?.to_be_bytes();
            spec.mac = Some(Mac([0x52, 0x54, 0, a, b, c]));
        }
        self.check_port(&spec)?;
        let is_new =
            known.is_none() && self.0.pods.ipam().get(&device_attachment(&device)).is_none();
        let mut port =
            known.unwrap_or_else(|| SavedPort { spec: spec.clone(), pod: None, had_ipv6: false });
        port.spec = spec;
        if is_new && port.spec.create_for.is_some() {
            let exists = Netlink::open()?.find_link(&device)?.is_some();
            ensure!(
                !exists,
                "{device} already exists: choose another name, or attach it without --create"
            );
        }
        let added = self
            .open_saved(&mut port)
            .and_then(|added| self.save_port(port.clone()).map(|()| added));
        if added.is_err() && is_new {
            self.close_saved(&port)?;
        }
        if added.is_ok() {
            let mut netlink = Netlink::open()?;
            let index = netlink.link(&device)?.index;
            netlink.set_up(index)?;
        }
        added
    }

    /// Detaches a host device, and deletes it if Weft created it.
    pub(crate) fn remove_port(&mut self, device: &str) -> Result<()> {
        let Some(port) = self.0.ports.saved.get(device).cloned() else {
            return Ok(self.0.detach_device(device)?);
        };
        let mut rest = self.0.ports.saved.clone();
        rest.remove(device);
        self.save_ports(rest)?;
        self.close_saved(&port)
    }

    fn check_port(&self, spec: &PortSpec) -> Result<()> {
        let PortSpec { device, name, namespace, labels, .. } = spec;
        ensure!(
            (1..16).contains(&device.len()),
            "the device name {device:.40?} must have 1 to 15 bytes"
        );
        for (what, text) in [("name", name), ("namespace", namespace)] {
            let fault = text.as_deref().and_then(|text| names::dns1123_label(text).err());
            fault.map_or(Ok(()), |why| Err(anyhow::anyhow!("invalid {what}: {why}")))?;
        }
        ensure!(
            name.is_some() || (labels.is_empty() && namespace.is_none()),
            "labels and a namespace need a name"
        );
        match &spec.segment {
            Some(segment) => self.check_member(spec, segment),
            None => self.check_guest(spec),
        }
    }

    /// Creates and opens the device, and records the addresses that the port got.
    fn open_saved(&mut self, port: &mut SavedPort) -> Result<AddedPort> {
        self.create_tap(&port.spec)?;
        if let Some(segment) = port.spec.segment.clone() {
            self.open_member(port)?;
            let joined = self.segments().into_iter().find(|status| status.name == segment);
            return Ok(AddedPort::Member(joined.unwrap_or_default()));
        }
        let request =
            AddressRequest { addresses: port.spec.addresses.clone(), ..AddressRequest::default() };
        let status = self.attach_guest(&port.spec, &request)?;
        port.spec.addresses.clone_from(&status.addresses);
        self.0.ports.advertised = None;
        Ok(AddedPort::Routed(Box::new(status)))
    }

    fn close_saved(&mut self, port: &SavedPort) -> Result<()> {
        let attachment = device_attachment(&port.spec.device);
        if self.0.pods.ipam().get(&attachment).is_some() {
            self.0.detach(&attachment)?;
        }
        self.0.ports.members.remove(&port.spec.device);
        self.configure_segments();
        port.release_device()
    }

    fn create_tap(&self, spec: &PortSpec) -> Result<()> {
        let Some(owner) = spec.create_for else { return Ok(()) };
        let mut netlink = Netlink::open()?;
        if netlink.find_link(&spec.device)?.is_none() {
            let released = Tap::open(&spec.device)?.release_to(owner);
            released.with_context(|| format!("cannot give {} to the user {owner}", spec.device))?;
            keep_host_off(&spec.device)?;
            let index = netlink.link(&spec.device)?.index;
            netlink.set_mtu(index, self.0.node.pod_mtu().max(ETHERNET_MTU).into())?;
            netlink.set_up(index)?;
        }
        Ok(())
    }

    /// Saves a port. One that has only a device and a MAC address ends with a reboot, because
    /// hypervisors reuse such device names.
    fn save_port(&mut self, port: SavedPort) -> Result<()> {
        let PortSpec { device, create_for, name, prefixes, segment, .. } = &port.spec;
        let is_lasting =
            create_for.is_some() || name.is_some() || segment.is_some() || !prefixes.is_empty();
        let (mut ports, device) = (self.0.ports.saved.clone(), device.clone());
        if is_lasting || ports.contains_key(&device) {
            ports.insert(device, port);
        }
        ensure!(ports.len() <= PORTS_MAX, "this node has reached its limit of {PORTS_MAX} ports");
        self.save_ports(ports)
    }

    fn save_ports(&mut self, ports: SavedPorts) -> Result<()> {
        if ports != self.0.ports.saved {
            if let Some(why) = &self.0.ports.unreadable {
                bail!("{why}");
            }
            file::save(&self.0.cx.config.paths.state, &ports)?;
            self.0.ports.saved = ports;
            self.advertise_prefixes();
            self.configure_segments();
            self.0.reconcile();
        }
        Ok(())
    }

    /// Reads the saved ports. Call this once this daemon owns the node.
    pub(super) fn load(&mut self) {
        match file::load(&self.0.cx.config.paths.state) {
            Ok(ports) => self.0.ports.saved = ports,
            Err(error) => {
                let advice = "Repair or remove it, and restart weftd";
                self.0.ports.unreadable =
                    Some(format!("{error:#}. Its ports are not restored. {advice}"));
            }
        }
        self.advertise_prefixes();
        self.maintain();
    }

    /// Restores the saved ports' devices and addresses. Call this once a second, and before pods
    /// can take addresses of a new lease.
    pub(super) fn maintain(&mut self) {
        let mut problems = Vec::from_iter(self.0.ports.unreadable.clone());
        self.close_removed_members();
        let is_open = |device: &String| {
            self.0.ports.members.contains_key(device)
                || self.0.pods.attached().contains_key(&device_attachment(device))
        };
        let closed = self.0.ports.saved.iter().filter(|(device, _)| !is_open(device));
        for mut port in Vec::from_iter(closed.map(|(_, port)| port.clone())) {
            let restored = self.create_tap(&port.spec).and_then(|()| match port.spec.segment {
                Some(_) => self.reopen_member(&mut port),
                None => self.restore_guest(&mut port),
            });
            problems.extend(
                restored.err().map(|error| format!("port {}: {error:#}", port.spec.device)),
            );
        }
        self.configure_segments();
        self.advertise_routers();
        self.0
            .cx
            .diagnostics
            .set_problem(Subject::Ports, (!problems.is_empty()).then(|| problems.join("; ")));
    }
}
