//! Tracked flows: their direction, their errors and changes of the policies.

use super::*;

#[test]
fn request_in_reverse_direction_is_not_a_reply() {
    let mut bench = bench(policies(1, ingress_of(B, isolated(vec![]))));
    assert_eq!(tcp(&mut bench, (A, 80), (B, 4000), ACK), INGRESS, "unsolicited");
    assert_eq!(tcp(&mut bench, (B, 4000), (A, 80), SYN), None);
    assert_eq!(tcp(&mut bench, (A, 80), (B, 4000), SYN), INGRESS);
    assert_eq!(tcp(&mut bench, (A, 80), (B, 4000), SYN | ACK), None);
    assert_eq!(echo(&mut bench, B, A, 8, 0), None);
    assert_eq!(echo(&mut bench, A, B, 0, 0), None);
    assert_eq!(echo(&mut bench, A, B, 8, 0), INGRESS);
}

#[test]
fn untracked_non_syn_segment_is_not_a_reply() {
    // B is isolated for ingress first, then for egress.
    let mut bench = bench(policies(1, ingress_of(B, isolated(vec![]))));
    for (from, flags) in [(REMOTE, ACK), (A, SYN | ACK), (EXTERNAL, 0)] {
        assert_eq!(tcp(&mut bench, (from, 80), (B, 4000), flags), INGRESS, "{from}");
    }
    let mut bench = self::bench(policies(1, egress_of(B, isolated(vec![]))));
    for (to, flags) in [(REMOTE, ACK), (A, SYN | ACK), (EXTERNAL, 0)] {
        assert_eq!(tcp(&mut bench, (B, 4000), (to, 80), flags), EGRESS, "{to}");
    }
}

fn connection(client: End<'_>, server: End<'_>) -> Tuple {
    let (source, destination) = ((ip(client.0), client.1), (ip(server.0), server.1));
    Tuple { source, destination, protocol: FlowProtocol::Tcp }
}

#[test]
fn adopted_connection_is_evaluated_in_its_original_direction() {
    let mut restarted = bench(policies(1, ingress_of(B, isolated(vec![]))));
    let own = [connection((B, 4000), (REMOTE, 80)), connection((REMOTE, 5000), (B, 80))];
    let tables = tables_of(policies(1, ingress_of(B, isolated(vec![]))), Established::Recheck, &[]);
    adopt(&tables, restarted.switch.flows(), own, Instant::now());
    // Whichever end sends first, B's outbound connection continues and the inbound one is denied.
    assert_eq!(tcp(&mut restarted, (REMOTE, 80), (B, 4000), ACK), None);
    assert_eq!(tcp(&mut restarted, (B, 4000), (REMOTE, 80), ACK), None);
    assert_eq!(tcp(&mut restarted, (B, 80), (REMOTE, 5000), ACK), INGRESS);
    assert_eq!(tcp(&mut restarted, (REMOTE, 5000), (B, 80), ACK), INGRESS);
    assert_eq!(tcp(&mut restarted, (REMOTE, 80), (B, 4001), ACK), INGRESS, "never adopted");
}

#[test]
fn service_connections_are_not_adopted_untranslated() {
    let tables = || {
        let isolated = policies(1, ingress_of(A, isolated(vec![])));
        tables_of(isolated, Established::Recheck, &[REMOTE])
    };
    let mut bench = Bench::with_tables(tables());
    adopt(&tables(), bench.switch.flows(), [connection((A, 4000), (VIP, 80))], Instant::now());
    assert_eq!(bench.switch.flows().len(), 0);
    assert_eq!(tcp(&mut bench, (A, 4000), (VIP, 80), ACK), None);
    // The existing Service flow already covers the endpoint's side of the connection.
    adopt(&tables(), bench.switch.flows(), [connection((A, 4000), (REMOTE, 8080))], Instant::now());
    assert_eq!(bench.switch.flows().len(), 1);
    assert_eq!(tcp(&mut bench, (REMOTE, 8080), (A, 4000), ACK), None);
}

