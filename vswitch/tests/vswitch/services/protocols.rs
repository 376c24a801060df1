//! The translation of ICMP errors, fragments, GSO frames, IPv6 and SCTP.

use super::*;

#[test]
fn icmp_errors_are_translated_back_to_the_sender() {
    let mut bench = bench(Protocol::Udp, &[REMOTE]);
    let question = datagram(FROM_HOST, (EXTERNAL, 5000), (NODE, 30080));
    let (_, sent) = single(bench.run(FROM_HOST, &question));
    // The peer's error quotes the translated packet.
    let error = too_big(FROM_PEER, "10.244.2.1", SWITCH, &sent);
    let (egress, bytes) = single(bench.run(FROM_PEER, &error));
    let seen = look(&bytes);
    assert_eq!((egress, seen.source, seen.destination), (TO_HOST, ip(NODE), ip(EXTERNAL)));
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

    // Later fragments cannot be translated until the first has arrived.
    for (from, len) in [(1200, 1200), (2400, 608)] {
        let (reason, _) = bench.reason_for(FROM_A, &piece(8, from, len));
        assert_eq!(reason, Some(Reason::FragmentUnknown));
    }
    let out = bench.run(FROM_A, &piece(8, 0, 1200));
    let late = Vec::from_iter(out.iter().flat_map(|(_, bytes)| &bytes[34..]).copied());
    assert_eq!(late, together);
    assert!(out.iter().all(|(_, bytes)| bytes[30..34] == [10, 244, 2, 9]));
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
