//! Creation and removal of the devices behind switch ports.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io, thread};

use aws_lc_rs::digest::{SHA256, digest};
use cni::link::{ExistingInterface, LinkError, Netlink, Pair, keep_host_off, set_ipv6};
use cni::netns::{self, NetnsError};
use ipam::{Allocation, Attachment, Netns, PortKind};
use kernel::host::tx_drops::{self, TxDrops};
use vswitch::device::shape::{Limits, Shaper};
use vswitch::device::tap::{Tap, TapError};
use vswitch::device::veth::{Veth, VethError};
use vswitch::flows::Tuple;
use vswitch::frame::GsoKind;
use vswitch::offload::LongFrames;
use vswitch::port::{PortIx, Sink};
use vswitch::runtime::engine::Port;

use super::connections::Connections;

/// The network in the records of Docker's endpoints.
pub(in crate::control) const DOCKER: &str = "docker";

/// The device at the other end of a port.
#[derive(Debug)]
pub(in crate::control) enum Device {
    /// A pod's interface, or the TAP device behind its veth pair.
    Tap {
        /// The open device.
        tap: Tap,
        /// The device's transmit drop counter, if `/proc` provides it.
        drops: Option<TxDrops>,
        /// The pod's TCP socket tables, or the error from opening them. `None` without a namespace.
        connections: Option<io::Result<Connections>>,
    },
    /// An interface of the host.
    Veth {
        /// The open device.
        veth: Veth,
        /// Whether to re-enable IPv6 on the device when it is detached.
        had_ipv6: bool,
    },
}

/// An error from opening or removing a device.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    /// The namespace could not be entered.
    #[error(transparent)]
    Netns(#[from] NetnsError),
    /// The pod's interface could not be created.
    #[error("in network namespace {}: {cause}", netns.display())]
    Tap {
        /// The namespace.
        netns: PathBuf,
        /// The underlying error.
        cause: TapError,
    },
    /// The TAP device behind a veth pair could not be created.
    #[error(transparent)]
    HostTap(TapError),
    /// The pod shares the network of the node.
    #[error("{} is the node's own network namespace: a pod in it uses the host network", .0.display())]
    OwnNetns(PathBuf),
    /// The interface belongs to another plugin and has no port.
    #[error("{0} is an IPAM-only attachment: its interface belongs to another plugin")]
    Foreign(Attachment),
    /// The port's rate cannot be limited.
    #[error("cannot limit the rate of a port: {0}")]
    Shape(io::Error),
    /// The host's device cannot be opened.
    #[error(transparent)]
    Veth(#[from] VethError),
    /// The host itself needs the device.
    #[error(
        "{device} cannot become a port: {why}. Use one end of a veth pair, or a TAP device, \
         without addresses"
    )]
    InUse {
        /// The device.
        device: String,
        /// How the host uses it.
        why: String,
    },
    /// The eBPF programs could not be attached.
    #[error("cannot connect the pod to the fast path: {0}")]
    FastPath(String),
    /// A link could not be queried or changed.
    #[error(transparent)]
    Link(#[from] LinkError),
}

impl Device {
    /// Opens the device of an allocation. Creates the TAP device if it does not exist.
    pub(in crate::control) fn open(allocation: &Allocation) -> Result<Self, DeviceError> {
        let attachment = &allocation.attachment;
        match &allocation.record.port {
            PortKind::Tap { netns } => {
                // The pod may have renamed its interface.
                let existing = ExistingInterface::find(&netns.path, allocation.mac.0)?;
                let ifname = existing
                    .as_ref()
                    .map_or(&attachment.ifname, |interface| &interface.link().name);
                let (tap, drops, connections) = netns::run_in(&netns.path, || {
                    let tap = Tap::open(ifname)?;
                    Ok((tap, TxDrops::open(ifname), Some(Connections::open())))
                })?
                .map_err(|cause| DeviceError::Tap { netns: netns.path.clone(), cause })?;
                Ok(Self::Tap { tap, drops: tx_drops::found(ifname, drops), connections })
            }
            PortKind::Pair { id, .. } => {
                let pair = Pair::new(*id);
                let tap = Tap::open(&pair.tap).map_err(DeviceError::HostTap)?;
                let drops = tx_drops::found(&pair.tap, TxDrops::of_host(&pair.tap));
                Ok(Self::Tap { tap, drops, connections: open_connections(allocation)? })
            }
            PortKind::AfPacket { device, had_ipv6, .. } => {
                let veth = Veth::open(device)?;
                keep_host_off(device)?;
                Ok(Self::Veth { veth, had_ipv6: *had_ipv6 })
            }
            PortKind::Foreign { .. } => Err(DeviceError::Foreign(attachment.clone())),
        }
    }

