//! Pipeline tests for Services, from every kind of client: egress port, address translation,
//! replies, and the first packet after a change.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::common::*;
use etherparse::icmpv4::DestUnreachableHeader;
use etherparse::{Icmpv4Type, Icmpv6Type, TcpHeader, TransportHeader};
use vswitch::frame::{Checksum, Gso, GsoKind, Ingress};
use vswitch::mac::Mac;
use vswitch::pipeline::explain::{Outcome, Question, explain};
use vswitch::port::PortIx;
use vswitch::service::{
    Algorithm, Endpoint, EndpointState, Family, Frontend, Protocol, ServicePort,
    ServiceTableBuilder, TrafficPolicy,
};
use vswitch::tables::{Masquerade, Tables};
use vswitch::verdict::{Egress, Reason};
use vswitch::wire::sctp::chunk;
use vswitch::wire::tcp::flag::{ACK, FIN, RST, SYN};
use vswitch::wire::{self, Network, checksum};

const VIP: &str = "10.96.0.7";
const VIP6: &str = "fd00:10:96::7";
const BALANCER: &str = "198.51.100.8";
const A: &str = "10.244.1.2";
const B: &str = "10.244.1.3";
const GATEWAY: &str = "10.244.1.1";
const NODE: &str = "192.0.2.1";
const SWITCH: &str = "10.244.1.0";
const SWITCH6: &str = "fd00:10:244:1::";
const REMOTE: &str = "10.244.2.9";
const REMOTE6: &str = "fd00:10:244:2::9";
const EXTERNAL: &str = "203.0.113.9";
const EXTERNAL6: &str = "2001:db8::9";
/// A router between the node and external clients.
const ROUTER: &str = "192.0.2.254";
const ROUTER6: &str = "2001:db8::1";

const FROM_A: Ingress = Ingress::Port(POD_A);
const FROM_B: Ingress = Ingress::Port(POD_B);
const FROM_HOST: Ingress = Ingress::Port(PortIx::HOST);
const FROM_PEER: Ingress = Ingress::Node(PEER);
const TO_HOST: Egress = Egress::Port(PortIx::HOST);

fn endpoint(address: &str, port: u16, state: EndpointState) -> Endpoint {
    let is_local = [A, B, GATEWAY, NODE, "fd00:10:244:1::3"].contains(&address);
    Endpoint { address: ip(address), port, is_local, is_near: true, state }
}

fn ready(addresses: &[&str]) -> Vec<Endpoint> {
    addresses.iter().map(|address| endpoint(address, 8080, EndpointState::Ready)).collect()
}

fn service(protocol: Protocol, endpoints: Vec<Endpoint>) -> ServicePort {
    ServicePort {
        name: format!("shop/web:{protocol}"),
        family: Family::V4,
        protocol,
        frontends: vec![
            Frontend::ClusterIp { address: ip(VIP), port: 80 },
            Frontend::LoadBalancer { address: ip(BALANCER), port: 80, source_ranges: vec![] },
            Frontend::NodePort { port: 30080 },
        ],
        endpoints,
        internal_policy: TrafficPolicy::Cluster,
        external_policy: TrafficPolicy::Cluster,
        algorithm: Algorithm::Maglev,
        affinity: None,
    }
}

/// Builds the shared test node's tables with these Services.
fn serving(generation: u64, services: Vec<ServicePort>) -> Tables {
    let ranges = vec!["10.96.0.0/16".parse().unwrap(), "fd00:10:96::/112".parse().unwrap()];
    let mut table = ServiceTableBuilder::new(ranges);
    services.into_iter().for_each(|service| table.set(service).unwrap());
    let mut builder = tables_builder();
    builder.port(PortIx::HOST, host_port());
    builder.services(Arc::new(table.build(generation)));
    builder.masquerade(Masquerade {
        v4: Some([10, 244, 1, 0].into()),
        v6: Some(SWITCH6.parse().unwrap()),
    });
    builder.build()
}

fn bench(protocol: Protocol, endpoints: &[&str]) -> Bench {
    Bench::with_tables(serving(1, vec![service(protocol, ready(endpoints))]))
}

/// Returns the source and destination MAC addresses of frames from an ingress.
fn macs(from: Ingress) -> (Mac, Mac) {
    match from {
        FROM_A => (MAC_A, Mac::ROUTER),
        FROM_B => (MAC_B, Mac::ROUTER),
        FROM_HOST => (Mac::HOST, Mac::ROUTER),
        Ingress::Port(_) | Ingress::Node(_) | Ingress::Switch => (PEER_VTEP, VTEP),
    }
}

type End<'a> = (&'a str, u16);

fn tcp(from: Ingress, source: End<'_>, destination: End<'_>, flags: u8) -> Vec<u8> {
    let (sender, to) = macs(from);
    let mut header = TcpHeader::new(source.1, destination.1, 1000, 64_000);
    header.syn = flags & SYN != 0;
    header.ack = flags & ACK != 0;
    header.fin = flags & FIN != 0;
    header.rst = flags & RST != 0;
    header.acknowledgment_number = if header.ack { 5000 } else { 0 };
    let mut bytes = Vec::new();
    with_ip(sender, to, source.0, destination.0, 64)
        .tcp_header(header)
        .write(&mut bytes, &[])
        .unwrap();
    bytes
}

fn datagram(from: Ingress, source: End<'_>, destination: End<'_>) -> Vec<u8> {
    let (sender, to) = macs(from);
    let mut bytes = Vec::new();
    let step = with_ip(sender, to, source.0, destination.0, 64);
    step.udp(source.1, destination.1).write(&mut bytes, b"question").unwrap();
    bytes
}

/// Verifies an output packet's checksums and returns its source and destination.
fn ends(bytes: &[u8]) -> ((IpAddr, u16), (IpAddr, u16)) {
    let seen = look(bytes);
    let (source, destination) = match seen.transport.unwrap() {
        TransportHeader::Tcp(tcp) => (tcp.source_port, tcp.destination_port),
        TransportHeader::Udp(udp) => (udp.source_port, udp.destination_port),
        other @ (TransportHeader::Icmpv4(_)
        | TransportHeader::Icmpv6(_)
        | TransportHeader::Igmp(_)) => panic!("{other:?}"),
    };
    ((seen.source, source), (seen.destination, destination))
}

fn end(text: &str, port: u16) -> (IpAddr, u16) {
    (ip(text), port)
}

/// Asserts that exactly one packet was output and returns it.
fn single(out: Out) -> (Egress, Vec<u8>) {
    let [only] = <[_; 1]>::try_from(out).unwrap_or_else(|out| panic!("{} packets", out.len()));
    only
}

impl Bench {
    /// Forwards a packet and returns its egress, source and destination.
    fn goes(&mut self, from: Ingress, bytes: &[u8]) -> (Egress, (IpAddr, u16), (IpAddr, u16)) {
        let (egress, bytes) = single(self.run(from, bytes));
        let (source, destination) = ends(&bytes);
        (egress, source, destination)
    }

    fn change(&mut self, generation: u64, services: Vec<ServicePort>) {
        self.tables = serving(generation, services);
    }
}

#[test]
fn local_endpoint_reply_comes_from_cluster_ip() {
    let mut bench = bench(Protocol::Tcp, &[B]);
    let out = bench.goes(FROM_A, &tcp(FROM_A, (A, 40_000), (VIP, 80), SYN));
    assert_eq!(out, (Egress::Port(POD_B), end(A, 40_000), end(B, 8080)), "the source is kept");
    let back = bench.goes(FROM_B, &tcp(FROM_B, (B, 8080), (A, 40_000), SYN | ACK));
    assert_eq!(back, (Egress::Port(POD_A), end(VIP, 80), end(A, 40_000)));
    let flow = &bench.switch.flows().view(bench.now, 10, |_| true)[0];
    assert_eq!((flow.state, flow.packets_original, flow.packets_reply), ("SYN_RECV", 1, 1));
    assert_eq!(flow.service_name(bench.tables.services()), Some("shop/web:TCP"));
}

