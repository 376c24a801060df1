//! The checks and the stateless translation of the packets that cross a link. Performs no I/O.
//!
//! On the link, a packet has the addresses that its own clusters use. Each gateway replaces only those
//! of the other cluster, also in the packet that an ICMP error quotes.

use std::net::IpAddr;

use vswitch::wire::checksum::{self, Change};
use vswitch::wire::{self, ETHERNET_LEN, Fragment, Ip, Network, Transport, tcp};

use super::shared::DropReason;
use crate::ranges::Ranges;

/// The lowest port from which Linux sends by default (`ip_local_port_range`).
const EPHEMERAL_MIN: u16 = 32_768;

/// The offset of the quoted packet in an ICMP error (RFC 792, RFC 4443 §3).
const QUOTE_OFFSET: usize = 8;

/// What has a local address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Pod,
    /// A node, which gets only replies and pings.
    Host,
    /// Something outside the cluster.
    Other,
}

/// One of the two addresses of an IP header.
#[derive(Debug, Clone, Copy)]
enum Field {
    Source,
    Destination,
}

impl Field {
    fn other(self) -> Self {
        match self {
            Self::Source => Self::Destination,
            Self::Destination => Self::Source,
        }
    }

    fn offset(self, is_ipv4: bool) -> usize {
        match (self, is_ipv4) {
            (Self::Source, true) => 12,
            (Self::Destination, true) => 16,
            (Self::Source, false) => 8,
            (Self::Destination, false) => 24,
        }
    }

    fn read(self, packet: &[u8], is_ipv4: bool) -> Option<IpAddr> {
        let bytes = packet.get(self.offset(is_ipv4)..)?;
        Some(if is_ipv4 {
            (*bytes.first_chunk::<4>()?).into()
        } else {
            (*bytes.first_chunk::<16>()?).into()
        })
    }

    /// Also updates the IPv4 header's checksum. The header must be complete.
    fn write(self, packet: &mut [u8], address: IpAddr) -> Option<Change> {
        fn replace<const N: usize>(place: &mut [u8], new: [u8; N]) -> Option<Change> {
            Some(Change::default().of(&std::mem::replace(place.first_chunk_mut()?, new), &new))
        }
        let place = packet.get_mut(self.offset(address.is_ipv4())..)?;
        match address {
            IpAddr::V4(v4) => {
                let change = replace(place, v4.octets())?;
                edit(packet, 10, |sum| change.update(sum)).map(|()| change)
            }
            IpAddr::V6(v6) => replace(place, v6.octets()),
        }
    }
}

fn edit(bytes: &mut [u8], offset: usize, change: impl FnOnce([u8; 2]) -> [u8; 2]) -> Option<()> {
    let field = bytes.get_mut(offset..)?.first_chunk_mut()?;
    *field = change(*field);
    Some(())
}

/// Translates a frame for the link. Its checksum `is_partial` if it only covers the pseudo-header.
pub(super) fn outbound(frame: &mut [u8], ip: &Ip, is_partial: bool, ranges: &Ranges) -> Option<()> {
    translate(frame, ip, is_partial, ranges, Field::Destination)
}

/// Checks and translates a frame from the link.
pub(super) fn inbound(
    frame: &mut [u8],
    ranges: &Ranges,
    target: impl FnOnce(IpAddr) -> Target,
) -> Result<(), DropReason> {
    let Ok(wire::Headers { network: Network::Ip(ip), .. }) = wire::parse(frame) else {
        return Err(DropReason::Malformed);
    };
    let is_reply = match ip.transport {
        Transport::Tcp { .. } => {
            let flags = frame[ip.transport_offset + tcp::FLAGS_OFFSET];
            flags & (tcp::flag::SYN | tcp::flag::ACK) != tcp::flag::SYN
        }
        Transport::Udp { destination, .. } => destination >= EPHEMERAL_MIN,
        // Redirects and neighbor discovery belong to one link.
        Transport::Icmp { .. } if !is_error(&ip) && !is_echo(&ip) => {
            return Err(DropReason::Forbidden);
        }
        Transport::Icmp { .. } => true,
        Transport::Sctp { .. } | Transport::Other => ip.fragment == Fragment::Later,
    };
    translate(frame, &ip, false, ranges, Field::Source).ok_or(DropReason::OutsideRanges)?;
    match target(ip.destination) {
        Target::Pod => Ok(()),
        Target::Host if is_reply => Ok(()),
        Target::Host | Target::Other => Err(DropReason::Forbidden),
    }
}