    /// Returns the device as a port for `workers` workers. `long` is the kernel's BIG TCP support.
    pub(in crate::control) fn port(&self, port: PortIx, workers: usize, long: LongFrames) -> Port {
        match self {
            Self::Tap { tap, .. } => Port {
                source: Box::new(tap.source(port)),
                sinks: (0..workers).map(|_| Box::new(tap.sink(port, long)) as _).collect(),
            },
            Self::Veth { veth, .. } => Port {
                source: Box::new(veth.source(port)),
                sinks: (0..workers).map(|_| Box::new(veth.sink(port)) as _).collect(),
            },
        }
    }

    /// Wraps a port in rate limits. Also returns the shaper through which they can be changed.
    pub(in crate::control) fn shaped(
        &self,
        port: PortIx,
        halves: Port,
        limits: Limits,
        long: LongFrames,
    ) -> Result<(Port, Option<Shaper>), DeviceError> {
        let shaper = Shaper::new(limits).map_err(DeviceError::Shape)?;
        let writer: Box<dyn Sink> = match self {
            Self::Tap { tap, .. } => Box::new(tap.sink(port, long)),
            Self::Veth { veth, .. } => Box::new(veth.sink(port)),
        };
        let source = shaper.source(halves.source, writer).map_err(DeviceError::Shape)?;
        let sinks = halves.sinks.into_iter().map(|sink| Box::new(shaper.sink(port, sink)) as _);
        let port = Port { source: Box::new(source), sinks: sinks.collect() };
        Ok((port, Some(shaper)))
    }

    /// Returns the packets that the kernel dropped before the switch since the last call.
    pub(in crate::control) fn take_kernel_drops(&mut self) -> u64 {
        let (name, drops) = match self {
            Self::Tap { tap, drops, .. } => (tap.name(), drops.as_mut().map(TxDrops::take)),
            Self::Veth { veth, .. } => (veth.name(), Some(veth.take_drops())),
        };
        tx_drops::counted(name, drops)
    }

    /// Returns the pod's TCP connections, read before `deadline`. Returns `None` for a host device,
    /// whose peer is unknown.
    pub(in crate::control) fn connections(
        &self,
        states: &[u8],
        deadline: Instant,
    ) -> Option<io::Result<Vec<Tuple>>> {
        match self {
            Self::Tap { connections: Some(Ok(connections)), .. } => {
                Some(connections.read(states, deadline))
            }
            Self::Tap { connections: Some(Err(error)), .. } => {
                Some(Err(io::Error::new(error.kind(), error.to_string())))
            }
            Self::Tap { connections: None, .. } | Self::Veth { .. } => None,
        }
    }

    /// Returns how many GSO frames the device rejected.
    pub(in crate::control) fn gso_refused(&self) -> u64 {
        match self {
            Self::Tap { tap, .. } => tap.gso_refused(),
            Self::Veth { veth, .. } => veth.gso_refused(),
        }
    }