#[test]
fn a_pod_reaches_a_pod_on_another_node() {
    let mut bench = bench(Protocol::Tcp, &[REMOTE]);
    let out = bench.goes(FROM_A, &tcp(FROM_A, (A, 40_000), (VIP, 80), SYN));
    assert_eq!(out, (Egress::Node(PEER), end(A, 40_000), end(REMOTE, 8080)));
    let back = bench.goes(FROM_PEER, &tcp(FROM_PEER, (REMOTE, 8080), (A, 40_000), SYN | ACK));
    assert_eq!(back, (Egress::Port(POD_A), end(VIP, 80), end(A, 40_000)));
    // Any node's NodePort and the LoadBalancer IP work too.
    for (address, port) in [(NODE, 30080), ("192.0.2.3", 30080), (BALANCER, 80)] {
        let out = bench.goes(FROM_A, &tcp(FROM_A, (A, 40_001), (address, port), SYN));
        assert_eq!((out.0, out.2), (Egress::Node(PEER), end(REMOTE, 8080)), "{address}");
        assert_eq!(out.1.0, ip(A));
    }
}

#[test]
fn pod_reaches_hairpin_node_and_external_endpoints() {
    let mut hairpin = bench(Protocol::Tcp, &[A]);
    let out = hairpin.goes(FROM_A, &tcp(FROM_A, (A, 40_000), (VIP, 80), SYN));
    assert_eq!(out, (Egress::Port(POD_A), end(SWITCH, 40_000), end(A, 8080)));
    let back = hairpin.goes(FROM_A, &tcp(FROM_A, (A, 8080), (SWITCH, 40_000), SYN | ACK));
    assert_eq!(back, (Egress::Port(POD_A), end(VIP, 80), end(A, 40_000)));

    for (address, from) in [(NODE, FROM_HOST), (EXTERNAL, FROM_HOST)] {
        let mut bench = bench(Protocol::Tcp, &[address]);
        let out = bench.goes(FROM_A, &tcp(FROM_A, (A, 40_000), (VIP, 80), SYN));
        assert_eq!(out, (TO_HOST, end(A, 40_000), end(address, 8080)));
        let back = bench.goes(from, &tcp(from, (address, 8080), (A, 40_000), SYN | ACK));
        assert_eq!(back, (Egress::Port(POD_A), end(VIP, 80), end(A, 40_000)));
    }
}

#[test]
fn the_node_reaches_every_kind_of_endpoint() {
    // Pods see the node's address. SNAT applies where the reply would bypass the switch.
    for (address, egress, seen_as, from) in [
        (A, Egress::Port(POD_A), GATEWAY, FROM_A),
        (REMOTE, Egress::Node(PEER), GATEWAY, FROM_PEER),
        (NODE, TO_HOST, SWITCH, FROM_HOST),
        (EXTERNAL, TO_HOST, SWITCH, FROM_HOST),
    ] {
        let mut bench = bench(Protocol::Tcp, &[address]);
        let out = bench.goes(FROM_HOST, &tcp(FROM_HOST, (GATEWAY, 40_000), (VIP, 80), SYN));
        assert_eq!(out, (egress, end(seen_as, 40_000), end(address, 8080)));
        let back = tcp(from, (address, 8080), (seen_as, 40_000), SYN | ACK);
        let back = bench.goes(from, &back);
        assert_eq!(back, (TO_HOST, end(VIP, 80), end(GATEWAY, 40_000)), "{address}");
    }
}

#[test]
fn node_port_keeps_client_ip_for_local_pods() {
    for (address, egress, seen_as, from) in [
        (A, Egress::Port(POD_A), EXTERNAL, FROM_A),
        (REMOTE, Egress::Node(PEER), SWITCH, FROM_PEER),
        (NODE, TO_HOST, SWITCH, FROM_HOST),
    ] {
        let mut bench = bench(Protocol::Tcp, &[address]);
        let out = bench.goes(FROM_HOST, &tcp(FROM_HOST, (EXTERNAL, 5000), (NODE, 30080), SYN));
        assert_eq!(out, (egress, end(seen_as, 5000), end(address, 8080)));
        let back = bench.goes(from, &tcp(from, (address, 8080), (seen_as, 5000), SYN | ACK));
        assert_eq!(back, (TO_HOST, end(NODE, 30080), end(EXTERNAL, 5000)), "{address}");
    }
}

/// Host port clients: address, ingress of requests, and egress of replies.
const HOST_PORT_CLIENTS: [(&str, Ingress, Egress); 4] = [
    (REMOTE, FROM_PEER, Egress::Node(PEER)),
    (EXTERNAL, FROM_HOST, TO_HOST),
    (GATEWAY, FROM_HOST, TO_HOST),
    (B, FROM_B, Egress::Port(POD_B)),
];

/// Builds a node that maps host port 8443 to a pod.
fn with_host_port(protocol: Protocol) -> Bench {
    let spec = ServicePort {
        frontends: vec![Frontend::HostPort { address: ip(NODE), port: 8443 }],
        ..service(protocol, ready(&[A]))
    };
    Bench::with_tables(serving(1, vec![spec]))
}

#[test]
fn host_port_serves_every_kind_of_client() {
    let mut bench = with_host_port(Protocol::Tcp);
    for (client, from, egress) in HOST_PORT_CLIENTS {
        let out = bench.goes(from, &tcp(from, (client, 40_000), (NODE, 8443), SYN));
        assert_eq!(out, (Egress::Port(POD_A), end(client, 40_000), end(A, 8080)));
        let back = bench.goes(FROM_A, &tcp(FROM_A, (A, 8080), (client, 40_000), SYN | ACK));
        assert_eq!(back, (egress, end(NODE, 8443), end(client, 40_000)), "{client}");
    }
    let out = bench.goes(FROM_A, &tcp(FROM_A, (A, 40_000), (NODE, 8443), SYN));
    assert_eq!(out, (Egress::Port(POD_A), end(SWITCH, 40_000), end(A, 8080)), "hairpin");
    // The mapping applies neither to other nodes' addresses nor to other ports.
    let out = bench.goes(FROM_B, &tcp(FROM_B, (B, 40_000), ("192.0.2.3", 8443), SYN));
    assert_eq!(out.2, end("192.0.2.3", 8443));
    let out = bench.goes(FROM_PEER, &tcp(FROM_PEER, (REMOTE, 40_000), (NODE, 8444), SYN));
    assert_eq!(out, (TO_HOST, end(REMOTE, 40_000), end(NODE, 8444)));
}

#[test]
fn service_traffic_from_peers_is_not_translated() {
    let mut bench = bench(Protocol::Tcp, &[A]);
    let out = bench.goes(FROM_PEER, &tcp(FROM_PEER, (REMOTE, 40_000), (NODE, 30080), SYN));
    assert_eq!(out, (TO_HOST, end(REMOTE, 40_000), end(NODE, 30080)));
}

#[test]
fn external_traffic_to_remote_pods_uses_snat() {
    let mut bench = bench(Protocol::Tcp, &[]);
    for generation in 1..4 {
        let out = bench.goes(FROM_HOST, &tcp(FROM_HOST, (EXTERNAL, 5000), (REMOTE, 443), ACK));
        assert_eq!(out, (Egress::Node(PEER), end(SWITCH, 5000), end(REMOTE, 443)));
        let back = bench.goes(FROM_PEER, &tcp(FROM_PEER, (REMOTE, 443), (SWITCH, 5000), ACK));
        assert_eq!(back, (TO_HOST, end(REMOTE, 443), end(EXTERNAL, 5000)));
        bench.change(generation + 1, vec![]);
    }
    // No SNAT for local pods, or for traffic from the node itself.
    let out = bench.goes(FROM_HOST, &tcp(FROM_HOST, (EXTERNAL, 5000), (A, 443), SYN));
    assert_eq!(out, (Egress::Port(POD_A), end(EXTERNAL, 5000), end(A, 443)));
    let out = bench.goes(FROM_HOST, &tcp(FROM_HOST, (GATEWAY, 5000), (REMOTE, 443), SYN));
    assert_eq!(out, (Egress::Node(PEER), end(GATEWAY, 5000), end(REMOTE, 443)));
}

