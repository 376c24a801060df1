//! Flows across changes of a Service, port collisions, and the selection of endpoints.

use std::time::Instant;

use vswitch::pipeline::cache::Checker;

use super::*;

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
        builder.absent(absent.iter().map(|prefix| prefix.parse().unwrap()));
        builder.build()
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
fn a_connection_to_a_node_keeps_its_path_while_that_node_comes_and_goes() {
    const OTHER: &str = "192.0.2.77";
    let builder = |is_present: bool| {
        let mut table = ServiceTableBuilder::new(vec!["10.96.0.0/16".parse().unwrap()]);
        table.set(service(Protocol::Tcp, ready(&[OTHER]))).unwrap();
        let mut builder = tables_builder();
        builder.port(PortIx::HOST, host_port());
        builder.services(Arc::new(table.build(1)));
        if is_present {
            let mut peer = tables_builder().build().peer(PEER).unwrap().clone();
            peer.underlay.set_ip(ip(OTHER));
            peer.leases = vec!["10.244.77.0/24".parse().unwrap()];
            builder.peer(peer);
        }
        builder.absent((!is_present).then(|| ip(OTHER).into()));
        builder
    };
    let tables = |is_present| builder(is_present).build();
    let (tunnel, host) = (Egress::Node(vswitch::port::NodeIx(2)), Egress::Port(PortIx::HOST));
    for to in [(VIP, 80), (OTHER, 8080)] {
        let from = |port, flags| tcp(FROM_A, (A, port), to, flags);
        let mut bench = Bench::with_tables(tables(true));
        assert_eq!(bench.goes(FROM_A, &from(1000, SYN)).0, tunnel);

        bench.tables = tables(false);
        assert_eq!(bench.reason_for(FROM_A, &from(1000, ACK)).0, Some(Reason::Awaited));
        for flags in [SYN, ACK] {
            assert_eq!(bench.goes(FROM_A, &from(1001, flags)).0, host);
        }

        bench.tables = tables(true);
        assert_eq!(bench.goes(FROM_A, &from(1000, ACK)).0, tunnel);
        assert_eq!(bench.goes(FROM_A, &from(1001, ACK)).0, host);

        // Required encryption ends the detour.
        bench.tables = built(builder(true), |it| it.withheld_hosts([ip(OTHER)].into()));
        assert_eq!(bench.goes(FROM_A, &from(1001, ACK)).0, tunnel);
    }
}

#[test]
fn another_host_waits_for_the_tunnel_to_a_new_frontend() {
    let other = tables_builder().build().peer(PEER).unwrap().underlay.ip().to_string();
    let reason = |client: &str, pod, new: &[&str]| {
        let new = new.iter().map(|pod| (ip(pod), 8080).into()).collect();
        let precautions = Precautions { new_endpoints: Some(new), ..Precautions::default() };
        let tables = built(serving_builder(1, Vec::new()), |it| it.precautions(precautions));
        let request = tcp(FROM_HOST, (client, 1000), (pod, 8080), SYN);
        Bench::with_tables(tables).reason_for(FROM_HOST, &request).0
    };

    for pod in [B, REMOTE] {
        assert_eq!(reason(&other, pod, &[pod]), Some(Reason::Awaited));
        assert_eq!(reason(EXTERNAL, pod, &[pod]), None);
        assert_eq!(reason(&other, pod, &[A]), None, "it may forward for a container");
    }
}

#[test]
fn another_hosts_connection_does_not_continue_beside_the_tunnel() {
    let other = tables_builder().build().peer(PEER).unwrap().underlay.ip().to_string();
    let precautions = Precautions { new_endpoints: Some([].into()), ..Precautions::default() };
    let builder = serving_builder(1, vec![service(Protocol::Tcp, ready(&[B]))]);
    let tables = built(builder, |it| it.precautions(precautions));

    let segment = tcp(FROM_HOST, (&other, 1000), (B, 8080), ACK);
    assert_eq!(Bench::with_tables(tables).reason_for(FROM_HOST, &segment).0, Some(Reason::Awaited));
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
fn an_idle_udp_flow_is_saved_only_while_its_endpoint_is_in_the_service() {
    let mut bench = bench(Protocol::Udp, &[REMOTE]);
    let saved = |bench: &Bench| {
        let checker =
            Checker { tables: &bench.tables, flows: bench.switch.flows(), now: Instant::now() };
        checker.flows_to_save().len()
    };
    bench.goes(FROM_A, &datagram(FROM_A, (A, 4000), (VIP, 80)));
    bench.goes(FROM_HOST, &datagram(FROM_HOST, (EXTERNAL, 4000), (BALANCER, 80)));

    bench.change(2, vec![service(Protocol::Udp, ready(&[B, REMOTE]))]);
    assert_eq!(saved(&bench), 2);

    bench.change(3, vec![service(Protocol::Udp, ready(&[B]))]);
    assert_eq!(saved(&bench), 0);
}

#[test]
fn affinity_can_be_switched_under_the_local_policy() {
    let mut bench = bench(Protocol::Tcp, &[]);
    let timeout = Some(Duration::from_secs(10_800));
    for (generation, affinity, expected) in [(2, timeout, 1), (3, None, 2), (4, timeout, 1)] {
        let all = service(Protocol::Tcp, ready(&[A, B, REMOTE]));
        let local = ServicePort { external_policy: TrafficPolicy::Local, affinity, ..all };
        bench.change(generation, vec![local]);

        let first_port = u16::try_from(generation).unwrap() * 1000;
        let servers = BTreeSet::from_iter((first_port..first_port + 40).map(|port| {
            bench.goes(FROM_HOST, &tcp(FROM_HOST, (EXTERNAL, port), (BALANCER, 80), SYN)).2
        }));
        assert_eq!(servers.len(), expected, "{affinity:?}");
        assert!(!servers.contains(&end(REMOTE, 8080)));
    }
}
