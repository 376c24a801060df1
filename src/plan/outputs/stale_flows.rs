//! The conntrack entries that a change of the host's frontends has made stale.
//!
//! The kernel chooses an endpoint only for an entry's first packet, and a client that keeps sending keeps its
//! entry. Only an answered TCP or SCTP connection should stay with an endpoint that no longer serves.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use vswitch::service::{EndpointState, Protocol, Service, ServiceTable, TrafficPolicy};

/// A change of the Services.
#[derive(Debug, Clone)]
pub struct Change {
    /// The table that conntrack agrees with. It is empty if that is not known.
    pub before: Arc<ServiceTable>,
    /// The table that the host's rules now have.
    pub after: Arc<ServiceTable>,
}

/// A conntrack entry.
#[derive(Debug, Clone, Copy)]
pub struct Flow {
    /// Its protocol.
    pub protocol: Protocol,
    /// The source before SNAT.
    pub client: IpAddr,
    /// The destination before DNAT.
    pub destination: (IpAddr, u16),
    /// The destination after DNAT.
    pub server: (IpAddr, u16),
    /// The source after SNAT.
    pub seen_as: (IpAddr, u16),
    /// Whether the server has answered.
    pub is_answered: bool,
}

impl Change {
    /// Whether it can have made an entry of `protocol` stale.
    pub fn concerns(&self, protocol: Protocol) -> bool {
        let mut changed = self.before.not_in(&self.after).chain(self.after.not_in(&self.before));
        let has_frontend =
            |service: &Service| service.spec().protocol == protocol && service.is_exposed();
        let has_moved = self.before.node_addresses() != self.after.node_addresses();

        changed.any(has_frontend) || (has_moved && self.after.services().any(has_frontend))
    }

    /// Whether the entry has to go.
    pub fn is_stale(&self, flow: &Flow) -> bool {
        if flow.is_answered && flow.protocol != Protocol::Udp {
            return false;
        }

        // The peers of a program that has used such a port would otherwise keep sending it replies.
        let is_served = |table, at| service_at(table, at, flow.protocol).is_some();
        if is_served(&self.after, flow.seen_as) && !is_served(&self.before, flow.seen_as) {
            return true;
        }

        match service_at(&self.after, flow.destination, flow.protocol) {
            Some(service) => !self.serves(service, flow),
            None => is_served(&self.before, flow.destination),
        }
    }

    fn serves(&self, service: &Service, flow: &Flow) -> bool {
        let (address, port) = flow.server;
        let may_be_remote = service.spec().external_policy == TrafficPolicy::Cluster
            || self.after.node_addresses().contains(&flow.client);

        service.endpoint(address, port).is_some_and(|endpoint| {
            endpoint.state != EndpointState::Unavailable && (endpoint.is_local || may_be_remote)
        })
    }
}

/// A container's port at 127.0.0.1 may be on all loopback addresses.
fn service_at(
    table: &ServiceTable,
    (address, port): (IpAddr, u16),
    protocol: Protocol,
) -> Option<&Service> {
    let usual = (address.is_ipv4() && address.is_loopback()).then_some(Ipv4Addr::LOCALHOST.into());
    table.exposed(address, port, protocol).or_else(|| table.exposed(usual?, port, protocol))
}

#[cfg(test)]
mod tests {
    use vswitch::service::ServicePort;

    use super::*;
    use crate::outputs::ruleset::tests::{frontends, node_port};

    const NODE_PORT: (IpAddr, u16) = (IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 30_080);
    const CLIENT: (IpAddr, u16) = (IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1)), 4000);

    /// `None` stands for a table without the Service.
    fn change(protocol: Protocol, before: Option<&[u8]>, after: Option<&[u8]>) -> Change {
        let table = |pods: Option<&[u8]>| {
            frontends(pods.map(|pods| ServicePort { protocol, ..node_port(30_080, pods) })).services
        };
        Change { before: table(before), after: table(after) }
    }

    fn to_pod(protocol: Protocol, pod: u8) -> Flow {
        Flow {
            protocol,
            client: CLIENT.0,
            destination: NODE_PORT,
            server: ([10, 244, 1, pod].into(), 8080),
            seen_as: CLIENT,
            is_answered: true,
        }
    }

    #[test]
    fn only_an_answered_connection_outlives_its_endpoint() {
        let of_udp = change(Protocol::Udp, Some(&[2, 3]), Some(&[3]));
        assert!(of_udp.concerns(Protocol::Udp) && !of_udp.concerns(Protocol::Tcp));
        assert!(of_udp.is_stale(&to_pod(Protocol::Udp, 2)));
        assert!(!of_udp.is_stale(&to_pod(Protocol::Udp, 3)));

        let of_tcp = change(Protocol::Tcp, Some(&[2]), None);
        let connection = to_pod(Protocol::Tcp, 2);
        assert!(!of_tcp.is_stale(&connection));
        assert!(of_tcp.is_stale(&Flow { is_answered: false, ..connection }));
    }

    #[test]
    fn a_new_port_takes_the_flows_of_the_host() {
        let inbound = Flow { server: NODE_PORT, ..to_pod(Protocol::Udp, 2) };
        let outbound = Flow { destination: CLIENT, server: CLIENT, seen_as: NODE_PORT, ..inbound };

        let new = change(Protocol::Udp, None, Some(&[2]));
        assert!(new.is_stale(&inbound) && new.is_stale(&outbound));
        assert!(!change(Protocol::Udp, Some(&[3]), Some(&[2])).is_stale(&outbound));
    }
}
