//! A DHCP server (RFC 2131) for virtual machines attached to ports.
//!
//! The server is stateless: each port already has its address, and any client on the port is
//! offered that one. The lease is renewable as long as the port keeps the address.
//!
//! The address is a `/32`, as for pods. Routes are sent both as classless routes (RFC 3442) and as
//! a router option for clients that lack support for them.

use std::net::{IpAddr, Ipv4Addr};

use arrayvec::ArrayVec;

use crate::frame::{Checksum, Frame, Ingress};
use crate::mac::Mac;
use crate::tables::{PortEntry, PortKind, ROUTER_V4, Tables};
use crate::verdict::{Reason, Verdict};
use crate::wire::{
    self, ETHERNET_LEN, Fragment, Ip, Transport, checksum, ethernet, field_16, ipv4, udp,
};

/// Whether the packet is a DHCP client message, either broadcast or addressed to the switch.
///
/// The host port is not served.
pub fn is_question(asker: &PortEntry, ip: &Ip) -> bool {
    let ports = Transport::Udp { source: CLIENT_PORT, destination: SERVER_PORT };
    asker.kind == PortKind::Pod
        && ip.transport == ports
        && ip.fragment == Fragment::Whole
        && [Ipv4Addr::BROADCAST, ROUTER_V4].map(IpAddr::V4).contains(&ip.destination)
}

/// Replaces the request in `frame` with the reply for the port that it came from.
///
/// `ip` is the result of [`crate::wire::parse`] for `frame`, and must satisfy [`is_question`].
pub fn answer(tables: &Tables, asker: &PortEntry, ip: &Ip, frame: &mut Frame) -> Verdict {
    const IGNORED: Verdict = Verdict::Drop(Reason::DhcpIgnored);
    if ip.source != IpAddr::from(Ipv4Addr::UNSPECIFIED) && !asker.addresses.contains(&ip.source) {
        return Verdict::Drop(Reason::Spoofed);
    }
    let Some(question) = Question::read(ip, frame) else { return IGNORED };
    if question.client != asker.mac {
        return Verdict::Drop(Reason::Spoofed);
    }
    let own = asker.addresses.iter().find_map(|address| match address {
        IpAddr::V4(v4) => Some(*v4),
        IpAddr::V6(_) => None,
    });
    let (Some(own), Some(gateway)) = (own, tables.node.gateway_v4) else { return IGNORED };
    let kind = match question.kind {
        DISCOVER => OFFER,
        // The client selected another server.
        REQUEST if question.server.is_some_and(|server| server != ROUTER_V4) => return IGNORED,
        REQUEST if question.wanted() == own => ACK,
        REQUEST => NAK,
        INFORM if question.client_address == own => ACK,
        // A release changes nothing: the port keeps its address.
        _ => return IGNORED,
    };
    let mut reply = Reply::to(&question, kind);
    if kind != NAK {
        if question.kind != INFORM {
            reply.bytes[YOUR_ADDRESS..][..4].copy_from_slice(&own.octets());
            reply.option(LEASE_TIME, &LEASE_S.to_be_bytes());
        }
        reply.option(SUBNET_MASK, &[255; 4]);
        reply.option(ROUTER, &gateway.octets());
        reply.option(INTERFACE_MTU, &asker.mtu.to_be_bytes());
        reply.option(CLASSLESS_ROUTES, &routes(gateway));
        let servers = tables.services().answered().iter().filter_map(|address| match address {
            IpAddr::V4(v4) => Some(v4.octets()),
            IpAddr::V6(_) => None,
        });
        let servers: ArrayVec<_, NAME_SERVERS_MAX> = servers.take(NAME_SERVERS_MAX).collect();
        if !servers.is_empty() {
            reply.option(NAME_SERVERS, servers.as_flattened());
        }
        if let Some(guest) = tables.guest(asker) {
            let names: [(u8, &[u8]); 3] = [
                (HOST_NAME, &guest.host_name),
                (DOMAIN_NAME, &guest.domain),
                (DOMAIN_SEARCH, &guest.search),
            ];
            for (code, value) in names.into_iter().filter(|(_, value)| !value.is_empty()) {
                reply.option(code, value);
            }
        }
    }
    let target = match kind {
        NAK => Ipv4Addr::BROADCAST,
        _ if !question.client_address.is_unspecified() => question.client_address,
        _ if question.wants_broadcast => Ipv4Addr::BROADCAST,
        _ => own,
    };
    let mac = if target.is_broadcast() { Mac::BROADCAST } else { asker.mac };
    reply.write(frame, mac, target);
    Verdict::Answered
}

