//! Ports for pods: address, device, port in the switch, in this order; and back in the reverse order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use cni::config::DeviceKind;
use cni::link::{self, LinkError, PodInterface};
use ipam::{Allocation, Attachment, Bandwidth, Extras, PortKind, Record, Wish};
use ipnetwork::IpNetwork;
use overlay::pods::PodError;
use vswitch::device::shape::{Limits, Rate, Shaper};
use vswitch::mac::Mac;
use vswitch::offload::LongFrames;
use vswitch::port::PortIx;
use vswitch::runtime::engine::EngineError;

use super::device::{self, Device, DeviceError};
use super::{Control, Topic};
use crate::api::{LeasePhase, PodStatus, ProblemTopic};
use crate::compile;
use crate::compile::host_ports::HostPortError;
use crate::events::Code as EventCode;

/// How long after a failure a pod's interface is configured again: at first, and at last. Each trial may take a second.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// How many of them may fail in a row, while all else waits.
const FAILURES_MAX: u32 = 2;

/// How often it is looked for pods that are gone although nobody has called DEL.
const GONE_LOOK: Duration = Duration::from_secs(15);

/// How many of them are released in a row, while all else waits.
const GONE_MAX: usize = 10;

/// What `container_id` is for the port of a device of the host: `ifname` names the device.
pub(super) const DEVICE_CONTAINER: &str = "host-device";

