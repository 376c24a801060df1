//! The sequence of attaching a pod (address, device, switch port) and of detaching it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::slice;

use api::PodStatus;
use api::events::Code;
use api::ipam::Released;
use cni::config::DeviceKind;
use cni::journal::Journal;
use cni::link;
use ipam::{AddressRequest, Allocation, Attachment, Extras, Netns, PortKind, Record};
use ipnetwork::IpNetwork;
use vswitch::mac::Mac;
use vswitch::port::PortIx;
use vswitch::runtime::engine::{EngineError, Port};

use super::containers::{self, Docker, EndpointHost};
use super::context::now_unix_s;
use super::pods::device::{self, Device, device_attachment};
use super::pods::{AttachError, LocalPods, ReleaseError, host_ports};
use super::ports::{DeviceHost, GuestRequest, PortTable};
use super::{Control, Subject, check};

/// The addresses of a host device.
struct DeviceAllocation {
    allocation: Allocation,
    is_new: bool,
}

impl Control {
    /// Attaches a pod. Idempotent. Returns the allocation and the interface's routes with their
    /// gateways: see [`link::configure_pod`].
    pub(super) fn attach(
        &mut self,
        attachment: &Attachment,
        (netns_path, kind): (&Path, Option<DeviceKind>),
        network: &str,
        (pod, labels): (Option<ipam::Pod>, BTreeMap<String, String>),
        (request, extras): (&AddressRequest, Extras),
    ) -> Result<(Allocation, Vec<(IpNetwork, IpAddr)>), AttachError> {
        self.node.check_ready(&self.cx)?;
        if let Some(mac) = request.mac {
            check_mac(Mac(mac.0))?;
        }
        let netns = device::identify(netns_path)?;
        let record = Record {
            network: network.to_owned(),
            pod,
            labels,
            port: self.port_kind(attachment, netns, kind),
            extras,
            created_unix_s: now_unix_s(),
            boot_id: self.cx.identity.boot_id.clone(),
        };
        containers::check_isolation(&self.cx.config, &record.labels)?;
        self.pods.check_advertisable(&self.node, attachment, &record)?;
        self.pods.check_host_ports(&self.cx, &self.node, &mut self.cluster, attachment, &record)?;
        let known = self.pods.ipam().get(attachment).cloned();
        if let Some(moved) = known.as_ref().filter(|known| known.record.port != record.port) {
            // The runtime created a new sandbox with the same ID, so the old device is obsolete.
            self.drop_port(attachment)?;
            device::remove_leftover(moved)?;
            if moved.outside_lease {
                // A new pod gets an address that other nodes can reach.
                self.pods.ipam_mut().release(attachment, now_unix_s())?;
            }
        }
        let avoid = match known {
            None => link::addresses_beside(netns_path, &attachment.ifname)?,
            Some(_) => Vec::new(),
        };
        let request = AddressRequest { avoid, ..request.clone() };
        let allocation = self.allocate(attachment, record, &request)?;
        if let Err(error) = host_ports::apply(&mut self.cluster, &allocation) {
            match known {
                None => self.detach(attachment)?,
                Some(known) => {
                    self.pods.ipam_mut().allocate(
                        attachment,
                        known.record,
                        &AddressRequest::default(),
                    )?;
                }
            }
            return Err(error.into());
        }
        if known.is_some() && self.host.missing_host_ports(&self.cluster, attachment).is_some() {
            self.check_host();
        }
        // The plan that opens the port also has these changes, so its first frame is subject to the
        // pod's policies or denied.
        if known.is_none()
            && let Some(pod) = &allocation.record.pod
        {
            self.cluster.forget_remembered_pod(&mut self.cx, pod);
        }
        self.cx.dirty.pods = true;
        let routes = self.plug_or_release(known.is_none(), &allocation)?;
        if !self.pods.apply_limits(&allocation)? {
            // Reopen the port with a shaper. The device stays.
            self.unplug(attachment)?;
            self.plug(&allocation)?;
        }
        self.pods.report_free_addresses(&mut self.cx);
        Ok((allocation, routes))
    }