/// A client message (RFC 2131 §2).
struct Question {
    kind: u8,
    transaction: [u8; 4],
    wants_broadcast: bool,
    client: Mac,
    /// The client's current address (`ciaddr`), or zero.
    client_address: Ipv4Addr,
    /// The requested address.
    requested: Option<Ipv4Addr>,
    /// The server that the client selected.
    server: Option<Ipv4Addr>,
    /// The client identifier.
    identifier: ArrayVec<u8, { OPTION_LEN_MAX }>,
}

impl Question {
    fn read(ip: &Ip, frame: &Frame) -> Option<Self> {
        let datagram = frame.data().get(ip.transport_offset..ETHERNET_LEN + ip.len)?;
        let datagram = datagram.get(..udp::len(datagram)?)?;
        let has_checksum = datagram[udp::CHECKSUM_OFFSET..][..2] != [0, 0];
        match frame.meta.checksum {
            Checksum::Filled if has_checksum => {
                checksum::is_right(ip.source, ip.destination, udp::PROTOCOL, datagram)
                    .then_some(())?;
            }
            Checksum::Filled | Checksum::Verified | Checksum::Partial { .. } => {}
        }
        let message = &datagram[udp::HEADER_LEN..];
        let options = message.get(OPTIONS..)?;
        let address = |at: usize| Ipv4Addr::from([0, 1, 2, 3].map(|ix| message[at + ix]));
        // Relayed messages are not from this link.
        let is_from_here = address(RELAY_ADDRESS).is_unspecified();
        if message[..3] != [FROM_CLIENT, ETHERNET, 6]
            || message[COOKIE..OPTIONS] != MAGIC
            || !is_from_here
        {
            return None;
        }
        let mut question = Self {
            kind: 0,
            transaction: *message[4..].first_chunk()?,
            wants_broadcast: message[FLAGS] & 0x80 != 0,
            client: Mac(*message[CLIENT_MAC..].first_chunk()?),
            client_address: address(CLIENT_ADDRESS),
            requested: None,
            server: None,
            identifier: ArrayVec::new(),
        };
        question.read_options(options)?;
        Some(question)
    }

    /// Parses the options (RFC 2132 §2). Returns `None` if one is truncated.
    fn read_options(&mut self, mut options: &[u8]) -> Option<()> {
        while let [code, rest @ ..] = options {
            options = match *code {
                PAD => rest,
                END => return Some(()),
                code => {
                    let (len, rest) = rest.split_first()?;
                    let (value, rest) = rest.split_at_checked(usize::from(*len))?;
                    self.take_option(code, value);
                    rest
                }
            };
        }
        Some(())
    }

    fn take_option(&mut self, code: u8, value: &[u8]) {
        let address = || <[u8; 4]>::try_from(value).ok().map(Ipv4Addr::from);
        match (code, value) {
            (MESSAGE_TYPE, [kind]) => self.kind = *kind,
            (REQUESTED_ADDRESS, _) => self.requested = address(),
            (SERVER_IDENTIFIER, _) => self.server = address(),
            (CLIENT_IDENTIFIER, _) => self.identifier = value.iter().copied().collect(),
            _ => {}
        }
    }

