//! The fields of a conntrack entry. Constants are from `linux/netfilter/nfnetlink_conntrack.h`.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_core::NLA_F_NESTED;
use vswitch::service::Protocol;

use crate::host::netlink::{attribute, encode};

const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_TIMEOUT: u16 = 7;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_LABELS: u16 = 22;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
/// The source address, for IPv4 and IPv6. The destination is the next attribute.
const CTA_IP_SRC: [u16; 2] = [1, 3];
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;

const IPS_SEEN_REPLY: u32 = 1 << 1;
const IPS_DST_NAT: u32 = 1 << 5;

/// The values of `enum tcp_conntrack`.
const TCP_STATES: [&str; 10] = [
    "NONE",
    "SYN_SENT",
    "SYN_RECV",
    "ESTABLISHED",
    "FIN_WAIT",
    "CLOSE_WAIT",
    "LAST_ACK",
    "TIME_WAIT",
    "CLOSE",
    "SYN_SENT2",
];

/// A tracked connection. The ports of other protocols than a Service's are 0.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry<'a> {
    attributes: &'a [u8],
    pub(super) protocol: Option<Protocol>,
    pub(super) client: (IpAddr, u16),
    /// The destination before DNAT.
    pub(super) destination: (IpAddr, u16),
    /// The destination after DNAT.
    pub(super) server: (IpAddr, u16),
    /// The source after SNAT.
    pub(super) seen_as: (IpAddr, u16),
    pub(super) is_answered: bool,
}

impl<'a> Entry<'a> {
    pub(super) fn read(attributes: &'a [u8]) -> Option<Self> {
        let original = attribute(attributes, CTA_TUPLE_ORIG)?;
        let [client, destination] = ends(original)?;
        let [server, seen_as] = ends(attribute(attributes, CTA_TUPLE_REPLY)?)?;

        let protocol = attribute(attribute(original, CTA_TUPLE_PROTO)?, CTA_PROTO_NUM)?;
        let protocol = Protocol::from_number(*protocol.first()?);
        let is_answered = number(attributes, CTA_STATUS)? & IPS_SEEN_REPLY != 0;

        Some(Self { attributes, protocol, client, destination, server, seen_as, is_answered })
    }

    pub(super) fn is_udp(&self) -> bool {
        self.protocol == Some(Protocol::Udp)
    }

    pub(super) fn has_label(&self, bit: u8) -> bool {
        // The labels are an array of `unsigned long`.
        let (words, _) = attribute(self.attributes, CTA_LABELS).unwrap_or_default().as_chunks();
        let word = words.get(usize::from(bit) / usize::BITS as usize);

        word.is_some_and(|word| {
            usize::from_ne_bytes(*word) >> (u32::from(bit) % usize::BITS) & 1 != 0
        })
    }

    /// Returns the time until it expires if it stays idle.
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(number(self.attributes, CTA_TIMEOUT).unwrap_or(0).into())
    }

    /// Returns the state of a TCP connection.
    pub(super) fn tcp_state(&self) -> Option<&'static str> {
        let tcp = attribute(attribute(self.attributes, CTA_PROTOINFO)?, CTA_PROTOINFO_TCP)?;
        let state = attribute(tcp, CTA_PROTOINFO_TCP_STATE)?.first()?;
        TCP_STATES.get(usize::from(*state)).copied()
    }

    /// Returns the attributes that identify exactly this entry. A request without a tuple would flush
    /// the whole table.
    pub(super) fn key(&self) -> io::Result<Vec<u8>> {
        let tuple = attribute(self.attributes, CTA_TUPLE_ORIG).ok_or(io::ErrorKind::InvalidData)?;
        let mut key = encode(CTA_TUPLE_ORIG | NLA_F_NESTED, tuple)?;
        for kind in [CTA_ID, CTA_ZONE] {
            if let Some(value) = attribute(self.attributes, kind) {
                key.extend(encode(kind, value)?);
            }
        }
        Ok(key)
    }
}

/// Returns the attribute that limits a listing to the entries with DNAT. Kernels before 5.15 ignore it.
pub(super) fn with_dnat() -> io::Result<Vec<u8>> {
    encode(CTA_STATUS, &IPS_DST_NAT.to_be_bytes())
}

fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(attribute(attributes, kind)?.try_into().ok()?))
}

/// Returns the source and the destination of a tuple.
fn ends(tuple: &[u8]) -> Option<[(IpAddr, u16); 2]> {
    let ip = attribute(tuple, CTA_TUPLE_IP)?;
    let address = |kind| {
        let bytes = attribute(ip, kind)?;
        let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    };
    let [source, destination] =
        CTA_IP_SRC.into_iter().find_map(|kind| Some([address(kind)?, address(kind + 1)?]))?;

    let transport = attribute(tuple, CTA_TUPLE_PROTO)?;
    let port = |kind| {
        let bytes = attribute(transport, kind).and_then(|bytes| bytes.try_into().ok());
        bytes.map_or(0, u16::from_be_bytes)
    };
    Some([(source, port(CTA_PROTO_SRC_PORT)), (destination, port(CTA_PROTO_DST_PORT))])
}