#[test]
fn snat_keeps_clients_apart() {
    let mut bench = bench(Protocol::Tcp, &[REMOTE]);
    for n in 1..=250 {
        let client = format!("203.0.113.{n}");
        let out = bench.goes(FROM_HOST, &tcp(FROM_HOST, (&client, 5000), (NODE, 30080), SYN));
        let seen_as = out.1;
        assert_eq!((seen_as.0, out.2), (ip(SWITCH), end(REMOTE, 8080)));
        let reply = tcp(FROM_PEER, (REMOTE, 8080), (SWITCH, seen_as.1), SYN | ACK);
        let back = bench.goes(FROM_PEER, &reply);
        assert_eq!(back, (TO_HOST, end(NODE, 30080), (ip(&client), 5000)));
    }
}

#[test]
fn service_without_endpoints_sends_reset() {
    let mut bench = bench(Protocol::Tcp, &[]);
    for (from, client, egress) in [
        (FROM_A, A, Egress::Port(POD_A)),
        (FROM_HOST, GATEWAY, TO_HOST),
        (FROM_HOST, EXTERNAL, TO_HOST),
    ] {
        for (address, port) in [(VIP, 80), (BALANCER, 80), (NODE, 30080)] {
            let syn = tcp(from, (client, 40_000), (address, port), SYN);
            let (reason, out) = bench.reason_for(from, &syn);
            assert_eq!(reason, Some(Reason::NoEndpoint));
            let (to, bytes) = single(out);
            assert_eq!(to, egress);
            assert_eq!(ends(&bytes), (end(address, port), end(client, 40_000)));
            let Some(TransportHeader::Tcp(reset)) = look(&bytes).transport else { panic!() };
            assert!(reset.rst && reset.ack);
            assert_eq!((reset.sequence_number, reset.acknowledgment_number), (0, 1001));
        }
    }
    let late = tcp(FROM_A, (A, 40_000), (VIP, 80), ACK);
    let (_, bytes) = single(bench.run(FROM_A, &late));
    let Some(TransportHeader::Tcp(reset)) = look(&bytes).transport else { panic!() };
    assert!(reset.rst && !reset.ack);
    assert_eq!(reset.sequence_number, 5000, "the sequence number the client expects");
    let (_, out) = bench.reason_for(FROM_A, &tcp(FROM_A, (A, 40_000), (VIP, 80), RST));
    assert!(out.is_empty(), "a reset is not answered");
    assert!(bench.switch.flows().is_empty());
}

#[test]
fn udp_without_endpoints_gets_port_unreachable() {
    let mut bench = bench(Protocol::Udp, &[]);
    let question = datagram(FROM_A, (A, 4000), (VIP, 80));
    let (reason, out) = bench.reason_for(FROM_A, &question);
    assert_eq!(reason, Some(Reason::NoEndpoint));
    let (egress, bytes) = single(out);
    let seen = look(&bytes);
    assert_eq!((egress, seen.source, seen.destination), (Egress::Port(POD_A), ip(VIP), ip(A)));
    assert_eq!(bytes[34..36], [3, 3], "port unreachable");
    assert_eq!(bytes[42..70], question[14..42], "it quotes what was sent");
}

#[test]
fn wrong_ports_and_pings_are_refused_and_unknown_addresses_are_silent() {
    let mut bench = bench(Protocol::Tcp, &[B]);
    let (reason, out) = bench.reason_for(FROM_A, &tcp(FROM_A, (A, 40_000), (VIP, 81), SYN));
    assert_eq!((reason, out.len()), (Some(Reason::NoSuchPort), 1));
    let (reason, out) = bench.reason_for(FROM_A, &datagram(FROM_A, (A, 4000), (VIP, 80)));
    assert_eq!((reason, out.len()), (Some(Reason::NoSuchPort), 1));
    let mut ping = Vec::new();
    with_ip(MAC_A, Mac::ROUTER, A, VIP, 64)
        .icmpv4_echo_request(1, 1)
        .write(&mut ping, &[])
        .unwrap();
    let (reason, out) = bench.reason_for(FROM_A, &ping);
    assert_eq!((reason, out[0].1[34..36].to_vec()), (Some(Reason::NoSuchPort), vec![3, 3]));
    let (reason, out) = bench.reason_for(FROM_A, &tcp(FROM_A, (A, 40_000), ("10.96.9.9", 80), SYN));
    assert_eq!((reason, out.len()), (Some(Reason::NoSuchService), 0));
}

#[test]
fn local_policy_without_local_endpoints_drops_only_external_traffic() {
    let local = ServicePort {
        external_policy: TrafficPolicy::Local,
        ..service(Protocol::Tcp, ready(&[REMOTE]))
    };
    let mut bench = Bench::with_tables(serving(1, vec![local.clone()]));
    let (reason, out) =
        bench.reason_for(FROM_HOST, &tcp(FROM_HOST, (EXTERNAL, 5000), (BALANCER, 80), SYN));
    assert_eq!((reason, out.len()), (Some(Reason::NoLocalEndpoint), 0));
    let out = bench.goes(FROM_A, &tcp(FROM_A, (A, 40_000), (BALANCER, 80), SYN));
    assert_eq!(out, (Egress::Node(PEER), end(A, 40_000), end(REMOTE, 8080)));
    // A local endpoint serves the connection and sees the client's address.
    bench.change(2, vec![ServicePort { endpoints: ready(&[REMOTE, B]), ..local }]);
    let out = bench.goes(FROM_HOST, &tcp(FROM_HOST, (EXTERNAL, 5000), (BALANCER, 80), SYN));
    assert_eq!(out, (Egress::Port(POD_B), end(EXTERNAL, 5000), end(B, 8080)));
}

#[test]
fn local_node_port_is_served_by_the_addressed_node() {
    let with = |endpoints: &[&str]| {
        vec![ServicePort {
            external_policy: TrafficPolicy::Local,
            ..service(Protocol::Tcp, ready(endpoints))
        }]
    };
    let mut bench = Bench::with_tables(serving(1, with(&[REMOTE, B])));
    // The client's node translates only its own NodePort and forwards those of other nodes.
    let own = bench.goes(FROM_A, &tcp(FROM_A, (A, 40_000), (NODE, 30080), SYN));
    assert_eq!(own.2.1, 8080);
    let other = bench.goes(FROM_A, &tcp(FROM_A, (A, 40_000), ("192.0.2.2", 30080), SYN));
    assert_eq!(other, (Egress::Node(PEER), end(A, 40_000), end("192.0.2.2", 30080)));
    // A remote pod's connection goes to a local endpoint, without SNAT.
    let asked = bench.goes(FROM_PEER, &tcp(FROM_PEER, (REMOTE, 40_000), (NODE, 30080), SYN));
    assert_eq!(asked, (Egress::Port(POD_B), end(REMOTE, 40_000), end(B, 8080)));
    let reply = tcp(FROM_B, (B, 8080), (REMOTE, 40_000), SYN | ACK);
    let back = bench.goes(FROM_B, &reply);
    assert_eq!(back, (Egress::Node(PEER), end(NODE, 30080), end(REMOTE, 40_000)));
    bench.change(2, with(&[REMOTE]));
    let syn = tcp(FROM_PEER, (REMOTE, 40_001), (NODE, 30080), SYN);
    let (reason, out) = bench.reason_for(FROM_PEER, &syn);
    assert_eq!((reason, out.len()), (Some(Reason::NoLocalEndpoint), 0));
}