    /// The address to confirm: the requested one, or else the client's current one.
    fn wanted(&self) -> Ipv4Addr {
        self.requested.unwrap_or(self.client_address)
    }
}

/// A server message.
struct Reply {
    bytes: ArrayVec<u8, REPLY_LEN_MAX>,
}

impl Reply {
    /// Builds the fields common to all replies.
    fn to(question: &Question, kind: u8) -> Self {
        let mut reply = Self { bytes: [0; OPTIONS].into_iter().collect() };
        let header = &mut reply.bytes;
        header[..3].copy_from_slice(&[FROM_SERVER, ETHERNET, 6]);
        header[4..8].copy_from_slice(&question.transaction);
        header[FLAGS] = if question.wants_broadcast { 0x80 } else { 0 };
        if kind == ACK {
            let address = question.client_address.octets();
            header[CLIENT_ADDRESS..][..4].copy_from_slice(&address);
        }
        header[CLIENT_MAC..][..6].copy_from_slice(&question.client.0);
        header[COOKIE..].copy_from_slice(&MAGIC);
        reply.option(MESSAGE_TYPE, &[kind]);
        reply.option(SERVER_IDENTIFIER, &ROUTER_V4.octets());
        // RFC 6842 §3.
        if !question.identifier.is_empty() {
            reply.option(CLIENT_IDENTIFIER, &question.identifier);
        }
        reply
    }

    fn option(&mut self, code: u8, value: &[u8]) {
        let len = u8::try_from(value.len()).expect("no option is longer than one of the client's");
        self.bytes.extend([code, len]);
        self.bytes.extend(value.iter().copied());
    }

    /// Overwrites `frame` with the reply and its headers.
    fn write(mut self, frame: &mut Frame, mac: Mac, target: Ipv4Addr) {
        self.bytes.push(END);
        // RFC 1542 §2.1: some clients reject shorter messages.
        let message_len = self.bytes.len().max(MESSAGE_LEN_MIN);
        let datagram_len = udp::HEADER_LEN + message_len;
        frame.set_len(ETHERNET_LEN + ipv4::HEADER_LEN + datagram_len);
        let data = frame.data_mut();
        data.fill(0);
        wire::set_macs(data, mac, Mac::ROUTER);
        data[12..14].copy_from_slice(&ethernet::IPV4.to_be_bytes());
        let packet = &mut data[ETHERNET_LEN..];
        ipv4::write_header(packet, 0, udp::PROTOCOL, ROUTER_V4, target);
        let datagram = &mut packet[ipv4::HEADER_LEN..];
        datagram[0..2].copy_from_slice(&SERVER_PORT.to_be_bytes());
        datagram[2..4].copy_from_slice(&CLIENT_PORT.to_be_bytes());
        datagram[udp::LENGTH_OFFSET..][..2].copy_from_slice(&field_16(datagram_len).to_be_bytes());
        datagram[udp::HEADER_LEN..][..self.bytes.len()].copy_from_slice(&self.bytes);
        let sum = checksum::transport(ROUTER_V4.into(), target.into(), udp::PROTOCOL, datagram);
        datagram[udp::CHECKSUM_OFFSET..][..2].copy_from_slice(&sum.to_be_bytes());
        frame.meta.ingress = Ingress::Switch;
        frame.meta.gso = None;
        frame.meta.checksum = Checksum::Verified;
    }
}

/// Encodes an on-link route to the gateway and a default route through it. Each is a prefix length,
/// the prefix bytes and a router (RFC 3442).
fn routes(gateway: Ipv4Addr) -> [u8; 14] {
    let [a, b, c, d] = gateway.octets();
    [32, a, b, c, d, 0, 0, 0, 0, 0, a, b, c, d]
}

const SERVER_PORT: u16 = 67;
const CLIENT_PORT: u16 = 68;

/// Lease time. Clients renew after half of it, which picks up MTU, gateway and DNS changes. They
/// stay reachable through any shorter daemon outage.
const LEASE_S: u32 = 3600;

