//! The operations that open and close ports.

use anyhow::{Context as _, Result, ensure};
use api::PodStatus;
use api::ports::{AddedPort, PortSpec};
use cni::link::Netlink;
use ipam::Allocation;
use rand::TryRng as _;
use rand::rngs::SysRng;
use vswitch::mac::Mac;

use super::PortTable;
use super::file::SavedPort;
use super::guests::GuestRequest;
use crate::control::diagnostics::Subject;
use crate::control::pods::AttachError;

/// What [`HostDevices`] needs of the node.
pub(in crate::control) trait DeviceHost {
    fn table(&mut self) -> PortTable<'_>;

    /// Allocates a guest's addresses and opens its switch port.
    fn attach_guest(&mut self, guest: GuestRequest<'_>) -> Result<PodStatus, AttachError>;

    /// Only allocates the addresses, so the device need not exist yet.
    fn reserve_guest(&mut self, guest: GuestRequest<'_>) -> Result<Allocation, AttachError>;

    fn detach_guest(&mut self, device: &str) -> Result<(), AttachError>;
}

pub(crate) struct HostDevices<'a> {
    pub(in crate::control) host: &'a mut dyn DeviceHost,
}

impl HostDevices<'_> {
    /// Attaches a host device. Repeating the call changes the labels and prefixes.
    pub(crate) fn add_port(&mut self, mut spec: PortSpec) -> Result<AddedPort> {
        let device = spec.device.clone();
        let known = self.host.table().ports.saved.get(&device).cloned();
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
            if is_bare {
                spec = old.clone();
            } else {
                spec.mac = old.mac;
                spec.create_for = old.create_for;
                spec.addresses = old.addresses.clone();
            }
        } else if spec.create_for.is_some() && spec.segment.is_none() && spec.mac.is_none() {
            let [a, b, c, _] =
                SysRng.try_next_u32().context("cannot generate a MAC address")?.to_be_bytes();
            spec.mac = Some(Mac([0x52, 0x54, 0, a, b, c]));
        }
        self.host.table().check_port(&spec)?;
        let is_new = known.is_none() && !self.host.table().is_routed(&device);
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
            .and_then(|added| self.host.table().save_port(port.clone()).map(|()| added));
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
        let Some(port) = self.host.table().ports.saved.get(device).cloned() else {
            return Ok(self.host.detach_guest(device)?);
        };
        let mut rest = self.host.table().ports.saved.clone();
        rest.remove(device);
        self.host.table().save_ports(rest)?;
        self.close_saved(&port)
    }

    /// Creates and opens the device, and records the addresses that the port got.
    fn open_saved(&mut self, port: &mut SavedPort) -> Result<AddedPort> {
        self.host.table().create_tap(&port.spec)?;
        if let Some(segment) = port.spec.segment.clone() {
            self.host.table().open_member(port)?;
            let joined =
                self.host.table().segments().into_iter().find(|status| status.name == segment);
            return Ok(AddedPort::Member(joined.unwrap_or_default()));
        }
        let status = self.host.attach_guest(GuestRequest::of(&port.spec)?)?;
        port.spec.addresses.clone_from(&status.addresses);
        self.host.table().ports.advertised = None;
        Ok(AddedPort::Routed(Box::new(status)))
    }

    pub(super) fn close_saved(&mut self, port: &SavedPort) -> Result<()> {
        if self.host.table().is_routed(&port.spec.device) {
            self.host.detach_guest(&port.spec.device)?;
        }
        self.host.table().ports.members.remove(&port.spec.device);
        self.host.table().configure_segments();
        port.release_device()
    }

    /// Restores the saved ports' devices and addresses. Call this once a second, and before pods
    /// can take addresses of a new lease.
    pub(in crate::control) fn maintain(&mut self) {
        let mut problems = Vec::from_iter(self.host.table().ports.unreadable.clone());
        self.host.table().close_removed_members();
        for mut port in self.host.table().closed() {
            let restored =
                self.host.table().create_tap(&port.spec).and_then(|()| match port.spec.segment {
                    Some(_) => self.reopen_member(&mut port),
                    None => self.restore_guest(&mut port),
                });
            problems.extend(
                restored.err().map(|error| format!("port {}: {error:#}", port.spec.device)),
            );
        }
        self.host.table().configure_segments();

        self.host
            .table()
            .cx
            .diagnostics
            .set_problem(Subject::Ports, (!problems.is_empty()).then(|| problems.join("; ")));
    }

    /// Opens a saved member. The interface of a pod that is gone is forgotten.
    fn reopen_member(&mut self, port: &mut SavedPort) -> Result<()> {
        match port.pod.is_some() && Netlink::open()?.find_link(&port.spec.device)?.is_none() {
            true => self.remove_port(&port.spec.device),
            false => self.host.table().open_member(port),
        }
    }

    /// Allocates a saved port's addresses again after a reboot.
    fn restore_guest(&mut self, port: &mut SavedPort) -> Result<()> {
        let (table, spec) = (self.host.table(), &mut port.spec);
        if table.is_routed(&spec.device) || table.node.check_ready(table.cx).is_err() {
            return Ok(());
        }
        let leases = table.node.leases();
        // After the node has lost its subnet, the guest needs other addresses.
        spec.addresses.retain(|address| leases.iter().any(|lease| lease.contains(*address)));
        spec.addresses = self.host.reserve_guest(GuestRequest::of(spec)?)?.addresses().collect();
        self.host.table().save_port(port.clone())
    }
}
