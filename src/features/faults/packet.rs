//! What faults read in a packet, and how they change it. No I/O.

use std::net::IpAddr;

use api::faults::{Effect, End, Filter, Protocol};
use vswitch::mac::Mac;
use vswitch::pipeline::neighbor::is_discovery;
use vswitch::wire::tcp::flag::{ACK, RST, SYN};
use vswitch::wire::{
    self, ETHERNET_LEN, Fragment, Ip, Network, Transport, checksum, icmp, sctp, tcp, udp,
};

/// The sender or the receiver of a packet.
#[derive(Debug, Clone)]
pub(crate) enum Party {
    Address(IpAddr),
    /// The sender in an L2 segment.
    Mac(Mac),
    /// The receiver there.
    Device(String),
}

impl Party {
    /// Returns how closely `end` describes it, if at all.
    pub(crate) fn closeness(&self, end: &End) -> Option<u8> {
        let mut members = end.members.iter();
        match self {
            Self::Address(address) if end.except.iter().any(|range| range.contains(*address)) => {
                None
            }
            Self::Address(address) => {
                let ranges = end.ranges.iter().filter(|range| range.contains(*address));
                ranges.map(|range| range.prefix()).max()
            }
            Self::Mac(mac) => members.any(|member| member.mac == *mac).then_some(0),
            Self::Device(name) => members.any(|member| member.device == *name).then_some(0),
        }
    }
}

/// The real ends of a packet.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) sender: Party,
    /// The port that the sender has used, if NAT may have replaced it.
    pub(crate) source_port: Option<u16>,
    pub(crate) receiver: Party,
}

/// One packet on its way to the receiver.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Packet<'a> {
    pub(crate) frame: &'a [u8],
    pub(crate) route: &'a Route,
    network: Option<Network>,
    ports: Option<Ports>,
}

#[derive(Debug, Clone, Copy)]
struct Ports {
    source: u16,
    destination: u16,
}

impl<'a> Packet<'a> {
    pub(crate) fn new(frame: &'a [u8], route: &'a Route) -> Self {
        let network = wire::parse(frame).ok().map(|headers| headers.network);
        let mut packet = Self { frame, route, network, ports: None };
        packet.ports = packet.ip().and_then(|ip| match ip.transport {
            Transport::Tcp { source, destination, .. }
            | Transport::Udp { source, destination }
            | Transport::Sctp { source, destination } => {
                Some(Ports { source: route.source_port.unwrap_or(source), destination })
            }
            Transport::Icmp { .. } | Transport::Other => None,
        });
        packet
    }

    fn ip(&self) -> Option<Ip> {
        match self.network? {
            Network::Ip(ip) => Some(ip),
            Network::Arp => None,
        }
    }

    /// Returns its IP protocol number.
    pub(crate) fn protocol(&self) -> Option<u8> {
        self.ip().map(|ip| ip.protocol)
    }

    /// Whether it is ARP or neighbor discovery. Without them, a sender would get an error instead of silence.
    pub(crate) fn is_exempt(&self) -> bool {
        self.network == Some(Network::Arp) || self.ip().is_some_and(|ip| is_discovery(&ip))
    }

    pub(crate) fn matches(&self, filter: &Filter) -> bool {
        let has_protocol = |protocol| {
            let numbers: &[u8] = match protocol {
                Protocol::Tcp => &[tcp::PROTOCOL],
                Protocol::Udp => &[udp::PROTOCOL],
                Protocol::Sctp => &[sctp::PROTOCOL],
                Protocol::Icmp => &[icmp::PROTOCOL_V4, icmp::PROTOCOL_V6],
            };
            self.protocol().is_some_and(|number| numbers.contains(&number))
        };
        let is_from = |port| self.ports.is_some_and(|ports| ports.source == port);
        let is_to = |port| self.ports.is_some_and(|ports| ports.destination == port);

        filter.protocol.is_none_or(has_protocol)
            && (!filter.has_data || self.ip().is_some_and(has_tcp_data))
            && filter.port.is_none_or(|port| is_from(port) || is_to(port))
            && filter.source_port.is_none_or(is_from)
            && filter.destination_port.is_none_or(is_to)
    }

    /// Flips one bit of a copy of the frame. Only a packet without a payload has it in its header.
    pub(crate) fn corrupt(&self, copy: &mut [u8], random: u32) {
        let end = self.ip().map_or(copy.len(), |ip| ETHERNET_LEN + ip.len);
        let payload = self.ip().map_or(ETHERNET_LEN, |ip| {
            let header_len = match ip.transport {
                Transport::Tcp { header_len, .. } => header_len,
                // These headers have at least that length.
                Transport::Udp { .. } | Transport::Sctp { .. } | Transport::Icmp { .. } => {
                    udp::HEADER_LEN
                }
                Transport::Other => 0,
            };
            ip.transport_offset + header_len
        });

        let start = payload.min(end.saturating_sub(1));
        let at = start + (random / 8) as usize % (end - start).max(1);
        if let Some(byte) = copy.get_mut(at) {
            *byte ^= 1 << (random % 8);
        }
    }

    /// Returns a reset that the receiver accepts in place of this TCP segment (RFC 9293 §3.10.7.4).
    /// It then answers the segment itself with a reset for the sender.
    pub(crate) fn reset(&self, effect: &Effect) -> Option<Vec<u8>> {
        let ip = self.ip().filter(|ip| ip.fragment == Fragment::Whole)?;
        let Transport::Tcp { .. } = ip.transport else { return None };

        let flags = self.frame[ip.transport_offset + tcp::FLAGS_OFFSET];
        let is_open = flags & (SYN | RST) == 0;
        let is_accepting = flags & (SYN | ACK | RST) == SYN | ACK;
        if !(effect.reset && is_open || effect.refuse && is_accepting) {
            return None;
        }

        let mut reset = self.frame[..ip.transport_offset + tcp::HEADER_LEN].to_vec();
        let (network, segment) =
            reset[ETHERNET_LEN..].split_at_mut(ip.transport_offset - ETHERNET_LEN);
        let len = u16::try_from(network.len() + segment.len()).ok()?;
        if ip.source.is_ipv4() {
            network[2..4].copy_from_slice(&len.to_be_bytes());
            checksum::set_ipv4_header(network);
        } else {
            network[4..6].copy_from_slice(&(len - 40).to_be_bytes());
        }

        segment[tcp::FLAGS_OFFSET - 1] = 5 << 4;
        segment[tcp::FLAGS_OFFSET] = RST | ACK;
        segment[tcp::CHECKSUM_OFFSET..].fill(0);
        let sum = checksum::transport(ip.source, ip.destination, tcp::PROTOCOL, segment);
        segment[tcp::CHECKSUM_OFFSET..][..2].copy_from_slice(&sum.to_be_bytes());
        Some(reset)
    }
}

fn has_tcp_data(ip: Ip) -> bool {
    let end = ETHERNET_LEN + ip.len;
    matches!(ip.transport, Transport::Tcp { header_len, .. } if ip.transport_offset + header_len < end)
}
