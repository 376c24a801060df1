//! The guard's sets, whose elements are ranges of an address and a port.
//!
//! Each protocol has its own sets, because `nft` 1.0.6 cannot load a saved ruleset with ranges of protocols.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use plan::inputs::attributes::HostPortRange;
use plan::outputs::host_guard::{HostGuard, NodePort};
use plan::outputs::ruleset::word;
use vswitch::service::Protocol;

use super::Table;

pub(super) const PROTOCOLS: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Nodes,
    Routed,
    NodePorts(Protocol),
    Ports(Protocol),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Set {
    pub(super) kind: Kind,
    pub(super) is_ipv4: bool,
}

impl Set {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let of_ports = PROTOCOLS.into_iter().flat_map(|of| [Kind::NodePorts(of), Kind::Ports(of)]);
        let kinds = [Kind::Nodes, Kind::Routed].into_iter().chain(of_ports);
        kinds.flat_map(|kind| [true, false].map(|is_ipv4| Self { kind, is_ipv4 }))
    }

    pub(super) fn name(self) -> String {
        let version = if self.is_ipv4 { 4 } else { 6 };
        match self.kind {
            Kind::Nodes => format!("nodes{version}"),
            Kind::Routed => format!("routed{version}"),
            Kind::NodePorts(protocol) => format!("{}_node_ports{version}", word(protocol)),
            Kind::Ports(protocol) => format!("{}_ports{version}", word(protocol)),
        }
    }

    pub(super) fn address_len(self) -> u32 {
        if self.is_ipv4 { 4 } else { 16 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    address: IpAddr,
    port: u16,
}

impl Key {
    /// The port fills a 32-bit register.
    pub(super) fn bytes(self) -> Vec<u8> {
        let address = match self.address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        [&address[..], &self.port.to_be_bytes(), &[0; 2]].concat()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Element {
    pub(super) set: Set,
    pub(super) first: Key,
    pub(super) last: Key,
}

impl Element {
    fn new(kind: Kind, addresses: IpNetwork, first_port: u16, last_port: u16) -> Self {
        Self {
            set: Set { kind, is_ipv4: addresses.is_ipv4() },
            first: Key { address: addresses.network(), port: first_port },
            last: Key { address: addresses.broadcast(), port: last_port.max(first_port) },
        }
    }
}

pub(super) fn of(guard: &HostGuard, table: Table) -> BTreeSet<Element> {
    let with_all_ports = |kind, prefix: &IpNetwork| Element::new(kind, *prefix, u16::MIN, u16::MAX);
    let nodes = guard.nodes.iter().map(|prefix| with_all_ports(Kind::Nodes, prefix));
    let routed = guard.routed.iter().filter(|_| table == Table::Boot);
    let routed = routed.map(|prefix| with_all_ports(Kind::Routed, prefix));

    let ports = guard.ports.iter().filter_map(|&HostPortRange(address, protocol, first, last)| {
        let kind = Kind::Ports(Protocol::from_number(protocol)?);
        Some(Element::new(kind, address.into(), first, last))
    });

    let mut elements = merge(nodes.chain(routed).chain(ports).collect());
    elements.extend(guard.node_ports.iter().filter_map(on_all_addresses));
    elements
}

fn on_all_addresses(&NodePort { is_ipv4, protocol, port }: &NodePort) -> Option<Element> {
    let kind = Kind::NodePorts(Protocol::from_number(protocol)?);
    let lowest = if is_ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    Some(Element::new(kind, IpNetwork::new(lowest, 0).ok()?, port, port))
}

/// Joins the ranges that overlap, which the kernel would reject. Each has one address, or all ports.
fn merge(sorted: BTreeSet<Element>) -> BTreeSet<Element> {
    let mut merged = Vec::<Element>::new();
    for next in sorted {
        match merged.last_mut() {
            Some(open) if open.set == next.set && next.first <= open.last => {
                open.last = open.last.max(next.last);
            }
            Some(_) | None => merged.push(next),
        }
    }
    merged.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_become_one() {
        let node = IpAddr::from([10, 0, 0, 1]);
        let prefixes = ["10.0.0.1/32", "10.0.0.0/24", "10.0.0.0/25", "10.0.1.0/32"];
        let ports = [(6, 80, 90), (6, 85, 99), (17, 80, 80)];
        let guard = HostGuard {
            nodes: prefixes.map(|prefix| prefix.parse().unwrap()).to_vec(),
            ports: ports.map(|(ip, from, to)| HostPortRange(node, ip, from, to)).into(),
            node_ports: [1, 3].map(|port| NodePort { is_ipv4: true, protocol: 6, port }).into(),
            ..HostGuard::default()
        };

        let ranges = of(&guard, Table::Owned).into_iter().map(|Element { set, first, last }| {
            format!(
                "{} {}-{} {}-{}",
                set.name(),
                first.address,
                last.address,
                first.port,
                last.port
            )
        });
        let expected = [
            "nodes4 10.0.0.0-10.0.0.255 0-65535",
            "nodes4 10.0.1.0-10.0.1.0 0-65535",
            "tcp_node_ports4 0.0.0.0-255.255.255.255 1-1",
            "tcp_node_ports4 0.0.0.0-255.255.255.255 3-3",
            "tcp_ports4 10.0.0.1-10.0.0.1 80-99",
            "udp_ports4 10.0.0.1-10.0.0.1 80-80",
        ];
        assert_eq!(Vec::from_iter(ranges), expected);
    }
}