#[test]
fn flows_survive_handover() {
    let tables = || {
        let egress = policies(1, egress_of(A, isolated(vec![])));
        tables_of(egress, Established::Recheck, &[A])
    };
    let mut last = Bench::with_tables(tables());
    // A Service connection, a UDP flow, and a connection that was reset.
    assert_eq!(tcp(&mut last, (B, 4000), (VIP, 80), SYN), None);
    assert_eq!(tcp(&mut last, (A, 8080), (B, 4000), SYN | ACK), None);
    assert_eq!(tcp(&mut last, (B, 4000), (VIP, 80), ACK), None);
    assert_eq!(datagram(&mut last, (REMOTE, 53), (A, 5000)), None);
    assert_eq!(tcp(&mut last, (B, 4001), (A, 80), SYN), None);
    assert_eq!(tcp(&mut last, (A, 80), (B, 4001), RST), None);
    let saved = last.switch.flows().save(Instant::now());
    assert_eq!(saved.len(), 2, "{saved:?}");

    let mut next = Bench::with_tables(tables());
    assert_eq!(next.switch.flows().resume(&saved, Instant::now()), 2);
    // The endpoint sends first, and the client still sees the cluster IP.
    let (reason, sent) = next.reason_for(FROM_A, &tcp_bytes((A, 8080), (B, 4000), ACK));
    assert_eq!(reason, None);
    assert_eq!(&sent[0].1[26..30], &[10, 96, 0, 7]);
    assert_eq!(datagram(&mut next, (A, 5000), (REMOTE, 53)), None);
    assert_eq!(datagram(&mut next, (A, 5001), (REMOTE, 53)), EGRESS);
    assert_eq!(tcp(&mut next, (A, 80), (B, 4001), ACK), EGRESS);
}

/// Builds a "port unreachable" error from `source` to `destination` that quotes `about`.
fn unreachable(source: &str, destination: &str, about: &[u8]) -> Vec<u8> {
    let (_, from, to) = sender(source);
    let mut bytes = Vec::new();
    let kind = Icmpv4Type::DestinationUnreachable(etherparse::icmpv4::DestUnreachableHeader::Port);
    let step = with_ip(from, to, source, destination, 64);
    step.icmpv4(kind).write(&mut bytes, &about[14..(14 + 28).min(about.len())]).unwrap();
    bytes
}

#[test]
fn only_icmp_errors_about_tracked_flows_pass() {
    let mut bench = bench(policies(1, ingress_of(B, isolated(vec![]))));
    let sent = udp_bytes((B, 5000), (REMOTE, 53), b"x");
    assert_eq!(bench.reason_for(FROM_B, &sent).0, None);
    for teller in [REMOTE, OTHER_GATEWAY] {
        assert_eq!(bench.reason_for(FROM_PEER, &unreachable(teller, B, &sent)).0, None, "{teller}");
    }
    let never = udp_bytes((B, 5001), (REMOTE, 53), b"x");
    assert_eq!(bench.reason_for(FROM_PEER, &unreachable(REMOTE, B, &never)).0, INGRESS);
    let foreign = udp_bytes((A, 5000), (REMOTE, 53), b"x");
    assert_eq!(bench.reason_for(FROM_PEER, &unreachable(REMOTE, B, &foreign)).0, INGRESS);
    // Errors about an echo request pass too.
    assert_eq!(echo(&mut bench, B, REMOTE, 8, 77), None);
    let mut asked = sent.clone();
    asked[23] = 1;
    asked.truncate(34);
    asked.extend([8, 0, 0, 0, 0, 77, 0, 1]);
    assert_eq!(bench.reason_for(FROM_PEER, &unreachable(REMOTE, B, &asked)).0, None);
}