/// Maximum number of DNS servers advertised.
const NAME_SERVERS_MAX: usize = 3;

/// Maximum length of an option value.
const OPTION_LEN_MAX: usize = 255;

/// Room for the header, the client identifier, three names, and about 60 bytes of other options.
const REPLY_LEN_MAX: usize = OPTIONS + 4 * (2 + OPTION_LEN_MAX) + 80;

/// RFC 1542 §2.1.
const MESSAGE_LEN_MIN: usize = 300;

// Field offsets (RFC 2131 §2).
const FLAGS: usize = 10;
const CLIENT_ADDRESS: usize = 12;
const YOUR_ADDRESS: usize = 16;
const RELAY_ADDRESS: usize = 24;
const CLIENT_MAC: usize = 28;
const COOKIE: usize = 236;
const OPTIONS: usize = 240;

// `op` and `htype`.
const FROM_CLIENT: u8 = 1;
const FROM_SERVER: u8 = 2;
const ETHERNET: u8 = 1;

/// RFC 2131 §3.
const MAGIC: [u8; 4] = [99, 130, 83, 99];

// Message types (RFC 2132 §9.6).
const DISCOVER: u8 = 1;
const OFFER: u8 = 2;
const REQUEST: u8 = 3;
const ACK: u8 = 5;
const NAK: u8 = 6;
const INFORM: u8 = 8;

