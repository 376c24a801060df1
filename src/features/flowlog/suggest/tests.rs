use objects::cluster::parse::parse;
use serde_json::json;

use super::*;
use crate::directory::Backend;
use crate::fixtures::{edge, total, workload};

/// Also checks that the result is valid.
fn suggested(
    edges: impl IntoIterator<Item = EdgeTotal>,
    current: &[Party],
    options: &Options,
) -> Suggestion {
    let mut report = Report::default();
    report.edges.extend(edges);
    let suggestion = suggest(&report, current, options);
    let parsed = parse(&suggestion.yaml().unwrap());
    assert_eq!((parsed.refused, parsed.accepted.len()), (Vec::new(), suggestion.policies.len()));
    suggestion
}

fn between(client: Party, server: Party) -> EdgeTotal {
    total(Edge { client: client.into(), server: server.into(), ..edge("", "", 443) })
}

#[test]
fn each_peer_gets_only_its_own_ports_and_the_rest_is_named() {
    let ping = total(Edge { protocol: "ICMP".into(), ..edge("web", "db", 0) });
    let edges = [
        total(edge("web", "db", 5432)),
        total(Edge { verdict: Verdict::Audited, ..edge("job", "db", 9187) }),
        EdgeTotal {
            answered: false,
            ..total(Edge { verdict: Verdict::Denied, ..edge("web", "db", 22) })
        },
        EdgeTotal { answered: false, ..total(edge("web", "db", 23)) },
        ping.clone(),
    ];
    let Suggestion { policies, notes, .. } =
        suggested(edges, &[workload("idle", "app=idle")], &Options::default());
    let from = |app| json!([{"podSelector": {"matchLabels": {"app": app}}}]);
    let rule = |app, port| json!({"from": from(app), "ports": [{"protocol": "TCP", "port": port}]});
    assert_eq!(policies[0]["spec"]["ingress"], json!([rule("web", 5432), rule("job", 9187)]));
    for (heading, end) in
        [(DENIED, "TCP 22"), (REFUSED, "TCP 23"), (PORTLESS, "ICMP"), (SILENT, "shop/idle")]
    {
        assert!(notes[heading].iter().all(|item| item.ends_with(end)), "{notes:?}");
    }
    let portless = suggested([ping], &[], &Options { portless: true, ..Options::default() });
    assert_eq!(portless.policies[0]["spec"]["ingress"], json!([{"from": from("web")}]));
}

#[test]
fn a_selector_has_further_labels_only_to_exclude_another_workload() {
    let own = workload("web", "app=web team=a track=true");
    for (other, expected, is_wider) in [
        ("app=db", json!({"matchLabels": {"app": "web"}}), false),
        ("app=web team=a track=no", json!({"matchLabels": {"app": "web", "track": "true"}}), false),
        (
            "app=web team=a track=true role=x",
            json!({"matchLabels": {"app": "web"}, "matchExpressions": [{"key": "role", "operator": "DoesNotExist"}]}),
            false,
        ),
        ("app=web team=a track=true", json!({"matchLabels": {"app": "web"}}), true),
    ] {
        let suggestion = suggested(
            [between(own.clone(), own.clone())],
            &[workload("other", other)],
            &Options::default(),
        );
        assert_eq!(suggestion.policies[0]["spec"]["podSelector"], expected);
        assert_eq!(suggestion.notes.contains_key(WIDER), is_wider);
    }
}

#[test]
fn other_clusters_and_system_namespaces_are_only_peers() {
    let of = |namespace: &str| Party { namespace: namespace.into(), ..workload("web", "app=web") };
    let edges = [between(of("west:shop"), of("shop")), between(of("shop"), of("kube-system"))];
    let policies = suggested(edges, &[], &Options::default()).policies;
    assert_eq!(policies.len(), 2);
    assert_eq!(
        policies[0]["spec"]["ingress"][0]["from"][0]["namespaceSelector"]["matchLabels"],
        json!({"weft.io/cluster": "west", "kubernetes.io/metadata.name": "shop"})
    );
}

#[test]
fn many_domains_and_odd_labels_stay_within_the_api() {
    let client = workload("My_App.", "app=010 role=no tier=1e3 release=null");
    let edges = (0..700)
        .map(|ix| between(client.clone(), Party::new(Kind::Domain, format!("h{ix}.example.org"))));
    let policies = suggested(edges, &[], &Options::default()).policies;
    let names = Vec::from_iter(policies.iter().map(|policy| &policy["metadata"]["name"]));
    assert_eq!(
        names,
        [
            "observed-shop.my-app",
            "observed-shop.my-app-2",
            "observed-my-app",
            "observed-default-deny"
        ]
    );
}

