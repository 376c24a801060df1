//! Standard connectivity check: ICMP, UDP and TCP in both directions over IPv4 and IPv6.

use std::net::{IpAddr, SocketAddr};

use lab::Namespace;
use lab::probe::{Amount, EchoServer, Ping, Transfer, tcp_seen_as, udp_seen_as};

/// A traffic endpoint.
#[derive(Debug, Clone)]
pub struct End {
    /// Name used in failure messages.
    pub name: String,
    /// Network namespace.
    pub namespace: Namespace,
    /// IP addresses.
    pub addresses: Vec<IpAddr>,
}

/// The nftables matches for VXLAN packets that direct routing would have sent: those with IPv4 TCP,
/// and those with IPv6 TCP or UDP. IPv4 UDP is left out because of fragments and probes, and so are
/// the ports of TCP probes.
pub const ENCAPSULATED: [&str; 2] = [
    "udp dport 4789 @th,224,16 0x0800 @th,312,8 6 @th,400,32 != { 0x90007, 0x70009 }",
    "udp dport 4789 @th,224,16 0x86dd @th,288,8 { 6, 17 }",
];

/// Sends pings, whole and fragmented datagrams, and a verified TCP stream of `bulk_len` bytes in
/// both directions, over each IP family that both endpoints have.
#[track_caller]
pub fn both_ways(one: &End, other: &End, bulk_len: u64) {
    for (source, target) in [(one, other), (other, one)] {
        for address in &target.addresses {
            if source.addresses.iter().any(|own| own.is_ipv4() == address.is_ipv4()) {
                one_way(source, target, *address, bulk_len);
            }
        }
    }
}

#[track_caller]
fn one_way(source: &End, target: &End, address: IpAddr, bulk_len: u64) {
    let what = format!("from {} to {} at {address}", source.name, target.name);
    for payload_len in [56, 4000] {
        let ping = Ping { payload_len, ..Ping::new(address) };
        let report = ping.run(&source.namespace).unwrap();
        assert!(report.is_ok(), "ping with {payload_len} bytes {what}: {report:?}");
    }
    let server = EchoServer::start(&target.namespace, address).unwrap();
    let socket = SocketAddr::new(address, server.port());
    let seen = tcp_seen_as(&source.namespace, socket).unwrap_or_else(|e| panic!("TCP {what}: {e}"));
    assert!(!seen.is_rewritten(), "TCP {what}: {seen:?}");
    for len in [1, 64, 1000, 8192] {
        let seen = udp_seen_as(&source.namespace, socket, len);
        let seen = seen.unwrap_or_else(|error| panic!("UDP with {len} bytes {what}: {error}"));
        assert!(!seen.is_rewritten(), "UDP {what}: {seen:?}");
    }
    let transfer = Transfer { amount: Amount::Bytes(bulk_len), verify: true };
    let report = transfer.run(&source.namespace, &target.namespace, address);
    let report = report.unwrap_or_else(|error| panic!("TCP stream {what}: {error}"));
    assert_eq!(report.bytes, bulk_len, "TCP stream {what}");
    eprintln!("TCP stream {what}: {:.0} Mbit/s", report.bits_per_s() / 1e6);
}
