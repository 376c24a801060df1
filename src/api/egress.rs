//! The state of egress addresses.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The route of the list of [`EgressStatus`].
pub const PATH: &str = "/v1/egress";

/// An EgressAddress object, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EgressStatus {
    /// The object's name.
    pub name: String,
    /// Its addresses. A rejected object without an earlier version has none.
    pub addresses: Vec<HeldAddress>,
    /// Number of selected pods on all nodes.
    pub pods: usize,
    /// Where other objects take precedence, and why an address may not work.
    pub notes: Vec<String>,
}

/// An address and its holder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldAddress {
    /// The address.
    pub address: IpAddr,
    /// The name of the node that holds it. Without one, its traffic is dropped.
    pub holder: Option<String>,
}
