//! Host ports: ports on this node's addresses that forward to a local pod. No I/O.
//!
//! Each host port is a single-endpoint entry in the Service table. It takes precedence over a node
//! port with the same number because it is more specific.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use vswitch::service::{
    Algorithm, Endpoint, EndpointState, Family, Frontend, Protocol, ServicePort, TrafficPolicy,
};

/// A port on this node that forwards to a local pod (`hostPort`, the CNI `portMappings`
/// capability).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// The node address. `None`, `0.0.0.0` and `::` mean every address in the target's family that
    /// serves node ports.
    pub address: Option<IpAddr>,
    /// Protocol.
    pub protocol: Protocol,
    /// The port on the node.
    pub port: u16,
    /// The pod's address and port. A dual-stack pod has one host port per family.
    pub target: (IpAddr, u16),
}

/// The reason a host port was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostPortError {
    /// Another pod or a Service uses the port.
    #[error(
        "{protocol} port {port} on {place} is already used by {holder}; choose another hostPort"
    )]
    Taken {
        /// The protocol.
        protocol: Protocol,
        /// The port.
        port: u16,
        /// The address, or "this node".
        place: String,
        /// The pod or Service that uses the port.
        holder: String,
    },
    /// The node needs the port for itself.
    #[error("{protocol} port {port} is reserved for the node's {purpose}; choose another hostPort")]
    Reserved {
        /// The protocol.
        protocol: Protocol,
        /// The port.
        port: u16,
        /// What the node uses the port for.
        purpose: &'static str,
    },
    /// Traffic to this address can never reach the switch.
    #[error("hostIP {0} cannot be served: use a routable unicast address or a loopback address")]
    Address(IpAddr),
    /// The address is in a pod or Service range.
    #[error("hostIP {address} is in the cluster range {range}; use a node address or omit it")]
    Guarded {
        /// The address.
        address: IpAddr,
        /// The range that contains it.
        range: IpNetwork,
    },
    /// The address does not belong to this node.
    #[error("hostIP {0} is not an address of this node; use a node address or omit it")]
    Foreign(IpAddr),
    /// The address and the target are in different IP families.
    #[error("hostIP {address} and pod address {target} are in different IP families")]
    Family {
        /// The node's address.
        address: IpAddr,
        /// The pod's address.
        target: IpAddr,
    },
    /// The pod has no address of that family.
    #[error("hostIP {0} cannot be served: the pod has no address in that IP family")]
    NoFamily(IpAddr),
    /// The pod is on a secondary network, which the node itself is not attached to.
    #[error(
        "host ports are not supported on secondary network {0:?}; request them on the primary \
         network, or remove `portMappings` from `capabilities`"
    )]
    Secondary(String),
    /// The protocol is not supported.
    #[error("unsupported protocol {0}: use TCP (6), UDP (17) or SCTP (132)")]
    Protocol(u8),
    /// A port is zero.
    #[error("invalid port 0: use 1 to 65535")]
    Zero,
}

/// The pod that owns a set of host ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// An ID that is unique on this node.
    pub id: String,
    /// The display name.
    pub name: String,
}

/// A port reserved for the node, with its purpose.
pub type Reserved = (Protocol, u16, &'static str);

/// The owners whose wildcard ports are also served on further addresses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Everywhere {
    /// The owners' IDs.
    pub owners: BTreeSet<String>,
    /// The further addresses.
    pub addresses: Vec<IpAddr>,
}

/// The host ports of all pods of this node.
#[derive(Debug, Default)]
pub(super) struct HostPorts {
    /// Owner name and ports, by owner ID.
    by_owner: BTreeMap<String, (String, Vec<HostPort>)>,
    reserved: Vec<Reserved>,
    pub(super) everywhere: Everywhere,
}

impl HostPorts {
    pub(super) fn new(reserved: Vec<Reserved>) -> Self {
        Self { reserved, ..Self::default() }
    }

    /// Validates `ports` and checks them for conflicts with other host ports.
    pub(super) fn check(&self, owner: &Owner, ports: &[HostPort]) -> Result<(), HostPortError> {
        let mut by_number: BTreeMap<u16, Vec<_>> = BTreeMap::new();
        for (_, (name, held)) in self.by_owner.iter().filter(|(other, _)| **other != owner.id) {
            for port in held {
                by_number.entry(port.port).or_default().push((name, port));
            }
        }

        for port in ports {
            self.check_one(port)?;

            let held = by_number.entry(port.port).or_default();
            if let Some((holder, _)) = held.iter().find(|(_, other)| port.meets(other)) {
                return Err(port.taken(holder));
            }
            held.push((&owner.name, port));
        }
        Ok(())
    }

