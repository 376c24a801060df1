//! Address and port translation (NAT).
//!
//! Only header fields and checksums change, so GSO frames stay intact. Checksums are updated
//! incrementally and never recomputed, so corruption remains detectable.
//!
//! | checksum | what happens |
//! |---|---|
//! | filled in | updated for addresses and ports (RFC 1624) |
//! | partial (`NEEDS_CSUM`, all GSO frames) | the field holds the pseudo-header's sum: updated for the addresses |
//! | UDP's zero | stays zero |
//! | SCTP's CRC | covers the ports: updated if they change |
//! | in a first fragment | updated as for an unfragmented packet |

use std::net::IpAddr;

use crate::flows::{Direction, FlowProtocol, Packed, Tuple};
use crate::frame::{Checksum, Frame};
use crate::service::Protocol;
use crate::verdict::Reason;
use crate::wire::checksum::{Change, Sum};
use crate::wire::{ETHERNET_LEN, Fragment, Ip, Transport, icmp, ipv4, ipv6, sctp, tcp, udp};

/// Rewrites the packet in `frame` with the addresses and ports of `to`. `ip` is the result of
/// [`crate::wire::parse`]. Later fragments have no ports, so only their addresses change.
///
/// # Errors
/// [`Reason::FragmentUnknown`] for an SCTP fragment whose ports would change, because its CRC also
/// covers the other fragments. The frame is unchanged on error.
#[inline(always)]
pub fn translate(frame: &mut Frame, ip: &Ip, to: &Packed) -> Result<(), Reason> {
    match ip.transport {
        Transport::Tcp { .. } => translate_summed::<{ tcp::CHECKSUM_OFFSET }>(frame, ip, to),
        Transport::Udp { .. } => translate_summed::<{ udp::CHECKSUM_OFFSET }>(frame, ip, to),
        Transport::Sctp { .. } => return translate_sctp(frame, ip, to),
        Transport::Icmp { .. } => translate_echo(frame, ip, to),
        // A later fragment.
        Transport::Other => {
            set_addresses(&mut frame.data_mut()[ETHERNET_LEN..], to);
        }
    }
    Ok(())
}

/// Translates a TCP or UDP packet, or its first fragment, whose checksum is at `OFFSET`.
#[inline(always)]
fn translate_summed<const OFFSET: usize>(frame: &mut Frame, ip: &Ip, to: &Packed) {
    let is_partial = is_partial(frame, ip);
    let is_udp = OFFSET == udp::CHECKSUM_OFFSET;
    let data = frame.data_mut();
    let addresses = set_addresses(&mut data[ETHERNET_LEN..], to);
    let segment = &mut data[ip.transport_offset..];
    let change = set_ports(segment, to.port_bytes(), addresses);
    if is_partial {
        write_at(segment, OFFSET, |sum| addresses.update_sum(sum));
    } else {
        write_at(
            segment,
            OFFSET,
            #[inline(always)]
            |field| update(change, is_udp, field),
        );
    }
}

/// Translates an echo request or reply, or its first fragment.
#[inline(never)]
fn translate_echo(frame: &mut Frame, ip: &Ip, to: &Packed) {
    let data = frame.data_mut();
    let addresses = set_addresses(&mut data[ETHERNET_LEN..], to);
    set_identifier(&mut data[ip.transport_offset..], to, addresses);
}

/// Writes the identifier into an echo header, and updates its checksum. Only that of ICMPv6 covers the
/// `addresses`.
fn set_identifier(message: &mut [u8], to: &Packed, addresses: Change) {
    // The port of the answering end is 0.
    let identifier = to.source_port() | to.destination_port();
    let pseudo = if to.is_v4() { Change::default() } else { addresses };

    let Some(field) = message[IDENTIFIER_OFFSET..].first_chunk_mut::<2>() else { return };
    let change = pseudo.between(Sum::of(field), Sum::of(&identifier.to_be_bytes()));
    *field = identifier.to_be_bytes();
    write_at(message, icmp::CHECKSUM_OFFSET, |field| change.update(field));
}

fn translate_sctp(frame: &mut Frame, ip: &Ip, to: &Packed) -> Result<(), Reason> {
    let ports = [to.source_port(), to.destination_port()];
    let Transport::Sctp { source, destination } = ip.transport else { return Ok(()) };
    let changes = [source, destination] != ports;
    if changes && ip.fragment != Fragment::Whole {
        return Err(Reason::FragmentUnknown);
    }
    let (packet, end) = (frame.data_mut(), ETHERNET_LEN + ip.len);
    set_addresses(&mut packet[ETHERNET_LEN..], to);
    if changes {
        sctp::set_ports(&mut packet[ip.transport_offset..end], ports[0], ports[1]);
    }
    Ok(())
}

