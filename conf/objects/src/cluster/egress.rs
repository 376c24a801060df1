//! The `EgressAddress` kind: a fixed source address for the external traffic of selected pods.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::labels::LabelSelector;

/// An `EgressAddress` object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EgressAddress {
    /// `metadata.name`.
    pub name: Arc<str>,
    /// `metadata.creationTimestamp`, as written.
    pub created: Option<Box<str>>,
    /// At most one per family. The substitute for a rejected object has none.
    pub addresses: Box<[IpAddr]>,
    /// `namespaceSelector`.
    pub namespaces: LabelSelector,
    /// `podSelector`.
    pub pods: LabelSelector,
    /// `nodeSelector`: the nodes that may hold the addresses.
    pub nodes: LabelSelector,
    /// The destinations. Empty means all.
    pub destinations: Box<[IpNetwork]>,
}

impl EgressAddress {
    /// Returns the object that drops the external traffic of all pods.
    pub fn substitute(name: Arc<str>) -> Self {
        Self {
            name,
            created: None,
            addresses: Box::default(),
            namespaces: LabelSelector::default(),
            pods: LabelSelector::default(),
            nodes: LabelSelector::default(),
            destinations: Box::default(),
        }
    }

    /// Whether this stands in for a rejected object, and drops the traffic that it may have meant.
    pub fn is_substitute(&self) -> bool {
        self.addresses.is_empty()
    }

    /// Returns the address of one family.
    pub fn address(&self, is_ipv4: bool) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|address| address.is_ipv4() == is_ipv4)
    }

    /// Returns the destinations of one family.
    pub fn destinations_of(&self, is_ipv4: bool) -> Vec<IpNetwork> {
        if !self.destinations.is_empty() {
            let all = self.destinations.iter().copied();
            return all.filter(|range| range.is_ipv4() == is_ipv4).collect();
        }
        let any = if is_ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        IpNetwork::new(any, 0).into_iter().collect()
    }

    /// The order in which overlapping objects apply: the oldest first, and then by name.
    pub(super) fn precedence(&self) -> (bool, Option<&str>, &str) {
        (self.created.is_none(), self.created.as_deref(), &self.name)
    }
}