    fn check_one(&self, port: &HostPort) -> Result<(), HostPortError> {
        if port.port == 0 || port.target.1 == 0 {
            return Err(HostPortError::Zero);
        }
        let own =
            |(protocol, number, _): &&Reserved| (*protocol, *number) == (port.protocol, port.port);
        if let Some((protocol, number, purpose)) = self.reserved.iter().find(own) {
            return Err(HostPortError::Reserved { protocol: *protocol, port: *number, purpose });
        }
        let Some(address) = port.address else { return Ok(()) };
        if address.is_ipv4() != port.target.0.is_ipv4() {
            return Err(HostPortError::Family { address, target: port.target.0 });
        }
        let is_link_local = match address {
            IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        let is_loopback_network = address == IpAddr::from([127, 0, 0, 0]);
        if is_loopback_network || address.is_multicast() || is_link_local {
            return Err(HostPortError::Address(address));
        }
        Ok(())
    }

    /// Replaces the ports of `owner` and returns the previous ones.
    pub(super) fn set(&mut self, owner: &Owner, ports: Vec<HostPort>) -> Vec<HostPort> {
        let before = if ports.is_empty() {
            self.by_owner.remove(&owner.id)
        } else {
            self.by_owner.insert(owner.id.clone(), (owner.name.clone(), ports))
        };
        before.map(|(_, ports)| ports).unwrap_or_default()
    }

    /// Returns the ports of the owner `id`.
    pub(super) fn of(&self, id: &str) -> &[HostPort] {
        self.by_owner.get(id).map_or(&[], |(_, ports)| ports.as_slice())
    }

    /// Returns the Service table entries for the owner `id`, given the node's addresses.
    pub(super) fn specs_of(
        &self,
        id: &str,
        node: &[IpAddr],
    ) -> impl Iterator<Item = (HostPort, ServicePort)> {
        let owned = self.by_owner.get(id);
        let (name, ports) =
            owned.map_or(("", &[][..]), |(name, ports)| (name.as_str(), ports.as_slice()));
        let Everywhere { owners, addresses } = &self.everywhere;
        let further =
            addresses.iter().filter(|address| owners.contains(id) && !node.contains(address));
        let all = Vec::from_iter(node.iter().chain(further).copied());
        ports.iter().filter_map(move |port| Some((*port, port.spec(name, &all)?)))
    }

    /// Returns the IDs of all owners.
    pub(super) fn ids(&self) -> impl Iterator<Item = &str> {
        self.by_owner.keys().map(String::as_str)
    }
}

impl HostPort {
    /// Creates the host ports for a pod. Without a node address, each pod address gets one.
    ///
    /// # Errors
    /// If the pod has no address in the family of `address`.
    pub fn of_pod(
        address: Option<IpAddr>,
        protocol: Protocol,
        (port, target): (u16, u16),
        pod: &[IpAddr],
    ) -> Result<Vec<Self>, HostPortError> {
        let fits = |own: &&IpAddr| address.is_none_or(|at| at.is_ipv4() == own.is_ipv4());
        let at = |own: &IpAddr| Self { address, protocol, port, target: (*own, target) };
        let ports: Vec<_> = pod.iter().filter(fits).map(at).collect();
        match address {
            Some(address) if ports.is_empty() => Err(HostPortError::NoFamily(address)),
            Some(_) | None => Ok(ports),
        }
    }

    /// Returns the specific address, or `None` for a wildcard.
    pub fn only(&self) -> Option<IpAddr> {
        self.address.filter(|address| !address.is_unspecified())
    }

    /// Whether both have the same address, protocol and port, regardless of target.
    pub(super) fn is_at(&self, other: &Self) -> bool {
        self.meets(other) && self.only() == other.only()
    }

    /// Whether one packet could match both.
    pub fn meets(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && self.port == other.port
            && self.target.0.is_ipv4() == other.target.0.is_ipv4()
            && (self.only().is_none() || other.only().is_none() || self.only() == other.only())
    }

    pub(super) fn taken(&self, holder: &str) -> HostPortError {
        HostPortError::Taken {
            protocol: self.protocol,
            port: self.port,
            place: self
                .only()
                .map_or_else(|| "this node".to_owned(), |address| address.to_string()),
            holder: holder.to_owned(),
        }
    }