    /// Returns how many BIG TCP writes the device rejected, for IPv4 and IPv6.
    pub(super) fn chains_refused(&self) -> [u64; 2] {
        match self {
            Self::Tap { tap, .. } => {
                [GsoKind::Tcp4, GsoKind::Tcp6].map(|kind| tap.chains_refused(kind))
            }
            Self::Veth { .. } => [0; 2],
        }
    }

    /// Deletes a pod's interface, or returns a host device to the host. Ignores a missing device.
    pub(in crate::control) fn remove(self) {
        let removed = match self {
            Self::Tap { tap, .. } => tap.delete().map_err(|error| error.to_string()),
            Self::Veth { veth, had_ipv6 } => {
                set_ipv6(veth.name(), had_ipv6).map_err(|error| error.to_string())
            }
        };
        if let Err(error) = removed {
            tracing::debug!(error, "the interface was removed before its port");
        }
    }

    /// Like [`Device::remove`], but closes a TAP device on a background thread. Closing takes about
    /// 15 ms, although the interface disappears much earlier. The caller must then call
    /// [`remove_leftover`], which ensures that the interface is gone.
    pub(in crate::control) fn remove_in_background(self) {
        match self {
            // If the thread cannot be spawned, `remove_leftover` deletes the device.
            Self::Tap { .. } => drop(thread::Builder::new().spawn(move || self.remove())),
            Self::Veth { .. } => self.remove(),
        }
    }
}

/// Removes the device of an allocation that has no port, if it exists.
pub(crate) fn remove_leftover(allocation: &Allocation) -> Result<(), DeviceError> {
    if let Some(pair) = pair_of(allocation) {
        pair.remove()?;
    }
    match &allocation.record.port {
        PortKind::Tap { netns } | PortKind::Pair { netns, .. } if is_same(netns) => {
            let mut netlink = Netlink::open_in(&netns.path)?;
            ExistingInterface::delete(&mut netlink, allocation.mac.0)?;
            if let Err(error) = netlink.tidy_rules() {
                // Leftover rules are harmless, and the pod may have more rules than the scan limit.
                tracing::debug!("cannot remove routing rules in {}: {error}", netns.path.display());
            }
            Ok(())
        }
        PortKind::Tap { .. } | PortKind::Pair { .. } | PortKind::Foreign { .. } => Ok(()),
        PortKind::AfPacket { device, .. } if Netlink::open()?.find_link(device)?.is_none() => {
            Ok(())
        }
        PortKind::AfPacket { device, had_ipv6, .. } => Ok(set_ipv6(device, *had_ipv6)?),
    }
}

/// Whether the allocation is an endpoint of the Docker driver, and not of a CNI network of that name.
pub(in crate::control) fn is_docker(allocation: &Allocation) -> bool {
    allocation.record.network == DOCKER && allocation.attachment.ifname.starts_with("weft")
}

/// Stands for the namespace into which Docker has yet to move an interface.
pub(in crate::control) fn awaited_netns(path: PathBuf) -> Netns {
    Netns { path, device: 0, inode: 0 }
}

/// Returns the namespace that has the allocation's interface, unless it is still awaited.
pub(in crate::control) fn netns_of(allocation: &Allocation) -> Option<&Netns> {
    allocation.record.port.netns().filter(|netns| netns.inode != 0)
}

pub(super) fn open_connections(
    allocation: &Allocation,
) -> Result<Option<io::Result<Connections>>, NetnsError> {
    netns_of(allocation).map(|netns| netns::run_in(&netns.path, Connections::open)).transpose()
}

/// Returns the host's interfaces for an allocation, if it has a veth pair.
pub(in crate::control) fn pair_of(allocation: &Allocation) -> Option<Pair> {
    let PortKind::Pair { id, .. } = allocation.record.port else { return None };
    Some(Pair::new(id))
}