fn is_echo(ip: &Ip) -> bool {
    let Transport::Icmp { kind, .. } = ip.transport else { return false };
    if ip.source.is_ipv4() { matches!(kind, 0 | 8) } else { matches!(kind, 128 | 129) }
}

fn is_error(ip: &Ip) -> bool {
    let Transport::Icmp { kind, .. } = ip.transport else { return false };
    if ip.source.is_ipv4() { matches!(kind, 3 | 11 | 12) } else { matches!(kind, 1..=4) }
}

/// `theirs` is the field with the other cluster's address. Returns `None` if an address is outside the agreement.
fn translate(
    frame: &mut [u8],
    ip: &Ip,
    is_partial: bool,
    ranges: &Ranges,
    theirs: Field,
) -> Option<()> {
    let is_ipv4 = ip.source.is_ipv4();
    let rewrite = |packet: &mut [u8], field: Field| {
        field.other().read(packet, is_ipv4).filter(|own| ranges.is_own(*own))?;
        let address = match theirs {
            Field::Source => ranges.to_local(field.read(packet, is_ipv4)?),
            Field::Destination => ranges.to_remote(field.read(packet, is_ipv4)?),
        };
        field.write(packet, address?)
    };
    let packet = &mut frame[ETHERNET_LEN..ETHERNET_LEN + ip.len];
    let change = rewrite(packet, theirs)?;
    let segment = &mut packet[ip.transport_offset - ETHERNET_LEN..];
    let Some(offset) = checksum::checksum_offset(ip.transport) else { return Some(()) };
    if is_error(ip) {
        // Otherwise the other cluster could forge errors for this cluster's own connections.
        let quoted = rewrite(segment.get_mut(QUOTE_OFFSET..)?, theirs.other())?;
        // In IPv4, the quoted header's own checksum makes up for the change.
        if !is_ipv4 && !is_partial {
            edit(segment, offset, |sum| quoted.update(sum))?;
        }
    }
    let is_udp = matches!(ip.transport, Transport::Udp { .. });
    edit(segment, offset, |sum| match ip.transport {
        // ICMP for IPv4 has no pseudo-header.
        Transport::Icmp { .. } if is_ipv4 => sum,
        _ if is_partial => change.update_sum(sum),
        // For UDP, zero means that there is no checksum (RFC 768).
        _ if is_udp && sum == [0; 2] => sum,
        _ if is_udp && change.update(sum) == [0; 2] => [u8::MAX; 2],
        Transport::Icmp { .. }
        | Transport::Tcp { .. }
        | Transport::Udp { .. }
        | Transport::Sctp { .. }
        | Transport::Other => change.update(sum),
    })
}

#[cfg(test)]
mod tests {
    use etherparse::icmpv4::DestUnreachableHeader;
    use etherparse::{Icmpv4Type, Icmpv6Type, IpHeaders, PacketBuilder, PacketBuilderStep};

    use super::*;
    use crate::fixtures::{ip, linked};

