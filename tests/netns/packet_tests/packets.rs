//! Send and expect.

use std::net::IpAddr;
use std::time::Duration;

use etherparse::{PacketBuilder, SlicedPacket, TransportSlice};
use vswitch::wire::{ETHERNET_LEN, checksum};
use weft_test::{Lab, Pattern};

use super::Bench;
use crate::common::eventually;

const DENY_B: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: b, \
                      namespace: lab}, spec: {podSelector: {matchLabels: {lab/pod: b}}}}";

fn ipv4(lab: &Lab, pod: &str) -> [u8; 4] {
    let IpAddr::V4(address) = lab.resolve(pod).unwrap()[0] else { panic!("{pod} has no IPv4") };
    address.octets()
}

fn segment(lab: &Lab, to: &str, sequence: u32) -> Vec<u8> {
    let ip = PacketBuilder::ipv4(ipv4(lab, "a"), ipv4(lab, to), 64);
    let mut packet = Vec::new();
    ip.tcp(9001, 9000, sequence, 8192).ack(1).write(&mut packet, &[0; 500]).unwrap();
    packet
}

#[test]
fn by_default_packets_arrive_as_they_were_sent() {
    let lab = Bench::up("pods.b.addresses = ['10.244.2.77']", "");
    assert_eq!(ipv4(&lab, "b"), [10, 244, 2, 77]);
    let sender = lab.pod("a").unwrap().tap().unwrap();
    let for_port = Pattern::any().destination_port(9000);

    for pod in ["b", "c"] {
        let mut wire = lab.pod(pod).unwrap().tap().unwrap();
        let mut burst = Vec::from_iter((0..40).map(|number| segment(&lab, pod, number * 500)));
        // The last has a wrong checksum.
        *burst[39].last_mut().unwrap() ^= 1;

        for packet in &burst {
            sender.send_ip(packet).unwrap();
        }
        for packet in &burst {
            assert_eq!(wire.expect(&for_port).unwrap().frame()[ETHERNET_LEN + 20..], packet[20..]);
        }

        // A socket would leave its checksum to the device.
        lab.pod("a").unwrap().connect_udp(&format!("{pod}:9000")).unwrap().send(b"test").unwrap();
        let datagram = wire.expect(&Pattern::udp().payload(b"test")).unwrap();
        let sliced = SlicedPacket::from_ethernet(datagram.frame()).unwrap();
        let Some(TransportSlice::Udp(udp)) = sliced.transport else { panic!("not UDP") };
        let [from, to] = ["a", pod].map(|name| ipv4(&lab, name).into());
        assert!(checksum::is_right(from, to, 17, udp.slice()));
    }
}

#[test]
fn every_drop_has_its_reason() {
    // Only then does the switch verify checksums, instead of the receiver.
    let lab = Bench::up("offloads = true", DENY_B);
    let sender = lab.pod("a").unwrap().tap().unwrap();
    let reason = |packet: &[u8]| sender.send_ip(packet).unwrap().drop_reason().unwrap();
    let mut wire = lab.pod("b").unwrap().tap().unwrap();

    assert_eq!(reason(&segment(&lab, "c", 1)), None);
    assert_eq!(reason(&segment(&lab, "b", 2)).unwrap(), "policy_denied_ingress");

    let mut damaged = segment(&lab, "b", 3);
    *damaged.last_mut().unwrap() ^= 1;
    assert_eq!(reason(&damaged).unwrap(), "bad_checksum");

    let _fault = lab.link("a", "c").loss(1.0).apply().unwrap();
    assert_eq!(reason(&segment(&lab, "c", 4)).unwrap(), "fault");

    let error = wire.expect_within(&Pattern::tcp(), Duration::ZERO).unwrap_err().to_string();
    assert!(error.contains(":9000: policy_denied_ingress"), "{error}");
}

#[test]
fn a_drop_reason_belongs_to_its_own_packet() {
    let lab = Bench::up("", "");
    let sender = lab.pod("a").unwrap().tap().unwrap();
    let mut wire = lab.pod("b").unwrap().tap().unwrap();
    let packet = segment(&lab, "b", 1);

    let delivered = sender.send_ip(&packet).unwrap();
    wire.expect(&Pattern::tcp().destination_port(9000)).unwrap();
    let holder = lab.link("a", "b").hold().unwrap();
    let held = sender.send_ip(&packet).unwrap();
    assert_eq!(held.drop_reason().unwrap(), None);

    let _later = lab.link("a", "b").loss(1.0).apply().unwrap();
    holder.release().unwrap();
    eventually("the held one is dropped", || {
        held.drop_reason().unwrap().as_deref() == Some("fault")
    });
    assert_eq!(delivered.drop_reason().unwrap(), None);
}

#[test]
fn a_failed_expectation_shows_the_nearest_packet() {
    let lab = Bench::up("", "");
    let mut wire = lab.pod("b").unwrap().tap().unwrap();
    lab.pod("a").unwrap().connect("b:80").unwrap_err();

    let pattern = Pattern::tcp().source_port(80).flags("AS");
    let error = wire.expect_within(&pattern, Duration::ZERO).unwrap_err().to_string();
    assert_eq!(error.lines().nth(2), Some("    flags is RA, expected SA"), "{error}");
}
