//! Packet formats and parsing.
//!
//! [`parse`] reads each header of a frame once and returns the offsets and fields that later stages
//! need. It rejects inconsistent input and never panics. The offsets in the returned [`Headers`]
//! are guaranteed to be within the frame.

pub mod arp;
pub mod checksum;
pub mod ethernet;
pub mod flow;
pub mod icmp;
pub mod ipv4;
pub mod ipv6;
pub mod sctp;
mod segment;
mod sum;
pub mod tcp;
pub mod udp;

use std::net::IpAddr;

use crate::mac::Mac;
use crate::verdict::Reason;

pub use ethernet::set_macs;

/// Length of an Ethernet header without tag.
pub const ETHERNET_LEN: usize = 14;

/// Parses a frame that starts with its Ethernet header. Trailing padding is allowed.
///
/// # Errors
/// [`Reason::Malformed`] if the frame is inconsistent, or [`Reason::EtherType`] or
/// [`Reason::VlanTagged`] if its type is not supported.
pub fn parse(frame: &[u8]) -> Result<Headers, Reason> {
    if let Some(parsed) = segment::read(frame, Ok) {
        return parsed;
    }
    parse_any(frame)
}

/// The general parser, which reads header by header.
#[inline(never)]
fn parse_any(frame: &[u8]) -> Result<Headers, Reason> {
    let (header, rest) = ethernet::read(frame)?;
    // Passing a closure lets each arm build the result in place, avoiding a move.
    let with = |network| Headers {
        destination: Mac(header.destination),
        source: Mac(header.source),
        network,
    };
    match header.ethertype.get() {
        ethernet::IPV4 => ipv4::read(rest, |ip| with(Network::Ip(ip))),
        ethernet::IPV6 => ipv6::read(rest, |ip| with(Network::Ip(ip))),
        ethernet::ARP => arp::read(rest).map(|_| with(Network::Arp)),
        _ => Err(Reason::EtherType),
    }
}

/// Parses the layer 4 header at the start of `payload`. Also returns whether it is truncated, which
/// is only allowed in a first fragment.
#[inline(always)]
fn read_transport(
    protocol: u8,
    fragment: Fragment,
    payload: &[u8],
    is_ipv4: bool,
) -> Result<(Transport, bool), Reason> {
    if fragment == Fragment::Later {
        return Ok((Transport::Other, false));
    }
    let transport = match protocol {
        tcp::PROTOCOL => tcp::read(payload).map(tcp::Header::transport),
        udp::PROTOCOL => udp::read(payload)
            .filter(|header| fragment == Fragment::First || header.datagram_len() <= payload.len())
            .map(udp::Header::transport),
        sctp::PROTOCOL => sctp::read(payload).map(|header| Transport::Sctp {
            source: header.source.get(),
            destination: header.destination.get(),
        }),
        icmp::PROTOCOL_V4 if is_ipv4 => read_icmp(payload),
        icmp::PROTOCOL_V6 if !is_ipv4 => read_icmp(payload),
        _ => Some(Transport::Other),
    };
    match (transport, fragment) {
        (Some(transport), _) => Ok((transport, false)),
        (None, Fragment::First) => Ok((Transport::Other, true)),
        (None, Fragment::Whole | Fragment::Later) => Err(Reason::Malformed),
    }
}

fn read_icmp(payload: &[u8]) -> Option<Transport> {
    icmp::read(payload).map(|header| Transport::Icmp { kind: header.kind, code: header.code })
}

/// Decrements the TTL or hop limit of the IP packet in `frame`, unless it is zero.
///
/// # Panics
/// If [`parse`] did not find an IP packet in `frame`.
#[inline(always)]
pub fn decrement_ttl(frame: &mut [u8]) {
    let packet = &mut frame[ETHERNET_LEN..];
    if packet[0] >> 4 == 4 {
        ipv4::decrement_ttl(packet);
    } else {
        ipv6::decrement_hop_limit(packet);
    }
}

