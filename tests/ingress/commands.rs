//! `weft ingress check` and `weft explain --url`, which must agree with the proxy.

use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::manifests::Site;
use crate::proxy::{Files, WEFT};

const SITE: Site = Site { number: 1, class: "nginx" };

#[test]
fn misspelled_kind_fails_the_check() {
    for (kind, code) in [("Ingress", 0), ("ingress", 1), ("INGRESS", 1)] {
        let mut objects = objects("{}");
        objects[0]["kind"] = kind.into();
        let output = weft("ingress check", &objects);
        assert_eq!(output.status.code(), Some(code), "{kind}: {output:?}");
    }
}

#[test]
fn allow_snippets_applies_offline() {
    let objects = objects("annotations: {configuration-snippet: return 410;}");
    for (flag, code, status) in [("", 1, 503), ("--allow-snippets", 0, 410)] {
        let output = weft(&format!("ingress check {flag}"), &objects);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert_eq!(explain(flag, &objects)["status"], status, "{flag}");
    }
}

#[test]
fn configmap_applies_offline() {
    let mut objects = objects("{}");
    let configmap = |name, data| {
        let metadata = json!({"name": name});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
    };
    objects.push(configmap("secure", json!({"force-ssl-redirect": "true"})));
    objects.push(configmap("firewall", json!({"enable-modsecurity": "true"})));
    assert_eq!(explain("", &objects)["verdict"], "forward");
    for (name, code, status) in [("secure", 0, 308), ("firewall", 1, 503)] {
        let flag = format!("--configmap default/{name}");
        let output = weft(&format!("ingress check {flag}"), &objects);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert_eq!(explain(&flag, &objects)["status"], status, "{name}");
    }
}

#[test]
fn passthrough_to_a_plain_port_gets_a_warning() {
    for (port, is_warned) in [(80, true), (443, false)] {
        let mut objects = objects("annotations: {ssl-passthrough: true}");
        objects[0]["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["port"] =
            json!({"number": port});
        let output = format!("{:?}", weft("ingress check", &objects));
        assert_eq!(output.contains("ssl-passthrough sends TLS"), is_warned, "{output}");
    }
}

#[test]
fn explain_names_the_listener_and_the_rule_or_why_a_route_is_not_attached() {
    let objects = objects(
        "api:
        Gateway main: {listeners: [{name: http, port: 80, protocol: HTTP}]}
        Gateway other: {listeners: [{name: plain, port: 80, protocol: HTTP}]}
        HTTPRoute lost: {parentRefs: [{name: main, sectionName: https}]}
        HTTPRoute shop: {rules: [{to: web}, {name: writes, to: api, matches: [{method: PUT}]}]}",
    );
    for (flags, expected) in [
        ("", json!(["row-1/main/http", "0", "row-1/web:8000"])),
        ("-X PUT", json!(["row-1/main/http", "writes", "row-1/api:8000"])),
        ("--gateway row-1/other", json!(["row-1/other/plain", null, null])),
    ] {
        let answer = explain(flags, &objects);
        assert_eq!(json!([answer["listener"], answer["rule"], answer["service"]]), expected);
        assert!(
            answer["notes"].to_string().contains("row-1/lost: Gateway main: NoMatchingParent"),
            "{answer}"
        );
    }
    let output = weft("ingress check", &objects);
    assert_eq!(output.status.code(), Some(1));
    assert!(format!("{output:?}").contains("Gateway row-1/other: accepted"), "{output:?}");
    assert!(format!("{output:?}").contains("works only on Kubernetes"), "{output:?}");
}

#[test]
fn tcp_routes_are_explained_and_a_younger_one_gets_a_warning() {
    let objects = objects(
        "api:
        Gateway main: {listeners: [{name: a, port: 22, protocol: TCP}]}
        TCPRoute a: {rules: [{to: web}]}
        TCPRoute b: {rules: [{to: api}]}",
    );
    for (command, expected) in [
        ("explain --url tcp://a:22 --manifests", "TCPRoute/row-1/a"),
        ("explain --url udp://a:22 --manifests", "no Gateway serves"),
        ("ingress check", "takes the traffic of TCPRoute/row-1/b"),
    ] {
        let output = format!("{:?}", weft(command, &objects));
        assert!(output.contains(expected), "{output}");
    }
}

#[test]
fn another_implementations_policy_gets_a_warning() {
    let spec = json!({"targetRefs": [{"kind": "HTTPRoute", "name": "a"}]});
    let policy = json!({"apiVersion": "example.com/v1", "kind": "LoginPolicy", "metadata": {"name": "a"}, "spec": spec});
    let mut all = objects("rules: [{to: web}]");
    all[1]["metadata"]["annotations"] = json!({"konghq.com/plugins": "key-auth"});
    all[0]["metadata"]["annotations"] =
        json!({"service.beta.kubernetes.io/load-balancer-source-ranges": "192.0.2.0/24"});
    all.push(policy);
    let output = format!("{:?}", weft("ingress check", &all));
    assert!(output.contains("ranges]: not enforced: move it"), "{output}");
    assert!(output.contains("plugins]: not enforced"), "{output}");
    assert!(output.contains("LoginPolicy a: not enforced"), "{output}");
    assert!(output.contains("pass --ignore-foreign=konghq.com/plugins"), "{output}");
}

fn objects(row: &str) -> Vec<Value> {
    SITE.objects(&serde_saphyr::from_str(row).unwrap())
}

fn explain(flags: &str, objects: &[Value]) -> Value {
    let output = weft(
        &format!("explain --url http://{}/ {flags} -o json --manifests", SITE.host()),
        objects,
    );
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs `weft` with a directory of the objects as its last argument.
fn weft(arguments: &str, objects: &[Value]) -> Output {
    let files = Files::new();
    files.apply("objects", objects);
    Command::new(WEFT)
        .args(arguments.split_whitespace())
        .arg(files.path("manifests"))
        .output()
        .unwrap()
}
