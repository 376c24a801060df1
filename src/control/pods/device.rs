//! The devices at the other end of ports: how they are opened, and removed without a trace.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Instant;

use aws_lc_rs::digest::{SHA256, digest};
use cni::link::{
    ExistingInterface, LinkError, Netlink, Pair, is_host_off, keep_host_off, set_ipv6,
};
use cni::netns::{self, NetnsError};
use ipam::{Allocation, Attachment, Netns, PortKind};
use vswitch::device::shape::{Limits, Shaper};
use vswitch::device::tap::{Tap, TapError};
use vswitch::device::veth::{Veth, VethError};
use vswitch::flows::Tuple;
use vswitch::frame::GsoKind;
use vswitch::offload::LongFrames;
use vswitch::port::{PortIx, Sink};
use vswitch::runtime::engine::Port;

use super::connections::Connections;
use crate::host::tx_drops::{self, TxDrops};

/// The device at the other end of a port.
#[derive(Debug)]
pub(in crate::control) enum Device {
    /// A pod's interface, or what its veth pair leads to.
    Tap {
        /// The open device.
        tap: Tap,
        /// What the pod's kernel could not queue for it; absent where /proc does not tell.
        drops: Option<TxDrops>,
        /// What the pod's kernel tells of its connections, or why it does not.
        connections: io::Result<Connections>,
    },
    /// An interface of the host.
    Veth {
        /// The open device.
        veth: Veth,
        /// Whether the host is to speak IPv6 on it afterwards.
        had_ipv6: bool,
    },
}

/// Why a device could not be opened or removed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DeviceError {
    /// The namespace could not be entered.
    #[error(transparent)]
    Netns(#[from] NetnsError),
    /// The pod's interface could not be made.
    #[error("in network namespace {}: {cause}", netns.display())]
    Tap {
        /// The namespace.
        netns: PathBuf,
        /// What failed.
        cause: TapError,
    },
    /// The TAP behind a veth pair could not be made.
    #[error(transparent)]
    HostTap(TapError),
    /// The pod shares the network of the node.
    #[error("{} is the node's own network namespace: a pod there has the node's network", .0.display())]
    OwnNetns(PathBuf),
    /// The interface is another plugin's, and has no port.
    #[error("{0} only has addresses of this node: its interface is another plugin's")]
    Foreign(Attachment),
    /// The port's rate cannot be limited.
    #[error("cannot limit the rate of a port: {0}")]
    Shape(io::Error),
    /// The host's device cannot be opened.
    #[error(transparent)]
    Veth(#[from] VethError),
    /// The host itself needs the device.
    #[error(
        "{device} cannot become a port: {why}. Give one end of a veth pair, or a tap, without addresses"
    )]
    InUse {
        /// The device.
        device: String,
        /// What the host needs it for.
        why: String,
    },
    /// The kernel refused to tell of, or to change, a link.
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
                let ifname = existing.as_ref().map_or(&attachment.ifname, |it| &it.link().name);
                let (tap, drops, connections) = netns::run_in(&netns.path, || {
                    let tap = Tap::open(ifname)?;
                    Ok((tap, TxDrops::open(ifname), Connections::open()))
                })?
                .map_err(|cause| DeviceError::Tap { netns: netns.path.clone(), cause })?;
                Ok(Self::Tap { tap, drops: tx_drops::found(ifname, drops), connections })
            }
            PortKind::Pair { netns, id } => {
                let pair = Pair::new(*id);
                let tap = Tap::open(&pair.tap).map_err(DeviceError::HostTap)?;
                let drops = tx_drops::found(&pair.tap, TxDrops::of_host(&pair.tap));
                let connections = netns::run_in(&netns.path, Connections::open)?;
                Ok(Self::Tap { tap, drops, connections })
            }
            PortKind::AfPacket { device, had_ipv6, .. } => {
                let veth = Veth::open(device)?;
                keep_host_off(device)?;
                Ok(Self::Veth { veth, had_ipv6: *had_ipv6 })
            }
            PortKind::Foreign { .. } => Err(DeviceError::Foreign(attachment.clone())),
        }
    }

    /// The device as a port for an engine with `workers` workers. `long` is what the kernel takes of long
    /// super-frames.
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

    /// The halves of a port with limits around them, and what they can be changed with.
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

    /// Packets that the kernel dropped since the last call, before the switch saw them.
    pub(in crate::control) fn take_kernel_drops(&mut self) -> u64 {
        let (name, drops) = match self {
            Self::Tap { tap, drops, .. } => (tap.name(), drops.as_mut().map(TxDrops::take)),
            Self::Veth { veth, .. } => (veth.name(), Some(veth.take_drops())),
        };
        tx_drops::counted(name, drops)
    }

    /// The TCP connections of the pod, if its kernel lists them until `deadline`; `None` for an interface of the host, behind which anything may be.
    pub(in crate::control) fn connections(
        &self,
        deadline: Instant,
    ) -> Option<io::Result<Vec<Tuple>>> {
        match self {
            Self::Tap { connections: Ok(connections), .. } => Some(connections.read(deadline)),
            Self::Tap { connections: Err(error), .. } => {
                Some(Err(io::Error::new(error.kind(), error.to_string())))
            }
            Self::Veth { .. } => None,
        }
    }

    /// How many super-frames the device has refused to take whole.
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

    /// Removes a pod's interface; gives one of the host back to it. One that went before is no matter.
    pub(in crate::control) fn remove(self) {
        let removed = match self {
            Self::Tap { tap, .. } => tap.delete().map_err(|error| error.to_string()),
            Self::Veth { veth, had_ipv6 } => {
                set_ipv6(veth.name(), had_ipv6).map_err(|error| error.to_string())
            }
        };
        if let Err(error) = removed {
            tracing::debug!(error, "the interface went before its port");
        }
    }

    /// As [`Device::remove`], for whoever calls [`remove_leftover`] next, which sees to it that the interface is gone.
    /// The kernel has taken it away long before it has closed the TAP: a thread waits for that, some 15 ms, and nobody
    /// else.
    pub(in crate::control) fn remove_aside(self) {
        match self {
            // Without a thread it is left over.
            Self::Tap { .. } => drop(thread::Builder::new().spawn(move || self.remove())),
            Self::Veth { .. } => self.remove(),
        }
    }
}