/// Converts a length or offset within an IP packet to a 16-bit header field.
pub(crate) fn field_16(value: usize) -> u16 {
    debug_assert!(value <= usize::from(u16::MAX), "longer than an IP packet");
    u16::try_from(value).unwrap_or(u16::MAX)
}

/// TTL and hop limit of generated packets. RFC 1812 §4.2.2.9 allows any value, and 64 is customary.
const HOP_LIMIT: u8 = 64;

/// Returns the fragment identification, if the IP packet in `frame` is a fragment.
///
/// # Panics
/// If [`parse`] did not find an IP packet in `frame`.
pub fn fragment_id(frame: &[u8], ip: &Ip) -> Option<u32> {
    let packet = &frame[ETHERNET_LEN..];
    match ip.fragment {
        Fragment::Whole => None,
        _ if ip.source.is_ipv4() => Some(u16::from_be_bytes([packet[4], packet[5]]).into()),
        Fragment::First | Fragment::Later => ipv6::fragment_id(packet),
    }
}

/// The parsed headers of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Headers {
    /// Destination MAC address.
    pub destination: Mac,
    /// Source MAC address.
    pub source: Mac,
    /// The network layer.
    pub network: Network,
}

/// The network layer of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// An ARP packet for IPv4 over Ethernet (RFC 826), complete.
    Arp,
    /// An IPv4 or IPv6 packet.
    Ip(Ip),
}

/// An IPv4 (RFC 791) or IPv6 (RFC 8200) packet. It starts at [`ETHERNET_LEN`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ip {
    /// Source address.
    pub source: IpAddr,
    /// Destination address, of the same family.
    pub destination: IpAddr,
    /// TTL, or hop limit.
    pub ttl: u8,
    /// Type of service, or traffic class.
    pub traffic_class: u8,
    /// Length of the IP packet in bytes, its header included, padding of the frame excluded.
    pub len: usize,
    /// Whether, and how, the packet is a fragment.
    pub fragment: Fragment,
    /// IPv4 Don't Fragment. Always true for IPv6.
    pub dont_fragment: bool,
    /// The protocol after the IPv4 header or the last supported IPv6 extension header (IANA
    /// "Assigned Internet Protocol Numbers").
    pub protocol: u8,
    /// Offset of the layer 4 header from the start of the frame. With [`Fragment::Later`] there is
    /// payload instead.
    pub transport_offset: usize,
    /// The parsed layer 4 header.
    pub transport: Transport,
}

impl Ip {
    /// Returns the kind of echo message, if the packet is one.
    pub(crate) fn echo(&self) -> Option<icmp::Echo> {
        let Transport::Icmp { kind, .. } = self.transport else { return None };
        icmp::echo(self.source.is_ipv4(), kind)
    }

    pub(crate) fn is_echo_request(&self) -> bool {
        self.echo() == Some(icmp::Echo::Request)
    }
}

/// Whether a packet is a fragment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fragment {
    /// An unfragmented packet.
    Whole,
    /// The first fragment: the layer 4 header is here.
    First,
    /// A later fragment: no layer 4 header.
    Later,
}

/// A parsed layer 4 header. A truncated header is malformed in an unfragmented packet, and is
/// [`Transport::Other`] in a first fragment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// TCP (RFC 9293).
    Tcp {
        /// Source port.
        source: u16,
        /// Destination port.
        destination: u16,
        /// Length of the TCP header with options, in bytes.
        header_len: usize,
    },
    /// UDP (RFC 768).
    Udp {
        /// Source port.
        source: u16,
        /// Destination port.
        destination: u16,
    },
    /// SCTP (RFC 9260).
    Sctp {
        /// Source port.
        source: u16,
        /// Destination port.
        destination: u16,
    },
    /// ICMP (RFC 792) or ICMPv6 (RFC 4443).
    Icmp {
        /// Type.
        kind: u8,
        /// Code.
        code: u8,
    },
    /// Anything else, or a later fragment.
    Other,
}

#[cfg(test)]
mod tests;