    /// Chooses a pod's device. Without a requested `kind`, a running pod keeps its device, and a
    /// new one gets a veth pair if the fast path is running.
    fn port_kind(
        &self,
        attachment: &Attachment,
        netns: Netns,
        kind: Option<DeviceKind>,
    ) -> PortKind {
        let network = &self.cx.config.network;
        let tap = PortKind::Tap { netns: netns.clone() };
        let pair = |id| PortKind::Pair { netns: netns.clone(), id };
        let fast = pair(device::fast_pair_id(network, attachment));
        let known = self.pods.ipam().get(attachment).map(|held| &held.record.port);
        match kind {
            Some(DeviceKind::Tap) => tap,
            Some(DeviceKind::Veth) => pair(device::pair_id(network, attachment)),
            None if known == Some(&fast)
                || (self.cx.fast_path.is_some() && known != Some(&tap)) =>
            {
                fast
            }
            None => tap,
        }
    }

    /// Allocates addresses for an interface that another plugin creates.
    pub(super) fn allocate_only(
        &mut self,
        attachment: &Attachment,
        netns_path: &Path,
        network: &str,
        pod: Option<ipam::Pod>,
        request: &AddressRequest,
    ) -> Result<Allocation, AttachError> {
        self.node.check_ready(&self.cx)?;
        let record = Record {
            network: network.to_owned(),
            pod,
            labels: BTreeMap::new(),
            port: PortKind::Foreign { netns: device::identify(netns_path)? },
            extras: Extras::default(),
            created_unix_s: now_unix_s(),
            boot_id: self.cx.identity.boot_id.clone(),
        };
        if self.pods.attached().contains_key(attachment) {
            return Err(AttachError::IsPod(attachment.clone()));
        }
        let allocation = self.allocate(attachment, record, request)?;
        self.pods.report_free_addresses(&mut self.cx);
        Ok(allocation)
    }

    /// Allocates addresses. If none is free, releases those of vanished pods and retries.
    fn allocate(
        &mut self,
        attachment: &Attachment,
        record: Record,
        request: &AddressRequest,
    ) -> Result<Allocation, AttachError> {
        match self.pods.ipam_mut().allocate(attachment, record.clone(), request) {
            Err(ipam::Error::Exhausted { .. } | ipam::Error::TooMany)
                if self.release_gone() > 0 =>
            {
                Ok(self.pods.ipam_mut().allocate(attachment, record, request)?)
            }
            allocated => Ok(allocated?),
        }
    }

    /// Releases the pods that disappeared without a DEL, if a scan is due. While a scan finds
    /// any, the next one is due at once.
    pub(super) fn scan_for_gone_pods(&mut self) {
        if self.pods.is_scan_due() && self.release_gone() == 0 {
            self.pods.finish_scan();
        }
    }

    /// Detaches pods whose namespace is gone, because runtimes sometimes skip DEL. Returns how
    /// many.
    pub(super) fn release_gone(&mut self) -> usize {
        let mut released = 0;
        for attachment in self.pods.gone() {
            match self.detach(&attachment) {
                Ok(()) => {
                    released += 1;
                    self.log_gone(&attachment);
                }
                // The next scan retries.
                Err(error) => {
                    tracing::warn!(%attachment, "cannot release the resources of a vanished pod: {error}");
                }
            }
        }
        released
    }

    pub(super) fn log_gone(&self, attachment: &Attachment) {
        let text = "pod is gone; its addresses were released";
        self.cx.diagnostics.events.emit(Code::PodGone, text, &[("attachment", attachment)]);
    }

    /// Detaches a pod. Succeeds if it is not attached or its namespace is gone.
    pub(super) fn detach(&mut self, attachment: &Attachment) -> Result<(), AttachError> {
        let dropped =
            self.unplug(attachment).map(|device| device.map(Device::remove_in_background));
        if let Some(allocation) = self.pods.ipam().get(attachment) {
            device::remove_leftover(allocation)?;
        }
        dropped?;
        let released = self.pods.ipam_mut().release(attachment, now_unix_s())?;
        self.host.forget(&self.cx, released.iter().flat_map(Allocation::addresses));
        host_ports::remove(&mut self.cluster, attachment);
        self.clear(Subject::Pod(attachment.clone()));
        self.clear(Subject::Told(attachment.clone()));
        self.advertise_pods();
        self.pods.report_free_addresses(&mut self.cx);
        Ok(())
    }

