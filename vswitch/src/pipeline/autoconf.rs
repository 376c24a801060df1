//! IPv6 autoconfiguration of virtual machines: router advertisements (RFC 4861) and a stateless
//! DHCPv6 server (RFC 8415). A port has a single address and no prefix, which rules out SLAAC.

use std::net::{IpAddr, Ipv6Addr};

use arrayvec::ArrayVec;

use crate::frame::{Checksum, Frame, Ingress, Meta};
use crate::mac::Mac;
use crate::tables::{Guest, PortEntry, ROUTER_V6, Tables};
use crate::verdict::{Reason, Verdict};
use crate::wire::{
    self, ETHERNET_LEN, Fragment, Ip, Transport, checksum, ethernet, field_16, icmp, ipv6, udp,
};

/// Room for the headers, a client identifier, a search list and the other options.
type Message = ArrayVec<u8, 800>;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_SERVERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2);
/// The longest router lifetime (RFC 4861 §6.2.1), which bridges any shorter daemon outage.
const ROUTER_LIFETIME_S: u16 = 9000;
const LEASE_S: u32 = 3600;
const CLIENT_PORT: u16 = 546;
const SERVER_PORT: u16 = 547;
/// RFC 8415 §11.1.
const DUID_LEN_MAX: usize = 130;

// Message types (RFC 8415 §7.3).
const SOLICIT: u8 = 1;
const ADVERTISE: u8 = 2;
const REQUEST: u8 = 3;
const CONFIRM: u8 = 4;
const RENEW: u8 = 5;
const REBIND: u8 = 6;
const REPLY: u8 = 7;
const RELEASE: u8 = 8;
const DECLINE: u8 = 9;
const INFORMATION_REQUEST: u8 = 11;

// Options (RFC 8415 §21, RFC 3646).
const CLIENT_ID: u16 = 1;
const SERVER_ID: u16 = 2;
const IA_NA: u16 = 3;
const IA_ADDRESS: u16 = 5;
const PREFERENCE: u16 = 7;
const STATUS: u16 = 13;
const DNS_SERVERS: u16 = 23;
const DOMAIN_LIST: u16 = 24;
const NOT_ON_LINK: u8 = 4;

/// Overwrites `frame` with a router advertisement. Returns `false` unless the port is a guest with
/// an IPv6 address.
pub fn advertise(tables: &Tables, port: &PortEntry, frame: &mut Frame) -> bool {
    if guest(tables, port).is_none() {
        return false;
    }
    let mut message = Message::new();
    // The flags refer the guest to DHCPv6 for its address and for other settings.
    message.extend([134, 0, 0, 0, 64, 0xc0]);
    message.extend(ROUTER_LIFETIME_S.to_be_bytes().into_iter().chain([0; 8]));
    message.extend([1, 1].into_iter().chain(Mac::ROUTER.0));
    message.extend([5, 1, 0, 0, 0, 0].into_iter().chain(port.mtu.to_be_bytes()));
    write(frame, (port.mac, ALL_NODES), (icmp::PROTOCOL_V6, 2), &mut message);
    true
}

/// Answers a guest's DHCPv6 message in place. Drops any other multicast packet.
#[cold]
pub(super) fn answer(tables: &Tables, port: &PortEntry, ip: &Ip, frame: &mut Frame) -> Verdict {
    let is_request = ip.destination == ALL_SERVERS
        && ip.fragment == Fragment::Whole
        && matches!(ip.transport, Transport::Udp { destination: SERVER_PORT, .. });
    let (Some((guest, own)), IpAddr::V6(client), true) =
        (guest(tables, port), ip.source, is_request)
    else {
        return Verdict::Drop(Reason::Multicast);
    };
    let request = frame.data().get(ip.transport_offset + udp::HEADER_LEN..ETHERNET_LEN + ip.len);
    let Some(mut reply) = request.and_then(|request| reply(tables, guest, own, request)) else {
        return Verdict::Drop(Reason::DhcpIgnored);
    };
    let len = field_16(reply.len()).to_be_bytes();
    reply[udp::LENGTH_OFFSET..][..2].copy_from_slice(&len);
    write(frame, (port.mac, client), (udp::PROTOCOL, udp::CHECKSUM_OFFSET), &mut reply);
    Verdict::Answered
}

fn guest<'t>(tables: &'t Tables, port: &PortEntry) -> Option<(&'t Guest, Ipv6Addr)> {
    Some((tables.guest(port)?, port.addresses.iter().find_map(v6)?))
}

fn v6(address: &IpAddr) -> Option<Ipv6Addr> {
    if let IpAddr::V6(v6) = address { Some(*v6) } else { None }
}

