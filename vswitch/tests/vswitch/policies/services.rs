//! Policies for translated traffic.

use super::*;

/// An endpoint's reply can reveal a port collision, but must not allow new connections.
#[test]
fn endpoint_reply_does_not_open_client_ingress() {
    let nobody = ingress_of(A, isolated(vec![]));
    let tables = tables_of(policies(1, nobody), Established::Recheck, &[B]);
    let mut bench = Bench::with_tables(tables);
    assert_eq!(tcp(&mut bench, (B, 8080), (A, 4000), SYN), INGRESS);
    assert_eq!(tcp(&mut bench, (A, 4000), (VIP, 80), SYN), None);
    // Reply as if the client also had a direct connection.
    assert_eq!(tcp(&mut bench, (B, 8080), (A, 4000), ACK), None);
    for port in [4000, 4001] {
        assert_eq!(tcp(&mut bench, (B, 8080), (A, port), SYN), INGRESS);
    }
    assert_eq!(tcp(&mut bench, (B, 8080), (A, 4001), ACK), INGRESS);
}

#[test]
fn service_traffic_is_evaluated_on_real_client_and_endpoint() {
    let web = || isolated(vec![allow(peers(&[WEB], &[]), &[(Protocol::Tcp, 8080)])]);
    let of = |endpoint: &str, policies| {
        Bench::with_tables(tables_of(policies, Established::Recheck, &[endpoint]))
    };
    let mut ours = of(B, policies(1, ingress_of(B, web())));
    assert_eq!(tcp(&mut ours, (A, 4000), (VIP, 80), SYN), None);
    assert_eq!(tcp(&mut ours, (B, 8080), (A, 4000), SYN | ACK), None);
    assert_eq!(tcp(&mut ours, (SMALL, 4000), (VIP, 80), SYN), INGRESS);
    assert_eq!(tcp(&mut ours, (SMALL, 4000), (VIP, 80), SYN), INGRESS, "the flow is not kept");
    assert_eq!(tcp(&mut ours, (EXTERNAL, 4000), (NODE, 30080), SYN), INGRESS);
    assert_eq!(tcp(&mut ours, (B, 4000), (VIP, 80), SYN), None, "hairpin");

    // Egress rules match the endpoint's address and port, not the Service's.
    let to = |port| isolated(vec![allow(peers(&[], &["10.244.1.3/32"]), &[(Protocol::Tcp, port)])]);
    let mut theirs = of(B, policies(1, egress_of(A, to(8080))));
    assert_eq!(tcp(&mut theirs, (A, 4000), (VIP, 80), SYN), None);
    let mut theirs = of(B, policies(1, egress_of(A, to(80))));
    assert_eq!(tcp(&mut theirs, (A, 4000), (VIP, 80), SYN), EGRESS);

    // A remote pod's switch saw only the node address of a host port, so this node evaluates the
    // pod's egress rules again after DNAT.
    let nodes = || isolated(vec![allow(peers(&[], &["192.0.2.0/24"]), &[])]);
    let mut theirs = of(B, policies(1, egress_of(REMOTE, nodes())));
    assert_eq!(tcp(&mut theirs, (REMOTE, 4000), (NODE, 8443), SYN), EGRESS);
    let mut theirs = of(B, policies(1, egress_of(REMOTE, to(8080))));
    assert_eq!(tcp(&mut theirs, (REMOTE, 4000), (NODE, 8443), SYN), None);

    // SNAT hides the external client from a remote pod, so this node evaluates its ingress rules.
    let outside = || isolated(vec![allow(peers(&[], &["203.0.113.0/28"]), &[])]);
    let mut far = of(REMOTE, policies(1, ingress_of(REMOTE, outside())));
    assert_eq!(tcp(&mut far, (EXTERNAL, 4000), (NODE, 30080), SYN), None);
    assert_eq!(tcp(&mut far, ("203.0.113.99", 4000), (NODE, 30080), SYN), INGRESS);
    assert_eq!(tcp(&mut far, (A, 4000), (VIP, 80), SYN), None, "left to the pod's own node");
    // The same applies when the external client addresses the pod directly.
    assert_eq!(tcp(&mut far, (EXTERNAL, 4001), (REMOTE, 80), SYN), None);
    assert_eq!(tcp(&mut far, ("203.0.113.99", 4001), (REMOTE, 80), SYN), INGRESS);
    let mut nobody = of(UNKNOWN, policies(1, |_, _| {}));
    assert_eq!(tcp(&mut nobody, (EXTERNAL, 4000), (NODE, 30080), SYN), PENDING);

    // Traffic from a peer's SNAT address is already evaluated, and is accepted only from that peer.
    let mut near = of(B, policies(1, ingress_of(B, isolated(vec![]))));
    assert_eq!(tcp(&mut near, (OTHER_SWITCH, 4000), (B, 8080), SYN), None);
    assert_eq!(tcp(&mut near, (OTHER_GATEWAY, 4000), (B, 8080), SYN), INGRESS);
    assert_eq!(
        tcp(&mut near, (OTHER_SWITCH, 4001), (NODE, 8443), SYN),
        INGRESS,
        "it has not seen the pod"
    );
    let forged = tcp_bytes((OTHER_SWITCH, 4000), (B, 8080), SYN);
    assert_eq!(near.reason_for(Ingress::Node(OTHER_PEER), &forged).0, Some(Reason::VxlanSource));
}