    /// Applies the DELs in the plugin's journal. Failures are reported as a problem and retried.
    pub(super) fn apply_deletions(&mut self) {
        let journal = Journal::beside(&self.cx.config.paths.socket());
        let (deletions, faults) = match journal.read() {
            Ok(read) => read,
            Err(error) => return self.raise(Subject::Deletions, error.to_string()),
        };
        let mut texts: Vec<String> = faults.iter().map(ToString::to_string).collect();
        for deletion in deletions {
            let attachment = Attachment {
                container_id: deletion.container_id.clone(),
                ifname: deletion.ifname.clone(),
            };
            let known = self.pods.is_container(&attachment);
            // Remove the journal entry last. After a crash in between, the DEL is repeated, which
            // is harmless.
            let applied = match known {
                true => self.detach(&attachment).map_err(|error| error.to_string()),
                false => {
                    self.devices().leave_segment(&attachment).map_err(|error| format!("{error:#}"))
                }
            };
            match applied.and_then(|()| journal.done(&deletion).map_err(|e| e.to_string())) {
                Ok(()) if known => {
                    let text = "pod detached: it was deleted while weftd was not running";
                    self.cx.diagnostics.events.emit(
                        Code::PodDetached,
                        text,
                        &[("attachment", &attachment)],
                    );
                }
                Ok(()) => {}
                Err(why) => texts.push(format!("cannot remove pod {attachment}: {why}")),
            }
        }
        if texts.is_empty() {
            self.clear(Subject::Deletions);
        } else {
            self.raise(Subject::Deletions, texts.join("; "));
        }
    }

    /// Releases an address whose container is gone, or ends its reuse delay. With `force`, also
    /// releases the address of a running container, which loses its network.
    ///
    /// # Errors
    /// Fails if the address is already free or still in use.
    pub fn release_address(
        &mut self,
        address: IpAddr,
        force: bool,
    ) -> Result<Released, ReleaseError> {
        let Some(holder) = self.pods.ipam().holder(address).cloned() else {
            return match self.pods.ipam_mut().wake(address).map_err(AttachError::from)? {
                true => Ok(Released { address, holder: None }),
                false => Err(ReleaseError::Free(address)),
            };
        };
        if let PortKind::AfPacket { device, .. } = &holder.record.port {
            return Err(ReleaseError::Port { address, device: device.clone() });
        }
        let attachment = holder.attachment.clone();
        if !force && device::may_be_alive(&holder) {
            return Err(ReleaseError::InUse { address, holder: attachment.to_string() });
        }
        self.detach(&attachment)?;
        Ok(Released { address, holder: Some(attachment.to_string()) })
    }

    /// Opens the ports that are missing and schedules their interfaces for configuration.
    pub(super) fn plug_missing(&mut self) {
        let missing = self.pods.unplugged();
        for (allocation, plugged) in missing.iter().zip(self.plug_all(&missing)) {
            let attachment = &allocation.attachment;
            match plugged {
                Ok(()) => self.pods.schedule(attachment),
                Err(error) => {
                    let problem = format!(
                        "pod {attachment} has no network: {error}. Retrying; if its container \
                         is gone, have the runtime call DEL"
                    );
                    self.raise(Subject::Pod(attachment.clone()), problem);
                }
            }
        }
    }

    /// Removes a port whose device disappeared. [`Control::plug_missing`] recreates it.
    pub(super) fn lose_port(&mut self, port: PortIx, why: &str) {
        let Some(attachment) = self.pods.attachment_at(port) else { return };
        let text = format!("the pod's interface vanished: {why}");
        self.cx.diagnostics.events.emit(
            Code::PodInterfaceLost,
            text,
            &[("attachment", &attachment)],
        );
        if let Err(error) = self.drop_port(&attachment) {
            self.raise(Subject::Pod(attachment), error.to_string());
        }
    }

