//! External machines that route the pod range through this node.

use vswitch::tables::{EgressPath, EgressTable};

use super::*;

/// Returns an echo request or reply.
fn echo(from: Ingress, [source, destination]: [&str; 2], id: u16, is_request: bool) -> Vec<u8> {
    let (sender, to) = macs(from);
    let step = with_ip(sender, to, source, destination, 64);

    let mut bytes = Vec::new();
    let written = match (ip(source).is_ipv4(), is_request) {
        (true, true) => step.icmpv4_echo_request(id, 1).write(&mut bytes, b"ping"),
        (true, false) => step.icmpv4_echo_reply(id, 1).write(&mut bytes, b"ping"),
        (false, true) => step.icmpv6_echo_request(id, 1).write(&mut bytes, b"ping"),
        (false, false) => step.icmpv6_echo_reply(id, 1).write(&mut bytes, b"ping"),
    };
    written.unwrap();
    bytes
}

/// Returns the identifier of such a packet.
fn identifier(bytes: &[u8]) -> u16 {
    let [high, low, ..] = *bytes.last_chunk::<8>().unwrap();
    u16::from_be_bytes([high, low])
}

#[test]
fn pings_with_one_identifier_reach_a_remote_pod_and_return_to_their_senders() {
    for (clients, snat, pod) in
        [([EXTERNAL, ROUTER], SWITCH, REMOTE), ([EXTERNAL6, ROUTER6], SWITCH6, REMOTE6)]
    {
        let mut bench = bench(Protocol::Tcp, &[]);
        let sent = clients.map(|client| {
            let (egress, request) =
                single(bench.run(FROM_HOST, &echo(FROM_HOST, [client, pod], 5000, true)));
            assert_eq!((egress, look(&request).source), (Egress::Node(PEER), ip(snat)));
            identifier(&request)
        });
        assert_ne!(sent[0], sent[1]);

        for (client, id) in clients.into_iter().zip(sent) {
            let (egress, reply) =
                single(bench.run(FROM_PEER, &echo(FROM_PEER, [pod, snat], id, false)));
            let seen = look(&reply);
            assert_eq!((egress, seen.source, seen.destination), (TO_HOST, ip(pod), ip(client)));
            assert_eq!(identifier(&reply), 5000);
        }
    }
}

#[test]
fn a_reply_to_a_remote_pod_is_dropped() {
    let mut bench = bench(Protocol::Tcp, &[]);
    let accepted = tcp(FROM_HOST, (EXTERNAL, 443), (REMOTE, 40_000), SYN | ACK);

    for reply in [accepted, echo(FROM_HOST, [EXTERNAL, REMOTE], 1, false)] {
        assert_eq!(bench.reason_for(FROM_HOST, &reply).0, Some(Reason::ForeignSource));
    }
}

#[test]
fn a_servers_segment_is_no_clients_even_if_the_egress_holder_has_lost_its_flow() {
    let mut egress = EgressTable::new([]);
    egress.push(&[ip(REMOTE)].into(), &["0.0.0.0/0".parse().unwrap()], EgressPath::Host);
    let mut bench =
        Bench::with_tables(built(serving_builder(1, Vec::new()), |it| it.egress(egress.into())));

    let data = tcp(FROM_HOST, (EXTERNAL, 443), (REMOTE, 4000), ACK);
    let unchanged = (Egress::Node(PEER), end(EXTERNAL, 443), end(REMOTE, 4000));
    assert_eq!(bench.goes(FROM_HOST, &data), unchanged);
    assert_eq!(
        bench.goes(FROM_PEER, &tcp(FROM_PEER, (REMOTE, 4000), (EXTERNAL, 443), ACK)).0,
        TO_HOST
    );

    let (_, source, _) =
        bench.goes(FROM_HOST, &tcp(FROM_HOST, (EXTERNAL, 5000), (REMOTE, 80), SYN));
    assert_eq!(source, end(SWITCH, 5000), "a routed client gets SNAT");
}