#[test]
fn audit_mode_does_not_open_the_pods_of_a_stricter_node() {
    let audited = |address: &str, subject: &mut Subject| {
        subject.audit = true;
        ingress_of(REMOTE, isolated(vec![]))(address, subject);
    };
    let verdict = |precautions| {
        let builder = builder_of(policies(1, audited), Established::Recheck, &[REMOTE]);
        let tables = built(builder, |it| it.precautions(precautions));
        tcp(&mut Bench::with_tables(tables), (EXTERNAL, 4000), (NODE, 30080), SYN)
    };

    assert_eq!(verdict(Precautions::default()), None);
    assert_eq!(
        verdict(Precautions { stricter: [PEER_VTEP].into(), ..Precautions::default() }),
        INGRESS
    );
}

#[test]
fn policy_change_applies_to_service_flows() {
    let all = || isolated(vec![allow(Peers::Everybody, &[])]);
    let of = |generation, rules| {
        tables_of(policies(generation, ingress_of(B, rules)), Established::Recheck, &[B])
    };
    let mut bench = Bench::with_tables(of(1, all()));
    assert_eq!(tcp(&mut bench, (SMALL, 4000), (VIP, 80), SYN), None);
    assert_eq!(tcp(&mut bench, (B, 8080), (SMALL, 4000), SYN | ACK), None);
    bench.tables = of(2, isolated(vec![]));
    assert_eq!(tcp(&mut bench, (B, 8080), (SMALL, 4000), ACK), INGRESS);
    assert_eq!(tcp(&mut bench, (SMALL, 4000), (VIP, 80), ACK), INGRESS);
    assert_eq!(
        tcp(&mut bench, (B, 8080), (SMALL, 4000), ACK),
        INGRESS,
        "not treated as a new flow from B"
    );
    bench.tables = of(3, None);
    assert_eq!(tcp(&mut bench, (SMALL, 4001), (VIP, 80), SYN), None);
}

#[test]
fn new_external_ip_applies_to_tracked_flow_even_after_a_reply() {
    let external = |name: &str, address: &str, port| ServicePort {
        name: name.to_owned(),
        family: Family::V4,
        protocol: Protocol::Tcp,
        frontends: vec![Frontend::ExternalIp { address: ip(address), port }],
        endpoints: vec![Endpoint {
            address: ip(B),
            port: 8080,
            is_local: true,
            is_near: true,
            state: EndpointState::Ready,
        }],
        internal_policy: TrafficPolicy::Cluster,
        external_policy: TrafficPolicy::Cluster,
        algorithm: Algorithm::Maglev,
        affinity: None,
    };
    let tables = |generation, services: Vec<ServicePort>| {
        let mut table = ServiceTableBuilder::new(vec![]);
        services.into_iter().for_each(|service| table.set(service).unwrap());
        let mut builder = tables_builder();
        builder.port(PortIx::HOST, host_port());
        builder.services(Arc::new(table.build(generation)));
        let rules = isolated(vec![allow(Peers::Everybody, &[])]);
        builder.policies(Arc::new(policies(1, egress_of(A, rules))), Established::Recheck);
        builder.build()
    };
    // A Service uses a port on A's address, so replies to A also go through Service lookup.
    let own = || external("shop/own:", A, 9999);
    let mut bench = Bench::with_tables(tables(1, vec![own()]));
    let egress = |bench: &mut Bench, source: End<'_>, destination: End<'_>, flags| {
        let out = bench.run(sender(source.0).0, &tcp_bytes(source, destination, flags));
        out.into_iter().map(|(egress, _)| egress).collect::<Vec<_>>()
    };
    let (client, outside) = ((A, 4000), (EXTERNAL, 80));
    assert_eq!(egress(&mut bench, client, outside, SYN), [Egress::Port(PortIx::HOST)]);
    assert_eq!(egress(&mut bench, outside, client, SYN | ACK), [Egress::Port(POD_A)]);
    bench.tables = tables(2, vec![own(), external("shop/taken:", EXTERNAL, 80)]);
    assert_eq!(egress(&mut bench, outside, client, ACK), [Egress::Port(POD_A)]);
    assert_eq!(egress(&mut bench, client, outside, ACK), [Egress::Port(POD_B)]);
}
