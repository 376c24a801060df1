//! IPAM types of the admin API.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

/// A node's address pools and allocations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpamReport {
    /// The leased prefixes.
    pub pools: Vec<IpamPool>,
    /// Allocated addresses, in ascending order.
    pub held: Vec<HeldAddress>,
    /// Released addresses that are in their reuse delay.
    pub resting: Vec<QuarantinedAddress>,
    /// Addresses reserved for a pod that may be recreated.
    pub kept: Vec<KeptAddress>,
    /// Ranges excluded from allocation.
    pub excluded: Vec<IpNetwork>,
    /// The reuse delay in seconds.
    pub reuse_delay_s: u64,
    /// Number of addresses reallocated during their reuse delay since the daemon started.
    pub shortened: u64,
}

/// Usage of one leased prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpamPool {
    /// The prefix.
    pub prefix: IpNetwork,
    /// Addresses allocated to pods, including pods on other nodes.
    pub used: u64,
    /// Addresses in their reuse delay; included in `free`.
    pub resting: u64,
    /// Addresses available for allocation.
    pub free: u64,
    /// Whether the pool is nearly exhausted.
    pub low: bool,
}

/// An allocated address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldAddress {
    /// The address.
    pub address: IpAddr,
    /// The container's id.
    pub container_id: String,
    /// The interface's name in the container.
    pub ifname: String,
    /// The network's name in the CNI configuration.
    pub network: String,
    /// The pod's Kubernetes namespace, if the runtime provided it.
    pub namespace: Option<String>,
    /// The pod's name, if the runtime provided it.
    pub name: Option<String>,
    /// Seconds since the allocation.
    pub since_s: u64,
    /// Whether it belongs to a subnet that the node has lost.
    pub outside_lease: bool,
    /// Whether the container's network namespace may still exist.
    pub alive: bool,
}

/// A released address in its reuse delay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuarantinedAddress {
    /// The address.
    pub address: IpAddr,
    /// The id of the container that had it.
    pub container_id: String,
    /// The interface's name in that container.
    pub ifname: String,
    /// That pod's Kubernetes namespace.
    pub namespace: Option<String>,
    /// That pod's name.
    pub name: Option<String>,
    /// Seconds since the release.
    pub since_s: u64,
    /// Seconds until the reuse delay ends.
    pub free_in_s: u64,
}

/// An address reserved for a pod that may be recreated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptAddress {
    /// The address.
    pub address: IpAddr,
    /// The pod's Kubernetes namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The interface's name in the pod.
    pub ifname: String,
    /// Seconds since the release.
    pub since_s: u64,
}

/// A request to release an address or end its reuse delay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRequest {
    /// The address.
    pub address: IpAddr,
    /// Release the address even if its container still exists.
    #[serde(default)]
    pub force: bool,
}

/// A request to take the subnets of an absent node. The response lists them.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReclaimRequest {
    /// The node's name or ID.
    pub node: String,
}

/// The response to a [`ReleaseRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Released {
    /// The address.
    pub address: IpAddr,
    /// The previous holder; `None` if the address was in its reuse delay.
    pub holder: Option<String>,
}
