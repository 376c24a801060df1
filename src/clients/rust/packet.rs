//! The fields of a packet, and patterns for them. No I/O.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::SystemTime;

use etherparse::{IpNumber, LaxNetSlice, LaxSlicedPacket, TransportSlice};

/// The TCP flags from the lowest bit, as scapy writes them.
const FLAGS: &str = "FSRPAUEC";
const FLAGS_OFFSET: usize = 13;

/// Values by the names of their fields.
type Fields = BTreeMap<&'static str, String>;

/// A frame that a tap has seen.
#[derive(Debug, Clone)]
pub struct Packet {
    frame: Vec<u8>,
    fields: Fields,
    is_chatter: bool,
    time: SystemTime,
}

impl Packet {
    pub(crate) fn new(frame: Vec<u8>) -> Self {
        let mut fields = Fields::new();
        let mut is_chatter = false;
        if let Ok(sliced) = LaxSlicedPacket::from_ethernet(&frame) {
            fields = fields_of(&sliced);
            is_chatter = matches!(sliced.net, Some(LaxNetSlice::Arp(_)))
                || matches!(&sliced.transport, Some(TransportSlice::Icmpv6(icmp))
                    if matches!(icmp.type_u8(), 130..=136 | 143));
        }
        Self { frame, fields, is_chatter, time: SystemTime::UNIX_EPOCH }
    }

    pub(crate) fn seen_at(self, time: SystemTime) -> Self {
        Self { time, ..self }
    }

    /// Returns when it passed the interface.
    pub fn time(&self) -> SystemTime {
        self.time
    }

    /// Returns its bytes, from the Ethernet header on. [`etherparse`] can read all of their fields.
    pub fn frame(&self) -> &[u8] {
        &self.frame
    }

    /// Whether it is ARP, neighbor discovery or multicast listener discovery.
    pub(crate) fn is_chatter(&self) -> bool {
        self.is_chatter
    }
}

impl fmt::Display for Packet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes, {}", self.frame.len(), describe(&self.fields))
    }
}

fn fields_of(packet: &LaxSlicedPacket<'_>) -> Fields {
    let pattern = match &packet.net {
        Some(LaxNetSlice::Ipv4(ip)) => Pattern::protocol(ip.payload().ip_number.0)
            .source(ip.header().source_addr())
            .destination(ip.header().destination_addr()),
        Some(LaxNetSlice::Ipv6(ip)) => Pattern::protocol(ip.payload().ip_number.0)
            .source(ip.header().source_addr())
            .destination(ip.header().destination_addr()),
        Some(LaxNetSlice::Arp(_)) | None => Pattern::any(),
    };

    if let Some(TransportSlice::Tcp(tcp)) = &packet.transport {
        let bits = tcp.slice()[FLAGS_OFFSET];
        let set = FLAGS.char_indices().filter(|(bit, _)| bits >> bit & 1 == 1);
        let pattern =
            pattern.source_port(tcp.source_port()).destination_port(tcp.destination_port());
        pattern.flags(&String::from_iter(set.map(|(_, flag)| flag))).payload(tcp.payload()).0
    } else if let Some(TransportSlice::Udp(udp)) = &packet.transport {
        let pattern =
            pattern.source_port(udp.source_port()).destination_port(udp.destination_port());
        pattern.payload(udp.payload()).0
    } else {
        pattern.0
    }
}

fn describe(fields: &Fields) -> String {
    Vec::from_iter(fields.iter().map(|(name, value)| format!("{name} {value:.80}"))).join(", ")
}

/// The fields that a packet must have. The others match anything.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Pattern(Fields);

impl Pattern {
    /// Matches all but ARP and the discovery messages of IPv6.
    pub fn any() -> Self {
        Self::default()
    }

    /// Matches an IP protocol number.
    pub fn protocol(number: u8) -> Self {
        Self::any().with(
            "protocol",
            IpNumber(number).keyword_str().map_or_else(|| number.to_string(), str::to_owned),
        )
    }

    /// Matches TCP.
    pub fn tcp() -> Self {
        Self::protocol(IpNumber::TCP.0)
    }

    /// Matches UDP.
    pub fn udp() -> Self {
        Self::protocol(IpNumber::UDP.0)
    }

    /// Sets the source address.
    pub fn source(self, address: impl Into<IpAddr>) -> Self {
        self.with("source", address.into().to_string())
    }

    /// Sets the destination address.
    pub fn destination(self, address: impl Into<IpAddr>) -> Self {
        self.with("destination", address.into().to_string())
    }

    /// Sets the source port.
    pub fn source_port(self, port: u16) -> Self {
        self.with("source port", port.to_string())
    }

    /// Sets the destination port.
    pub fn destination_port(self, port: u16) -> Self {
        self.with("destination port", port.to_string())
    }

    /// Sets all TCP flags, as letters of `FSRPAUEC` in any order.
    pub fn flags(self, letters: &str) -> Self {
        let mut letters = Vec::from_iter(letters.chars());
        letters.sort_by_key(|letter| FLAGS.find(*letter));
        self.with("flags", String::from_iter(letters))
    }

    /// Sets the whole payload of TCP or UDP.
    pub fn payload(self, bytes: &[u8]) -> Self {
        self.with("payload", format!("\"{}\"", bytes.escape_ascii()))
    }

    fn with(mut self, name: &'static str, value: String) -> Self {
        self.0.insert(name, value);
        self
    }

    pub(crate) fn matches(&self, packet: &Packet) -> bool {
        !(self.0.is_empty() && packet.is_chatter()) && self.differences(packet).is_empty()
    }

    pub(crate) fn differences(&self, packet: &Packet) -> Vec<String> {
        let difference = |(name, wanted): (&&str, &String)| {
            let actual = packet.fields.get(name).map_or("missing", String::as_str);
            (actual != wanted).then(|| format!("{name} is {actual:.80}, expected {wanted:.80}"))
        };
        self.0.iter().filter_map(difference).collect()
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { f.write_str("any packet") } else { f.write_str(&describe(&self.0)) }
    }
}
