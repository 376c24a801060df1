//! DSCP and ECN in the tunnel (RFC 6040), observed with packet sockets.

use std::io::{ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use etherparse::{LaxNetSlice, LaxSlicedPacket, TransportSlice};
use lab::{Family, LabConfig, Namespace};
use overlay::send_offload::SendOffload;
use overlay::udp::{self, SendSocket};
use overlay::vxlan;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use vswitch::verdict::Reason;

use crate::common::place::pod;
use crate::common::{TestLab, eventually, require_labs};

const PORT: u16 = 9000;
const PAYLOAD_LEN: usize = 200;

/// Copies of each datagram, so that GSO and GRO apply.
const COPIES: usize = 3;

/// Expedited Forwarding with each ECN value, and unmarked traffic.
const CLASSES: [u8; 5] = [0xb8, 0xb9, 0xba, 0xbb, 0];

/// RFC 6040, figure 4: the resulting ECN field by inner and outer field, in numeric order (Not-ECT,
/// ECT(1), ECT(0), CE). `None` is a drop.
const DECAPSULATED: [[Option<u8>; 4]; 4] = [
    [Some(0), Some(0), Some(0), None],
    [Some(1), Some(1), Some(1), Some(3)],
    [Some(2), Some(1), Some(2), Some(3)],
    [Some(3), Some(3), Some(3), Some(3)],
];

#[test]
fn marks_cross_an_ipv4_underlay() {
    check("marks4", Family::V4);
}

#[test]
fn marks_cross_an_ipv6_underlay() {
    check("marks6", Family::V6);
}

fn check(name: &str, underlay: Family) {
    require_labs();
    let lab =
        TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, underlay, ..LabConfig::new(name) });
    let (client, server) = (pod(&lab, "n1-p1"), pod(&lab, "n2-p1"));
    for (from, to) in client.addresses.iter().zip(&server.addresses) {
        let sender = client.namespace.run(|| UdpSocket::bind((*from, 0))).unwrap().unwrap();
        let receiver = server.namespace.run(|| UdpSocket::bind((*to, PORT))).unwrap().unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let datagrams = encapsulate(&lab, &sender, &receiver);
        decapsulate(&lab, &datagrams, &receiver);
    }
    lab.finish();
}

/// Sends one flow with changing marks, and checks that each outer header has the inner mark.
/// Returns the VXLAN datagrams with their marks.
fn encapsulate(lab: &TestLab, sender: &UdpSocket, receiver: &UdpSocket) -> Vec<(u8, Vec<u8>)> {
    let capture = Capture::start(&lab.namespace("n2").unwrap());
    let to = receiver.local_addr().unwrap();
    let sent = CLASSES.map(|class| [class; COPIES]).concat().repeat(4);
    for class in &sent {
        match to.ip() {
            IpAddr::V4(_) => SockRef::from(sender).set_tos_v4((*class).into()).unwrap(),
            IpAddr::V6(_) => SockRef::from(sender).set_tclass_v6((*class).into()).unwrap(),
        }
        sender.send_to(&[*class; PAYLOAD_LEN], to).unwrap();
    }
    receive(receiver, sent.len());
    let len = vxlan::HEADER_LEN + 14 + if to.is_ipv4() { 20 } else { 40 } + 8 + PAYLOAD_LEN;
    let mut datagrams = Vec::new();
    for (outer, payload) in capture.take(vxlan::PORT) {
        // Skip path probes, which are not IP.
        let ether_type = &payload[vxlan::HEADER_LEN + 12..][..2];
        if ether_type == [0x08, 0x00] || ether_type == [0x86, 0xdd] {
            datagrams.extend(payload.chunks(len).map(|datagram| (outer, datagram.to_vec())));
        }
    }
    let marks = datagrams.iter().map(|(outer, datagram)| (*outer, datagram[len - 1]));
    let mut marks: Vec<_> = marks.collect();
    let mut expected: Vec<_> = sent.iter().map(|class| (*class, *class)).collect();
    // The kernel may reorder packets while it resolves a neighbor.
    marks.sort_unstable();
    expected.sort_unstable();
    assert_eq!(marks, expected);
    datagrams
}

/// Sends the datagrams again with each outer ECN value, as a router could have set it.
fn decapsulate(lab: &TestLab, datagrams: &[(u8, Vec<u8>)], receiver: &UdpSocket) {
    let [from, to] = ["n1", "n2"].map(|node| lab.state().node(node).unwrap().underlay);
    let open = || (SendSocket::bind(from).unwrap(), udp::probe(from).unwrap());
    let (socket, capabilities) = lab.namespace("n1").unwrap().run(open).unwrap();
    let without_gso = udp::Capabilities { send_offload: Err("off".into()), ..capabilities.clone() };
    let capture = Capture::start(&lab.namespace("n2-p1").unwrap());
    for mut offload in [&capabilities, &without_gso].map(SendOffload::new) {
        for (inner, results) in CLASSES.into_iter().zip(DECAPSULATED) {
            let (_, datagram) = datagrams.iter().find(|(class, _)| *class == inner).unwrap();
            for (outer, result) in (0..).zip(results) {
                let dropped = lab.dropped("n2", Reason::UnderlayFull);
                // The outer DSCP differs from the inner one, and must not replace it.
                let marked = (SocketAddr::new(to, vxlan::PORT), 0x20 | outer);
                let bytes = datagram.repeat(COPIES);
                socket.send_marked(&mut offload, marked, datagram.len(), &bytes, Instant::now);
                match result {
                    Some(_) => receive(receiver, COPIES),
                    None => eventually("the drops are counted", || {
                        lab.dropped("n2", Reason::UnderlayFull) == dropped + COPIES as u64
                    }),
                }
                let mut seen: Vec<u8> =
                    capture.take(PORT).iter().map(|(class, _)| *class).collect();
                seen.dedup();
                let expected = result.map(|ecn| inner & !3 | ecn);
                assert_eq!(seen, expected.as_slice(), "inner {inner:#x}, outer {outer}");
            }
        }
    }
}

fn receive(receiver: &UdpSocket, count: usize) {
    for _ in 0..count {
        assert_eq!(receiver.recv(&mut [0; 2000]).unwrap(), PAYLOAD_LEN);
    }
}

/// A packet socket for all interfaces of a namespace.
struct Capture(Socket);

impl Capture {
    fn start(namespace: &Namespace) -> Self {
        const ETH_P_ALL: u16 = 3;
        let all = Protocol::from(i32::from(ETH_P_ALL.to_be()));
        let open = || Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(all));
        Self(namespace.run(open).unwrap().unwrap())
    }

    /// Returns the traffic class and payload of the UDP packets to `port` since the last call.
    fn take(&self, port: u16) -> Vec<(u8, Vec<u8>)> {
        let (mut buffer, mut found) = (vec![0; 1 << 16], Vec::new());
        loop {
            let len = match (&self.0).read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return found,
                result => result.unwrap(),
            };
            let packet = LaxSlicedPacket::from_ethernet(&buffer[..len]).unwrap();
            let class = match &packet.net {
                Some(LaxNetSlice::Ipv4(ip)) => ip.header().slice()[1],
                Some(LaxNetSlice::Ipv6(ip)) => ip.header().traffic_class(),
                _ => continue,
            };
            if let Some(TransportSlice::Udp(udp)) = packet.transport
                && udp.destination_port() == port
            {
                found.push((class, udp.payload().to_vec()));
            }
        }
    }
}
