//! Black-box tests of `weft policies` and `weft policy` on offline manifests.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::TempDir;

const PODS: &str = "
{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: shop, labels: {app: web}}, spec: {containers: [{ports: [{name: http, containerPort: 80}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db, namespace: shop, labels: {app: db}}, spec: {containers: [{ports: [{name: sql, containerPort: 5432}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: probe, namespace: other}, spec: {containers: []}, status: {podIP: 10.244.7.7}}
---
";

const POLICIES: &str = "
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: shop}, spec: {podSelector: {}}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: db, namespace: shop}, spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: sql}]}]}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: nobody, namespace: shop}, spec: {podSelector: {matchLabels: {app: none}}, policyTypes: [Egress]}}
---
{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: probes}, spec: {tier: Admin, priority: 7, subject: {namespaces: {}}, ingress: [{action: Accept, from: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: other}}}], protocols: [{tcp: {destinationPort: {number: 80}}}]}]}}
";

struct Sandbox(TempDir);

impl Sandbox {
    fn new() -> Self {
        let place = Self(tempfile::tempdir().unwrap());
        place.write("manifests/pods.yaml", PODS);
        place.write("manifests/policies.yaml", POLICIES);
        place
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn weft(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
        command.current_dir(self.0.path()).args(arguments).output().unwrap()
    }

    fn json(&self, arguments: &[&str]) -> Value {
        let output = self.weft(&[arguments, &["-o", "json"][..]].concat());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }
}

#[test]
fn the_matrix_has_every_ordered_pair() {
    let place = Sandbox::new();
    let matrix = |port: &[&str]| {
        place.json(&[&["policy", "matrix", "--manifests", "manifests"][..], port].concat())
    };
    assert_eq!(
        matrix(&["--port", "80"]),
        json!({
            "other/probe": {"other/probe": true, "shop/db": true, "shop/web": true},
            "shop/db": {"other/probe": true, "shop/db": true, "shop/web": false},
            "shop/web": {"other/probe": true, "shop/db": false, "shop/web": true},
        })
    );
    // A named port resolves per destination. Pods without it are unreachable.
    let by_name = matrix(&["--port", "sql"]);
    assert_eq!(
        by_name["shop/web"],
        json!({"other/probe": false, "shop/db": true, "shop/web": false})
    );
    assert_eq!(by_name["other/probe"]["shop/db"], false);
    assert_eq!(matrix(&["--proto", "icmp"])["other/probe"]["shop/web"], false);
    assert_eq!(matrix(&["--proto", "UDP", "--port", "80"])["other/probe"]["shop/web"], false);
    let text = place.weft(&["policy", "matrix", "--manifests", "manifests", "--port", "80"]);
    let text = String::from_utf8(text.stdout).unwrap();
    assert!(text.contains("7 of 9 pairs reach each other"), "{text}");
    let nonsense = place.weft(&["policy", "matrix", "--manifests", "manifests"]);
    assert_eq!(nonsense.status.code(), Some(1));
}

#[test]
fn policy_test_reports_failed_checks() {
    let place = Sandbox::new();
    place.write(
        "tests/good.yaml",
        "manifests: ../manifests
checks:
- {from: shop/web, to: shop/db, port: sql, reachable: true}
- {from: shop/web, to: shop/db, port: [80, 5433], reachable: false}
- {from: other/*, to: shop/*, port: 80, reachable: true}
- {from: 203.0.113.9, to: shop/web, protocol: ICMP, reachable: false}
",
    );
    let good = place.weft(&["policy", "test", "tests/good.yaml"]);
    assert_eq!(String::from_utf8_lossy(&good.stdout), "4 passed, 0 failed\n");
    assert!(good.status.success());

    place.write(
        "tests/bad.yaml",
        "checks:
- {name: the shop is closed, from: other/probe, to: shop/web, port: 80, reachable: false}
- {from: shop/db, to: shop/web, port: http, reachable: true}
- {from: shop/nobody, to: shop/web, port: 80, reachable: true}
",
    );
    let bad = place.weft(&["policy", "test", "tests/bad.yaml", "--manifests", "manifests"]);
    assert_eq!(bad.status.code(), Some(1));
    let text = String::from_utf8(bad.stdout).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 4, "{text}");
    assert!(lines[0].starts_with(
        "checks[0] (the shop is closed): other/probe -> shop/web TCP 80 should be not reachable"
    ));
    assert!(lines[0].contains("ingress rule 0 of policy probes (admin tier) allows it"), "{text}");
    assert!(lines[1].contains("isolated for ingress by shop/deny"), "{text}");
    assert!(lines[2].contains("\"shop/nobody\" is not an address and matches no pod"), "{text}");
    assert_eq!(lines[3], "0 passed, 3 failed");

    // Passing checks still exit with 1 if a manifest was rejected.
    place.write("manifests/wrong.yaml", "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: x}, spec: {podSelektor: {}}}\n");
    let refused = place.weft(&["policy", "test", "tests/good.yaml"]);
    assert_eq!(refused.status.code(), Some(1));
    assert_eq!(String::from_utf8_lossy(&refused.stdout), "4 passed, 0 failed\n");
    let text = String::from_utf8(refused.stderr).unwrap();
    assert!(text.contains("wrong.yaml:1: spec.podSelektor"), "{text}");
}

#[test]
fn invalid_policy_denies_traffic_for_selected_pods() {
    let place = Sandbox::new();
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p, namespace: other}, spec: {podSelector: {}, ingress: [{form: []}]}}\n---\n";
    let cluster = "{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: c}, spec: {tier: Admin, priority: 1, subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: db}}}}, egress: [{action: Accept, to: [{domainNames: [example.com]}, {namespaces: {matchLabels: {kubernetes.io/metadata.name: other}}}], protocols: [{tcp: {destinationPort: {number: 81}}}]}, {action: Deny, to: [{domainNames: [example.org]}]}]}}\n";
    place.write("shut/pods.yaml", PODS);
    let matrix = |port| place.json(&["policy", "matrix", "--manifests", "shut", "--port", port]);
    assert_eq!(
        matrix("80")["shop/db"],
        json!({"other/probe": true, "shop/db": true, "shop/web": true})
    );
    place.write("shut/cluster.yaml", cluster);
    assert_eq!(
        matrix("80")["shop/db"],
        json!({"other/probe": false, "shop/db": true, "shop/web": false})
    );
    assert_eq!(
        matrix("81")["shop/db"],
        json!({"other/probe": true, "shop/db": true, "shop/web": false})
    );
    place.write("shut/policy.yaml", policy);
    assert_eq!(
        matrix("81")["shop/web"],
        json!({"other/probe": false, "shop/db": true, "shop/web": true})
    );
    let validated = place.weft(&["validate", "shut"]);
    assert_eq!(validated.status.code(), Some(1));
    let text = String::from_utf8(validated.stdout).unwrap();
    let shut = "until it is fixed, it denies all ingress traffic for all pods in namespace other (NetworkPolicy other/p)";
    assert!(text.contains(shut), "{text}");
    assert!(text.contains("match everything in Deny rules"), "{text}");
}

#[test]
fn both_address_families_are_evaluated() {
    let place = Sandbox::new();
    let pod = |name: &str, last: u8| {
        format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, namespace: shop}}, spec: {{containers: []}}, status: {{podIPs: [{{ip: 10.244.1.{last}}}, {{ip: 'fd00:10:244::{last}'}}]}}}}\n---\n"
        )
    };
    let pods = pod("web", 1) + &pod("db", 2);
    let policy = |blocks: &str| {
        format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: p, namespace: shop}}, spec: {{podSelector: {{}}, ingress: [{{from: [{blocks}]}}]}}}}\n"
        )
    };
    let v4 = "{ipBlock: {cidr: 10.0.0.0/8}}";
    place.write("old/all.yaml", &(pods.clone() + &policy(v4)));
    place.write("new/all.yaml", &(pods + &policy(&format!("{v4}, {{ipBlock: {{cidr: '::/0'}}}}"))));
    let diff = place.weft(&["policy", "diff", "--exit-code", "old", "new"]);
    assert_eq!(diff.status.code(), Some(1), "{}", String::from_utf8_lossy(&diff.stdout));
    let diff = place.json(&["policy", "diff", "old", "new"]);
    assert_eq!(diff["pairs"].as_array().unwrap().len(), 2);
    assert_eq!(
        diff["pairs"][0],
        json!({"from": "shop/db", "to": "shop/web", "allowed": ["everything (IPv6 only)"], "denied": []})
    );
    let reached = |manifests| {
        place.json(&["policy", "matrix", "--manifests", manifests, "--port", "80"])["shop/db"]["shop/web"].clone()
    };
    assert_eq!((reached("old"), reached("new")), (json!(false), json!(true)));
    // A pair that is allowed in only one family fails both expectations.
    for reachable in [true, false] {
        place.write(
            "test.yaml",
            &format!("checks: [{{from: shop/db, to: shop/web, port: 80, reachable: {reachable}}}]"),
        );
        let test = place.weft(&["policy", "test", "test.yaml", "--manifests", "old"]);
        let text = String::from_utf8(test.stdout).unwrap();
        let family = if reachable { "over IPv6, ingress: " } else { "over IPv4, " };
        assert!(text.contains(family) && text.contains("0 passed, 1 failed"), "{text}");
    }
}

#[test]
fn workloads_represent_their_pods() {
    let place = Sandbox::new();
    let workload = |kind: &str, name: &str, spec: &str| {
        let version = if kind == "CronJob" || kind == "Job" { "batch/v1" } else { "apps/v1" };
        format!(
            "{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}, namespace: shop, labels: {{app: other}}}}, spec: {spec}}}\n---\n"
        )
    };
    let template = |app: &str| {
        format!(
            "template: {{metadata: {{labels: {{app: {app}}}}}, spec: {{containers: [{{name: c, image: i, ports: [{{name: sql, containerPort: 5432}}]}}]}}}}"
        )
    };
    let workloads = [
        workload("Deployment", "web", &format!("{{replicas: 3, {}}}", template("web"))),
        workload("StatefulSet", "db", &format!("{{{}}}", template("db"))),
        workload("CronJob", "web", &format!("{{jobTemplate: {{spec: {{{}}}}}}}", template("job"))),
    ];
    place.write("repository/workloads.yaml", &workloads.concat());
    place.write("repository/policies.yaml", POLICIES);
    assert_eq!(
        place.json(&["policy", "matrix", "--manifests", "repository", "--port", "sql"]),
        json!({
            "shop/db": {"shop/db": true, "shop/web": false, "shop/web-cronjob": false},
            "shop/web": {"shop/db": true, "shop/web": true, "shop/web-cronjob": false},
            "shop/web-cronjob": {"shop/db": false, "shop/web": false, "shop/web-cronjob": true},
        })
    );
    let explained = place.json(&[
        "explain",
        "--manifests",
        "repository",
        "--from",
        "shop/web",
        "--to",
        "shop/db",
        "--port",
        "5432",
    ]);
    assert_eq!(
        (&explained["verdict"], &explained["ingress"]["verdict"]),
        (&json!("forward"), &json!("allow"))
    );
    place.write("test.yaml", "checks: [{from: shop/web, to: shop/db, port: sql, reachable: true}]");
    assert!(
        place.weft(&["policy", "test", "test.yaml", "--manifests", "repository"]).status.success()
    );
    // Workloads count as pods only in reachability queries.
    let list = place.json(&["policies", "--manifests", "repository"]);
    assert!(list.as_array().unwrap().iter().all(|policy| policy["pods"] == json!([])), "{list}");

    // Without pods or workloads, the commands fail.
    place.write("empty/policies.yaml", POLICIES);
    for arguments in [
        &["policy", "matrix", "--port", "80", "--manifests", "empty"][..],
        &["policy", "diff", "empty", "repository"],
        &["policy", "test", "test.yaml", "--manifests", "empty"],
    ] {
        let output = place.weft(arguments);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}");
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(text.contains("no pods or workloads"), "{text}");
    }
}

#[test]
fn explain_reports_pass_rules() {
    let place = Sandbox::new();
    place.write("manifests/pass.yaml", "{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: to-the-shop}, spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, ingress: [{action: Pass, from: [{namespaces: {}}]}]}}\n");
    let explained = place.json(&[
        "explain",
        "--manifests",
        "manifests",
        "--from",
        "shop/web",
        "--to",
        "shop/db",
        "--port",
        "5432",
    ]);
    let side = &explained["ingress"];
    assert_eq!(side["passed"]["policy"], "to-the-shop");
    assert_eq!(side["rule"]["policy"], "shop/db");
    let reason = "ingress rule 0 of policy to-the-shop (admin tier) defers to the next tier; ingress rule 0 of policy \
                  shop/db (namespace tier) allows it";
    assert_eq!(side["reason"], reason);
}

#[test]
fn diff_lists_changed_pairs_and_ports() {
    let place = Sandbox::new();
    place.write("new/pods.yaml", PODS);
    let new = POLICIES
        .replace("port: sql", "port: 5000, endPort: 5432")
        .replace("number: 80", "number: 81");
    place.write("new/policies.yaml", &new);
    assert_eq!(
        place.json(&["policy", "diff", "manifests", "new"])["pairs"],
        json!([
            {"from": "other/probe", "to": "shop/db", "allowed": ["TCP 81"], "denied": ["TCP 80"]},
            {"from": "other/probe", "to": "shop/web", "allowed": ["TCP 81"], "denied": ["TCP 80"]},
            {"from": "shop/web", "to": "shop/db", "allowed": ["TCP 5000-5431"], "denied": []},
        ])
    );
    let diff = |arguments: &[&str]| place.weft(&[&["policy", "diff"][..], arguments].concat());
    assert_eq!(diff(&["manifests", "new"]).status.code(), Some(0));
    assert_eq!(diff(&["--exit-code", "manifests", "new"]).status.code(), Some(1));
    let same = diff(&["--exit-code", "manifests", "manifests"]);
    assert!(same.status.success());
    assert_eq!(String::from_utf8_lossy(&same.stdout), "0 pairs change\n");
    place.write("none/pods.yaml", PODS);
    let gone = place.json(&["policy", "diff", "manifests", "none"]);
    let pair = gone["pairs"].as_array().unwrap().iter().find(|pair| pair["from"] == "shop/db");
    assert_eq!(pair.unwrap()["allowed"], json!(["everything"]));
}

#[test]
fn policies_are_listed_with_selected_pods() {
    let place = Sandbox::new();
    let list = place.json(&["policies", "--manifests", "manifests"]);
    let of = |name: &str| {
        let all = list.as_array().unwrap();
        all.iter().find(|policy| policy["name"] == name).unwrap().clone()
    };
    assert_eq!(of("deny")["pods"], json!(["shop/db", "shop/web"]));
    assert_eq!(of("deny")["egress"], Value::Null);
    assert_eq!(of("nobody")["pods"], json!([]));
    assert_eq!((&of("probes")["tier"], &of("probes")["priority"]), (&json!("admin"), &json!(7)));
    assert_eq!(of("db")["ingress"]["rules"][0]["action"], "accept");
    let text = place.weft(&["policies", "--manifests", "manifests", "--namespace", "shop"]);
    let text = String::from_utf8(text.stdout).unwrap();
    assert!(text.contains("shop/deny") && !text.contains("probes"), "{text}");
    assert!(text.contains("denies all"), "{text}");
}

fn check_of_port(port: &str, reachable: bool) -> String {
    let check = format!("{{from: shop/web, to: shop/db, port: {port}, reachable: {reachable}}}");
    format!("manifests: manifests\nchecks: [{check}]\n")
}

#[test]
fn a_quoted_port_is_a_number_and_a_malformed_one_is_an_error() {
    let place = Sandbox::new();
    let test = |port, reachable| {
        place.write("test.yaml", &check_of_port(port, reachable));
        place.weft(&["policy", "test", "test.yaml"])
    };
    assert!(test("['5432', sql]", true).status.success());
    assert!(!test("'5432'", false).status.success());
    for port in ["'70000'", "0", "5432/TCP", "5000-6000", "' 5432'", "SQL", "''"] {
        let stderr = String::from_utf8(test(port, false).stderr).unwrap();
        assert!(stderr.contains("checks[0]: port: "), "{port}: {stderr}");
    }
    let matrix = place.weft(&["policy", "matrix", "--manifests", "manifests", "--port", "70000"]);
    assert!(String::from_utf8_lossy(&matrix.stderr).contains("--port: "));
}

#[test]
fn tests_and_configuration_may_be_utf16() {
    let place = Sandbox::new();
    let config = "network = \"lab\"\r\nseeds = []\r\n";
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        for (name, text) in [("test.yaml", &*check_of_port("5432", true)), ("weft.toml", config)] {
            let bytes: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect();
            fs::write(place.path(name), bytes).unwrap();
        }
        let report = place.json(&["policy", "test", "test.yaml", "--config", "weft.toml"]);
        assert_eq!(report["passed"], 1);
    }
}

#[test]
fn interface_names_that_would_alter_firewall_rules_are_rejected() {
    let place = Sandbox::new();
    let check = |name: &str| {
        let text = format!("network = 'lab'\nseeds = []\n[host]\ninterface = {name:?}\n");
        place.write("weft.toml", &text);
        place.weft(&["daemon", "--check", "--config", "weft.toml"])
    };
    for name in ["pods\"0", "pods'0", "pods\\", "pods*", "pods+", "pods%d", "!", "pods 0"] {
        let output = check(name);
        assert_eq!(output.status.code(), Some(2), "{name}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("host.interface"), "{name}");
    }
    assert!(check("pods_a-0.1").status.success());
}

#[test]
fn control_characters_do_not_reach_the_terminal() {
    let place = Sandbox::new();
    place.write("odd/a\u{1b}[2J\u{9b}.yaml", "{apiVersion: v1, kind: Service}");
    place.write("weft.toml", "network = 'lab'\nseeds = []\n\"a\\u001b[2J\\nb\" = 1\n");
    for arguments in [
        &["validate", "odd"][..],
        &["validate", "odd", "-o", "json"],
        &["policy", "test", "a\u{1b}[2J.yaml"],
        &["daemon", "--check", "--config", "weft.toml"],
    ] {
        let output = place.weft(arguments);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("[2J") && !text.contains(['\u{1b}', '\u{9b}']), "{text:?}");
    }
}