    /// Allocates the addresses of a host device, or updates its name and labels. Unless it
    /// `must_exist`, the device may appear later.
    fn allocate_device(
        &mut self,
        device: &str,
        mac: Mac,
        (pod, labels): (Option<ipam::Pod>, BTreeMap<String, String>),
        request: &AddressRequest,
        must_exist: bool,
    ) -> Result<DeviceAllocation, AttachError> {
        self.node.check_ready(&self.cx)?;
        check_mac(mac)?;
        let attachment = device_attachment(device);
        let known = self.pods.ipam().get(&attachment).cloned();
        let record = match &known {
            Some(known) if known.mac.0 != mac.0 => {
                return Err(AttachError::OtherMac {
                    device: device.to_owned(),
                    mac: Mac(known.mac.0),
                });
            }
            Some(known) => Record { pod, labels, ..known.record.clone() },
            None => {
                if let Some(gap) = self.cluster.gap_in_manifests() {
                    return Err(AttachError::UnreadableManifest(gap));
                }

                let had_ipv6 = must_exist && self.node.check_host_device(&self.cx, device)?;
                Record {
                    network: self.cx.config.network.clone(),
                    pod,
                    labels,
                    port: PortKind::AfPacket {
                        device: device.to_owned(),
                        mac: ipam::Mac(mac.0),
                        had_ipv6,
                    },
                    extras: Extras::default(),
                    created_unix_s: now_unix_s(),
                    boot_id: self.cx.identity.boot_id.clone(),
                }
            }
        };
        self.pods.check_advertisable(&self.node, &attachment, &record)?;
        // An operator's choice overrides the reuse delay.
        for address in &request.addresses {
            self.pods.ipam_mut().wake(*address)?;
        }
        let is_renamed = known.as_ref().is_some_and(|known| known.record.pod != record.pod);
        let allocation = self.pods.ipam_mut().allocate(&attachment, record, request)?;
        if is_renamed {
            self.unplug(&attachment)?;
        }
        // The guest's policies must apply to its first frame.
        self.advertise_pods();
        self.pods.report_free_addresses(&mut self.cx);
        Ok(DeviceAllocation { allocation, is_new: known.is_none() })
    }

    fn plug_device(&mut self, device: &DeviceAllocation) -> Result<PodStatus, AttachError> {
        self.plug_or_release(device.is_new, &device.allocation)?;
        Ok(self.view().pod(&device.allocation))
    }

    /// Detaches a host device from the switch.
    ///
    /// # Errors
    /// Fails if the device is not a port.
    pub fn detach_device(&mut self, device: &str) -> Result<(), AttachError> {
        let attachment = device_attachment(device);
        if self.pods.ipam().get(&attachment).is_none() {
            return Err(AttachError::UnknownDevice(device.to_owned()));
        }
        self.detach(&attachment)
    }

    /// Opens the device and the switch port of an allocation, unless it has them.
    fn plug(&mut self, allocation: &Allocation) -> Result<(), AttachError> {
        if self.pods.attached().contains_key(&allocation.attachment) {
            return Ok(());
        }
        self.plug_all(slice::from_ref(allocation)).into_iter().collect()
    }

    /// Returns how many sinks [`Control::add_port`] needs.
    pub(super) fn sinks_per_port(&self) -> usize {
        self.engine.workers() + usize::from(self.cx.wire.is_some())
    }

    /// Adds the port of a pod or of the host to the switch.
    pub(super) fn add_port(&self, ix: PortIx, port: Port) -> Result<(), EngineError> {
        let port = match &self.cx.wire {
            Some(wire) => wire.before(&self.engine, ix, port),
            None => port,
        };
        self.engine.add_port(ix, port)
    }

    /// Opens the devices and switch ports of allocations that have none, with one table update.
    fn plug_all(&mut self, allocations: &[Allocation]) -> Vec<Result<(), AttachError>> {
        let mtu = self.node.pod_mtu();
        let sinks = self.sinks_per_port();
        let open = |allocation| self.pods.open_port(&mut self.cx, allocation, mtu, sinks);
        let opened: Vec<_> = allocations.iter().map(open).collect();
        // Publish first, so that source validation and policies apply to the first frame.
        self.reconcile();
        let add = |(allocation, opened): (&Allocation, Result<_, AttachError>)| {
            let (ix, port) = opened?;
            if let Err(error) = self.add_port(ix, port) {
                // Only close the device: it may belong to a running pod.
                self.unplug(&allocation.attachment)?;
                return Err(error.into());
            }
            Ok(())
        };
        allocations.iter().zip(opened).map(add).collect()
    }

