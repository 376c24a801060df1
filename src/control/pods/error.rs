//! Errors of attaching and releasing pods.

use std::net::IpAddr;

use cni::link::LinkError;
use ipam::Attachment;
use overlay::pods::PodError;
use vswitch::mac::Mac;
use vswitch::runtime::engine::EngineError;

use super::device::DeviceError;
use crate::compile::host_ports::HostPortError;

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
    /// The underlay's MTU is too small for the pods' address families.
    #[error("{0}")]
    MtuTooSmall(String),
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

/// Why an address is not released.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReleaseError {
    /// Nobody has it.
    #[error("{0} is held by nobody here and does not rest: `weft ipam` lists all that are")]
    Free(IpAddr),
    /// Its container is still there.
    #[error(
        "{address} is held by {holder}, which still has its namespace: let the runtime remove it, or cut it off with --force"
    )]
    InUse {
        /// The address.
        address: IpAddr,
        /// Who has it.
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
    /// It could not be taken back.
    #[error(transparent)]
    Detach(#[from] AttachError),
}