#[test]
fn stray_replies_open_no_port_and_a_shared_address_is_named() {
    let client = Party::new(Kind::Internet, "internet").into();
    let stray = total(Edge { client, protocol: "UDP".into(), ..edge("", "web", 38_560) });
    let server = Party {
        aliases: vec!["b.example.org".into()],
        ..Party::new(Kind::Domain, "a.example.org")
    };
    let edges =
        [EdgeTotal { answered: false, ..stray }, between(workload("web", "app=web"), server)];
    let Suggestion { policies, notes, .. } = suggested(edges, &[], &Options::default());
    assert!(policies.iter().all(|policy| policy["spec"]["ingress"].is_null()));
    assert!(notes[NEEDS_CRD].contains("shop/web"));
    assert!(notes[STRAY].contains("internet to shop/web UDP 38560"));
    assert!(notes[WIDER].iter().any(|note| note.starts_with("b.example.org")));
}

#[test]
fn uncertain_selectors_and_ports_are_named() {
    let probe = total(Edge { protocol: "UDP".into(), ..edge("web", "db", 33_434) });
    let edges = [
        between(workload("task", "attempt=1"), workload("primary", "role=primary db=a")),
        EdgeTotal { answered: false, ..probe },
        total(edge("web", "ftp", 44_810)),
    ];
    let notes =
        suggested(edges, &[workload("primary", "role=primary db=b")], &Options::default()).notes;
    assert!(notes[RANDOM_PORT].contains("shop/web to shop/ftp TCP 44810"));
    assert!(notes[GUESSED].contains("shop/task: attempt=1"));
    assert!(notes[WIDER].iter().any(|note| note.ends_with("label db differs")));
    assert!(notes[STRAY].contains("shop/web to shop/db UDP 33434"));
}

#[test]
fn a_job_is_told_from_a_deployment_with_the_same_labels() {
    let edge = between(workload("backup", "app=shop job-name=*"), workload("shop", "app=shop"));
    let policies = suggested([edge], &[], &Options::default()).policies;
    for (policy, operator) in [(&policies[0], "Exists"), (&policies[1], "DoesNotExist")] {
        let job = json!({"key": "job-name", "operator": operator});
        let expected = json!({"matchLabels": {"app": "shop"}, "matchExpressions": [job]});
        assert_eq!(policy["spec"]["podSelector"], expected);
    }
}

#[test]
fn a_selector_avoids_the_labels_that_a_new_pod_may_lack() {
    let other = [workload("worker", "app=shop deploy=7f type=worker")];
    for (name, own, expected, is_guess) in [
        ("shop", "app=shop deploy=3a type=web", "app=shop type=web", true),
        ("api", "app=api release=v1.4.2", "app=api", false),
        ("prod-api", "app=api release=prod", "app=api release=prod", false),
        ("pg", "cluster-name=pg role=primary", "cluster-name=pg", false),
        ("client", "role=client team=a", "role=client", true),
    ] {
        let edge = between(workload(name, own), workload(name, own));
        let Suggestion { policies, notes, .. } = suggested([edge], &other, &Options::default());
        let expected = json!({"matchLabels": workload(name, expected).labels});
        assert_eq!(policies[0]["spec"]["podSelector"], expected);
        assert_eq!(notes.contains_key(GUESSED), is_guess, "{name}");
    }
}

#[test]
fn only_answered_traffic_beyond_the_limits_makes_a_suggestion_partial() {
    for answered in [false, true] {
        let sum = between(Party::new(Kind::Other, "(other)"), workload("web", "app=web"));
        let edges = [EdgeTotal { answered, ..sum }, total(edge("web", "db", 80))];
        assert_eq!(suggested(edges, &[], &Options::default()).is_partial, answered);
    }
}

#[test]
fn a_client_may_reach_all_endpoints_of_its_service_and_dns_over_tcp() {
    let entry = |service: &str, port_name: &str, protocol: &str, port, backends: &[(&str, u16)]| {
        let backend =
            |(name, port): &(&str, u16)| Backend { server: edge("", name, 0).server, port: *port };
        ServiceEntry {
            service: format!("shop/{service}"),
            port_name: port_name.into(),
            port,
            protocol: protocol.into(),
            is_headless: false,
            backends: backends.iter().map(backend).collect(),
        }
    };
    let services = vec![
        entry("api", "http", "TCP", 80, &[("api", 8080), ("canary", 9090)]),
        entry("api", "admin", "TCP", 81, &[("api", 8081)]),
        entry("dns", "dns", "UDP", 53, &[("dns", 5353)]),
        entry("dns", "dns-tcp", "TCP", 53, &[("dns", 5353)]),
    ];
    let udp = |edge| Edge { protocol: "UDP".into(), ..edge };
    let edges = [
        Edge { service: Some("shop/api:http".into()), ..edge("web", "api", 8080) },
        Edge { service: Some("shop/dns:dns".into()), ..udp(edge("web", "dns", 5353)) },
        udp(edge("web", "bind", 53)),
    ];

    let Suggestion { notes, policies, .. } =
        suggested(edges.map(total), &[], &Options { services, ..Options::default() });
    assert_eq!(
        Vec::from_iter(&notes[IMPLIED]),
        [
            "shop/web to shop/bind TCP 53",
            "shop/web to shop/canary TCP 9090",
            "shop/web to shop/dns TCP 5353"
        ]
    );
    let canary = policies.iter().find(|policy| policy["metadata"]["name"] == "observed-canary");
    assert_eq!(canary.unwrap()["spec"]["ingress"][0]["ports"][0]["port"], 9090);
}