/// The packet quoted in an ICMP error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quoted {
    /// Its tuple.
    pub tuple: Tuple,
    /// Its offset in the frame.
    start: usize,
    /// Offset of its layer 4 header in the frame.
    transport: usize,
}

/// Parses the packet quoted by the ICMP error in `frame`. Returns `None` if the frame is not an
/// error, is a fragment, or quotes no ports.
pub fn quoted(frame: &[u8], ip: &Ip) -> Option<Quoted> {
    if !is_error(ip) || ip.fragment != Fragment::Whole {
        return None;
    }
    let start = ip.transport_offset + QUOTE_OFFSET;
    let packet = frame.get(start..ETHERNET_LEN + ip.len)?;
    let (source, destination, transport, protocol) = if ip.source.is_ipv4() {
        let header_len = usize::from(packet.first()? & 0x0f) * 4;
        let later = u16::from_be_bytes([*packet.get(6)?, *packet.get(7)?]) & ipv4::FRAGMENT_OFFSET;
        if packet[0] >> 4 != 4 || header_len < ipv4::HEADER_LEN || later != 0 {
            return None;
        }
        let source: [u8; 4] = *packet.get(12..)?.first_chunk()?;
        let destination: [u8; 4] = *packet.get(16..)?.first_chunk()?;
        (IpAddr::from(source), IpAddr::from(destination), header_len, *packet.get(9)?)
    } else {
        if packet.first()? >> 4 != 6 {
            return None;
        }
        let source: [u8; 16] = *packet.get(8..)?.first_chunk()?;
        let destination: [u8; 16] = *packet.get(24..)?.first_chunk()?;
        let (transport, protocol) = ipv6::quoted_transport(packet)?;
        (IpAddr::from(source), IpAddr::from(destination), transport, protocol)
    };
    let header = packet.get(transport..)?;
    let (protocol, ports) = quoted_ports(header, protocol, ip.source.is_ipv4())?;
    let tuple =
        Tuple { source: (source, ports[0]), destination: (destination, ports[1]), protocol };
    Some(Quoted { tuple, start, transport: start + transport })
}

/// Reads the protocol and ports from a quoted layer 4 header. An echo identifier is used as the
/// requester's port.
fn quoted_ports(header: &[u8], protocol: u8, is_ipv4: bool) -> Option<(FlowProtocol, [u16; 2])> {
    if let Some(protocol) = Protocol::from_number(protocol) {
        let [a, b, c, d] = *header.first_chunk()?;
        return Some((protocol.into(), [u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])]));
    }
    if protocol != if is_ipv4 { icmp::PROTOCOL_V4 } else { icmp::PROTOCOL_V6 } {
        return None;
    }
    let [kind, _, _, _, a, b] = *header.first_chunk()?;
    let identifier = u16::from_be_bytes([a, b]);
    let ports = match icmp::echo(is_ipv4, kind)? {
        icmp::Echo::Request => [identifier, 0],
        icmp::Echo::Reply => [0, identifier],
    };
    Some((FlowProtocol::Echo, ports))
}

/// Returns the translated source and destination of an ICMP error that travels in `direction`,
/// where the flow's packets are translated from `from` to `to`.
pub fn error_addresses(
    ip: &Ip,
    direction: Direction,
    from: &Tuple,
    to: &Tuple,
) -> (IpAddr, IpAddr) {
    // On an SNAT flow, errors from the client's side need the SNAT address too, or the endpoint's node would
    // drop them. Those from the other side get the frontend's, as in Linux: their way to the client may lead
    // through their own sender, which drops its address as a source. Other routers keep their address.
    let is_masqueraded = direction == Direction::Original || to.destination.0 != from.destination.0;
    let is_translated =
        (is_masqueraded && to.source.0 != from.source.0) || ip.source == from.source.0;
    (if is_translated { to.source.0 } else { ip.source }, to.destination.0)
}