    /// Opens the port and configures the interface. Releases a new allocation on failure.
    fn plug_or_release(
        &mut self,
        is_new: bool,
        allocation: &Allocation,
    ) -> Result<Vec<(IpNetwork, IpAddr)>, AttachError> {
        self.host.prepare_for(allocation.addresses());
        let done = self
            .plug(allocation)
            .and_then(|()| LocalPods::configure(&self.cx, &self.node, &self.cluster, allocation));
        self.pods.check_overlap(&self.cx, &allocation.attachment);
        self.pods.report_overlap(&mut self.cx);
        if done.is_err() && is_new {
            self.detach(&allocation.attachment)?;
        }
        done
    }

    /// Removes a port from the switch and deletes its device.
    fn drop_port(&mut self, attachment: &Attachment) -> Result<(), AttachError> {
        if let Some(device) = self.unplug(attachment)? {
            device.remove();
        }
        Ok(())
    }

    /// Removes a port from the tables and then from the engine. Returns its device.
    fn unplug(&mut self, attachment: &Attachment) -> Result<Option<Device>, AttachError> {
        let Some(attached) = self.pods.take_port(attachment)? else {
            return Ok(None);
        };
        self.reconcile();
        // If this fails, a hung worker may still use the port number, so it is not freed.
        self.engine.remove_port(attached.port)?;
        Ok(Some(self.pods.retire_port(&mut self.cx, attached)))
    }
}

impl EndpointHost for Control {
    fn records(&mut self) -> Docker<'_> {
        self.docker()
    }

    fn open(&mut self, held: &Allocation) -> Result<(), AttachError> {
        self.plug_or_release(false, held).map(drop)
    }

    fn close(&mut self, attachment: &Attachment) -> Result<(), AttachError> {
        self.detach(attachment)
    }

    fn configure(&mut self) {
        self.configure_due();
    }
}

impl check::TestHost for Control {
    fn parts(&mut self) -> check::Parts<'_> {
        let Self { check: session, cx, node, cluster, pods, .. } = self;
        check::Parts { session, cx, node, cluster, pods }
    }

    fn attach_pod(
        &mut self,
        attachment: &Attachment,
        netns: &Path,
        pod: ipam::Pod,
    ) -> Result<(), AttachError> {
        let network = self.cx.config.network.clone();
        let (identity, request) =
            ((Some(pod), BTreeMap::new()), (&AddressRequest::default(), Extras::default()));
        self.attach(attachment, (netns, None), &network, identity, request).map(drop)
    }

    fn detach_pod(&mut self, attachment: &Attachment) -> Result<(), AttachError> {
        self.detach(attachment)
    }

    fn settle(&mut self) {
        self.check_host();
        self.reconcile();
    }
}

impl DeviceHost for Control {
    fn table(&mut self) -> PortTable<'_> {
        self.ports()
    }

    fn attach_guest(&mut self, guest: GuestRequest<'_>) -> Result<PodStatus, AttachError> {
        let GuestRequest { device, mac, identity, addresses } = guest;
        let allocation = self.allocate_device(device, mac, identity, &addresses, true)?;
        self.plug_device(&allocation)
    }

    fn reserve_guest(&mut self, guest: GuestRequest<'_>) -> Result<Allocation, AttachError> {
        let GuestRequest { device, mac, identity, addresses } = guest;
        Ok(self.allocate_device(device, mac, identity, &addresses, false)?.allocation)
    }

    fn detach_guest(&mut self, device: &str) -> Result<(), AttachError> {
        self.detach_device(device)
    }
}

/// Checks that `mac` is unicast and differs from the addresses of the interface's next hops.
fn check_mac(mac: Mac) -> Result<(), AttachError> {
    match mac {
        Mac::ROUTER | Mac::HOST => Err(AttachError::OwnMac(mac)),
        mac if !mac.is_unicast() => Err(AttachError::NotUnicast(mac)),
        _ => Ok(()),
    }
}
