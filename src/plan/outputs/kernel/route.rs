//! A route, in the layout that the programs look up. `src/kernel/fast_path/bpf/maps.h` has the same definitions.

use std::net::IpAddr;

use vswitch::pipeline::cache::frontends::NodePorts;
use zerocopy::{FromBytes, Immutable, IntoBytes};

/// An IPv6 address, or a mapped IPv4 address.
pub type Address = [u8; 16];

/// How the programs reach a prefix.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Route {
    /// The address of the peer, or of the holder of a pod's first egress address.
    pub underlay: Address,
    /// The index of a local pod's host device.
    pub veth: u32,
    /// The destination of the frames.
    pub mac: [u8; 6],
    /// The length of the longest packet.
    pub mtu: u16,
    /// The index of the port or the peer in the switch's tables.
    pub index: u16,
    /// A peer's tunnel port, or the [observation](super::observation) of a local port.
    pub port: [u8; 2],
    /// One of [`kind`].
    pub kind: u8,
    /// Any of [`flag`].
    pub flags: u8,
    /// Any of [`traits`].
    pub traits: u8,
    /// What kind of client a Service takes the address for.
    pub client: u8,
}

/// What a route leads to.
pub mod kind {
    /// An address on this node that only the switch reaches.
    pub const LOCAL: u8 = 1;
    /// A local pod.
    pub const POD: u8 = 2;
    /// Another node's subnet.
    pub const PEER: u8 = 3;
    /// Another node's own address.
    pub const NODE: u8 = 4;
    /// An address of this host.
    pub const HOST: u8 = 5;
    /// An external address.
    pub const OUTSIDE: u8 = 6;
    /// An address that is left to the switch.
    pub const RESERVED: u8 = 7;
}

/// What policies and Services need to know about a destination.
pub mod traits {
    /// The programs may open connections with it.
    pub const KNOWN: u8 = 1;
    /// It belongs to this node.
    pub const OWN_NODE: u8 = 2;
    /// It belongs to a node.
    pub const IS_NODE: u8 = 4;
    /// As a client, it needs SNAT to reach a remote endpoint.
    pub const NEEDS_SNAT: u8 = 8;
    /// Its node has left the switch's tables.
    pub const ABSENT: u8 = 16;
    /// It is an address of the DNS server.
    pub const IS_DNS: u8 = 32;
    /// It serves this node's NodePorts.
    pub const OWN_NODE_PORTS: u8 = 64;
    /// It serves another node's NodePorts.
    pub const PEER_NODE_PORTS: u8 = 128;
}

/// How packets may be sent.
pub mod flag {
    /// Only the flows that the switch has approved may take the route.
    pub const GATED: u8 = 1;
    /// Through the vxlan device.
    pub const VIA_DEVICE: u8 = 2;
    /// With a VXLAN header that the program writes.
    pub const OWN_HEADER: u8 = 4;
    /// Without encapsulation.
    pub const DIRECT: u8 = 8;
    /// The peer forwards without its daemon.
    pub const OUTLIVES: u8 = 16;
    /// Through the vxlan device, if its route leads to the VPN device.
    pub const VIA_BOUND: u8 = 32;
    /// The peer's unencapsulated packets have been rejected.
    pub const DISTRUSTED: u8 = 64;
    /// Only this node may answer the queries of the local pod.
    pub const OWN_DNS_ONLY: u8 = DISTRUSTED;
    /// The peer's frames may have any source address.
    pub const ANY_VTEP: u8 = 128;
}

/// Returns the trait of the addresses that serve these NodePorts.
pub fn node_ports(group: NodePorts) -> u8 {
    match group {
        NodePorts::Own => traits::OWN_NODE_PORTS,
        NodePorts::Peer => traits::PEER_NODE_PORTS,
    }
}

/// Returns an address in the programs' form.
pub fn address(ip: IpAddr) -> Address {
    match ip {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    }
}