/// Translates the ICMP error in `frame` and rewrites its quoted packet to the inverse of `to`.
/// `direction` is the error's direction within the flow.
pub fn translate_error(
    frame: &mut Frame,
    ip: &Ip,
    quoted: &Quoted,
    direction: Direction,
    to: &Tuple,
) {
    let is_partial = is_partial(frame, ip);
    let (source, destination) = error_addresses(ip, direction, &quoted.tuple.inverse(), to);
    let end = ETHERNET_LEN + ip.len;
    let data = frame.data_mut();
    // The ports are unused.
    let outer = Tuple { source: (source, 0), destination: (destination, 0), ..*to }.packed();
    let outer = set_addresses(&mut data[ETHERNET_LEN..], &outer);
    // The bytes that can change: the quoted IP header and up to a TCP header's length of layer 4.
    let changing = quoted.start..end.min(quoted.transport + tcp::HEADER_LEN);
    let before = Sum::of(&data[changing.clone()]);

    let quote = to.inverse();
    let (header, rest) = data[quoted.start..end].split_at_mut(quoted.transport - quoted.start);
    let packed = quote.packed();
    let inner = set_addresses(header, &packed);
    let change = if quote.protocol == FlowProtocol::Echo {
        set_identifier(rest, &packed, inner);
        inner
    } else {
        set_ports(rest, packed.port_bytes(), inner)
    };
    // Update the quoted checksum if present. An SCTP CRC would need the whole packet.
    let offset = match quote.protocol {
        FlowProtocol::Tcp => Some(tcp::CHECKSUM_OFFSET),
        FlowProtocol::Udp => Some(udp::CHECKSUM_OFFSET),
        FlowProtocol::Sctp | FlowProtocol::Echo | FlowProtocol::Other(_) => None,
    };
    if let Some(offset) = offset.filter(|offset| rest.len() >= offset + 2) {
        let is_udp = quote.protocol == FlowProtocol::Udp;
        write_at(rest, offset, |field| update(change, is_udp, field));
    }

    let after = Sum::of(&data[changing]);
    // ICMPv6 covers the addresses, ICMP does not.
    let pseudo = if ip.source.is_ipv4() { Change::default() } else { outer };
    let whole = pseudo.between(before, after);
    let message = &mut data[ip.transport_offset..];
    if is_partial {
        write_at(message, icmp::CHECKSUM_OFFSET, |sum| pseudo.update_sum(sum));
    } else {
        write_at(message, icmp::CHECKSUM_OFFSET, |field| whole.update(field));
    }
}

/// Whether the packet's own checksum is partial, as opposed to that of an encapsulated packet.
#[inline]
fn is_partial(frame: &Frame, ip: &Ip) -> bool {
    matches!(frame.meta.checksum, Checksum::Partial { start, .. }
        if usize::from(start) == ip.transport_offset)
}

fn is_error(ip: &Ip) -> bool {
    match (ip.transport, ip.source) {
        // RFC 792: unreachable, quench, redirect, exceeded, parameter problem.
        (Transport::Icmp { kind, .. }, IpAddr::V4(_)) => matches!(kind, 3 | 4 | 5 | 11 | 12),
        // RFC 4443 §2.1.
        (Transport::Icmp { kind, .. }, IpAddr::V6(_)) => kind < 128,
        _ => false,
    }
}

/// Writes the addresses into an IP header of the same family, and updates the IPv4 checksum.
#[inline(always)]
fn set_addresses(packet: &mut [u8], to: &Packed) -> Change {
    if to.is_v4() {
        let header = first_chunk_mut::<{ ipv4::HEADER_LEN }>(packet);
        let change = replace(first_chunk_mut(&mut header[12..]), &to.v4_bytes(), Change::default());
        write_at(header, V4_CHECKSUM_OFFSET, |field| change.update(field));
        return change;
    }
    let header = first_chunk_mut::<{ ipv6::HEADER_LEN }>(packet);
    let (parts, _) = header[8..].as_chunks_mut::<8>();
    let mut change = Change::default();
    for (part, address) in parts.iter_mut().zip(to.v6_bytes()) {
        change = replace(part, &address, change);
    }
    change
}

/// Writes ports into a layer 4 header, and adds that to `change`.
#[inline]
fn set_ports(segment: &mut [u8], ports: [u8; 4], change: Change) -> Change {
    replace(first_chunk_mut(segment), &ports, change)
}

#[inline(always)]
fn replace<const N: usize>(place: &mut [u8; N], with: &[u8; N], change: Change) -> Change {
    let change = change.of(place, with);
    *place = *with;
    change
}

/// The first `N` bytes of a header that is known to be long enough.
#[inline]
fn first_chunk_mut<const N: usize>(bytes: &mut [u8]) -> &mut [u8; N] {
    bytes.first_chunk_mut().expect("the packet was parsed")
}

/// Updates a checksum. For UDP, zero means no checksum, and a computed zero is sent as 0xffff
/// (RFC 768).
#[inline]
fn update(change: Change, is_udp: bool, field: [u8; 2]) -> [u8; 2] {
    if is_udp && field == [0; 2] {
        return field;
    }
    let after = change.update(field);
    if is_udp && after == [0; 2] { [u8::MAX; 2] } else { after }
}

#[inline(always)]
fn write_at(bytes: &mut [u8], offset: usize, change: impl FnOnce([u8; 2]) -> [u8; 2]) {
    let field = &mut bytes[offset..offset + 2];
    let after = change([field[0], field[1]]);
    field.copy_from_slice(&after);
}

const V4_CHECKSUM_OFFSET: usize = 10;

/// Offset of the identifier in an echo header (RFC 792).
const IDENTIFIER_OFFSET: usize = 4;

/// Offset of the quoted packet in an ICMP error (RFC 792, RFC 4443 §3).
const QUOTE_OFFSET: usize = 8;

#[cfg(test)]
mod tests;
