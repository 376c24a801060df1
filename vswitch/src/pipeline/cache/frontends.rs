//! The results of [`decide()`] for every frontend and kind of client.

use std::net::{IpAddr, Ipv4Addr};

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
    /// It is rejected, or the client's address matters.
    AskSwitch,
    /// It is routed as if there were no frontend.
    NoService,
    /// It goes to an endpoint of the Service's pool for this policy.
    Pool(TrafficPolicy),
}

/// One frontend of a Service.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Answers {
    /// Its addresses.
    pub place: Place,
    /// Its port.
    pub port: u16,
    /// Indexed by [`Client`].
    pub by_client: [Answer; 5],
}

/// Returns the frontends of `service`. `node_addresses` are the members of both groups.
pub fn of(
    tables: &Tables,
    service: &Service,
    node_addresses: &[(NodePorts, IpAddr)],
) -> Vec<Answers> {
    let (spec, mut all) = (service.spec(), Vec::new());
    for frontend in &spec.frontends {
        let (address, port) = frontend.place();
        let has_ranges = matches!(frontend, Frontend::LoadBalancer { source_ranges, .. } if !source_ranges.is_empty());
        let mut add = |place, address| {
            let target = Target { address, port: Some((spec.protocol, port)) };
            let by_client = Client::ALL.map(|client| {
                if has_ranges { Answer::AskSwitch } else { answer(tables, client, target) }
            });
            all.push(Answers { place, port, by_client });
        };
        if let Some(address) = address {
            add(Place::Address(address), address);
            continue;
        }
        for group in [NodePorts::Own, NodePorts::Peer] {
            // Any member stands for its group, unless it has a frontend of its own on this port.
            let member = node_addresses.iter().find(|(own, address)| {
                (*own, Family::of(*address)) == (group, spec.family)
                    && tables.services().frontend(*address, port, spec.protocol).is_none()
            });
            if let Some((_, address)) = member {
                add(Place::NodePorts(group), *address);
            }
        }
    }
    all
}

fn answer(tables: &Tables, client: Client, target: Target) -> Answer {
    let anyone = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let (class, source) = match client {
        Client::Pod => (Class::Pod, anyone),
        Client::Node => (Class::Node, anyone),
        Client::OwnAddress => (Class::Outside, tables.host_addresses().next().unwrap_or(anyone)),
        Client::External => (Class::Outside, anyone),
        Client::Peer => (Class::Peer, anyone),
    };
    match decide(tables, class, source, target) {
        Decision::Pass => Answer::NoService,
        Decision::Choose(choice) => Answer::Pool(choice.policy),
        Decision::HandOn | Decision::Refuse(_) => Answer::AskSwitch,
    }
}