// Options of RFC 2132, RFC 3397 and RFC 3442.
const PAD: u8 = 0;
const SUBNET_MASK: u8 = 1;
const ROUTER: u8 = 3;
const NAME_SERVERS: u8 = 6;
const HOST_NAME: u8 = 12;
const DOMAIN_NAME: u8 = 15;
const INTERFACE_MTU: u8 = 26;
const REQUESTED_ADDRESS: u8 = 50;
const LEASE_TIME: u8 = 51;
const MESSAGE_TYPE: u8 = 53;
const SERVER_IDENTIFIER: u8 = 54;
const CLIENT_IDENTIFIER: u8 = 61;
const DOMAIN_SEARCH: u8 = 119;
const CLASSLESS_ROUTES: u8 = 121;
const END: u8 = 255;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::port::PortIx;
    use crate::service::ServiceTable;
    use crate::tables::{Node, TablesBuilder};
    use crate::wire::Network;

    const OWN: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 2);
    const MAC: Mac = Mac([0x52, 0x54, 0, 1, 2, 3]);
    const ANY: Ipv4Addr = Ipv4Addr::UNSPECIFIED;

    fn machine() -> PortEntry {
        let addresses = vec!["fd00:10:244:1::2".parse().unwrap(), OWN.into()];
        PortEntry { kind: PortKind::Pod, mac: MAC, mtu: 1450, addresses }
    }

    fn tables() -> Tables {
        let node = Node {
            vtep_mac: Mac([2, 0, 0, 0, 0, 1]),
            gateway_v4: Some(Ipv4Addr::new(10, 244, 1, 1)),
            gateway_v6: None,
            underlay: None,
            vxlan_port: 4789,
            gossip_port: 7946,
        };
        let mut services = ServiceTable::empty().edit();
        services.answered(vec!["fd00::a".parse().unwrap(), "10.96.0.10".parse().unwrap()]);
        let mut builder = TablesBuilder::new(1, node, &["10.244.0.0/16".parse().unwrap()]);
        builder.services(Arc::new(services.build(1))).port(PortIx(2), machine());
        builder.build()
    }

    /// Builds a client message with the given type, client address and options.
    fn question(kind: u8, client: Ipv4Addr, options: &[u8]) -> Vec<u8> {
        let mut message = vec![0; OPTIONS];
        message[..8].copy_from_slice(&[FROM_CLIENT, ETHERNET, 6, 0, 0xca, 0xfe, 0xba, 0xbe]);
        message[CLIENT_ADDRESS..][..4].copy_from_slice(&client.octets());
        message[CLIENT_MAC..][..6].copy_from_slice(&MAC.0);
        message[COOKIE..].copy_from_slice(&MAGIC);
        message.extend([MESSAGE_TYPE, 1, kind]);
        message.extend(options);
        message.push(END);
        message
    }

    /// Sends `message` from the port of [`machine`].
    fn ask(source: Ipv4Addr, target: Ipv4Addr, message: &[u8]) -> (Verdict, Frame) {
        let len = u16::try_from(message.len()).unwrap();
        #[rustfmt::skip]
        let bytes = [
            &[0xff; 6], &MAC.0[..], &[8, 0],
            &[0x45, 0], &(len + 28).to_be_bytes(), &[0, 0, 0, 0, 64, 17, 0, 0],
            &source.octets(), &target.octets(),
            &[0, 68, 0, 67], &(len + 8).to_be_bytes(), &[0, 0],
            message,
        ];
        let mut bytes = bytes.concat();
        checksum::set_ipv4_header(&mut bytes[14..34]);
        let mut frame = Frame::new();
        assert!(frame.append(&bytes));
        frame.meta.ingress = Ingress::Port(PortIx(2));
        let Ok(wire::Headers { network: Network::Ip(ip), .. }) = wire::parse(frame.data()) else {
            panic!("no packet");
        };
        assert!(is_question(&machine(), &ip));
        let verdict = answer(&tables(), &machine(), &ip, &mut frame);
        (verdict, frame)
    }

    /// Returns a reply's destination, message type and assigned address.
    fn reply_fields(frame: &Frame) -> (Ipv4Addr, u8, Ipv4Addr) {
        let Ok(wire::Headers { network: Network::Ip(ip), .. }) = wire::parse(frame.data()) else {
            panic!("no packet");
        };
        assert_eq!(checksum::verify(frame.data(), &ip), checksum::Verification::Right);
        assert_eq!(ip.source, IpAddr::from(ROUTER_V4));
        let IpAddr::V4(target) = ip.destination else { panic!("{ip:?}") };
        let message = &frame.data()[ip.transport_offset + udp::HEADER_LEN..];
        assert_eq!(message[OPTIONS..][..2], [MESSAGE_TYPE, 1]);
        let address: [u8; 4] = *message[YOUR_ADDRESS..].first_chunk().unwrap();
        (target, message[OPTIONS + 2], address.into())
    }

    #[test]
    fn discover_is_offered_port_address() {
        let message = question(DISCOVER, ANY, &[CLIENT_IDENTIFIER, 2, 0, 7]);
        let (verdict, frame) = ask(ANY, Ipv4Addr::BROADCAST, &message);
        assert_eq!(verdict, Verdict::Answered);
        assert_eq!(reply_fields(&frame), (OWN, OFFER, OWN));
        assert_eq!((&frame.data()[..6], &frame.data()[6..12]), (&MAC.0[..], &Mac::ROUTER.0[..]));
        let message = &frame.data()[ETHERNET_LEN + 28..];
        assert_eq!(message.len(), MESSAGE_LEN_MIN.max(message.len()));
        assert_eq!(message[..8], [FROM_SERVER, ETHERNET, 6, 0, 0xca, 0xfe, 0xba, 0xbe]);
        #[rustfmt::skip]
        let options = [
            53, 1, OFFER,
            54, 4, 169, 254, 1, 1,
            61, 2, 0, 7,
            51, 4, 0, 0, 0x0e, 0x10,
            1, 4, 255, 255, 255, 255,
            3, 4, 10, 244, 1, 1,
            26, 2, 0x05, 0xaa,
            121, 14, 32, 10, 244, 1, 1, 0, 0, 0, 0, 0, 10, 244, 1, 1,
            6, 4, 10, 96, 0, 10,
            255,
        ];
        assert_eq!(message[OPTIONS..][..options.len()], options);
    }

    #[test]
    fn only_port_address_is_acknowledged() {
        let ask_for = |address: Ipv4Addr| [&[50, 4][..], &address.octets()].concat();
        let other = Ipv4Addr::new(10, 244, 1, 3);
        let everybody = Ipv4Addr::BROADCAST;
        for (source, target, client, options, expected) in [
            // Selecting, and after a reboot of the machine.
            (ANY, everybody, ANY, ask_for(OWN), (OWN, ACK, OWN)),
            (ANY, everybody, ANY, ask_for(other), (everybody, NAK, ANY)),
            // Renewing, and rebinding.
            (OWN, ROUTER_V4, OWN, vec![], (OWN, ACK, OWN)),
            (OWN, everybody, OWN, vec![], (OWN, ACK, OWN)),
            (ANY, everybody, other, vec![], (everybody, NAK, ANY)),
        ] {
            let (verdict, frame) = ask(source, target, &question(REQUEST, client, &options));
            assert_eq!(verdict, Verdict::Answered, "{options:?}");
            assert_eq!(reply_fields(&frame), expected, "{options:?}");
        }
        let (verdict, frame) = ask(OWN, everybody, &question(INFORM, OWN, &[]));
        assert_eq!((verdict, reply_fields(&frame)), (Verdict::Answered, (OWN, ACK, ANY)));
        let mut deaf = question(DISCOVER, ANY, &[]);
        deaf[FLAGS] = 0x80;
        assert_eq!(reply_fields(&ask(ANY, everybody, &deaf).1), (everybody, OFFER, OWN));
    }

    #[test]
    fn invalid_messages_are_dropped() {
        let ignored = Verdict::Drop(Reason::DhcpIgnored);
        let everybody = Ipv4Addr::BROADCAST;
        let verdict = |source, message: &[u8]| ask(source, everybody, message).0;
        let elsewhere = question(REQUEST, ANY, &[54, 4, 192, 0, 2, 1, 50, 4, 10, 244, 1, 2]);
        assert_eq!(verdict(ANY, &elsewhere), ignored);
        const RELEASE: u8 = 7;
        assert_eq!(verdict(OWN, &question(RELEASE, OWN, &[])), ignored);
        assert_eq!(verdict(ANY, &question(OFFER, ANY, &[])), ignored);
        let good = question(DISCOVER, ANY, &[]);
        for (at, what) in
            [(0, "a server's"), (2, "another network's"), (24, "relayed"), (236, "BOOTP")]
        {
            let mut wrong = good.clone();
            wrong[at] ^= 3;
            assert_eq!(verdict(ANY, &wrong), ignored, "{what}");
        }
        assert_eq!(verdict(ANY, &good[..OPTIONS - 1]), ignored);
        assert_eq!(verdict(ANY, &question(DISCOVER, ANY, &[12, 200, 0])), ignored);
        let spoofed = Verdict::Drop(Reason::Spoofed);
        assert_eq!(verdict(Ipv4Addr::new(10, 244, 1, 3), &good), spoofed);
        let mut of_another = good;
        of_another[CLIENT_MAC] ^= 2;
        assert_eq!(verdict(ANY, &of_another), spoofed);
    }

    proptest! {
        #[test]
        fn arbitrary_options_do_not_panic(options in prop::collection::vec(any::<u8>(), 0..600)) {
            ask(ANY, Ipv4Addr::BROADCAST, &question(DISCOVER, ANY, &options));
        }

        #[test]
        fn any_client_identifier_fits(len in 0_u8..=255) {
            let options = [&[CLIENT_IDENTIFIER, len][..], &vec![1; len.into()]].concat();
            let (verdict, _) = ask(ANY, Ipv4Addr::BROADCAST, &question(DISCOVER, ANY, &options));
            prop_assert_eq!(verdict, Verdict::Answered);
        }
    }
}
