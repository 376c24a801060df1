//! The results of [`decide()`] for every frontend and kind of client.

use std::net::{IpAddr, Ipv4Addr};

use ipnetwork::IpNetwork;

use crate::service::{Class, Decision, Family, Frontend, Service, Target, TrafficPolicy, decide};
use crate::tables::Tables;

/// The clients that Services distinguish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    /// A local pod.
    Pod,
    /// This node.
    Node,
    /// Any other address of the host.
    OwnAddress,
    /// Anything else that comes from the host.
    External,
    /// Anything that comes from the tunnel.
    Peer,
}

impl Client {
    const ALL: [Self; 5] = [Self::Pod, Self::Node, Self::OwnAddress, Self::External, Self::Peer];

    pub(super) fn of_host(tables: &Tables, source: IpAddr) -> Self {
        if Class::of_host(tables, source) == Class::Node {
            Self::Node
        } else if tables.is_host_address(source) {
            Self::OwnAddress
        } else {
            Self::External
        }
    }
}

/// A group of addresses that have the same NodePorts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodePorts {
    /// This node's.
    Own,
    /// Those of other nodes.
    Peer,
}

/// Where a frontend is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// At one address. That takes precedence over a NodePort.
    Address(IpAddr),
    /// At a group of addresses.
    NodePorts(NodePorts),
}

/// What happens to a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// It is rejected, or needs more than an endpoint.
    AskSwitch,
    /// It is routed as if there were no frontend.
    NoService,
    /// It goes to an endpoint of the Service's pool for this policy.
    Pool(TrafficPolicy),
}

/// One frontend of a Service.
#[derive(Debug, Clone, Copy)]
pub struct Answers<'s> {
    /// Its addresses.
    pub place: Place,
    /// Its port.
    pub port: u16,
    /// Indexed by [`Client`].
    pub by_client: [Answer; 5],
    /// If there are any, the answers hold only for the clients in them.
    pub source_ranges: &'s [IpNetwork],
}

/// Returns the frontends of `service`. `node_addresses` are the members of both groups.
pub fn of<'s>(
    tables: &Tables,
    service: &'s Service,
    node_addresses: &[(NodePorts, IpAddr)],
) -> Vec<Answers<'s>> {
    let (spec, mut all) = (service.spec(), Vec::new());
    for frontend in &spec.frontends {
        let (address, port) = frontend.place();
        let source_ranges = if let Frontend::LoadBalancer { source_ranges, .. } = frontend {
            &source_ranges[..]
        } else {
            &[]
        };
        let mut add = |place, address| {
            let target = Target { address, port: Some((spec.protocol, port)) };
            let by_client = Client::ALL.map(|client| answer(tables, client, target, source_ranges));
            all.push(Answers { place, port, by_client, source_ranges });
        };
        let is_vacant =
            |address| tables.services().frontend(address, port, spec.protocol).is_none();

        if let Some(address) = address {
            if !address.is_loopback() {
                add(Place::Address(address), address);
            }
            continue;
        }

        for group in [NodePorts::Own, NodePorts::Peer] {
            // Any member stands for its group, unless it has a frontend of its own on this port.
            let member = node_addresses.iter().find(|(own, address)| {
                (*own, Family::of(*address)) == (group, spec.family) && is_vacant(*address)
            });
            if let Some((_, address)) = member {
                add(Place::NodePorts(group), *address);
            }
        }
    }
    all
}

fn answer(tables: &Tables, client: Client, target: Target, ranges: &[IpNetwork]) -> Answer {
    // Any admitted address stands for all of its kind.
    let is_admitted =
        |source: &IpAddr| ranges.is_empty() || ranges.iter().any(|range| range.contains(*source));
    let mut samples = ranges.iter().map(IpNetwork::network).chain([Ipv4Addr::UNSPECIFIED.into()]);
    let (class, source) = match client {
        Client::Pod => (Class::Pod, samples.next()),
        Client::Node => (Class::Node, samples.next()),
        Client::OwnAddress => (Class::Outside, tables.host_addresses().find(is_admitted)),
        Client::External => {
            (Class::Outside, samples.find(|source| !tables.is_host_address(*source)))
        }
        Client::Peer => (Class::Peer, samples.next()),
    };
    let Some(source) = source else { return Answer::AskSwitch };
    match decide(tables, class, source, target) {
        Decision::Pass => Answer::NoService,
        Decision::Choose(choice) => Answer::Pool(choice.policy),
        Decision::HandOn | Decision::Refuse(_) => Answer::AskSwitch,
    }
}
