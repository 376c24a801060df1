//! Pipeline tests for Services, from every kind of client: egress port, address translation,
//! replies, and the first packet after a change.

#![allow(clippy::unwrap_used, reason = "test code")]

mod changes;
mod explanations;
mod protocols;
mod routed_clients;
mod tftp;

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
use vswitch::tables::{Masquerade, Precautions, Tables};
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
    serving_builder(generation, services).build()
}

fn serving_builder(generation: u64, services: Vec<ServicePort>) -> vswitch::tables::TablesBuilder {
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
    builder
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
fn a_flow_that_precedes_its_local_pod_keeps_the_clients_address() {
    const NEW: &str = "10.244.1.77";
    let endpoint = Endpoint { is_local: true, ..endpoint(NEW, 8080, EndpointState::Ready) };
    let local = ServicePort {
        external_policy: TrafficPolicy::Local,
        ..service(Protocol::Udp, vec![endpoint])
    };
    let request = datagram(FROM_HOST, (EXTERNAL, 5000), (BALANCER, 80));
    let mut bench = Bench::with_tables(serving(1, vec![local.clone()]));
    assert_eq!(bench.reason_for(FROM_HOST, &request).0, Some(Reason::NoSuchAddress));

    let port = PortIx(9);
    let entry = vswitch::tables::PortEntry {
        addresses: vec![ip(NEW)],
        ..bench.tables.port(POD_B).unwrap().clone()
    };
    let mut builder = serving_builder(1, vec![local]);
    builder.port(port, entry);
    bench.tables = builder.build();
    assert_eq!(
        bench.goes(FROM_HOST, &request),
        (Egress::Port(port), end(EXTERNAL, 5000), end(NEW, 8080))
    );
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
fn a_connection_to_another_nodes_port_survives_a_new_traffic_policy() {
    let cluster = service(Protocol::Tcp, ready(&[B]));
    let local = ServicePort { external_policy: TrafficPolicy::Local, ..cluster.clone() };
    let (client, node_port) = ((A, 40_000), ("192.0.2.2", 30080));
    let mut bench = Bench::with_tables(serving(1, vec![local]));
    bench.goes(FROM_A, &tcp(FROM_A, client, node_port, SYN));
    bench.goes(FROM_PEER, &tcp(FROM_PEER, node_port, client, SYN | ACK));

    bench.change(2, vec![cluster]);
    let old = bench.goes(FROM_A, &tcp(FROM_A, client, node_port, ACK));
    assert_eq!(old, (Egress::Node(PEER), end(A, 40_000), end("192.0.2.2", 30080)));
    let new = bench.goes(FROM_A, &tcp(FROM_A, (A, 40_001), node_port, SYN));
    assert_eq!(new.2, end(B, 8080));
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
