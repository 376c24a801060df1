//! Errors of attaching and releasing pods.

use std::net::IpAddr;

use cni::link::LinkError;
use ipam::Attachment;
use overlay::pods::PodError;
use plan::compile::host_ports::HostPortError;
use vswitch::mac::Mac;
use vswitch::runtime::engine::EngineError;

use super::device::DeviceError;

/// An error from attaching or detaching a pod. A failed attach leaves nothing behind.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// No address is available, or the allocation could not be stored.
    #[error(transparent)]
    Ipam(#[from] ipam::Error),
    /// The port limit is reached.
    #[error("this node has reached its limit of {0} ports: raise ports_max under [switch]")]
    TooManyPorts(u16),
    /// The node holds no subnet at present.
    #[error("this node has no subnet: {0}")]
    NoLease(String),
    /// All subnets of the cluster range belong to other nodes.
    #[error("this node has no subnet: {0}")]
    RangeExhausted(String),
    /// The underlay is not known, so neither is the MTU.
    #[error("the underlay address and its MTU are not known yet; try again later")]
    NoUnderlay,
    /// The pod's policies may be in a manifest that cannot be read.
    #[error("{0}")]
    UnreadableManifest(String),
    /// The container's network would not be isolated.
    #[error("{0}")]
    OpenNetwork(String),
    /// The underlay's MTU is too small for the pods' address families.
    #[error("{0}")]
    MtuTooSmall(String),
    /// The device could not be opened or removed.
    #[error(transparent)]
    Device(#[from] DeviceError),
    /// Addresses, routes or MTU could not be set.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The pod cannot be advertised to other nodes.
    #[error(transparent)]
    Told(#[from] PodError),
    /// A host port cannot be forwarded to the pod.
    #[error(transparent)]
    HostPort(#[from] HostPortError),
    /// The node's addresses could not be listed.
    #[error(transparent)]
    Addresses(#[from] overlay::error::Error),
    /// The port could not be added to the switch.
    #[error("cannot add the port to the switch: {0}")]
    Engine(#[from] EngineError),
    /// There is no such port.
    #[error("device {0} is not a port of this switch: see `weft pods --local`")]
    UnknownDevice(String),
    /// Another plugin requested addresses for an interface that Weft manages.
    #[error("{0} is already an interface of this plugin: remove it first (DEL)")]
    IsPod(Attachment),
    /// The MAC address is not unicast.
    #[error(
        "{0} is not a unicast address: pass the MAC address of the interface behind the device"
    )]
    NotUnicast(Mac),
    /// The MAC address belongs to the switch or the host.
    #[error("the MAC address {0} is reserved by Weft: request another one")]
    OwnMac(Mac),
    /// The device is already attached with another MAC address.
    #[error(
        "device {device} is already a port for {mac}: remove it first (`weft port remove \
         {device}`)"
    )]
    OtherMac {
        /// The device.
        device: String,
        /// The address it was attached with.
        mac: Mac,
    },
}

/// An error from releasing an address.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseError {
    /// The address is already free.
    #[error("{0} is neither allocated nor in its reuse delay on this node: see `weft ipam`")]
    Free(IpAddr),
    /// The address belongs to a container that still exists.
    #[error(
        "{address} is held by {holder}, whose namespace still exists: remove it through the \
         runtime, or disconnect it with --force"
    )]
    InUse {
        /// The address.
        address: IpAddr,
        /// The attachment that holds it.
        holder: String,
    },
    /// It belongs to a device of the host.
    #[error("{address} is held by the port {device}: `weft port remove {device}` releases it")]
    Port {
        /// The address.
        address: IpAddr,
        /// The device.
        device: String,
    },
    /// The holder could not be detached.
    #[error(transparent)]
    Detach(#[from] AttachError),
}
