//! Packets that hide their ports.

use super::*;

#[test]
fn fragments_follow_the_first() {
    let rules = isolated(vec![allow(Peers::Everybody, &[(Protocol::Udp, 53)])]);
    let mut bench = bench(policies(1, ingress_of(B, rules)));
    let fragment = |port, id: u16, more: bool, offset: u16| {
        let mut bytes = udp_bytes((A, 4000), (B, port), &[1; 40]);
        let field = (offset / 8) | if more { 0x2000 } else { 0 };
        bytes[18..20].copy_from_slice(&id.to_be_bytes());
        bytes[20..22].copy_from_slice(&field.to_be_bytes());
        checksum::set_ipv4_header(&mut bytes[14..34]);
        bytes
    };
    let mut run = |bytes: Vec<u8>| bench.reason_for(FROM_A, &bytes).0;
    assert_eq!(run(fragment(53, 7, false, 48)), LOST, "before the first");
    assert_eq!(run(fragment(53, 7, true, 0)), None);
    assert_eq!(run(fragment(53, 7, false, 48)), None);
    assert_eq!(run(fragment(54, 8, true, 0)), INGRESS);
    assert_eq!(run(fragment(54, 8, false, 48)), LOST);
    // A first fragment that ends within its header.
    let mut cut = tcp_bytes((A, 4000), (B, 80), SYN);
    cut.truncate(34 + 8);
    cut[16..18].copy_from_slice(&28_u16.to_be_bytes());
    cut[20..22].copy_from_slice(&0x2000_u16.to_be_bytes());
    checksum::set_ipv4_header(&mut cut[14..34]);
    assert_eq!(run(cut), LOST);

    // An early fragment follows its first one, unless that is denied.
    for (port, id, delivered) in [(53, 9, 2), (54, 10, 0)] {
        assert!(bench.run(FROM_A, &fragment(port, id, false, 48)).is_empty());
        assert_eq!(bench.run(FROM_A, &fragment(port, id, true, 0)).len(), delivered);
    }
}

/// Builds an IPv6 packet from A to B with payload `behind` and next header `next`.
fn ipv6_packet(next: u8, behind: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let step = with_ip(MAC_A, Mac::ROUTER, "fd00:10:244:1::2", "fd00:10:244:1::3", 64);
    // The protocol number is a placeholder, overwritten below.
    step.write(&mut bytes, IpNumber(253), behind).unwrap();
    bytes[14 + 6] = next;
    bytes
}

#[test]
fn extension_headers_do_not_bypass_policy() {
    let rules = isolated(vec![allow(Peers::Everybody, &[(Protocol::Udp, 53)])]);
    let mut bench = bench(policies(1, ingress_of(B, rules)));
    let datagram = |port: u16| [&[0x0f, 0xa0][..], &port.to_be_bytes(), &[0, 8, 0, 0]].concat();
    let options = |next: u8| vec![next, 0, 1, 4, 0, 0, 0, 0];
    let fragment = |next: u8, field: u16, id: u8| {
        let [a, b] = field.to_be_bytes();
        vec![next, 0, a, b, 0, 0, 0, id]
    };
    let mut run = |bytes: Vec<u8>| bench.reason_for(FROM_A, &bytes).0;
    for (port, expected) in [(53, None), (54, INGRESS)] {
        let datagram = datagram(port);
        assert_eq!(run(ipv6_packet(17, &datagram)), expected);
        for header in [0, 60] {
            assert_eq!(
                run(ipv6_packet(header, &[options(17), datagram.clone()].concat())),
                expected
            );
        }
        let route = vec![17, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(run(ipv6_packet(43, &[route, datagram.clone()].concat())), expected);
        let chain = [options(60), options(44), fragment(17, 0, 1), datagram.clone()].concat();
        assert_eq!(run(ipv6_packet(0, &chain)), expected, "an atomic fragment");
        let first = [fragment(17, 1, 2), datagram].concat();
        assert_eq!(run(ipv6_packet(44, &first)), expected);
        assert_eq!(run(ipv6_packet(44, &[fragment(17, 8, 3), vec![0; 8]].concat())), LOST);
        if port == 53 {
            assert_eq!(run(ipv6_packet(44, &[fragment(17, 8, 2), vec![0; 8]].concat())), None);
        }
    }
    // Nested fragment headers could hide the transport header.
    let nested = [fragment(44, 1, 5), fragment(17, 1, 6), datagram(53)].concat();
    assert_eq!(run(ipv6_packet(44, &nested)), Some(Reason::Malformed));
    for unknown in [50, 59, 135, 253] {
        assert_eq!(
            run(ipv6_packet(unknown, &datagram(53))),
            INGRESS,
            "{unknown}: no ports, so no rule"
        );
    }
}