#[test]
fn policy_change_stops_denied_flows_in_both_directions() {
    let open = || isolated(vec![allow(Peers::Everybody, &[])]);
    for (established, stops) in [(Established::Recheck, true), (Established::Keep, false)] {
        for first_from_server in [false, true] {
            let before = tables_of(policies(1, ingress_of(B, open())), established, &[]);
            let mut bench = Bench::with_tables(before);
            assert_eq!(tcp(&mut bench, (A, 4000), (B, 80), SYN), None);
            assert_eq!(tcp(&mut bench, (B, 80), (A, 4000), SYN | ACK), None);
            let closed = policies(2, ingress_of(B, isolated(vec![])));
            bench.tables = tables_of(closed, established, &[]);
            let expected = if stops { INGRESS } else { None };
            if first_from_server {
                assert_eq!(tcp(&mut bench, (B, 80), (A, 4000), ACK), expected);
            }
            assert_eq!(tcp(&mut bench, (A, 4000), (B, 80), SYN), expected, "{established:?}");
            assert_eq!(tcp(&mut bench, (A, 4001), (B, 80), SYN), INGRESS);
            // The flow continues once a policy allows it again.
            bench.tables = tables_of(policies(3, ingress_of(B, open())), established, &[]);
            assert_eq!(tcp(&mut bench, (A, 4000), (B, 80), ACK), None);
        }
    }
}

#[test]
fn denied_flow_is_not_mistaken_for_a_new_one() {
    let open = || isolated(vec![allow(Peers::Everybody, &[])]);
    let (client, server) = ((A, 4000), (B, 80));
    for denied in [INGRESS, EGRESS] {
        let of = |generation, rules| {
            let policies = if denied == INGRESS {
                policies(generation, ingress_of(B, rules))
            } else {
                policies(generation, egress_of(A, rules))
            };
            tables_of(policies, Established::Recheck, &[])
        };
        // The opposite direction is allowed, so untracked segments could pass as a new flow.
        for ends in [[client, server], [server, client]] {
            let mut bench = Bench::with_tables(of(1, open()));
            assert_eq!(tcp(&mut bench, client, server, SYN), None);
            assert_eq!(tcp(&mut bench, server, client, SYN | ACK), None);
            assert_eq!(tcp(&mut bench, client, server, ACK), None);
            assert_eq!(datagram(&mut bench, client, server), None);
            assert_eq!(datagram(&mut bench, server, client), None);
            bench.tables = of(2, isolated(vec![]));
            for turn in 0..3 {
                for (from, to) in [(ends[0], ends[1]), (ends[1], ends[0])] {
                    assert_eq!(tcp(&mut bench, from, to, ACK), denied, "{from:?}, {turn}");
                    assert_eq!(datagram(&mut bench, from, to), denied, "{from:?}, {turn}");
                }
            }
            assert_eq!(bench.switch.flows().len(), 2);
            // The flow resumes once it is allowed again.
            bench.tables = of(3, open());
            assert_eq!(tcp(&mut bench, ends[0], ends[1], ACK), None);
            assert_eq!(datagram(&mut bench, ends[0], ends[1]), None);
            // The server can open its own connection between the same ports.
            bench.tables = of(4, isolated(vec![]));
            assert_eq!(tcp(&mut bench, client, server, ACK), denied);
            assert_eq!(tcp(&mut bench, server, client, SYN), None);
            assert_eq!(tcp(&mut bench, client, server, SYN | ACK), None);
            assert_eq!(tcp(&mut bench, client, server, SYN), denied);
            assert_eq!(bench.switch.flows().len(), 2);
        }
    }
}

#[test]
fn the_peer_of_a_denied_flow_opens_its_own_once_the_client_is_silent() {
    let (client, peer) = ((A, 4000), (B, 5060));
    let mut bench = bench(policies(1, egress_of(A, isolated(vec![allow(Peers::Everybody, &[])]))));
    assert_eq!(datagram(&mut bench, client, peer), None);
    bench.tables =
        tables_of(policies(2, egress_of(A, isolated(vec![]))), Established::Recheck, &[]);

    for _ in 0..5 {
        assert_eq!(datagram(&mut bench, client, peer), EGRESS);
        bench.now += std::time::Duration::from_secs(2);
        assert_eq!(datagram(&mut bench, peer, client), EGRESS, "it may be a reply");
    }

    bench.now += std::time::Duration::from_secs(2);
    assert_eq!(datagram(&mut bench, peer, client), None);
    assert_eq!(datagram(&mut bench, client, peer), None);
}
