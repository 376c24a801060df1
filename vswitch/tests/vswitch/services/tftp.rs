//! TFTP servers, which answer from a new port (RFC 1350 §4).

use super::*;

const CLIENT: End<'_> = (EXTERNAL, 4000);

fn tftp_service(server: &str) -> ServicePort {
    service(Protocol::Udp, vec![endpoint(server, 69, EndpointState::Ready)])
}

#[test]
fn a_transfer_has_the_address_that_the_client_has_asked_and_outlasts_a_change() {
    for (server, from, to) in
        [(B, FROM_B, Egress::Port(POD_B)), (REMOTE, FROM_PEER, Egress::Node(PEER))]
    {
        let mut bench = Bench::with_tables(serving(1, vec![tftp_service(server)]));
        let request = datagram(FROM_HOST, CLIENT, (BALANCER, 80));
        assert_eq!(bench.goes(FROM_HOST, &request), (to, end(SWITCH, 4000), end(server, 69)));

        let data = datagram(from, (server, 50_000), (SWITCH, 4000));
        assert_eq!(bench.goes(from, &data), (TO_HOST, end(BALANCER, 50_000), end(EXTERNAL, 4000)));

        bench.change(2, vec![tftp_service(server)]);
        let acknowledgment = datagram(FROM_HOST, CLIENT, (BALANCER, 50_000));
        assert_eq!(
            bench.goes(FROM_HOST, &acknowledgment),
            (to, end(SWITCH, 4000), end(server, 50_000))
        );
    }
}

#[test]
fn only_the_server_that_was_asked_begins_a_transfer() {
    let mut bench = Bench::with_tables(serving(1, vec![tftp_service(B)]));
    bench.goes(FROM_HOST, &datagram(FROM_HOST, CLIENT, (BALANCER, 80)));

    for (from, sender, port) in [(FROM_A, A, 4000), (FROM_B, B, 4001)] {
        let (_, out) = bench.reason_for(from, &datagram(from, (sender, 50_000), (SWITCH, port)));
        assert!(
            out.iter().all(|(egress, _)| *egress != TO_HOST),
            "{sender} has reached the client"
        );
    }
}

#[test]
fn the_local_policy_keeps_the_clients_address() {
    let service = ServicePort { external_policy: TrafficPolicy::Local, ..tftp_service(B) };
    let mut bench = Bench::with_tables(serving(1, vec![service]));

    let (_, source, _) = bench.goes(FROM_HOST, &datagram(FROM_HOST, CLIENT, (BALANCER, 80)));
    assert_eq!(source, end(EXTERNAL, 4000));
}
