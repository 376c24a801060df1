//! Explanations of Service traffic.

use super::*;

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
