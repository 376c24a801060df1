//! The addresses and ports that Weft itself depends on, which no object may capture. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use conf::{MetricsListen, NodeConfig, ObjectSource};
use vswitch::service::Protocol;

use super::host_ports::Reserved;
use crate::announcements::health_checks::{NODE_HEALTH_PORT, NODE_STATUS_PORT};

/// Returns the daemon's own ports.
pub fn own_ports(config: &NodeConfig) -> Vec<Reserved> {
    let mut reserved = vec![
        (Protocol::Udp, config.overlay.vxlan_port, "tunnel"),
        (Protocol::Udp, config.overlay.gossip_port, "gossip"),
    ];
    // Host ports and NodePorts also cover the loopback addresses.
    if let MetricsListen::At(at) = config.metrics.listen {
        reserved.push((Protocol::Tcp, at.port(), "metrics"));
    }
    if config.objects.source == ObjectSource::Kubernetes {
        let ports = [NODE_HEALTH_PORT, NODE_STATUS_PORT];
        reserved.extend(ports.map(|port| (Protocol::Tcp, port, "health")));
    }
    reserved
}

/// Returns what the daemon uses a port for, if it is one of `own`.
pub fn purpose(own: &[Reserved], protocol: Protocol, port: u16) -> Option<&'static str> {
    own.iter()
        .find(|reserved| (reserved.0, reserved.1) == (protocol, port))
        .map(|(.., purpose)| *purpose)
}

/// The remote endpoints that the daemon depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dependencies {
    /// The underlay address of every known node, with its VXLAN and gossip ports.
    pub nodes: BTreeMap<IpAddr, [u16; 2]>,
    pub api_servers: BTreeSet<SocketAddr>,
}

impl Dependencies {
    /// Returns what the daemon uses this endpoint for, if anything.
    pub(super) fn purpose(&self, protocol: Protocol, at: SocketAddr) -> Option<&'static str> {
        match protocol {
            Protocol::Udp => {
                let ports = self.nodes.get(&at.ip())?.iter().zip(["tunnel", "gossip"]);
                ports.filter(|(port, _)| **port == at.port()).map(|(_, purpose)| purpose).next()
            }
            Protocol::Tcp => self.api_servers.contains(&at).then_some("API server connection"),
            Protocol::Sctp => None,
        }
    }

    /// Returns the addresses for which `self` and `other` differ.
    pub(super) fn differences(&self, other: &Self) -> BTreeSet<IpAddr> {
        let nodes = self.nodes.keys().chain(other.nodes.keys());
        let nodes = nodes.filter(|node| self.nodes.get(node) != other.nodes.get(node)).copied();
        let servers = self.api_servers.symmetric_difference(&other.api_servers);
        nodes.chain(servers.map(SocketAddr::ip)).collect()
    }
}

/// Returns the address and port of an API server URL, unless its host is a name.
pub fn api_server_address(url: &str) -> Option<SocketAddr> {
    let url: http::Uri = url.parse().ok()?;
    let port =
        url.port_u16().unwrap_or_else(|| if url.scheme_str() == Some("http") { 80 } else { 443 });
    Some(SocketAddr::new(url.host()?.trim_matches(['[', ']']).parse().ok()?, port))
}