/// Builds the UDP datagram that answers `request`.
fn reply(tables: &Tables, guest: &Guest, own: Ipv6Addr, request: &[u8]) -> Option<Message> {
    let ([kind, transaction @ ..], options) = request.split_first_chunk::<4>()?;
    // A DUID that is based on the link-layer address.
    let server: ArrayVec<u8, 10> = [0, 3, 0, 1].into_iter().chain(Mac::ROUTER.0).collect();
    let client = find(options, CLIENT_ID);
    if find(options, SERVER_ID).is_some_and(|id| *id != *server)
        || client.is_some_and(|id| id.len() > DUID_LEN_MAX)
    {
        return None;
    }
    let association = find(options, IA_NA).and_then(<[u8]>::split_first_chunk::<12>);
    let held = association.and_then(|(_, options)| find(options, IA_ADDRESS)?.first_chunk::<16>());
    let stale = held.filter(|held| **held != own.octets());

    let mut reply: Message =
        [SERVER_PORT, CLIENT_PORT, 0, 0].map(u16::to_be_bytes).into_iter().flatten().collect();
    reply.push(if *kind == SOLICIT { ADVERTISE } else { REPLY });
    reply.extend(*transaction);
    option(&mut reply, SERVER_ID, &server);
    client.into_iter().for_each(|id| option(&mut reply, CLIENT_ID, id));
    match *kind {
        SOLICIT | REQUEST | RENEW | REBIND => {
            let mut value: Message = association?.0[..4].iter().copied().collect();
            value
                .extend([LEASE_S / 2, LEASE_S / 5 * 4].map(u32::to_be_bytes).into_iter().flatten());
            let expired = stale.filter(|_| matches!(*kind, RENEW | REBIND)).map(|old| (*old, 0));
            for (address, lifetime) in expired.into_iter().chain([(own.octets(), LEASE_S)]) {
                let lifetimes = [lifetime.to_be_bytes(); 2].into_iter().flatten();
                let lease: ArrayVec<u8, 24> = address.into_iter().chain(lifetimes).collect();
                option(&mut value, IA_ADDRESS, &lease);
            }
            option(&mut reply, IA_NA, &value);
            // The client need not wait for other servers.
            option(&mut reply, PREFERENCE, &[255]);
        }
        CONFIRM if stale.is_some() => option(&mut reply, STATUS, &[0, NOT_ON_LINK]),
        CONFIRM | RELEASE | DECLINE => option(&mut reply, STATUS, &[0, 0]),
        INFORMATION_REQUEST => {}
        _ => return None,
    }
    if let Some(server) = tables.services().answered().iter().find_map(v6) {
        option(&mut reply, DNS_SERVERS, &server.octets());
    }
    if !guest.search.is_empty() {
        option(&mut reply, DOMAIN_LIST, &guest.search);
    }
    Some(reply)
}

fn find(mut options: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let ([a, b, c, d], rest) = options.split_first_chunk()?;
        let (value, rest) = rest.split_at_checked(u16::from_be_bytes([*c, *d]).into())?;
        if u16::from_be_bytes([*a, *b]) == wanted {
            return Some(value);
        }
        options = rest;
    }
}

fn option(message: &mut Message, code: u16, value: &[u8]) {
    let header = [code, field_16(value.len())].map(u16::to_be_bytes);
    message.extend(header.as_flattened().iter().chain(value).copied());
}

/// Overwrites `frame` with a packet from the switch, whose checksum is at `checksum_at` in `payload`.
fn write(
    frame: &mut Frame,
    (mac, to): (Mac, Ipv6Addr),
    (protocol, checksum_at): (u8, usize),
    payload: &mut [u8],
) {
    let sum = checksum::transport(ROUTER_V6.into(), to.into(), protocol, payload);
    payload[checksum_at..][..2].copy_from_slice(&sum.to_be_bytes());
    frame.set_len(ETHERNET_LEN + ipv6::HEADER_LEN + payload.len());
    frame.meta = Meta { ingress: Ingress::Switch, gso: None, checksum: Checksum::Verified };
    let data = frame.data_mut();
    wire::set_macs(data, mac, Mac::ROUTER);
    data[12..14].copy_from_slice(&ethernet::IPV6.to_be_bytes());
    let (packet, [high, low]) = (&mut data[ETHERNET_LEN..], field_16(payload.len()).to_be_bytes());
    packet[..8].copy_from_slice(&[0x60, 0, 0, 0, high, low, protocol, 255]);
    packet[8..24].copy_from_slice(&ROUTER_V6.octets());
    packet[24..40].copy_from_slice(&to.octets());
    packet[40..].copy_from_slice(payload);
}
