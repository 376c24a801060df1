//! Policies and `weft explain` across a link.

use std::time::Duration;

use lab::{Lab, LabConfig};
use plan::explain::{Query, Verdict};

use super::{DIG, PATIENCE, WEB, linked, resolve, server};
use crate::common::links::{apply, exported, link_status};
use crate::common::manual::shell;
use crate::common::place::pod;
use crate::common::service::{Connection, address, serve, tcp};
use crate::common::{eventually, require_programs, within};

const WEST: &str = "{matchLabels: {weft.io/cluster: west}}";

fn policy(direction: &str, peer: &str) -> String {
    let (field, peers) =
        if direction == "Ingress" { ("ingress", "from") } else { ("egress", "to") };
    format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: p, namespace: lab}}, \
         spec: {{podSelector: {{}}, policyTypes: [{direction}], {field}: [{{{peers}: [{peer}]}}]}}}}"
    )
}

fn denial(namespaces: &str) -> String {
    format!(
        "{{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {{name: deny}}, \
         spec: {{tier: Baseline, priority: 1, subject: {{namespaces: {{}}}}, \
         ingress: [{{action: Deny, from: [{{namespaces: {namespaces}}}]}}]}}}}"
    )
}

/// Waits until a connection from one node's pod to another's, and its explanation, have this outcome.
#[track_caller]
fn expect(lab: &Lab, from: &str, (cluster, to): (&str, &str), passes: bool) {
    let client = lab.namespace(&format!("{from}-p1")).unwrap();
    let server = server(lab, from, cluster, &format!("{to}-p1"));
    let query = Query {
        from: format!("lab/{from}-p1"),
        to: server.ip().to_string(),
        port: "80".into(),
        protocol: None,
        node: None,
    };
    within(PATIENCE, || {
        let answer = lab.admin(from).unwrap().explain(&query).unwrap().answer;
        let is_right =
            (answer.verdict != Verdict::Drop) == passes && !answer.reason.contains("unknown");
        is_right.then_some(()).ok_or_else(|| format!("{answer:?}"))
    });
    let limit = Duration::from_millis(if passes { 3000 } else { 500 });
    eventually("the connection agrees", || {
        Connection::open_within(&client, server, limit).is_ok() == passes
    });
}

