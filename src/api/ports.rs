//! Ports for virtual machines, and L2 segments.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use vswitch::mac::Mac;

use super::PodStatus;

/// A request to attach a host device. It extends [`super::PortRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortSpec {
    /// The host's interface.
    pub device: String,
    /// The guest's MAC address. A routed port needs one; it is generated if the TAP is created.
    pub mac: Option<Mac>,
    /// Creates the device as a TAP that this user ID may open.
    pub create_for: Option<u32>,
    /// The name under which the guest acts as a pod.
    pub name: Option<String>,
    /// The namespace of that name. The default is `default`.
    pub namespace: Option<String>,
    /// Labels for Services and policies.
    pub labels: BTreeMap<String, String>,
    /// Addresses from the node's subnets, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// Prefixes that are routed to the guest, and that it may send from.
    pub prefixes: Vec<IpNetwork>,
    /// Joins this L2 segment instead of the routed network.
    pub segment: Option<String>,
}

/// The result of attaching a device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum AddedPort {
    /// A port of the routed network.
    Routed(Box<PodStatus>),
    /// A member of a segment.
    Member(SegmentStatus),
}

/// An L2 segment that has members on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentStatus {
    /// Its name.
    pub name: String,
    /// Its VXLAN network identifier.
    pub vni: u32,
    /// The local members' host devices.
    pub members: Vec<String>,
    /// The other nodes that have members.
    pub nodes: Vec<String>,
    /// The learned MAC addresses.
    pub macs: Vec<LearnedMac>,
    /// Frames that were forwarded.
    pub forwarded: u64,
    /// Frames that were dropped, by reason.
    pub dropped: BTreeMap<String, u64>,
}

/// An entry of a segment's forwarding table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LearnedMac {
    /// The address.
    pub mac: Mac,
    /// Its VLAN, or 0 for untagged frames.
    pub vlan: u16,
    /// The local device or the node at which it was last seen.
    pub at: String,
    /// Seconds since then.
    pub idle_s: u64,
}
