//! Compilation of the cluster state into the switch's tables. No I/O: the same inputs give the same tables.

pub mod arrivals;
pub(crate) mod balancer;
mod compiler;
pub mod container_view;
pub mod egress;
pub mod endpoints;
pub mod exposure;
pub mod facts;
pub mod host_ports;
pub mod isolation;
pub(crate) mod orphans;
pub mod pod_parts;
pub mod policies;
mod protocol;
pub mod ranges;
pub mod reserved;
pub mod services;
pub mod subnet_addresses;
pub mod successors;

use std::net::IpAddr;

use vswitch::mac::Mac;
use vswitch::port::PortIx;

pub use self::compiler::{Compiler, Target};
pub use self::isolation::check_container_labels;

/// A pod on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// Its port in the switch.
    pub port: PortIx,
    /// MAC address of its interface.
    pub mac: Mac,
    /// MTU of its interface.
    pub mtu: u16,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// Whether its traffic is denied while the policy table has no entry for it. Otherwise policies
    /// apply only if the table has one of its addresses.
    pub is_pod: bool,
}