    fn start(from: &str, to: &str) -> PacketBuilderStep<IpHeaders> {
        let ethernet = PacketBuilder::ethernet2([2; 6], [4; 6]);
        match (ip(from), ip(to)) {
            (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), 64),
            (IpAddr::V6(from), IpAddr::V6(to)) => ethernet.ipv6(from.octets(), to.octets(), 64),
            _ => unreachable!("the families differ"),
        }
    }

    fn tcp(from: &str, to: &str) -> Vec<u8> {
        let mut frame = Vec::new();
        start(from, to).tcp(40_000, 22, 1, 1000).syn().write(&mut frame, b"odd").unwrap();
        frame
    }

    fn udp_to(port: u16, from: &str, to: &str) -> Vec<u8> {
        let mut frame = Vec::new();
        start(from, to).udp(53, port).write(&mut frame, b"query").unwrap();
        frame
    }

    fn echo(from: &str, to: &str) -> Vec<u8> {
        let (mut frame, builder) = (Vec::new(), start(from, to));
        match ip(from).is_ipv4() {
            true => builder.icmpv4_echo_request(1, 2).write(&mut frame, b"ping").unwrap(),
            false => builder.icmpv6_echo_request(1, 2).write(&mut frame, b"ping").unwrap(),
        }
        frame
    }

    /// Quotes only the IP header and eight bytes of a packet from `to` to `server`.
    fn error_about(server: &str, from: &str, to: &str) -> Vec<u8> {
        let (mut frame, builder, quoted) = (Vec::new(), start(from, to), tcp(to, server));
        let too_big = DestUnreachableHeader::FragmentationNeeded { next_hop_mtu: 1300 };
        match ip(from).is_ipv4() {
            true => builder
                .icmpv4(Icmpv4Type::DestinationUnreachable(too_big))
                .write(&mut frame, &quoted[14..42]),
            false => builder
                .icmpv6(Icmpv6Type::PacketTooBig { mtu: 1300 })
                .write(&mut frame, &quoted[14..62]),
        }
        .unwrap();
        frame
    }

    fn receive(mut frame: Vec<u8>, target: Target) -> Result<Vec<u8>, DropReason> {
        inbound(&mut frame, &linked()[0].ranges(), |_| target).map(|()| frame)
    }

    #[test]
    fn translated_packets_equal_those_that_another_library_builds() {
        let builders: [fn(&str, &str) -> Vec<u8>; 4] =
            [tcp, |from, to| udp_to(53, from, to), echo, |from, to| error_about(from, from, to)];
        for [own, remote, alias] in [
            ["10.244.0.2", "10.244.1.5", "241.0.1.5"],
            ["fd00:10:244::2", "fd00:10:244:1::5", "fd77:8000:0:1::5"],
        ] {
            for build in builders {
                assert_eq!(receive(build(remote, own), Target::Pod), Ok(build(alias, own)));
                let mut frame = build(own, alias);
                let Network::Ip(ip) = wire::parse(&frame).unwrap().network else { unreachable!() };
                outbound(&mut frame, &ip, false, &linked()[0].ranges()).unwrap();
                assert_eq!(frame, build(own, remote));
            }
        }
    }

    #[test]
    fn a_cluster_reaches_only_pods_and_only_from_its_own_ranges() {
        let (remote, own) = ("10.244.1.5", "10.244.0.2");
        for frame in [
            tcp("10.245.0.1", own),
            tcp("241.0.1.5", own),
            tcp(remote, "10.96.0.1"),
            tcp(remote, "241.1.0.1"),
            error_about("192.0.2.1", remote, own),
        ] {
            assert_eq!(receive(frame, Target::Pod), Err(DropReason::OutsideRanges));
        }
        let mut redirect = error_about(remote, remote, own);
        redirect[34] = 5;
        for (frame, target) in [
            (tcp(remote, own), Target::Host),
            (udp_to(32_767, remote, own), Target::Host),
            (echo(remote, own), Target::Other),
            (redirect, Target::Pod),
        ] {
            assert_eq!(receive(frame, target), Err(DropReason::Forbidden));
        }
        receive(udp_to(32_768, remote, own), Target::Host).unwrap();
    }
}
