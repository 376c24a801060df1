//! What the host must not send in plaintext, also while Weft's main nftables table is missing.

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use vswitch::service;

use super::host::TableHost;
use crate::compile::exposure::Exposed;
use crate::inputs::attributes::HostPortRange;

/// The destinations that the host must reach only through the tunnel. The default guards nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostGuard {
    /// The interface to the switch.
    pub interface: String,
    /// The port from which the tunnel itself reaches the nodes.
    pub tunnel_port: u16,
    /// The addresses of other nodes.
    pub nodes: Vec<IpNetwork>,
    /// The NodePorts at those addresses.
    pub node_ports: BTreeSet<NodePort>,
    /// The host ports of other nodes, and the ports of external IPs.
    pub ports: BTreeSet<HostPortRange>,
    /// What the host routes to the interface. Those routes outlast a flush, but not a reboot.
    pub routed: Vec<IpNetwork>,
}

/// A port on all addresses of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodePort {
    /// The IP family.
    pub is_ipv4: bool,
    /// The protocol's number.
    pub protocol: u8,
    /// The port.
    pub port: u16,
}

impl HostGuard {
    /// Returns the guard that matches the main table, which serves the `exposed` frontends.
    pub fn of(host: &TableHost, exposed: impl Iterator<Item = Exposed>) -> Self {
        let Some(own) = &host.encrypted_beyond else { return Self::default() };

        // The tunnel carries only the address families of the pods.
        let is_diverted = |prefix: &&IpNetwork| {
            host.gateways.iter().any(|gateway| gateway.is_ipv4() == prefix.is_ipv4())
        };
        let nodes = Vec::from_iter(host.detour.tunnelled.iter().filter(is_diverted).copied());
        let is_of_node = |range: &&HostPortRange| nodes.iter().any(|node| node.contains(range.0));

        // The host keeps a network that lies in a Service range by mistake.
        let is_unused = |range: &&IpNetwork| !own.iter().any(|own| range.contains(own.ip()));
        let service_ranges = host.service_ranges.iter().filter(is_unused);

        let mut guard = Self {
            interface: host.interface.clone(),
            tunnel_port: host.detour.tunnel_port,
            node_ports: BTreeSet::new(),
            ports: host.detour.host_ports.iter().filter(is_of_node).copied().collect(),
            routed: host.ranges.iter().chain(service_ranges).copied().collect(),
            nodes,
        };
        exposed.for_each(|item| guard.add(item));
        guard
    }

    fn add(&mut self, item: Exposed) {
        match item {
            Exposed::NodePort(family, protocol, port) => {
                let is_ipv4 = family == service::Family::V4;
                self.node_ports.insert(NodePort { is_ipv4, protocol: protocol.number(), port });
            }
            Exposed::Port(address, protocol, port) => {
                self.ports.insert(HostPortRange(address, protocol.number(), port, port));
            }
            Exposed::Address(address) => self.routed.push(address.into()),
        }
    }

    /// Whether it guards nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