/// Removes the device of an allocation that has no port, as far as it is there.
pub(crate) fn remove_leftover(allocation: &Allocation) -> Result<(), DeviceError> {
    if let Some(pair) = pair_of(allocation) {
        pair.remove()?;
    }
    match &allocation.record.port {
        PortKind::Tap { netns } | PortKind::Pair { netns, .. } if is_same(netns) => {
            let mut netlink = Netlink::open_in(&netns.path)?;
            if let Some(existing) = ExistingInterface::find(&netns.path, allocation.mac.0)? {
                netlink.delete_link(existing.link().index)?;
            }
            if let Err(error) = netlink.tidy_rules() {
                // They lead nowhere, and the pod may have made more than are looked through.
                tracing::debug!("rules are left in {}: {error}", netns.path.display());
            }
            Ok(())
        }
        PortKind::Tap { .. } | PortKind::Pair { .. } | PortKind::Foreign { .. } => Ok(()),
        PortKind::AfPacket { device, had_ipv6, .. } => Ok(set_ipv6(device, *had_ipv6)?),
    }
}

/// Restores the host's devices of an allocation. Returns what had been changed, if anything.
pub(super) fn repair_host_side(allocation: &Allocation) -> Result<Option<String>, DeviceError> {
    match &allocation.record.port {
        PortKind::Pair { netns, id } => {
            let pair = Pair::new(*id);
            let Some(difference) = pair.check()?.into_iter().next() else { return Ok(None) };
            pair.connect(&netns.path, &allocation.attachment.ifname)?;
            Ok(Some(difference.to_string()))
        }
        PortKind::AfPacket { device, .. } if !is_host_off(device) => {
            keep_host_off(device)?;
            Ok(Some(format!("rp_filter or disable_ipv6 of {device} was changed")))
        }
        PortKind::AfPacket { .. } | PortKind::Tap { .. } | PortKind::Foreign { .. } => Ok(None),
    }
}

/// The host's interfaces for an allocation, if it has a veth pair.
pub(in crate::control) fn pair_of(allocation: &Allocation) -> Option<Pair> {
    let PortKind::Pair { id, .. } = allocation.record.port else { return None };
    Some(Pair::new(id))
}

/// What a pair is named by: a hash, so that the daemons of several networks need not agree on it.
pub(in crate::control) fn pair_id(network: &str, attachment: &Attachment) -> [u8; 5] {
    let hash = digest(&SHA256, format!("{network}/{attachment}").as_bytes());
    *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

/// Which namespace is at `path` now.
///
/// # Errors
/// When there is none, or it is the node's own.
pub(in crate::control) fn identify(path: &Path) -> Result<Netns, DeviceError> {
    let netns::Identity { device, inode } = netns::identity(path)?;
    let own = netns::identity(Path::new("/proc/self/ns/net"))?;
    if (own.device, own.inode) == (device, inode) {
        return Err(DeviceError::OwnNetns(path.to_owned()));
    }
    Ok(Netns { path: path.to_owned(), device, inode })
}

/// Whether the namespace of an allocation may still be the one that it was made in: unless it is known to
/// be gone, its pod keeps its addresses.
pub(in crate::control) fn may_be_alive(allocation: &Allocation) -> bool {
    let Some(netns) = allocation.record.port.netns() else {
        return true;
    };
    match netns::identity(&netns.path) {
        Ok(found) => (found.device, found.inode) == (netns.device, netns.inode),
        // A process whose first thread has ended has no such file, and its other threads have a network all the same.
        Err(error) => !error.is_missing() || process(&netns.path).is_some_and(|it| it.exists()),
    }
}

/// The directory of the process, where a path is `/proc/PID/ns/net`.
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

/// Checks that the host can do without `device`, and tells whether it speaks IPv6 there.
///
/// # Errors
/// [`DeviceError::InUse`] when it is one that the node itself lives on.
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

/// Whether an address goes when IPv6 is switched off, and comes back by itself. Any of IPv4 would let the host take packets.
fn is_automatic(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())
}