/// Returns the ID in a pair's names. A hash needs no coordination between the networks' daemons.
pub(in crate::control) fn pair_id(network: &str, attachment: &Attachment) -> [u8; 5] {
    let hash = digest(&SHA256, format!("{network}/{attachment}").as_bytes());
    *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

/// Like [`pair_id`], for a pair that was created for the fast path. No chained plugin uses its host
/// end. Without the fast path, it works like any other pair.
pub(in crate::control) fn fast_pair_id(network: &str, attachment: &Attachment) -> [u8; 5] {
    pair_id(&format!("{network}/fast"), attachment)
}

/// Like [`pair_of`], for a pair that was created for the fast path.
pub(crate) fn fast_pair(network: &str, allocation: &Allocation) -> Option<Pair> {
    pair_of(allocation)
        .filter(|pair| *pair == Pair::new(fast_pair_id(network, &allocation.attachment)))
}

/// Identifies the network namespace at `path`.
///
/// # Errors
/// Fails if there is none, or if it is the node's own.
pub(in crate::control) fn identify(path: &Path) -> Result<Netns, DeviceError> {
    let netns::Identity { device, inode } = netns::identity(path)?;
    let own = netns::identity(Path::new("/proc/self/ns/net"))?;
    if (own.device, own.inode) == (device, inode) {
        return Err(DeviceError::OwnNetns(path.to_owned()));
    }
    Ok(Netns { path: path.to_owned(), device, inode })
}

/// Returns whether the allocation's namespace may still exist. A pod keeps its addresses unless the
/// namespace is known to be gone.
pub(in crate::control) fn may_be_alive(allocation: &Allocation) -> bool {
    let Some(netns) = netns_of(allocation) else {
        return true;
    };
    match netns::identity(&netns.path) {
        Ok(found) => (found.device, found.inode) == (netns.device, netns.inode),
        // The file disappears when a process's main thread exits, although other threads may still
        // use the namespace.
        Err(error) => !error.is_missing() || process(&netns.path).is_some_and(|path| path.exists()),
    }
}

/// Returns `/proc/PID` for a path of the form `/proc/PID/ns/net`.
fn process(path: &Path) -> Option<PathBuf> {
    let proc = Path::new("/proc");
    let pid = path.strip_prefix(proc).ok()?.iter().next()?;
    pid.to_str()?.parse::<u32>().ok()?;
    Some(proc.join(pid))
}

fn is_same(netns: &Netns) -> bool {
    netns::identity(&netns.path)
        .is_ok_and(|found| (found.device, found.inode) == (netns.device, netns.inode))
}

/// Checks that the host does not use `device`. Returns whether IPv6 is enabled on it.
///
/// # Errors
/// Returns [`DeviceError::InUse`] if the host uses the device.
pub(in crate::control) fn check_host_device(
    device: &str,
    own: &[&str],
) -> Result<bool, DeviceError> {
    let in_use = |why: String| DeviceError::InUse { device: device.to_owned(), why };
    if device == "lo" || own.contains(&device) {
        return Err(in_use("the node itself needs it".to_owned()));
    }
    let mut netlink = Netlink::open()?;
    let found = netlink.link(device)?;
    let addresses = netlink.addresses(Some(found.index))?;
    if let Some(held) = addresses.iter().find(|held| !is_automatic(held.address.ip())) {
        return Err(in_use(format!("the node has the address {} on it", held.address)));
    }
    if let Some(master) = found.master {
        return Err(in_use(format!("it belongs to the bridge with index {master}")));
    }
    let path = format!("/proc/sys/net/ipv6/conf/{device}/disable_ipv6");
    Ok(fs::read_to_string(path).is_ok_and(|value| value.trim() == "0"))
}

/// Returns whether the address is IPv6 link-local, which the kernel removes and restores with IPv6
/// itself. Any IPv4 address would make the host accept packets.
fn is_automatic(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())
}

/// The `container_id` of a host device's attachment, whose `ifname` names the device.
const DEVICE_CONTAINER: &str = "host-device";

pub(in crate::control) fn device_attachment(device: &str) -> Attachment {
    Attachment { container_id: DEVICE_CONTAINER.to_owned(), ifname: device.to_owned() }
}
