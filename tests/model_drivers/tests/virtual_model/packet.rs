//! The packets of probes.

use std::net::{IpAddr, SocketAddr};

use etherparse::{NetSlice, PacketBuilder, SlicedPacket, TransportSlice};
use model::judge::ProbeId;
use vswitch::mac::Mac;
use vswitch::service::Protocol;

const TTL: u8 = 64;
const WINDOW: u16 = u16::MAX;

/// The length of a probe's payload, which is its number.
pub(crate) const PAYLOAD_LEN: u32 = usize::BITS / 8;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Packet {
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    /// `None` for UDP.
    pub(crate) segment: Option<Segment>,
    pub(crate) probe: Option<ProbeId>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Segment {
    pub(crate) kind: Kind,
    pub(crate) sequence: u32,
    pub(crate) acknowledged: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Syn,
    SynAck,
    Ack,
    Reset,
}

/// What identifies a packet's connection and direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tuple {
    pub(crate) protocol: Protocol,
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
}

impl Packet {
    pub(crate) fn protocol(&self) -> Protocol {
        if self.segment.is_some() { Protocol::Tcp } else { Protocol::Udp }
    }

    pub(crate) fn tuple(&self) -> Tuple {
        Tuple { protocol: self.protocol(), from: self.from, to: self.to }
    }

    pub(crate) fn reply(&self, segment: Option<Segment>, probe: Option<ProbeId>) -> Self {
        Self { from: self.to, to: self.from, segment, probe }
    }

    pub(crate) fn write(self, source: Mac, destination: Mac, frame: &mut Vec<u8>) {
        let ethernet = PacketBuilder::ethernet2(source.0, destination.0);
        let ip = match (self.from.ip(), self.to.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), TTL),
            (IpAddr::V6(from), IpAddr::V6(to)) => ethernet.ipv6(from.octets(), to.octets(), TTL),
            _ => panic!("{self:?} has two families"),
        };

        let number = self.probe.map(usize::to_be_bytes);
        let payload = number.as_ref().map_or(&[][..], |bytes| bytes);
        let Some(segment) = self.segment else {
            ip.udp(self.from.port(), self.to.port()).write(frame, payload).unwrap();
            return;
        };

        let tcp = ip.tcp(self.from.port(), self.to.port(), segment.sequence, WINDOW);
        let tcp = match segment.kind {
            Kind::Syn => tcp.syn(),
            Kind::SynAck => tcp.syn().ack(segment.acknowledged),
            Kind::Ack => tcp.ack(segment.acknowledged),
            Kind::Reset => tcp.rst().ack(segment.acknowledged),
        };
        tcp.write(frame, payload).unwrap();
    }

    /// Returns `None` for an ICMP error, which ends no connection.
    pub(crate) fn of_frame(frame: &[u8]) -> Option<Self> {
        let sliced = SlicedPacket::from_ethernet(frame).unwrap();
        let [source, destination]: [IpAddr; 2] = match sliced.net? {
            NetSlice::Ipv4(ip) => [ip.header().source().into(), ip.header().destination().into()],
            NetSlice::Ipv6(ip) => [ip.header().source().into(), ip.header().destination().into()],
            NetSlice::Arp(_) => return None,
        };

        let packet = |[from, to]: [u16; 2], segment, payload: &[u8]| Self {
            from: SocketAddr::new(source, from),
            to: SocketAddr::new(destination, to),
            segment,
            probe: payload.try_into().ok().map(usize::from_be_bytes),
        };
        if let Some(TransportSlice::Udp(udp)) = &sliced.transport {
            return Some(packet([udp.source_port(), udp.destination_port()], None, udp.payload()));
        }

        let TransportSlice::Tcp(tcp) = sliced.transport? else { return None };
        let kind = match (tcp.syn(), tcp.ack()) {
            _ if tcp.rst() => Kind::Reset,
            (true, false) => Kind::Syn,
            (true, true) => Kind::SynAck,
            (false, _) => Kind::Ack,
        };
        let segment = Segment {
            kind,
            sequence: tcp.sequence_number(),
            acknowledged: tcp.acknowledgment_number(),
        };
        Some(packet([tcp.source_port(), tcp.destination_port()], Some(segment), tcp.payload()))
    }
}
