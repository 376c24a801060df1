//! The words of nft for families, interfaces and lists.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use vswitch::service::{Family, Protocol};

/// An IP family. It is displayed as the keyword of its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ip {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Ip {
    /// Both families.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// Returns the family of an address or a prefix.
    pub fn of(addresses: impl Into<IpNetwork>) -> Self {
        Self::new(addresses.into().is_ipv4())
    }

    /// Returns IPv4 or the other family.
    pub fn new(is_ipv4: bool) -> Self {
        if is_ipv4 { Self::V4 } else { Self::V6 }
    }

    /// Returns the type of a set of its addresses.
    pub fn address_type(self) -> &'static str {
        match self {
            Self::V4 => "ipv4_addr",
            Self::V6 => "ipv6_addr",
        }
    }

    pub(super) fn version(self) -> u8 {
        match self {
            Self::V4 => 4,
            Self::V6 => 6,
        }
    }

    /// Returns all of its loopback addresses.
    pub(super) fn loopback(self) -> &'static str {
        match self {
            Self::V4 => "127.0.0.0/8",
            Self::V6 => "::1",
        }
    }

    /// Returns its usual loopback address.
    pub fn localhost(self) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::LOCALHOST.into(),
            Self::V6 => Ipv6Addr::LOCALHOST.into(),
        }
    }

    pub(super) fn icmp(self) -> &'static str {
        match self {
            Self::V4 => "icmp",
            Self::V6 => "icmpv6",
        }
    }

    /// Returns those of `all` addresses or prefixes that have this family.
    pub(super) fn among<'a, T: Copy + Into<IpNetwork> + 'a>(
        self,
        all: impl IntoIterator<Item = &'a T>,
    ) -> Vec<T> {
        all.into_iter().copied().filter(|one| Self::of(*one) == self).collect()
    }
}

impl From<Family> for Ip {
    fn from(family: Family) -> Self {
        Self::new(family == Family::V4)
    }
}

impl fmt::Display for Ip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        })
    }
}

/// The condition for the protocols that have ports.
pub(super) const HAS_PORTS: &str = "meta l4proto { tcp, udp, sctp }";

/// Returns the name of a protocol in nft and iptables.
pub fn word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

/// Returns an anonymous set, or `None` if it would be empty, which nft forbids.
pub(super) fn any_of(items: impl IntoIterator<Item: ToString>) -> Option<String> {
    let items = texts(items);
    (!items.is_empty()).then(|| format!("{{ {} }}", items.join(", ")))
}

pub(super) fn texts(items: impl IntoIterator<Item: ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

/// Like [`any_of`], for interfaces. The language has no escape for a quote, so names with one are left out.
pub(super) fn any_interface<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    let usable = names.into_iter().filter(|name| !name.contains('"'));
    any_of(usable.map(|name| format!("\"{name}\"")))
}