/// Why a pod could not be attached or detached. Nothing of it is left behind then.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AttachError {
    /// There is no address for it, or the allocation could not be stored.
    #[error(transparent)]
    Ipam(#[from] ipam::Error),
    /// The number of ports is limited.
    #[error("this node has {0} ports, the most it may have: raise ports_max under [switch]")]
    TooManyPorts(u16),
    /// The node holds no subnet at present.
    #[error("this node has no subnet: {0}")]
    NoLease(String),
    /// Every subnet of the cluster range is some other node's.
    #[error("this node has no subnet: {0}")]
    RangeExhausted(String),
    /// The underlay is not known, so neither is the MTU.
    #[error("the underlay address is not known yet, and so neither is the MTU; try again later")]
    NoUnderlay,
    /// The device could not be opened or removed.
    #[error(transparent)]
    Device(#[from] DeviceError),
    /// Addresses, routes or MTU could not be set.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// Other nodes could not be told of it.
    #[error(transparent)]
    Told(#[from] PodError),
    /// A port of the node cannot lead to it.
    #[error(transparent)]
    HostPort(#[from] HostPortError),
    /// Which addresses the node has cannot be told.
    #[error(transparent)]
    Addresses(#[from] overlay::error::Error),
    /// The switch did not take the port.
    #[error("the switch did not take the port: {0}")]
    Engine(#[from] EngineError),
    /// There is no such port.
    #[error("device {0} is not a port of this switch: `weft pods --local` lists those that are")]
    UnknownDevice(String),
    /// The interface is ours, and another plugin asks for its addresses.
    #[error("{0} is an interface of this plugin already: remove it first (DEL)")]
    IsPod(Attachment),
    /// The address cannot be an interface's.
    #[error("{0} cannot be the address of an interface: give the MAC address behind the device")]
    NotUnicast(Mac),
    /// The address is the switch's, or the node's.
    #[error("the MAC address {0} is Weft's own on this node: ask for another one")]
    OwnMac(Mac),
    /// The device already is the port of an interface with another address.
    #[error(
        "device {device} already is a port for {mac}: remove that first (`weft port remove {device}`)"
    )]
    OtherMac {
        /// The device.
        device: String,
        /// The address it was attached with.
        mac: Mac,
    },
}

/// An attached pod or device.
#[derive(Debug)]
pub(super) struct Attached {
    pub(super) port: PortIx,
    pub(super) mtu: u16,
    pub(super) device: Device,
    pub(super) opened: Instant,
    /// What limits its rates, if anything does.
    shaper: Option<Shaper>,
    /// Packets of the pod that the kernel dropped before the switch saw them.
    pub(super) kernel_dropped: u64,
    mac: Mac,
    pub(super) addresses: Vec<IpAddr>,
    is_pod: bool,
    /// Whether policies say anything about it.
    pub(super) is_judged: bool,
    /// When its interface is to be configured, if it is not as it is to be.
    configure_at: Option<Instant>,
    /// How long to wait after that has failed.
    pause: Duration,
}

impl Attached {
    /// The rate limits in force.
    fn limits(&self) -> Limits {
        self.shaper.as_ref().map(Shaper::limits).unwrap_or_default()
    }

    /// As it stands in the tables, without the addresses that other nodes' pods have.
    pub(super) fn to_table(&self, cut_off: &BTreeSet<IpAddr>) -> compile::Pod {
        let addresses = self.addresses.iter().copied();
        let addresses = addresses.filter(|address| !cut_off.contains(address)).collect();
        let Self { port, mac, mtu, is_pod, .. } = *self;
        compile::Pod { port, mac, mtu, addresses, is_pod }
    }
}

impl Control {
    /// What an attachment holds.
    pub(super) fn allocation(&self, attachment: &Attachment) -> Option<&Allocation> {
        self.ipam.get(attachment)
    }

    /// Whether an attachment has its port in the switch.
    pub(super) fn is_plugged(&self, attachment: &Attachment) -> bool {
        self.attached.contains_key(attachment)
    }

    /// Attaches a pod, or says how it is attached already: repeating it gives the same answer. Also tells where the
    /// interface leads, and through which gateways: see [`link::configure_pod`].
    pub(super) fn attach(
        &mut self,
        attachment: &Attachment,
        (netns_path, kind): (&Path, DeviceKind),
        network: &str,
        (pod, labels): (Option<ipam::Pod>, BTreeMap<String, String>),
        (wish, extras): (&Wish, Extras),
    ) -> Result<(Allocation, Vec<(IpNetwork, IpAddr)>), AttachError> {
        self.check_ready()?;
        if let Some(mac) = wish.mac {
            check_mac(Mac(mac.0))?;
        }
        let netns = device::identify(netns_path)?;
        let record = Record {
            network: network.to_owned(),
            pod,
            labels,
            port: match kind {
                DeviceKind::Tap => PortKind::Tap { netns },
                DeviceKind::Veth => {
                    PortKind::Pair { netns, id: device::pair_id(&self.config.network, attachment) }
                }
            },
            extras,
            created_unix_s: now_unix_s(),
            boot_id: self.identity.boot_id.clone(),
        };
        self.check_told(attachment, &record)?;
        self.check_host_ports(attachment, &record)?;
        let known = self.ipam.get(attachment).cloned();
        if let Some(moved) = known.as_ref().filter(|known| known.record.port != record.port) {
            // The runtime made a new sandbox under the old id: the old device is of no use.
            self.drop_port(attachment)?;
            device::remove_leftover(moved)?;
            if moved.outside_lease {
                // A new pod gets an address that other nodes can reach.
                self.ipam.release(attachment, now_unix_s())?;
            }
        }
        let avoid = match known {
            None => link::addresses_beside(netns_path, &attachment.ifname)?,
            Some(_) => Vec::new(),
        };
        let wish = Wish { avoid, ..wish.clone() };
        let allocation = self.allocate(attachment, record, &wish)?;
        if let Err(error) = self.give_host_ports(&allocation) {
            match known {
                None => self.detach(attachment)?,
                Some(known) => {
                    self.ipam.allocate(attachment, known.record, &Wish::default())?;
                }
            }
            return Err(error.into());
        }
        // Before the port is there: from its first frame on it has its policies, or is shut.
        if known.is_none()
            && let Some(pod) = &allocation.record.pod
        {
            self.forget_remembered_pod(pod);
        }
        self.tell_pods();
        let routes = self.plug_or_release(known.is_none(), &allocation)?;
        self.limit(&allocation)?;
        self.watch_addresses();
        Ok((allocation, routes))
    }

    /// Gives addresses to an interface that another plugin makes.
    pub(super) fn allocate_only(
        &mut self,
        attachment: &Attachment,
        netns_path: &Path,
        network: &str,
        pod: Option<ipam::Pod>,
        wish: &Wish,
    ) -> Result<Allocation, AttachError> {
        self.check_ready()?;
        let record = Record {
            network: network.to_owned(),
            pod,
            labels: BTreeMap::new(),
            port: PortKind::Foreign { netns: device::identify(netns_path)? },
            extras: Extras::default(),
            created_unix_s: now_unix_s(),
            boot_id: self.identity.boot_id.clone(),
        };
        if self.is_plugged(attachment) {
            return Err(AttachError::IsPod(attachment.clone()));
        }
        let allocation = self.allocate(attachment, record, wish)?;
        self.watch_addresses();
        Ok(allocation)
    }

    /// Addresses for an attachment. Before there are none left, those of pods that are gone are taken back.
    fn allocate(
        &mut self,
        attachment: &Attachment,
        record: Record,
        wish: &Wish,
    ) -> Result<Allocation, AttachError> {
        match self.ipam.allocate(attachment, record.clone(), wish) {
            Err(ipam::Error::Exhausted { .. } | ipam::Error::TooMany)
                if self.release_gone() > 0 =>
            {
                Ok(self.ipam.allocate(attachment, record, wish)?)
            }
            allocated => Ok(allocated?),
        }
    }

    /// Releases, now and then, what is held by pods that are gone. While there are any, it goes on the next time.
    pub(super) fn look_for_gone(&mut self) {
        if self.gone_looked.elapsed() >= GONE_LOOK && self.release_gone() == 0 {
            self.gone_looked = Instant::now();
        }
    }

    /// Gives up the ports whose veth pair is gone: the TAP behind it does not notice.
    pub(super) fn look_for_pairs(&mut self) {
        let lost = self.ipam.iter().filter_map(|held| {
            let port =
                self.attached.get(&held.attachment).filter(|it| it.configure_at.is_none())?;
            // Where the kernel does not say, it is asked again the next time.
            device::pair_of(held)?.is_gone().ok()?.then_some(port.port)
        });
        for port in lost.collect::<Vec<_>>() {
            self.lose_port(port, "its veth pair was deleted");
        }
    }

    /// Detaches pods whose namespace is gone: not every runtime calls DEL for each. Returns how many.
    fn release_gone(&mut self) -> usize {
        let gone = self.ipam.iter().filter(|held| !device::may_be_alive(held));
        let gone = gone.map(|held| held.attachment.clone()).take(GONE_MAX);
        let mut released = 0;
        for attachment in gone.collect::<Vec<_>>() {
            match self.detach(&attachment) {
                Ok(()) => {
                    released += 1;
                    self.tell_gone(&attachment);
                }
                // It is gone all the same, and has its turn again.
                Err(error) => {
                    tracing::warn!(%attachment, "what a gone pod held is not released: {error}");
                }
            }
        }
        released
    }

    fn tell_gone(&self, attachment: &Attachment) {
        let text = "pod is gone, its addresses are free again";
        self.events().emit(EventCode::PodGone, text, &[("attachment", attachment)]);
    }

    /// Detaches a pod. That it is not attached, or that its namespace is gone, is no error.
    pub(super) fn detach(&mut self, attachment: &Attachment) -> Result<(), AttachError> {
        let dropped = self.unplug(attachment).map(|device| device.map(Device::remove_aside));
        if let Some(allocation) = self.ipam.get(attachment) {
            device::remove_leftover(allocation)?;
        }
        dropped?;
        self.ipam.release(attachment, now_unix_s())?;
        self.end_host_ports(attachment);
        self.clear(&Topic::Pod(attachment.clone()));
        self.clear(&Topic::Told(attachment.clone()));
        self.tell_pods();
        self.watch_addresses();
        Ok(())
    }

    /// Finds out, after a start, which pods of the last run are still there. What is gone is released, and what leads to the
    /// others is known before the host's table is made anew.
    ///
    /// # Errors
    /// When the released addresses cannot be stored.
    pub fn take_stock(&mut self) -> Result<(), AttachError> {
        self.take_up_deletions();
        let boot_id = self.identity.boot_id.clone();
        // The host's TAP does not go with the pod's namespace, and its record stays as long as it does.
        let stays = |held: &Allocation| {
            device::may_be_alive(held) || device::remove_leftover(held).is_err()
        };
        for gone in self.ipam.reconcile(&boot_id, now_unix_s(), stays)? {
            self.tell_gone(&gone.attachment);
        }
        self.resume_host_ports();
        Ok(())
    }

    /// Attaches the pods of the last run again.
    pub fn reattach(&mut self) {
        self.tell_pods();
        self.plug_missing();
        self.watch_addresses();
    }

    /// Makes the ports that are not there, of all that hold addresses, and configures what is due.
    pub(super) fn plug_missing(&mut self) {
        let missing = self.ipam.iter().filter(|held| {
            let is_foreign = matches!(held.record.port, PortKind::Foreign { .. });
            !is_foreign && !self.attached.contains_key(&held.attachment)
        });
        for allocation in missing.cloned().collect::<Vec<_>>() {
            let plugged = self.plug(&allocation);
            let attachment = allocation.attachment;
            match self.attached.get_mut(&attachment) {
                Some(port) => port.configure_at = Some(Instant::now()),
                None => {
                    if let Err(error) = plugged {
                        let problem = format!(
                            "pod {attachment} has no network: {error}. It is tried again; if its container is gone, let \
                             the runtime call DEL"
                        );
                        self.raise(Topic::Pod(attachment), problem);
                    }
                }
            }
        }
        self.configure_due();
    }

    /// Configures the interfaces for which it is time.
    fn configure_due(&mut self) {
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
            let configured = self.configure(allocation);
            let Some(port) = self.attached.get_mut(&attachment) else { continue };
            if let Err(error) = configured {
                failures += 1;
                port.configure_at = Some(Instant::now() + port.pause);
                port.pause = (port.pause * 2).min(PAUSE_MAX);
                let problem = format!(
                    "pod {attachment} may lack addresses or routes, or have an old MTU: {error}. It is tried again"
                );
                self.raise(Topic::Pod(attachment), problem);
            } else {
                (port.configure_at, port.pause) = (None, PAUSE_MIN);
                self.clear(&Topic::Pod(attachment));
            }
        }
    }

    /// Takes a port whose interface vanished out of the switch; it is made anew by
    /// [`Control::plug_missing`].
    pub(super) fn lose_port(&mut self, port: PortIx, why: &str) {
        let found = self.attached.iter().find(|(_, attached)| attached.port == port);
        let Some(attachment) = found.map(|(attachment, _)| attachment.clone()) else {
            return;
        };
        let text = format!("the pod's interface vanished: {why}");
        self.events().emit(EventCode::PodInterfaceLost, text, &[("attachment", &attachment)]);
        if let Err(error) = self.drop_port(&attachment) {
            self.raise(Topic::Pod(attachment), error.to_string());
        }
    }

    /// Makes a device of the host a port, with an address of its own out of the lease.
    ///
    /// # Errors
    /// When the device does not exist, is in use, or no address or port is free.
    pub fn attach_device(&mut self, device: &str, mac: Mac) -> Result<PodStatus, AttachError> {
        self.check_ready()?;
        check_mac(mac)?;
        let attachment = device_attachment(device);
        if let Some(known) = self.ipam.get(&attachment).cloned() {
            if known.mac.0 != mac.0 {
                let mac = Mac(known.mac.0);
                return Err(AttachError::OtherMac { device: device.to_owned(), mac });
            }
            self.plug_or_release(false, &known)?;
            return Ok(self.pod(&known));
        }
        let underlay = self.underlay.iter().map(|underlay| underlay.interface.as_str());
        let own: Vec<_> = underlay.chain([self.config.host.interface.as_str()]).collect();
        let had_ipv6 = device::check_host_device(device, &own)?;
        let (name, mac) = (device.to_owned(), ipam::Mac(mac.0));
        let record = Record {
            network: self.config.network.clone(),
            pod: None,
            labels: BTreeMap::new(),
            port: PortKind::AfPacket { device: name, mac, had_ipv6 },
            extras: Extras::default(),
            created_unix_s: now_unix_s(),
            boot_id: self.identity.boot_id.clone(),
        };
        let allocation = self.ipam.allocate(&attachment, record, &Wish::default())?;
        self.plug_or_release(true, &allocation)?;
        self.tell_pods();
        self.watch_addresses();
        Ok(self.pod(&allocation))
    }

    /// Takes a device of the host out of the switch.
    ///
    /// # Errors
    /// When it is no port.
    pub fn detach_device(&mut self, device: &str) -> Result<(), AttachError> {
        let attachment = device_attachment(device);
        if self.ipam.get(&attachment).is_none() {
            return Err(AttachError::UnknownDevice(device.to_owned()));
        }
        self.detach(&attachment)
    }

    /// Sets all pods' interfaces to the MTU that the underlay allows, and to the gateways of the lease.
    pub(super) fn configure_all(&mut self) {
        let (mtu, now) = (self.pod_mtu(), Instant::now());
        for port in self.attached.values_mut() {
            (port.mtu, port.configure_at) = (mtu, Some(now));
        }
        self.configure_due();
    }

    /// Whether addresses can be handed out: a lease that was lost must not be used for new pods.
    fn check_ready(&self) -> Result<(), AttachError> {
        if self.underlay.is_none() {
            return Err(AttachError::NoUnderlay);
        }
        let why = || match self.problems.get(&Topic::Node(ProblemTopic::Lease)) {
            Some(problem) => problem.clone(),
            None => format!("its lease is {}; try again later", self.lease.phase.name()),
        };
        match self.lease.phase {
            LeasePhase::Held => Ok(()),
            LeasePhase::Exhausted => Err(AttachError::RangeExhausted(why())),
            LeasePhase::Waiting
            | LeasePhase::Claiming
            | LeasePhase::Returning
            | LeasePhase::Blocked
            | LeasePhase::Suspended
            | LeasePhase::Left => Err(AttachError::NoLease(why())),
        }
    }

    /// Makes the device and the port of an allocation, unless they are there.
    fn plug(&mut self, allocation: &Allocation) -> Result<(), AttachError> {
        let attachment = &allocation.attachment;
        if self.attached.contains_key(attachment) {
            return Ok(());
        }
        // Before the device is made, so that nothing is left when there is none.
        let port = self.numbers.take();
        let port = port.ok_or(AttachError::TooManyPorts(self.config.switch.ports_max))?;
        let device = match Device::open(attachment, &allocation.record.port) {
            Ok(device) => device,
            Err(error) => {
                self.numbers.put(port);
                return Err(error.into());
            }
        };
        let limits = limits_of(allocation.record.extras.bandwidth);
        let long = match device::pair_of(allocation) {
            // A veth would cut them into single packets.
            Some(_) => LongFrames::NONE,
            None => self.capabilities.long_frames.allowed(),
        };
        let halves = device.port(port, self.engine.workers(), long);
        let shaped = match limits.is_none() {
            true => Ok((halves, None)),
            false => device.shaped(port, halves, limits, long),
        };
        let (halves, shaper) = match shaped {
            Ok(shaped) => shaped,
            Err(error) => {
                self.numbers.put(port);
                return Err(error.into());
            }
        };
        let attached = Attached {
            port,
            mtu: self.pod_mtu(),
            mac: Mac(allocation.mac.0),
            addresses: allocation.addresses().collect(),
            is_pod: allocation.record.pod.is_some(),
            is_judged: false,
            configure_at: None,
            pause: PAUSE_MIN,
            device,
            opened: Instant::now(),
            shaper,
            kernel_dropped: 0,
        };
        // The tables first: from its first frame on, the port is known and held to its own addresses.
        self.attached.insert(attachment.clone(), attached);
        self.publish();
        if let Err(error) = self.engine.add_port(port, halves) {
            // Only closed: what a running pod has must not be removed.
            self.unplug(attachment)?;
            return Err(error.into());
        }
        Ok(())
    }

    /// Puts the rate limits of an attachment in force, also if its port is there already.
    fn limit(&mut self, allocation: &Allocation) -> Result<(), AttachError> {
        let limits = limits_of(allocation.record.extras.bandwidth);
        let attached = self.attached.get(&allocation.attachment);
        let Some(attached) = attached.filter(|attached| attached.limits() != limits) else {
            return Ok(());
        };
        if let Some(shaper) = &attached.shaper {
            return Ok(shaper.set(limits).map_err(DeviceError::Shape)?);
        }
        // The port is made anew, with something in it that limits. The device stays.
        self.unplug(&allocation.attachment)?;
        self.plug(allocation)
    }

    /// Plugs and configures, and takes back what was allocated if that fails.
    fn plug_or_release(
        &mut self,
        is_new: bool,
        allocation: &Allocation,
    ) -> Result<Vec<(IpNetwork, IpAddr)>, AttachError> {
        let done = self.plug(allocation).and_then(|()| self.configure(allocation));
        if done.is_err() && is_new {
            self.detach(&allocation.attachment)?;
        }
        done
    }

    /// Gives a pod's interface its addresses, routes and MTU. Returns where it leads.
    fn configure(&self, allocation: &Allocation) -> Result<Vec<(IpNetwork, IpAddr)>, AttachError> {
        let Some(netns) = allocation.record.port.netns() else {
            return Ok(Vec::new());
        };
        if let Some(pair) = device::pair_of(allocation) {
            pair.connect(&netns.path, &allocation.attachment.ifname)?;
        }
        let interface = PodInterface {
            mac: allocation.mac.0,
            mtu: u32::from(self.pod_mtu()),
            addresses: allocation.addresses().collect(),
            gateways: self.gateways_of(allocation),
            ranges: self.config.lease.ranges.clone(),
            is_secondary: self.config.secondary,
        };
        Ok(link::configure_pod(&netns.path, &allocation.attachment.ifname, &interface)?)
    }

    /// The gateways of the families that the pod has an address of.
    pub(super) fn gateways_of(&self, allocation: &Allocation) -> Vec<IpAddr> {
        let mut gateways = self.gateways();
        gateways.retain(|gateway| match gateway {
            IpAddr::V4(_) => allocation.v4.is_some(),
            IpAddr::V6(_) => allocation.v6.is_some(),
        });
        gateways
    }

    /// Takes a port out of the switch and removes its device.
    fn drop_port(&mut self, attachment: &Attachment) -> Result<(), AttachError> {
        if let Some(device) = self.unplug(attachment)? {
            device.remove();
        }
        Ok(())
    }

    /// Takes a port out of the switch.
    fn unplug(&mut self, attachment: &Attachment) -> Result<Option<Device>, AttachError> {
        let Some(attached) = self.attached.remove(attachment) else {
            return Ok(None);
        };
        if let Some(shaper) = &attached.shaper {
            shaper.release().map_err(DeviceError::Shape)?;
        }
        self.publish();
        // A worker that hangs may still use the number; then it is not given out again.
        self.engine.remove_port(attached.port)?;
        self.numbers.put(attached.port);
        Ok(Some(self.retire(attached.device)))
    }
}

/// Whether an interface behind a port can have this address: its next hop must be somebody else.
fn check_mac(mac: Mac) -> Result<(), AttachError> {
    match mac {
        Mac::ROUTER | Mac::HOST => Err(AttachError::OwnMac(mac)),
        mac if !mac.is_unicast() => Err(AttachError::NotUnicast(mac)),
        _ => Ok(()),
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

fn device_attachment(device: &str) -> Attachment {
    Attachment { container_id: DEVICE_CONTAINER.to_owned(), ifname: device.to_owned() }
}

/// Seconds since 1970 (UTC).
pub(crate) fn now_unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