#[test]
fn service_cannot_target_the_tunnel_port() {
    let endpoints = vec![endpoint("192.0.2.2", 4789, EndpointState::Ready)];
    let mut bench = Bench::with_tables(serving(1, vec![service(Protocol::Udp, endpoints)]));
    let (reason, _) = bench.reason_for(FROM_A, &datagram(FROM_A, (A, 4000), (VIP, 80)));
    assert_eq!(reason, Some(Reason::TunnelPort));
}

/// The outcome for a client's packet.
#[derive(Debug, PartialEq, Eq)]
enum Delivery {
    Endpoint(&'static str, u16),
    Refused(Reason),
}

fn deliver(bench: &mut Bench, bytes: &[u8]) -> Delivery {
    let (reason, out) = bench.reason_for(FROM_A, bytes);
    if let Some(reason) = reason {
        return Delivery::Refused(reason);
    }
    let (_, bytes) = single(out);
    let (_, (address, port)) = ends(&bytes);
    let all = [A, B, REMOTE, "10.244.2.10", GATEWAY, NODE];
    let name = all.into_iter().find(|name| ip(name) == address).unwrap();
    Delivery::Endpoint(name, port)
}

/// Covers transitions that other proxies have mishandled: the first packet after each change must
/// already follow the new state.
#[test]
fn first_datagram_after_a_change_uses_new_state() {
    let mut bench = bench(Protocol::Udp, &[B]);
    let question = datagram(FROM_A, (A, 4000), (VIP, 80));
    let with = |endpoints| vec![service(Protocol::Udp, endpoints)];
    let state = |address, state| endpoint(address, 8080, state);
    let (here, there) = (Delivery::Endpoint(B, 8080), Delivery::Endpoint(REMOTE, 8080));
    let steps: Vec<(&str, Vec<ServicePort>, Delivery)> = vec![
        ("as it was", with(ready(&[B])), here),
        ("N to M, the old one gone", with(ready(&[REMOTE])), there),
        (
            "N to M, the old one still there",
            with(ready(&[REMOTE, B])),
            Delivery::Endpoint(REMOTE, 8080),
        ),
        ("N to 0", with(vec![]), Delivery::Refused(Reason::NoEndpoint)),
        ("0 to N", with(ready(&[B])), Delivery::Endpoint(B, 8080)),
        (
            "no longer serving",
            with(vec![state(B, EndpointState::Unavailable), state(REMOTE, EndpointState::Ready)]),
            Delivery::Endpoint(REMOTE, 8080),
        ),
        (
            "draining, while others are ready",
            with(vec![state(REMOTE, EndpointState::Draining), state(B, EndpointState::Ready)]),
            Delivery::Endpoint(REMOTE, 8080),
        ),
        (
            "the target port changed",
            with(vec![endpoint(REMOTE, 9090, EndpointState::Ready)]),
            Delivery::Endpoint(REMOTE, 9090),
        ),
        ("the Service deleted", vec![], Delivery::Refused(Reason::NoSuchService)),
        ("and made again", with(ready(&[B])), Delivery::Endpoint(B, 8080)),
        (
            "the policy is Local",
            vec![ServicePort {
                internal_policy: TrafficPolicy::Local,
                ..service(Protocol::Udp, ready(&[REMOTE]))
            }],
            Delivery::Refused(Reason::NoLocalEndpoint),
        ),
        (
            "another Service has the address",
            vec![ServicePort {
                name: "shop/other:".to_owned(),
                ..service(Protocol::Udp, ready(&[REMOTE]))
            }],
            Delivery::Endpoint(REMOTE, 8080),
        ),
        (
            "the port became TCP's",
            vec![service(Protocol::Tcp, ready(&[B]))],
            Delivery::Refused(Reason::NoSuchPort),
        ),
    ];
    for (generation, (what, services, expected)) in (1..).zip(steps) {
        bench.change(generation, services);
        assert_eq!(deliver(&mut bench, &question), expected, "packet {generation}: {what}");
    }
    assert!(bench.switch.flows().is_empty());
    check_type_changes(&mut bench);
}

/// Changes the Service type and checks both the cluster IP and the NodePort.
fn check_type_changes(bench: &mut Bench) {
    let by_address = datagram(FROM_A, (A, 4000), (VIP, 80));
    let by_port = datagram(FROM_A, (A, 4001), (NODE, 30080));
    let all = service(Protocol::Udp, ready(&[B]));
    let cluster_ip = ServicePort { frontends: vec![all.frontends[0].clone()], ..all.clone() };
    let served = || Delivery::Endpoint(B, 8080);
    // Without a NodePort frontend, the packet goes to the node itself.
    let node = || Delivery::Endpoint(NODE, 30080);
    let gone = || Delivery::Refused(Reason::NoSuchService);
    for (generation, (what, services, expected)) in (100..).zip([
        ("NodePort", vec![all.clone()], [served(), served()]),
        ("ClusterIP", vec![cluster_ip], [served(), node()]),
        ("ExternalName", vec![], [gone(), node()]),
        ("NodePort again", vec![all], [served(), served()]),
    ]) {
        bench.change(generation, services);
        for _ in 0..2 {
            let met = [&by_address, &by_port].map(|question| deliver(bench, question));
            assert_eq!(met, expected, "the type is {what}");
        }
    }
}

#[test]
fn established_connections_survive_endpoint_changes() {
    let mut bench = bench(Protocol::Tcp, &[B]);
    let client = |port, flags| tcp(FROM_A, (A, port), (VIP, 80), flags);
    let with = |endpoints| vec![service(Protocol::Tcp, endpoints)];
    assert_eq!(deliver(&mut bench, &client(1000, SYN)), Delivery::Endpoint(B, 8080));
    bench.run(FROM_B, &tcp(FROM_B, (B, 8080), (A, 1000), SYN | ACK));
    assert_eq!(deliver(&mut bench, &client(1000, ACK)), Delivery::Endpoint(B, 8080));
    // A connection without a reply is treated as new.
    assert_eq!(deliver(&mut bench, &client(1001, SYN)), Delivery::Endpoint(B, 8080));

    let draining = vec![
        endpoint(B, 8080, EndpointState::Draining),
        endpoint(REMOTE, 8080, EndpointState::Ready),
    ];
    for (generation, services) in [(2, with(draining)), (3, with(ready(&[REMOTE]))), (4, vec![])] {
        bench.change(generation, services);
        assert_eq!(
            deliver(&mut bench, &client(1000, ACK)),
            Delivery::Endpoint(B, 8080),
            "{generation}"
        );
        let back = bench.goes(FROM_B, &tcp(FROM_B, (B, 8080), (A, 1000), ACK));
        assert_eq!(back, (Egress::Port(POD_A), end(VIP, 80), end(A, 1000)));
        let new = deliver(&mut bench, &client(1001, SYN));
        let expected = if generation == 4 {
            Delivery::Refused(Reason::NoSuchService)
        } else {
            Delivery::Endpoint(REMOTE, 8080)
        };
        assert_eq!(new, expected, "{generation}");
    }
    bench.change(5, with(ready(&[REMOTE])));
    assert_eq!(
        deliver(&mut bench, &client(1000, SYN)),
        Delivery::Endpoint(REMOTE, 8080),
        "a new SYN"
    );
}

/// A client kernel can reuse a source port for two destinations, unaware that both are the same
/// pod.
#[test]
fn direct_connection_colliding_with_service_flow_is_remapped() {
    for (endpoint, from, egress) in
        [(REMOTE, FROM_PEER, Egress::Node(PEER)), (B, FROM_B, Egress::Port(POD_B))]
    {
        let mut bench = bench(Protocol::Tcp, &[endpoint]);
        let served = |flags| tcp(FROM_A, (A, 40_000), (VIP, 80), flags);
        let direct = |flags| tcp(FROM_A, (A, 40_000), (endpoint, 8080), flags);
        let expected = (egress, end(A, 40_000), end(endpoint, 8080));
        assert_eq!(bench.goes(FROM_A, &served(SYN)), expected);
        let (out, source, destination) = bench.goes(FROM_A, &direct(SYN));
        assert_eq!((out, source.0, destination), (egress, ip(A), end(endpoint, 8080)));
        assert_ne!(source.1, 40_000, "the source port is remapped");
        for (flags, answer) in [(SYN, SYN | ACK), (ACK, ACK), (FIN | ACK, FIN | ACK)] {
            assert_eq!(bench.goes(FROM_A, &direct(flags)).1, source);
            assert_eq!(bench.goes(FROM_A, &served(flags)).1, end(A, 40_000));
            let answers = [(source.1, (endpoint, 8080)), (40_000, (VIP, 80))];
            for (port, speaker) in answers {
                let back = bench.goes(from, &tcp(from, (endpoint, 8080), (A, port), answer));
                let translated = (Egress::Port(POD_A), end(speaker.0, speaker.1), end(A, 40_000));
                assert_eq!(back, translated);
            }
        }
        // Direct connections that do not collide are not tracked.
        let flows = bench.switch.flows().len();
        let other = tcp(FROM_A, (A, 40_001), (endpoint, 8080), SYN);
        assert_eq!(bench.goes(FROM_A, &other).1, end(A, 40_001));
        assert_eq!(bench.switch.flows().len(), flows);
    }
}

/// The reverse order: the endpoint treats the SYN as part of the existing direct connection and
/// answers with an ACK, which reveals the collision.
#[test]
fn service_flow_colliding_with_direct_connection_is_remapped() {
    for (endpoint, from) in [(REMOTE, FROM_PEER), (B, FROM_B)] {
        let mut bench = bench(Protocol::Tcp, &[endpoint]);
        let served = |flags| tcp(FROM_A, (A, 40_000), (VIP, 80), flags);
        let direct = |flags| tcp(FROM_A, (A, 40_000), (endpoint, 8080), flags);
        let back = |port, flags| tcp(from, (endpoint, 8080), (A, port), flags);
        for (packet, answer) in [(SYN, SYN | ACK), (ACK, ACK)] {
            assert_eq!(bench.goes(FROM_A, &direct(packet)).1, end(A, 40_000));
            assert_eq!(bench.goes(from, &back(40_000, answer)).1, end(endpoint, 8080));
        }
        assert_eq!(bench.goes(FROM_A, &served(SYN)).1, end(A, 40_000));
        // The endpoint's acknowledgment makes the client retry, and its reset misses the direct connection.
        assert_eq!(bench.goes(from, &back(40_000, ACK)).1, end(VIP, 80));
        assert_ne!(bench.goes(FROM_A, &served(RST)).1, end(A, 40_000));
        for _ in 0..3 {
            let translated = (Egress::Port(POD_A), end(endpoint, 8080), end(A, 40_000));
            assert_eq!(bench.goes(from, &back(40_000, ACK)), translated);
            assert_eq!(bench.goes(FROM_A, &direct(ACK)).1, end(A, 40_000));
        }
        // The client retransmits its SYN.
        let (_, source, destination) = bench.goes(FROM_A, &served(SYN));
        assert_eq!(destination, end(endpoint, 8080));
        assert_ne!(source.1, 40_000, "the source port is remapped");
        for (packet, answer) in [(SYN, SYN | ACK), (ACK, ACK), (FIN | ACK, FIN | ACK)] {
            assert_eq!(bench.goes(FROM_A, &served(packet)).1, source);
            assert_eq!(bench.goes(from, &back(source.1, answer)).1, end(VIP, 80));
            assert_eq!(bench.goes(FROM_A, &direct(ACK)).1, end(A, 40_000));
            assert_eq!(bench.goes(from, &back(40_000, ACK)).1, end(endpoint, 8080));
        }
    }
}

/// Late packets of a closed connection must not be mistaken for a collision.
#[test]
fn reused_port_of_closed_connection_is_not_remapped() {
    let mut bench = bench(Protocol::Tcp, &[B]);
    let back = |flags| tcp(FROM_B, (B, 8080), (A, 40_000), flags);
    for (packet, answer) in [(SYN, SYN | ACK), (RST, ACK), (SYN, ACK), (SYN, SYN | ACK)] {
        let sent = tcp(FROM_A, (A, 40_000), (VIP, 80), packet);
        assert_eq!(bench.goes(FROM_A, &sent).1, end(A, 40_000));
        assert_eq!(bench.goes(FROM_B, &back(answer)).1, end(VIP, 80));
    }
}

/// A client behind SNAT cannot have a direct connection with the same tuple.
#[test]
fn snat_flow_is_never_remapped() {
    let mut bench = bench(Protocol::Tcp, &[REMOTE]);
    let asked = tcp(FROM_HOST, (EXTERNAL, 5000), (NODE, 30080), SYN);
    let (_, source, _) = bench.goes(FROM_HOST, &asked);
    assert_eq!(source.0, ip(SWITCH));
    let answer = tcp(FROM_PEER, (REMOTE, 8080), (SWITCH, source.1), ACK);
    assert_eq!(bench.goes(FROM_PEER, &answer).1, end(NODE, 30080));
}

#[test]
fn only_established_connections_wait_for_an_absent_node() {
    let tables = |is_present: bool, absent: &[&str]| {
        let mut table = ServiceTableBuilder::new(vec!["10.96.0.0/16".parse().unwrap()]);
        table.set(service(Protocol::Tcp, ready(&["10.244.77.2"]))).unwrap();
        let mut builder = tables_builder();
        builder.services(Arc::new(table.build(1)));
        if is_present {
            let mut peer = tables_builder().build().peer(PEER).unwrap().clone();
            peer.leases = vec!["10.244.77.0/24".parse().unwrap()];
            builder.peer(peer);
        }
        builder.build().with_absent(absent.iter().map(|prefix| prefix.parse().unwrap()))
    };
    let from = |port, flags| tcp(FROM_A, (A, port), (VIP, 80), flags);
    let mut bench = Bench::with_tables(tables(true, &[]));
    bench.goes(FROM_A, &from(1000, SYN));
    let node = Ingress::Node(vswitch::port::NodeIx(2));
    bench.goes(node, &tcp(node, ("10.244.77.2", 8080), (A, 1000), SYN | ACK));

    bench.tables = tables(false, &["10.244.77.0/24"]);
    let (reason, out) = bench.reason_for(FROM_A, &from(1000, ACK));
    assert_eq!((reason, out.len()), (Some(Reason::Awaited), 0));
    assert_eq!(bench.reason_for(FROM_A, &from(1001, SYN)).0, Some(Reason::EndpointGone));

    bench.tables = tables(false, &[]);
    assert_eq!(bench.reason_for(FROM_A, &from(1000, ACK)).0, Some(Reason::EndpointGone));
}

#[test]
fn connection_to_unassigned_endpoint_is_reset() {
    // 10.244.1.77 is in the cluster range but unassigned.
    let mut bench = Bench::with_tables(serving(
        1,
        vec![service(Protocol::Tcp, vec![endpoint("10.244.1.77", 8080, EndpointState::Ready)])],
    ));
    let (reason, out) = bench.reason_for(FROM_A, &tcp(FROM_A, (A, 1000), (VIP, 80), ACK));
    assert_eq!(reason, Some(Reason::EndpointGone));
    let (_, bytes) = single(out);
    assert_eq!(ends(&bytes), (end(VIP, 80), end(A, 1000)));
    let Some(TransportHeader::Tcp(reset)) = look(&bytes).transport else { panic!() };
    assert!(reset.rst);
    assert!(bench.switch.flows().is_empty());
}

/// Unexpected packets are translated like any other. An untranslated one would provoke a reset (the
/// conntrack "invalid state" bug).
#[test]
fn out_of_window_packets_are_translated() {
    let mut bench = bench(Protocol::Tcp, &[B]);
    bench.run(FROM_A, &tcp(FROM_A, (A, 1000), (VIP, 80), SYN));
    for flags in [SYN | ACK, ACK, RST, SYN | ACK, FIN, ACK, SYN | FIN] {
        let back = bench.goes(FROM_B, &tcp(FROM_B, (B, 8080), (A, 1000), flags));
        assert_eq!(back, (Egress::Port(POD_A), end(VIP, 80), end(A, 1000)));
    }
}

#[test]
fn untracked_connection_maps_to_the_same_endpoint() {
    let endpoints = ["10.244.2.9", "10.244.2.10", B, GATEWAY];
    let mut before = bench(Protocol::Tcp, &endpoints);
    let mut after = bench(Protocol::Tcp, &endpoints);
    for port in 1000..1100 {
        let was = deliver(&mut before, &tcp(FROM_A, (A, port), (VIP, 80), SYN));
        assert_eq!(deliver(&mut after, &tcp(FROM_A, (A, port), (VIP, 80), ACK)), was);
    }
}

#[test]
fn affinity_holds_while_endpoint_is_eligible() {
    for algorithm in [Algorithm::Random, Algorithm::Maglev] {
        keeps_its_endpoint(algorithm);
    }
}

fn keeps_its_endpoint(algorithm: Algorithm) {
    let names = [B, REMOTE, "10.244.2.10"];
    let sticky = |addresses: &[&str]| {
        vec![ServicePort {
            affinity: Some(Duration::from_secs(100)),
            algorithm,
            ..service(Protocol::Tcp, ready(addresses))
        }]
    };
    let mut bench = Bench::with_tables(serving(1, sticky(&names)));
    let mut next = 1000;
    let mut deliver_next = |bench: &mut Bench| {
        next += 1;
        deliver(bench, &tcp(FROM_A, (A, next), (VIP, 80), SYN))
    };
    let first = deliver_next(&mut bench);
    for _ in 0..50 {
        assert_eq!(deliver_next(&mut bench), first);
        bench.now += Duration::from_secs(90);
    }
    let Delivery::Endpoint(had, _) = first else { panic!("{first:?}") };
    let rest: Vec<&str> = names.into_iter().filter(|name| *name != had).collect();
    bench.change(2, sticky(&rest));
    let second = deliver_next(&mut bench);
    assert_ne!(second, first);
    bench.change(3, sticky(&names));
    assert!(
        (0..20).all(|_| deliver_next(&mut bench) == second),
        "affinity moved to the new endpoint"
    );
    let after_a_break: Vec<Delivery> = (0..40)
        .map(|_| {
            bench.now += Duration::from_secs(101);
            deliver_next(&mut bench)
        })
        .collect();
    assert!(after_a_break.iter().any(|met| *met != second), "affinity expired");
}

#[test]
fn random_and_least_connections_spread_load() {
    for (algorithm, spread) in
        [(Algorithm::Random, 60..141), (Algorithm::LeastConnections, 95..106)]
    {
        let addresses = [B, REMOTE, "10.244.2.10", GATEWAY];
        let service = ServicePort { algorithm, ..service(Protocol::Tcp, ready(&addresses)) };
        let mut bench = Bench::with_tables(serving(1, vec![service]));
        for port in 1000..1400 {
            deliver(&mut bench, &tcp(FROM_A, (A, port), (VIP, 80), SYN));
        }
        for address in addresses {
            let flows = bench.switch.flows();
            let count = flows.view(bench.now, 1000, |flow| flow.endpoint.0 == ip(address)).len();
            assert!(spread.contains(&count), "{algorithm:?}: {count} at {address}");
        }
    }
}

#[test]
fn icmp_errors_are_translated_back_to_the_sender() {
    let mut bench = bench(Protocol::Udp, &[REMOTE]);
    let question = datagram(FROM_HOST, (EXTERNAL, 5000), (NODE, 30080));
    let (_, sent) = single(bench.run(FROM_HOST, &question));
    // The peer's error quotes the translated packet.
    let error = too_big(FROM_PEER, "10.244.2.1", SWITCH, &sent);
    let (egress, bytes) = single(bench.run(FROM_PEER, &error));
    let seen = look(&bytes);
    assert_eq!((egress, seen.source, seen.destination), (TO_HOST, ip("10.244.2.1"), ip(EXTERNAL)));
    assert_eq!(bytes[40..42], 1300_u16.to_be_bytes());
    // The quote matches the client's original packet, except for the TTL.
    assert_eq!(bytes[14 + 28 + 12..14 + 28 + 24], question[14 + 12..14 + 24]);
    assert_eq!(checksum::internet(&bytes[14 + 28..14 + 48]), 0);

    // Reverse direction: the client rejects the reply.
    let reply = datagram(FROM_PEER, (REMOTE, 8080), (SWITCH, 5000));
    let (_, answer) = single(bench.run(FROM_PEER, &reply));
    let mut error = Vec::new();
    let kind = Icmpv4Type::DestinationUnreachable(DestUnreachableHeader::Port);
    let (sender, to) = macs(FROM_HOST);
    with_ip(sender, to, EXTERNAL, NODE, 64).icmpv4(kind).write(&mut error, &answer[14..]).unwrap();
    let (egress, bytes) = single(bench.run(FROM_HOST, &error));
    let seen = look(&bytes);
    assert_eq!(
        (egress, seen.source, seen.destination),
        (Egress::Node(PEER), ip(SWITCH), ip(REMOTE))
    );
    assert_eq!(bytes[14 + 28 + 12..14 + 28 + 24], reply[14 + 12..14 + 24]);
}

/// Peers drop tunnel packets with an external source address, so ICMP errors from external routers
/// get the same SNAT as the client.
#[test]
fn icmp_errors_from_external_routers_use_snat() {
    let v6 = ServicePort {
        family: Family::V6,
        frontends: vec![Frontend::ClusterIp { address: ip(VIP6), port: 80 }],
        ..service(Protocol::Tcp, ready(&[REMOTE6]))
    };
    let v4 = service(Protocol::Tcp, ready(&[REMOTE]));
    let mut bench = Bench::with_tables(serving(1, vec![v4, v6]));
    for (client, router, asked, endpoint, switch) in [
        (EXTERNAL, ROUTER, (NODE, 30080), (REMOTE, 8080), SWITCH),
        (EXTERNAL, ROUTER, (REMOTE, 443), (REMOTE, 443), SWITCH),
        (EXTERNAL6, ROUTER6, (VIP6, 80), (REMOTE6, 8080), SWITCH6),
        (EXTERNAL6, ROUTER6, (REMOTE6, 443), (REMOTE6, 443), SWITCH6),
    ] {
        let out = bench.goes(FROM_HOST, &tcp(FROM_HOST, (client, 5000), asked, SYN));
        assert_eq!(out, (Egress::Node(PEER), end(switch, 5000), (ip(endpoint.0), endpoint.1)));
        let reply = tcp(FROM_PEER, endpoint, (switch, 5000), SYN | ACK);
        let (_, answer) = single(bench.run(FROM_PEER, &reply));
        let error = too_big(FROM_HOST, router, asked.0, &answer);
        let (egress, bytes) = single(bench.run(FROM_HOST, &error));
        let seen = look(&bytes);
        assert_eq!(
            (egress, seen.source, seen.destination),
            (Egress::Node(PEER), ip(switch), ip(endpoint.0)),
            "{asked:?}"
        );
        // The quote has the addresses and ports of the endpoint's original packet.
        let ends = if ip(client).is_ipv4() { 12..24 } else { 8..44 };
        assert_eq!(seen.payload[ends.clone()], reply[14..][ends], "{asked:?}");
    }
    // Without SNAT, the router's address is preserved too.
    bench.change(2, vec![service(Protocol::Tcp, ready(&[A]))]);
    bench.run(FROM_HOST, &tcp(FROM_HOST, (EXTERNAL, 5001), (NODE, 30080), SYN));
    let (_, answer) =
        single(bench.run(FROM_A, &tcp(FROM_A, (A, 8080), (EXTERNAL, 5001), SYN | ACK)));
    let (egress, bytes) = single(bench.run(FROM_HOST, &too_big(FROM_HOST, ROUTER, NODE, &answer)));
    let seen = look(&bytes);
    assert_eq!((egress, seen.source, seen.destination), (Egress::Port(POD_A), ip(ROUTER), ip(A)));
}

/// Builds a "packet too big" ICMP error from `speaker` that quotes `packet`.
fn too_big(from: Ingress, speaker: &str, to: &str, packet: &[u8]) -> Vec<u8> {
    let (sender, mac) = macs(from);
    let (step, mut bytes) = (with_ip(sender, mac, speaker, to, 64), Vec::new());
    if ip(to).is_ipv4() {
        let why = DestUnreachableHeader::FragmentationNeeded { next_hop_mtu: 1300 };
        let step = step.icmpv4(Icmpv4Type::DestinationUnreachable(why));
        step.write(&mut bytes, &packet[14..]).unwrap();
    } else {
        let step = step.icmpv6(Icmpv6Type::PacketTooBig { mtu: 1300 });
        step.write(&mut bytes, &packet[14..]).unwrap();
    }
    bytes
}

#[test]
fn too_big_error_quotes_untranslated_packet() {
    let mut bench = bench(Protocol::Udp, &[REMOTE]);
    let (sender, to) = macs(FROM_A);
    let mut long = Vec::new();
    with_ip(sender, to, A, VIP, 64).udp(4000, 80).write(&mut long, &[1; 1410]).unwrap();
    let (reason, out) = bench.reason_for(FROM_A, &long);
    assert_eq!(reason, Some(Reason::TooBig));
    let (_, bytes) = single(out);
    assert_eq!(look(&bytes).source, ip(VIP));
    assert_eq!(bytes[34..36], [3, 4]);
    assert_eq!(bytes[42..70], long[14..42], "the quote is not translated");
}

#[test]
fn fragments_follow_the_first() {
    let mut bench = bench(Protocol::Udp, &[REMOTE]);
    let (sender, to) = macs(FROM_A);
    let mut long = Vec::new();
    with_ip(sender, to, A, VIP, 64).udp(4000, 80).write(&mut long, &[1; 3000]).unwrap();
    long[20] = 0;
    checksum::set_ipv4_header(&mut long[14..34]);
    let piece = |id: u16, from: usize, len: usize| {
        let mut bytes = long[..34].to_vec();
        bytes.extend(&long[34 + from..34 + from + len]);
        bytes[16..18].copy_from_slice(&u16::try_from(20 + len).unwrap().to_be_bytes());
        bytes[18..20].copy_from_slice(&id.to_be_bytes());
        let more = if from + len < 3008 { 0x2000 } else { 0 };
        let field = more | u16::try_from(from / 8).unwrap();
        bytes[20..22].copy_from_slice(&field.to_be_bytes());
        checksum::set_ipv4_header(&mut bytes[14..34]);
        bytes
    };
    let mut together = Vec::new();
    for (from, len) in [(0, 1200), (1200, 1200), (2400, 608)] {
        let (egress, bytes) = single(bench.run(FROM_A, &piece(7, from, len)));
        assert_eq!(egress, Egress::Node(PEER));
        let Network::Ip(seen) = wire::parse(&bytes).unwrap().network else { panic!() };
        assert_eq!((seen.source, seen.destination), (ip(A), ip(REMOTE)));
        together.extend_from_slice(&bytes[34..]);
    }
    assert!(checksum::is_right(ip(A), ip(REMOTE), 17, &together));
    // Later fragments cannot be translated without the first.
    let (reason, _) = bench.reason_for(FROM_A, &piece(8, 1200, 1200));
    assert_eq!(reason, Some(Reason::FragmentUnknown));
}

#[test]
fn gso_frames_are_translated_without_segmenting() {
    let mut bench = bench(Protocol::Tcp, &[B]);
    bench.run(FROM_A, &tcp(FROM_A, (A, 40_000), (VIP, 80), SYN));
    let mut bytes = Vec::new();
    let (sender, to) = macs(FROM_A);
    let step = with_ip(sender, to, A, VIP, 64);
    step.tcp(40_000, 80, 1, 64_000).ack(1).write(&mut bytes, &[7; 5000]).unwrap();
    let sum = checksum::pseudo_header(ip(A), ip(VIP), 6, 5020).fold();
    bytes[50..52].copy_from_slice(&sum.to_be_bytes());
    let mut frame = bench.frame(FROM_A, &bytes);
    frame.meta.gso = Some(Gso { kind: GsoKind::Tcp4, size: 1000, segments: 5 });
    frame.meta.checksum = Checksum::Partial { start: 34, offset: 16 };
    let out = bench.forward(vec![frame]);
    let (_, frame) = &out[0];
    assert_eq!(frame.packets(), 5);
    let expected = checksum::pseudo_header(ip(A), ip(B), 6, 5020).fold();
    assert_eq!(frame.data()[50..52], expected.to_be_bytes());
    bench.recycle(out);
    let flow = &bench.switch.flows().view(bench.now, 10, |_| true)[0];
    assert_eq!(flow.packets_original, 6);
}

#[test]
fn ipv6_is_served() {
    let service = ServicePort {
        family: Family::V6,
        frontends: vec![Frontend::ClusterIp { address: ip(VIP6), port: 80 }],
        ..service(Protocol::Tcp, ready(&["fd00:10:244:1::2"]))
    };
    let mut bench = Bench::with_tables(serving(1, vec![service]));
    let client = "fd00:10:244:1::2";
    let out = bench.goes(FROM_A, &tcp(FROM_A, (client, 40_000), (VIP6, 80), SYN));
    assert_eq!(out, (Egress::Port(POD_A), end(SWITCH6, 40_000), end(client, 8080)));
    let reply = tcp(FROM_A, (client, 8080), (SWITCH6, 40_000), SYN | ACK);
    let back = bench.goes(FROM_A, &reply);
    assert_eq!(back, (Egress::Port(POD_A), end(VIP6, 80), end(client, 40_000)));
    let (reason, out) = bench.reason_for(FROM_A, &tcp(FROM_A, (client, 40_000), (VIP6, 81), SYN));
    assert_eq!((reason, out.len()), (Some(Reason::NoSuchPort), 1));
    let (_, bytes) = single(out);
    assert_eq!(ends(&bytes), (end(VIP6, 81), end(client, 40_000)));
}

#[test]
fn sctp_is_served() {
    for (from, clients, asked, endpoint, switch) in [
        (FROM_A, [A; 2], (VIP, 80), (FROM_B, B), None),
        (FROM_HOST, [EXTERNAL, "203.0.113.10"], (NODE, 30080), (FROM_PEER, REMOTE), Some(SWITCH)),
    ] {
        let mut bench = bench(Protocol::Sctp, &[endpoint.1]);
        for client in clients {
            let init = sctp(from, (client, 5000), asked, chunk::INIT);
            let (_, out) = single(bench.run(from, &init));
            let (seen_as, server) = sctp_ends(&out);
            assert_eq!((seen_as.0, server), (ip(switch.unwrap_or(client)), end(endpoint.1, 8080)));
            let reply = (switch.unwrap_or(client), seen_as.1);
            let reply = sctp(endpoint.0, (endpoint.1, 8080), reply, INIT_ACK);
            let (_, back) = single(bench.run(endpoint.0, &reply));
            assert_eq!(sctp_ends(&back), (end(asked.0, asked.1), end(client, 5000)));
        }
        let flows = bench.switch.flows().view(bench.now, 10, |_| true);
        assert_eq!(flows.len(), clients.iter().collect::<BTreeSet<_>>().len());
        assert!(flows.iter().all(|flow| flow.packets_reply > 0), "{flows:?}");
    }
}

/// The chunk that answers an INIT (RFC 9260 §3.2).
const INIT_ACK: u8 = 2;

/// An SCTP packet with one chunk of this type.
fn sctp(from: Ingress, source: End<'_>, destination: End<'_>, chunk: u8) -> Vec<u8> {
    let ports = [source.1.to_be_bytes(), destination.1.to_be_bytes()].concat();
    let mut packet = [&ports[..], &[1, 2, 3, 4], &[0; 4], &[chunk, 0, 0, 8, 1, 2, 3, 4]].concat();
    let sum = crc32c::crc32c(&packet);
    packet[8..12].copy_from_slice(&sum.to_le_bytes());
    let (sender, to) = macs(from);
    let (step, mut bytes) = (with_ip(sender, to, source.0, destination.0, 64), Vec::new());
    step.write(&mut bytes, etherparse::IpNumber::SCTP, &packet).unwrap();
    bytes
}

/// Verifies an SCTP packet's checksum and returns its source and destination.
fn sctp_ends(bytes: &[u8]) -> ((IpAddr, u16), (IpAddr, u16)) {
    let seen = look(bytes);
    let mut packet = seen.payload;
    let sum = [packet[8], packet[9], packet[10], packet[11]];
    packet[8..12].fill(0);
    assert_eq!(sum, crc32c::crc32c(&packet).to_le_bytes(), "CRC32c");
    let port = |at: usize| u16::from_be_bytes([packet[at], packet[at + 1]]);
    ((seen.source, port(0)), (seen.destination, port(2)))
}

#[test]
fn host_ports_are_served_over_sctp() {
    let mut bench = with_host_port(Protocol::Sctp);
    for (client, from, egress) in HOST_PORT_CLIENTS {
        let init = sctp(from, (client, 40_000), (NODE, 8443), chunk::INIT);
        let (there, out) = single(bench.run(from, &init));
        assert_eq!(
            (there, sctp_ends(&out)),
            (Egress::Port(POD_A), (end(client, 40_000), end(A, 8080)))
        );
        let answer = sctp(FROM_A, (A, 8080), (client, 40_000), INIT_ACK);
        let (back, out) = single(bench.run(FROM_A, &answer));
        assert_eq!(
            (back, sctp_ends(&out)),
            (egress, (end(NODE, 8443), end(client, 40_000))),
            "{client}"
        );
    }
    // The mapping does not apply to TCP on the same port.
    let out = bench.goes(FROM_PEER, &tcp(FROM_PEER, (REMOTE, 40_000), (NODE, 8443), SYN));
    assert_eq!(out, (TO_HOST, end(REMOTE, 40_000), end(NODE, 8443)));
}

#[test]
fn explain_agrees_with_pipeline() {
    let none = || service(Protocol::Tcp, vec![]);
    let local = || ServicePort {
        external_policy: TrafficPolicy::Local,
        ..service(Protocol::Tcp, ready(&[REMOTE]))
    };
    let tables = [
        vec![],
        vec![none()],
        vec![local()],
        vec![service(Protocol::Tcp, ready(&[B, REMOTE, NODE, EXTERNAL]))],
        vec![service(Protocol::Tcp, ready(&[A]))],
    ];
    let clients = [(FROM_A, A), (FROM_HOST, GATEWAY), (FROM_HOST, "203.0.113.77")];
    let targets = [
        (VIP, 80),
        (VIP, 81),
        (NODE, 30080),
        (BALANCER, 80),
        (B, 80),
        ("10.244.1.99", 80),
        ("10.96.1.1", 80),
        (EXTERNAL, 80),
        (REMOTE, 443),
    ];
    for services in tables {
        let mut bench = Bench::with_tables(serving(1, services.clone()));
        for (from, client) in clients {
            for (to, port) in targets {
                let question =
                    Question { from: ip(client), to: ip(to), port, protocol: Protocol::Tcp };
                let explanation = explain(&bench.tables, &question);
                // Refill the rate limiter so that every rejection is sent.
                bench.now += Duration::from_secs(1);
                // Many connections, so that every endpoint is chosen.
                for source in 1000..1060 {
                    let (reason, out) =
                        bench.reason_for(from, &tcp(from, (client, source), (to, port), SYN));
                    assert_eq!(reason, explanation.drop, "{question:?}: {explanation:?}");
                    match explanation.outcome {
                        Outcome::Drop => assert!(out.is_empty()),
                        Outcome::Reject => assert!(out.len() == 1, "{question:?}"),
                        Outcome::Forward => {
                            let (_, bytes) = single(out);
                            let (seen_as, endpoint) = ends(&bytes);
                            assert!(explanation.endpoints.contains(&endpoint), "{explanation:?}");
                            assert!(explanation.masquerade || seen_as.0 == ip(client));
                        }
                    }
                }
                if explanation.outcome == Outcome::Forward && explanation.service.is_some() {
                    let met: BTreeSet<_> = bench
                        .switch
                        .flows()
                        .view(bench.now, 10_000, |flow| {
                            flow.client.0 == ip(client) && flow.frontend == (ip(to), port)
                        })
                        .into_iter()
                        .map(|flow| flow.endpoint)
                        .collect();
                    assert_eq!(met, explanation.endpoints.iter().copied().collect());
                }
            }
        }
    }
}

#[test]
fn an_explanation_names_service_endpoints_and_reason() {
    let tables = serving(1, vec![service(Protocol::Tcp, ready(&[B, REMOTE]))]);
    let question = |from: &str, to: &str, port| Question {
        from: ip(from),
        to: ip(to),
        port,
        protocol: Protocol::Tcp,
    };
    let found = explain(&tables, &question(A, VIP, 80));
    assert_eq!((found.outcome, found.service.as_deref()), (Outcome::Forward, Some("shop/web:TCP")));
    assert_eq!(found.endpoints, [end(B, 8080), end(REMOTE, 8080)]);
    assert_eq!(
        (found.masquerade, &*found.reason),
        (false, "any eligible endpoint in the cluster (2 of 2 known)")
    );
    assert!(explain(&tables, &question(EXTERNAL, NODE, 30080)).masquerade);
    let plain = explain(&tables, &question(A, B, 443));
    assert_eq!((plain.outcome, plain.endpoints), (Outcome::Forward, vec![end(B, 443)]));
    let nobody = explain(&tables, &question(A, "10.244.1.99", 443));
    assert_eq!((nobody.outcome, nobody.endpoints), (Outcome::Reject, vec![]));
}

#[test]
fn explain_reports_snat() {
    let question =
        Question { from: ip(EXTERNAL), to: ip(REMOTE), port: 443, protocol: Protocol::Tcp };
    let found = explain(&serving(1, vec![]), &question);
    assert_eq!((found.outcome, found.masquerade, found.service), (Outcome::Forward, true, None));
    assert_eq!(found.endpoints, [end(REMOTE, 443)]);
    // No SNAT address is configured.
    let mut bench = Bench::new();
    let found = explain(&bench.tables, &question);
    assert_eq!((found.outcome, found.drop), (Outcome::Drop, Some(Reason::NatPorts)));
    assert_eq!(found.endpoints, []);
    let syn = tcp(FROM_HOST, (EXTERNAL, 5000), (REMOTE, 443), SYN);
    let (reason, out) = bench.reason_for(FROM_HOST, &syn);
    assert_eq!((reason, out.len()), (found.drop, 0));
}

#[test]
fn resets_share_the_icmp_rate_limit() {
    let mut bench = bench(Protocol::Tcp, &[]);
    let answered = (0..2000_u16)
        .filter(|port| {
            let syn = tcp(FROM_A, (A, 10_000 + port), (VIP, 80), SYN);
            !bench.run(FROM_A, &syn).is_empty()
        })
        .count();
    assert_eq!(answered, 500, "one sender gets half of the burst");
    assert_eq!(bench.totals().dropped(Reason::NoEndpoint), 2000);
}
