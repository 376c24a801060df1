//! The node's own subnets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};

/// The node's share of the cluster ranges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeldLease {
    /// IPv4 subnet.
    pub v4: Option<Ipv4Network>,
    /// IPv6 subnet.
    pub v6: Option<Ipv6Network>,
}

impl HeldLease {
    /// Creates a lease from at most one prefix per family.
    pub fn new(prefixes: &[IpNetwork]) -> Self {
        let mut lease = Self::default();
        for prefix in prefixes {
            match prefix {
                IpNetwork::V4(v4) => lease.v4 = Some(*v4),
                IpNetwork::V6(v6) => lease.v6 = Some(*v6),
            }
        }
        lease
    }

    /// Returns the subnets, IPv4 first.
    pub fn subnets(self) -> Vec<IpNetwork> {
        self.v4.map(IpNetwork::V4).into_iter().chain(self.v6.map(IpNetwork::V6)).collect()
    }

    /// Returns the first address of each subnet: the node's own, and the pods' default gateway.
    pub fn gateways(self) -> Vec<IpAddr> {
        self.subnets().into_iter().map(gateway).collect()
    }
}

pub(crate) fn gateway(subnet: IpNetwork) -> IpAddr {
    match subnet {
        IpNetwork::V4(subnet) => gateway_v4(subnet).into(),
        IpNetwork::V6(subnet) => gateway_v6(subnet).into(),
    }
}

/// Returns the first address after the network address.
pub(crate) fn gateway_v4(lease: Ipv4Network) -> Ipv4Addr {
    Ipv4Addr::from_bits(lease.network().to_bits().saturating_add(1))
}

/// Returns the first address after the subnet-router anycast address (RFC 4291 §2.6.1).
pub(crate) fn gateway_v6(lease: Ipv6Network) -> Ipv6Addr {
    Ipv6Addr::from_bits(lease.network().to_bits().saturating_add(1))
}
