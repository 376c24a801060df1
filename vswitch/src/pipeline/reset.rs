//! TCP resets for rejected connections (RFC 9293 §3.5.2).

use std::net::IpAddr;

use crate::frame::{Checksum, Frame, Ingress};
use crate::wire::tcp::flag::{ACK, FIN, RST, SYN};
use crate::wire::{ETHERNET_LEN, Fragment, Ip, Transport, checksum, ethernet, ipv4, ipv6, tcp};

/// Writes a reset for the segment in `frame` into the empty `reply`, using the segment's
/// destination as the source and leaving the MAC addresses zero. `ip` is the result of
/// [`crate::wire::parse`]. Returns `false` if no reset is due, as for a segment that is itself a
/// reset.
pub(crate) fn write(reply: &mut Frame, frame: &Frame, ip: &Ip) -> bool {
    let Transport::Tcp { header_len, .. } = ip.transport else { return false };
    let segment = frame.data().get(ip.transport_offset..ETHERNET_LEN + ip.len);
    let Some(header) = segment.and_then(tcp::read) else { return false };
    let flags = header.flags;
    if flags & RST != 0 || ip.fragment != Fragment::Whole {
        return false;
    }
    let payload_len = ETHERNET_LEN + ip.len - ip.transport_offset - header_len;
    // SYN and FIN take a sequence number each.
    let signs = u32::from(flags & SYN != 0) + u32::from(flags & FIN != 0);
    let len = u32::try_from(payload_len).unwrap_or(0).wrapping_add(signs);
    let (sequence, acknowledgment, reply_flags) = if flags & ACK != 0 {
        (header.acknowledgment.get(), 0, RST)
    } else {
        (0, header.sequence.get().wrapping_add(len), RST | ACK)
    };
    let answer = tcp::Header {
        source: header.destination,
        destination: header.source,
        sequence: sequence.into(),
        acknowledgment: acknowledgment.into(),
        data_offset: 5 << 4,
        flags: reply_flags,
        window: 0.into(),
        checksum: 0.into(),
        urgent: 0.into(),
    };
    write_packet(reply, ip.destination, ip.source, answer);
    true
}

fn write_packet(reply: &mut Frame, source: IpAddr, target: IpAddr, mut segment: tcp::Header) {
    use zerocopy::IntoBytes;
    let sum = checksum::transport(source, target, tcp::PROTOCOL, segment.as_bytes());
    segment.checksum = sum.into();
    let header_len = if source.is_ipv4() { ipv4::HEADER_LEN } else { ipv6::HEADER_LEN };
    reply.set_len(ETHERNET_LEN + header_len + tcp::HEADER_LEN);
    let (link, packet) = reply.data_mut().split_at_mut(ETHERNET_LEN);
    link.fill(0);
    packet[header_len..].copy_from_slice(segment.as_bytes());
    match (source, target) {
        (IpAddr::V4(source), IpAddr::V4(target)) => {
            link[12..].copy_from_slice(&ethernet::IPV4.to_be_bytes());
            ipv4::write_header(packet, 0, tcp::PROTOCOL, source, target);
        }
        (IpAddr::V6(source), IpAddr::V6(target)) => {
            link[12..].copy_from_slice(&ethernet::IPV6.to_be_bytes());
            ipv6::write_header(packet, tcp::PROTOCOL, source, target);
        }
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => {
            unreachable!("both addresses are those of one packet")
        }
    }
    reply.meta.ingress = Ingress::Switch;
    reply.meta.checksum = Checksum::Verified;
}
