//! The keys and values of the eBPF maps. `bpf/maps.h` defines and documents them.

// `Pod` is an unsafe trait.
#![allow(unsafe_code)]

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use aya::maps::lpm_trie::Key;
use ipnetwork::IpNetwork;
use plan::outputs::kernel::route::Route;
pub(super) use plan::outputs::kernel::route::{Address, address, node_ports};
use rustix::time::{ClockId, clock_gettime};
use vswitch::flows::{FlowProtocol, Tuple};
use vswitch::wire::{tcp, udp};
use zerocopy::{FromBytes, Immutable, IntoBytes};

pub(super) const MARK_WORDS: usize = 1 << 17;
pub(super) const PEERS_MAX: usize = 8192;
/// Capacity of the flow map, in directions.
pub(super) const FLOWS_MAX: usize = 65_536;

pub(super) const CONNECTIONS_MAX: usize = FLOWS_MAX / 2;
pub(super) const OWNERS: usize = 4096;
pub(super) const CLOSED_WORDS: usize = 1 << 16;
pub(super) const CHUNK_LEN: usize = 432;
pub(super) const HIGH_BYTES: u64 = 1024;

macro_rules! layouts {
    ($($name:ident { $($field:ident: $kind:ty),+ $(,)? })+) => {$(
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, FromBytes, IntoBytes, Immutable)]
        #[repr(C)]
        pub(super) struct $name { $(pub(super) $field: $kind),+ }

        // SAFETY: the derives prove that the type has no padding and accepts any bytes.
        unsafe impl aya::Pod for $name {}
    )+};
}

/// A [`Route`] in the route map.
pub(super) type RouteBytes = [u8; size_of::<Route>()];

layouts! {
    Config {
        underlay: Address, underlay_index: u32, vxlan_index: u32, tap_index: u32, vni: u32,
        vtep: [u8; 6], port: [u8; 2], is_ipv6: u8, may_bypass: u8, is_direct: u8, is_routed: u8,
    }
    Limits { bypass_until: u64, accept_until: u64, bound_index: u32, pad: u32 }
    FlowKey { source: Address, destination: Address, ports: [[u8; 2]; 2], protocol: u32 }
    Flow { to: FlowKey, slot: u32 }
    Traffic { packets: u64, bytes: u64 }
    PortTraffic { received: Traffic, delivered: Traffic }
    Notice { address: Address, statistic: u32 }
    Host {
        route: Route, snat: [Address; 2], dns_peers: [Address; 8], guarded_ports: [[u8; 2]; 3],
        dns_port: [u8; 2], requires_encryption: u16, is_encrypted: u16, routes_version: u32,
    }
    Connection {
        state: u64, original: FlowKey, translated: FlowKey, service: u64, last_packet: u32, owner: u32,
    }
    FrontendKey { address: Address, port: [u8; 2], protocol: u8, node_ports: u8 }
    Pool { id: u64, members: u32, places: u32 }
    Frontend { service: u64, pools: [Pool; 2], answers: [u8; 5], selection: u8, has_ranges: u16 }
    SourceKey { frontend: FrontendKey, client: Address }
    SessionKey { service: u64, answer: u64, client: Address }
    PoolKey { id: u64, index: u64 }
    Endpoint { address: Address, port: [u8; 2], pad: [u8; 2] }
    Question { subject: Address, port: [u8; 2], protocol: u8, form: u8, peer: Address }
}

pub(super) mod state {
    pub(in crate::fast_path) const LIVE: u64 = 1;
    pub(in crate::fast_path) const CONFIRMED: u64 = 8;
    pub(in crate::fast_path) const PAUSED: u64 = 512;
    pub(in crate::fast_path) const BESIDE_TUNNEL: u64 = 1024;
    pub(in crate::fast_path) const VIA_HOLDER: u64 = 2048;
    pub(in crate::fast_path) const ON_HOLDER: u64 = 4096;
    pub(in crate::fast_path) const RETIRED: u64 = 8192;
}

pub(super) mod answer {
    pub(in crate::fast_path) const ASK_SWITCH: u8 = 0;
    pub(in crate::fast_path) const NO_SERVICE: u8 = 1;
    pub(in crate::fast_path) const CLUSTER_POOL: u8 = 2;
    pub(in crate::fast_path) const LOCAL_POOL: u8 = 3;
}

pub(super) mod selection {
    pub(in crate::fast_path) const BY_CONNECTION: u8 = 0;
    pub(in crate::fast_path) const BY_CLIENT: u8 = 1;
    pub(in crate::fast_path) const APPROXIMATE: u8 = 2;
}

pub(super) mod form {
    pub(in crate::fast_path) const FROM_OUTSIDE: u8 = 1;
    pub(in crate::fast_path) const TO_OUTSIDE: u8 = 2;
    pub(in crate::fast_path) const MASQUERADED: u8 = 4;
    pub(in crate::fast_path) const TRANSLATED_FOR_PEER: u8 = 8;
    pub(in crate::fast_path) const UNGUARDED: u8 = 16;
    pub(in crate::fast_path) const FREE_CLIENT: u8 = 32;
    pub(in crate::fast_path) const FREE_SERVER: u8 = 64;
    pub(in crate::fast_path) const FOR_ROUTED_CLIENT: u8 = 128;
}

/// The values of the verdict map.
pub(super) mod grant {
    pub(in crate::fast_path) const ORDINARY: u8 = 1;
    pub(in crate::fast_path) const WITH_HOLDER: u8 = 2;
    pub(in crate::fast_path) const WITH_OWN_HOST: u8 = 3;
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

/// Returns what the programs' clock will show after `time`.
pub(super) fn clock_after(time: Duration) -> u64 {
    let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    (now + time).as_nanos().try_into().unwrap_or(u64::MAX)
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