#[test]
fn a_selector_matches_remote_pods_only_if_it_names_their_cluster() {
    let lab = linked(LabConfig::new("remote"), &["n1", "n2", "n3"], &["n4"]);
    let of_app = |app: &str| {
        format!("{{namespaceSelector: {WEST}, podSelector: {{matchLabels: {{app: {app}}}}}}}")
    };
    let not_east = "{namespaceSelector: {matchExpressions: [{key: weft.io/cluster, operator: NotIn, values: [east]}]}}";
    let peers = [
        ("{podSelector: {}}", false),
        (&of_app("lab"), true),
        ("{namespaceSelector: {}}", false),
        ("{ipBlock: {cidr: 241.0.0.0/16}}", true),
        ("{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: lab}}}", false),
        (&format!("{{namespaceSelector: {WEST}}}"), true),
        (not_east, false),
        (&of_app("lab"), true),
        (&of_app("other"), false),
        ("{ipBlock: {cidr: 0.0.0.0/0}}", true),
        ("{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8]}}", false),
    ];
    for (peer, passes) in peers {
        println!("{peer}");
        apply(&lab, "n3", &policy("Ingress", peer));
        expect(&lab, "n4", ("east", "n3"), passes);
    }
    // The other cluster's hosts get none of the trust that this one's have.
    let (host, to) = (lab.namespace("n4").unwrap(), server(&lab, "n4", "east", "n3-p1"));
    assert!(Connection::open_within(&host, to, Duration::from_secs(1)).is_err());
    // No remote pod reaches a host, whether that is a gateway or not.
    for node in ["n1", "n3"] {
        serve(&lab, node, 80);
        let of_pod = server(&lab, "n4", "east", &format!("{node}-p1")).ip().to_string();
        let of_host = format!("{}.1", of_pod.rsplit_once('.').unwrap().0);
        let explain = format!(
            "weft explain --lab remote --node n4 --from lab/n4-p1 --to {of_host} --port 80 || true"
        );
        let explained = shell(&lab, &explain);
        assert!(explained.contains("nodes accept no connections"), "{explained}");
        let (client, to) =
            (lab.namespace("n4-p1").unwrap(), format!("{of_host}:80").parse().unwrap());
        assert!(Connection::open_within(&client, to, Duration::from_millis(500)).is_err());
    }
    // Replies pass, and each gateway gets the answers to its own questions.
    for node in ["n1", "n2", "n3"] {
        expect(&lab, node, ("west", "n4"), true);
    }

    for (peer, passes) in [("{namespaceSelector: {}}", false), (&of_app("lab"), true)] {
        apply(&lab, "n3", &policy("Egress", peer));
        expect(&lab, "n3", ("west", "n4"), passes);
    }
    shell(&lab, "weft delete --node n3 -n lab networkpolicy p");
    let not_lab = "{key: kubernetes.io/metadata.name, operator: NotIn, values: [lab]}";
    for (namespaces, passes) in [
        ("{}".to_owned(), false),
        (WEST.replace("west", "east"), true),
        (format!("{{matchExpressions: [{not_lab}]}}"), false),
        (
            format!("{{matchLabels: {{weft.io/cluster: west}}, matchExpressions: [{not_lab}]}}"),
            true,
        ),
        (WEST.to_owned(), false),
    ] {
        apply(&lab, "n3", &denial(&namespaces));
        expect(&lab, "n4", ("east", "n3"), passes);
    }
    // A rule that needs labels does not wait for those of a host.
    apply(&lab, "n3", &denial("{matchLabels: {quarantine: 'true'}}"));
    within(PATIENCE, || tcp(&host, to));
    let explained = shell(
        &lab,
        &format!("weft explain --lab remote --node n4 --from n4 --to {} --port 80", to.ip()),
    );
    assert!(explained.contains("which admits it"), "{explained}");
    shell(&lab, "weft delete --node n3 clusternetworkpolicy deny");

    // The label also names this cluster.
    apply(
        &lab,
        "n3",
        &policy("Ingress", &format!("{{namespaceSelector: {}}}", WEST.replace("west", "east"))),
    );
    expect(&lab, "n4", ("east", "n3"), false);
    let local = (address(&pod(&lab, "n3-p1").addresses, true), 80).into();
    within(PATIENCE, || tcp(&lab.namespace("n2-p1").unwrap(), local));
    // It outlasts the last link.
    shell(&lab, "weft link remove --node n3 west");
    eventually("the link is gone", || link_status(&lab, "n3", "west").is_none());
    tcp(&lab.namespace("n2-p1").unwrap(), local).unwrap();
    lab.finish();
}

#[test]
fn admin_rules_match_an_import_by_name_and_a_remote_pod_by_its_named_port() {
    require_programs(&[DIG]);
    let lab = linked(LabConfig::new("named"), &["n1"], &["n2"]);
    let declared = "{apiVersion: v1, kind: Pod, metadata: {name: n2-p1, namespace: lab, labels: {app: lab}}, \
                    spec: {containers: [{name: c, image: i, ports: [{name: http, containerPort: 80}]}]}}";
    apply(&lab, "n2", &(exported("web", WEB) + declared));
    let admin = |rules: &str| {
        let policy = format!(
            "{{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {{name: a}}, \
             spec: {{tier: Admin, priority: 1, subject: {{namespaces: {{}}}}, egress: [{rules}]}}}}"
        );
        apply(&lab, "n1", &policy);
    };
    let (client, direct) = (lab.namespace("n1-p1").unwrap(), server(&lab, "n1", "west", "n2-p1"));
    let passes = |to| Connection::open_within(&client, to, Duration::from_secs(1)).is_ok();
    let import = resolve(&lab, "n1-p1", "web");
    eventually("it passes", || passes(import));

    admin("{action: Deny, to: [{namespaces: {}}], protocols: [{destinationNamedPort: http}]}");
    eventually("the named port is denied", || !passes(direct));
    admin(
        "{action: Accept, to: [{domainNames: [web.lab.svc.clusterset.local]}]}, {action: Deny, to: [{networks: [0.0.0.0/0]}]}",
    );
    eventually("the name allows the import", || passes(resolve(&lab, "n1-p1", "web")));
    assert!(!passes(direct));
    lab.finish();
}
