//! The keys and values of the eBPF maps. `bpf/maps.h` defines and documents them.

// `Pod` is an unsafe trait.
#![allow(unsafe_code)]

use std::net::{IpAddr, Ipv6Addr};

use aya::maps::lpm_trie::Key;
use ipnetwork::IpNetwork;
use vswitch::flows::{FlowProtocol, Tuple};
use vswitch::wire::{tcp, udp};
use zerocopy::{FromBytes, IntoBytes};

pub(super) const MARK_WORDS: usize = 1 << 17;
pub(super) const PEERS_MAX: usize = 8192;
/// Capacity of the flow map, in directions.
pub(super) const FLOWS_MAX: usize = 65_536;

macro_rules! layouts {
    ($($name:ident { $($field:ident: $kind:ty),+ $(,)? })+) => {$(
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, FromBytes, IntoBytes)]
        #[repr(C)]
        pub(super) struct $name { $(pub(super) $field: $kind),+ }

        // SAFETY: the derives prove that the type has no padding and accepts any bytes.
        unsafe impl aya::Pod for $name {}
    )+};
}

pub(super) type Address = [u8; 16];

layouts! {
    Config {
        underlay: Address, underlay_index: u32, vxlan_index: u32, tap_index: u32, vni: u32,
        vtep: [u8; 6], port: [u8; 2], is_ipv6: u8, may_bypass: u8, is_direct: u8, is_routed: u8,
    }
    Limits { bypass_until: u64, accept_until: u64, bound_index: u32, pad: u32 }
    Route {
        underlay: Address, veth: u32, mac: [u8; 6], mtu: u16, index: u16, port: [u8; 2],
        kind: u8, flags: u8, pad: [u8; 2],
    }
    FlowKey { source: Address, destination: Address, ports: [[u8; 2]; 2], protocol: u32 }
    Flow { to: FlowKey, slot: u32 }
    Traffic { packets: u64, bytes: u64 }
    PortTraffic { received: Traffic, delivered: Traffic }
    Notice { address: Address, statistic: u32 }
}

pub(super) mod kind {
    pub(in crate::fast_path) const LOCAL: u8 = 1;
    pub(in crate::fast_path) const POD: u8 = 2;
    pub(in crate::fast_path) const PEER: u8 = 3;
    pub(in crate::fast_path) const NODE: u8 = 4;
}

pub(super) mod flag {
    pub(in crate::fast_path) const GATED: u8 = 1;
    pub(in crate::fast_path) const VIA_DEVICE: u8 = 2;
    pub(in crate::fast_path) const OWN_HEADER: u8 = 4;
    pub(in crate::fast_path) const DIRECT: u8 = 8;
    pub(in crate::fast_path) const OUTLIVES: u8 = 16;
    pub(in crate::fast_path) const VIA_BOUND: u8 = 32;
    pub(in crate::fast_path) const DISTRUSTED: u8 = 64;
    pub(in crate::fast_path) const ANY_VTEP: u8 = 128;
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Statistic {
    Forwarded,
    SentDirect,
    NotMember,
    WrongVni,
    WrongVtep,
    NotForUs,
    PortGone,
    Unsent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    DirectUdp,
    DirectTcp,
    Tunnel,
    Unsendable,
    Rejected,
    Device,
    DirectStray,
}

impl Finding {
    pub(super) fn of(notice: &Notice) -> Option<(IpAddr, Self)> {
        let all = [
            Self::DirectUdp,
            Self::DirectTcp,
            Self::Tunnel,
            Self::Unsendable,
            Self::Rejected,
            Self::Device,
            Self::DirectStray,
        ];
        Some((ip(notice.address), *all.get(notice.statistic as usize)?))
    }
}

pub(super) fn address(ip: IpAddr) -> Address {
    match ip {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    }
}

pub(super) fn ip(address: Address) -> IpAddr {
    Ipv6Addr::from(address).to_canonical()
}

/// Number of bits in front of a mapped IPv4 address.
fn offset(ip: IpAddr) -> u32 {
    if ip.is_ipv4() { 96 } else { 0 }
}

pub(super) fn key(prefix: IpNetwork) -> Key<Address> {
    Key::new(offset(prefix.ip()) + u32::from(prefix.prefix()), address(prefix.network()))
}

pub(super) fn prefix(key: &Key<Address>) -> Option<IpNetwork> {
    let ip = ip(key.data());
    IpNetwork::new(ip, key.prefix_len().checked_sub(offset(ip))?.try_into().ok()?).ok()
}

impl FlowKey {
    /// Converts the tuple of a TCP or UDP packet.
    pub(super) fn of(tuple: &Tuple) -> Option<Self> {
        let protocol = match tuple.protocol {
            FlowProtocol::Tcp => tcp::PROTOCOL,
            FlowProtocol::Udp => udp::PROTOCOL,
            FlowProtocol::Sctp | FlowProtocol::Echo | FlowProtocol::Other(_) => return None,
        };
        Some(Self {
            source: address(tuple.source.0),
            destination: address(tuple.destination.0),
            ports: [tuple.source.1, tuple.destination.1].map(u16::to_be_bytes),
            protocol: protocol.into(),
        })
    }

    pub(super) fn tuple(&self) -> Tuple {
        let [source, destination] = self.ports.map(u16::from_be_bytes);
        let is_tcp = self.protocol == u32::from(tcp::PROTOCOL);
        Tuple {
            source: (ip(self.source), source),
            destination: (ip(self.destination), destination),
            protocol: if is_tcp { FlowProtocol::Tcp } else { FlowProtocol::Udp },
        }
    }
}

impl std::ops::Add for Traffic {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { packets: self.packets + other.packets, bytes: self.bytes + other.bytes }
    }
}
