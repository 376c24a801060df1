//! Services: virtual addresses that are load balanced over a changing set of endpoints.
//!
//! ```text
//!   ServicePort … ──► ServiceTableBuilder ──► Arc<ServiceTable> ──► Tables
//!                                                    │
//!   (client, target)  ──────────── decide ◄──────────┘
//!                                    │
//!            Pass · Choose(pool) ─► Pool::choose ─► endpoint · Refuse(reason)
//! ```
//!
//! A [`ServicePort`] is one port of a Service in one address family. It is independent of
//! Kubernetes objects: the caller parses them, determines endpoint states and applies topology.
//! [`decide()`] makes all Service decisions, for both the data path and explanations. It follows
//! the rules of kube-proxy's nftables mode.

mod decide;
mod filter;
mod maglev;
mod pool;
mod ranges;
mod shared;
mod table;

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;

pub use decide::{Choice, Class, Decision, Refusal, Target, decide, must_masquerade};
pub(crate) use decide::{is_handed_on, is_left_to_peer, is_own_address};
pub(crate) use filter::AddressFilter;
pub use maglev::{Maglev, TABLE_LEN_MAX, table_len};
pub use pool::{Pick, Pool};
pub use table::{Service, ServiceError, ServiceTable, ServiceTableBuilder};

use crate::wire::{sctp, tcp, udp};

/// A protocol supported by Services.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    /// The protocol with this number (IANA "Assigned Internet Protocol Numbers").
    pub fn from_number(number: u8) -> Option<Self> {
        match number {
            tcp::PROTOCOL => Some(Self::Tcp),
            udp::PROTOCOL => Some(Self::Udp),
            sctp::PROTOCOL => Some(Self::Sctp),
            _ => None,
        }
    }

    /// Its number.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => tcp::PROTOCOL,
            Self::Udp => udp::PROTOCOL,
            Self::Sctp => sctp::PROTOCOL,
        }
    }

    /// The Kubernetes name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// The family of `address`.
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        })
    }
}

/// One port of a Service in one address family, as seen by one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePort {
    /// `namespace/name:port`. Unique within a family.
    pub name: String,
    /// The family of all its addresses.
    pub family: Family,
    /// The protocol.
    pub protocol: Protocol,
    /// The addresses and ports that clients connect to.
    pub frontends: Vec<Frontend>,
    /// The endpoints, in any order. Each address and port must appear only once.
    pub endpoints: Vec<Endpoint>,
    /// For traffic to the cluster IP (`internalTrafficPolicy`).
    pub internal_policy: TrafficPolicy,
    /// For traffic from outside to any other frontend (`externalTrafficPolicy`).
    pub external_policy: TrafficPolicy,
    /// How an endpoint is chosen for a new connection.
    pub algorithm: Algorithm,
    /// Session affinity timeout (`sessionAffinity: ClientIP`), counted from the client's latest new
    /// connection. `None` disables affinity.
    pub affinity: Option<Duration>,
}

/// An address and port that a Service's clients connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frontend {
    /// The cluster IP.
    ClusterIp {
        /// Address.
        address: IpAddr,
        /// Port.
        port: u16,
    },
    /// One of `externalIPs`. The Service owns only this port of the address.
    ExternalIp {
        /// Address.
        address: IpAddr,
        /// Port.
        port: u16,
    },
    /// A LoadBalancer IP.
    LoadBalancer {
        /// Address.
        address: IpAddr,
        /// Port.
        port: u16,
        /// Allowed sources (`loadBalancerSourceRanges`). An empty list allows all.
        source_ranges: Vec<IpNetwork>,
    },
    /// A port of every node's address.
    NodePort {
        /// Port.
        port: u16,
    },
    /// A port of one address of this node, which no other node serves (`hostPort`).
    HostPort {
        /// Address.
        address: IpAddr,
        /// Port.
        port: u16,
    },
}

/// What kind of frontend a packet was sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FrontendKind {
    /// A cluster IP.
    ClusterIp,
    /// One of `externalIPs`.
    ExternalIp,
    /// A LoadBalancer IP.
    LoadBalancer,
    /// A port of every node's address.
    NodePort,
    /// A port of one address of this node.
    HostPort,
}

/// A Service backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint {
    /// Address.
    pub address: IpAddr,
    /// Port.
    pub port: u16,
    /// Whether it is on this node.
    pub is_local: bool,
    /// Whether topology (hints, `trafficDistribution`) allows this endpoint for clients on this
    /// node. Always true without topology. Ignored under traffic policy `Local`, or if it is false
    /// for all ready endpoints.
    pub is_near: bool,
    /// Whether it may be chosen.
    pub state: EndpointState,
}

/// Whether an endpoint may be chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EndpointState {
    /// Ready for new connections.
    Ready,
    /// Terminating but still serving. Selected only if no endpoint is ready.
    Draining,
    /// Never selected. Existing connections are kept.
    Unavailable,
}

/// Which endpoints serve a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TrafficPolicy {
    /// All endpoints.
    Cluster,
    /// Only endpoints on this node.
    Local,
}

/// How an endpoint is chosen for a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Algorithm {
    /// Consistent hashing: all nodes choose the same endpoint, and endpoint changes remap few
    /// connections. The default.
    #[default]
    Maglev,
    /// Uniformly at random.
    Random,
    /// Of two random endpoints, the one with fewer connections through this node.
    LeastConnections,
}

/// An address as two words, for [`stable_hash::stable_hash`].
#[inline]
pub(crate) fn address_words(address: IpAddr) -> [u64; 2] {
    match address {
        IpAddr::V4(v4) => [0, v4.to_bits().into()],
        IpAddr::V6(v6) => halves(v6.to_bits()),
    }
}

/// Multiplies, and folds the upper and the lower half of the product together.
#[inline]
pub(crate) fn fold(a: u64, b: u64) -> u64 {
    let [upper, lower] = halves(u128::from(a) * u128::from(b));
    lower ^ upper
}

/// The upper and the lower half.
#[inline]
pub(crate) fn halves(bits: u128) -> [u64; 2] {
    // Both halves fit in 64 bits. `array::map` would not be inlined across codegen units.
    let narrow = |half| u64::try_from(half).unwrap_or(0);
    [narrow(bits >> 64), narrow(bits & u128::from(u64::MAX))]
}

#[cfg(test)]
mod tests;