    fn spec(&self, name: &str, node: &[IpAddr]) -> Option<ServicePort> {
        let family = Family::of(self.target.0);
        let all = node.iter().copied().filter(|address| Family::of(*address) == family);
        let addresses: Vec<IpAddr> = self.only().map_or_else(|| all.collect(), |only| vec![only]);
        let front = |address| Frontend::HostPort { address, port: self.port };
        let frontends: Vec<_> = addresses.into_iter().map(front).collect();
        let place = self.only().map(|address| format!("-{address}")).unwrap_or_default();
        (!frontends.is_empty()).then(|| ServicePort {
            name: format!("{name}:host-{}-{}{place}", self.protocol, self.port),
            family,
            protocol: self.protocol,
            frontends,
            endpoints: vec![Endpoint {
                address: self.target.0,
                port: self.target.1,
                is_local: true,
                is_near: true,
                state: EndpointState::Ready,
            }],
            internal_policy: TrafficPolicy::Cluster,
            external_policy: TrafficPolicy::Cluster,
            // Irrelevant with a single endpoint.
            algorithm: Algorithm::Random,
            affinity: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(address: Option<&str>, number: u16, target: &str) -> HostPort {
        HostPort {
            address: address.map(|text| text.parse().unwrap()),
            protocol: Protocol::Tcp,
            port: number,
            target: (target.parse().unwrap(), 80),
        }
    }

    fn owner(name: &str) -> Owner {
        Owner { id: format!("id of {name}"), name: name.to_owned() }
    }

    fn ports() -> HostPorts {
        let mut ports = HostPorts::new(vec![(Protocol::Udp, 4789, "tunnel")]);
        ports.set(
            &owner("shop/a"),
            vec![port(None, 8080, "10.244.1.2"), port(None, 8080, "fd00::2")],
        );
        ports.set(&owner("shop/b"), vec![port(Some("192.0.2.1"), 8081, "10.244.1.3")]);
        ports
    }

    #[test]
    fn conflicting_host_ports_are_rejected() {
        let ports = ports();
        let error = |name: &str, port| ports.check(&owner(name), &[port]).unwrap_err().to_string();
        assert_eq!(
            error("shop/c", port(Some("192.0.2.1"), 8080, "10.244.1.4")),
            "TCP port 8080 on 192.0.2.1 is already used by shop/a; choose another hostPort"
        );
        assert_eq!(
            error("shop/c", port(Some("0.0.0.0"), 8081, "10.244.1.4")),
            "TCP port 8081 on this node is already used by shop/b; choose another hostPort"
        );
        assert_eq!(
            ports.check(&owner("shop/c"), &[port(Some("192.0.2.2"), 8081, "10.244.1.4")]),
            Ok(())
        );
        assert_eq!(
            ports.check(&owner("shop/a"), &[port(None, 8080, "10.244.1.2")]),
            Ok(()),
            "a pod does not conflict with itself"
        );
        let twice = [port(None, 9, "10.244.1.4"), port(None, 9, "10.244.1.4")];
        assert!(ports.check(&owner("shop/c"), &twice).is_err());
        let udp = HostPort { protocol: Protocol::Udp, ..port(None, 8080, "10.244.1.4") };
        assert_eq!(ports.check(&owner("shop/c"), &[udp]), Ok(()));
    }

    #[test]
    fn invalid_host_ports_are_rejected() {
        let ports = ports();
        let tunnel = HostPort { protocol: Protocol::Udp, ..port(None, 4789, "10.244.1.4") };
        for (port, error) in [
            (port(None, 0, "10.244.1.4"), "invalid port 0: use 1 to 65535"),
            (tunnel, "UDP port 4789 is reserved for the node's tunnel; choose another hostPort"),
            (
                port(Some("127.0.0.0"), 80, "10.244.1.4"),
                "hostIP 127.0.0.0 cannot be served: use a routable unicast address or a loopback address",
            ),
            (
                port(Some("::"), 80, "10.244.1.4"),
                "hostIP :: and pod address 10.244.1.4 are in different IP families",
            ),
        ] {
            assert_eq!(ports.check(&owner("shop/c"), &[port]).unwrap_err().to_string(), error);
        }
    }

    #[test]
    fn wildcard_expands_to_node_addresses_of_same_family() {
        let node = ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(|text| text.parse().unwrap());
        let of = |name: &str| {
            let (ports, owner) = (ports(), owner(name));
            let specs = ports.specs_of(&owner.id, &node);
            specs.map(|(_, spec)| (spec.name, spec.frontends)).collect::<Vec<_>>()
        };
        let front =
            |address: &str, port| Frontend::HostPort { address: address.parse().unwrap(), port };
        assert_eq!(
            of("shop/a"),
            [
                (
                    "shop/a:host-TCP-8080".to_owned(),
                    vec![front("192.0.2.1", 8080), front("192.0.2.2", 8080)]
                ),
                ("shop/a:host-TCP-8080".to_owned(), vec![front("2001:db8::1", 8080)]),
            ]
        );
        assert_eq!(
            of("shop/b"),
            [("shop/b:host-TCP-8081-192.0.2.1".to_owned(), vec![front("192.0.2.1", 8081)])]
        );
    }

    #[test]
    fn pod_gets_one_host_port_per_requested_family() {
        let pod: [IpAddr; 2] = ["10.244.1.2", "fd00::2"].map(|text| text.parse().unwrap());
        let of = |address: Option<&str>, pod: &[IpAddr]| {
            let address = address.map(|text| text.parse().unwrap());
            let ports = HostPort::of_pod(address, Protocol::Tcp, (8080, 80), pod)?;
            Ok(ports.into_iter().map(|port| port.target.0).collect::<Vec<_>>())
        };
        assert_eq!(of(None, &pod), Ok(pod.to_vec()));
        assert_eq!(of(Some("192.0.2.1"), &pod), Ok(vec![pod[0]]));
        assert_eq!(of(Some("::"), &pod), Ok(vec![pod[1]]));
        let error: HostPortError = of(Some("::"), &pod[..1]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "hostIP :: cannot be served: the pod has no address in that IP family"
        );
    }
}
