//! A fast parser for the common case: unfragmented TCP or UDP directly after a plain IP header.
//!
//! A few comparisons identify such a frame, and its fields are then at fixed offsets. All other
//! frames, including malformed ones, use the general parser.

use zerocopy::{FromBytes, IntoBytes};

use crate::mac::Mac;
use crate::wire::checksum::Sum;
use crate::wire::{Fragment, Headers, Ip, Network, Transport, ethernet, ipv4, ipv6, tcp, udp};

/// Parses a common-case frame and passes the result to `with`.
#[inline(always)]
pub(super) fn read<T>(frame: &[u8], with: impl FnOnce(Headers) -> T) -> Option<T> {
    let (link, packet) = ethernet::Header::ref_from_prefix(frame).ok()?;
    let ip = match link.ethertype.get() {
        ethernet::IPV4 => read_v4(packet)?,
        ethernet::IPV6 => read_v6(packet)?,
        _ => return None,
    };
    let (destination, source) = (Mac(link.destination), Mac(link.source));
    Some(with(Headers { destination, source, network: Network::Ip(ip) }))
}

/// Reads a packet whose header has no options.
#[inline(always)]
fn read_v4(packet: &[u8]) -> Option<Ip> {
    /// Version 4, and five words of header.
    const PLAIN: u8 = 0x45;
    const IN_PARTS: u16 = ipv4::MORE_FRAGMENTS | ipv4::FRAGMENT_OFFSET;
    let (header, _) = ipv4::Header::ref_from_prefix(packet).ok()?;
    let is_plain = header.version_ihl == PLAIN
        && header.flags_fragment.get() & IN_PARTS == 0
        && Sum::of(header.as_bytes()).checksum() == 0;
    if !is_plain {
        return None;
    }
    let segment = packet.get(ipv4::HEADER_LEN..usize::from(header.total_len.get()))?;
    Some(header.ip(Fragment::Whole, read_transport(header.protocol, segment)?))
}

/// Reads a packet that has no extension headers.
#[inline(always)]
fn read_v6(packet: &[u8]) -> Option<Ip> {
    let (header, rest) = ipv6::Header::ref_from_prefix(packet).ok()?;
    if packet[0] >> 4 != 6 {
        return None;
    }
    let segment = rest.get(..usize::from(header.payload_len.get()))?;
    let transport = read_transport(header.next_header, segment)?;
    Some(header.ip(0, header.next_header, Fragment::Whole, transport))
}

#[inline(always)]
fn read_transport(protocol: u8, segment: &[u8]) -> Option<Transport> {
    match protocol {
        tcp::PROTOCOL => tcp::read(segment).map(tcp::Header::transport),
        udp::PROTOCOL => udp::read(segment)
            .filter(|header| header.datagram_len() <= segment.len())
            .map(udp::Header::transport),
        _ => None,
    }
}
