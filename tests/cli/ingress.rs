//! `weft ingress check` and `weft explain --url` on manifests.

use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};

/// Returns an Ingress. Each path is `TYPE PATH SERVICE`.
fn ingress(
    name: &str,
    (class, host): (&str, &str),
    paths: &[&str],
    annotations: &[(&str, &str)],
) -> Value {
    let path = |text: &&str| {
        let [kind, path, service] = text.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{text}")
        };
        json!({"path": path, "pathType": kind, "backend": {"service": {"name": service, "port": {"number": 80}}}})
    };
    let annotations: Value = annotations
        .iter()
        .map(|(key, value)| (format!("nginx.ingress.kubernetes.io/{key}"), *value))
        .collect();
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name, "annotations": annotations},
        "spec": {"ingressClassName": class, "rules": [{"host": host, "http": {"paths": paths.iter().map(path).collect::<Vec<_>>()}}]},
    })
}

/// Runs `weft` with the objects and the Services `a` and `b` as its last argument.
fn weft(objects: &[Value], arguments: &[&str]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    for (ix, name) in ["a", "b"].iter().enumerate() {
        let text = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{selector: {{app: {name}}}, ports: [{{port: 80, targetPort: 8080}}]}}}}\n---\n\
             {{apiVersion: v1, kind: Pod, metadata: {{name: {name}, labels: {{app: {name}}}}}, spec: {{nodeName: n1}}, status: {{podIP: 10.244.1.1{ix}}}}}"
        );
        fs::write(dir.path().join(format!("{name}.yaml")), text).unwrap();
    }
    fs::write(
        dir.path().join("ingresses.json"),
        json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string(),
    )
    .unwrap();
    Command::new(env!("CARGO_BIN_EXE_weft")).args(arguments).arg(dir.path()).output().unwrap()
}

/// Each case is `URL [FLAG...]` with `SERVICE PATH`, `STATUS LOCATION` or `STATUS`.
fn assert_answers(objects: &[Value], cases: &[(&str, &str)]) {
    for (query, expected) in cases {
        let arguments = ["explain", "--url"].into_iter().chain(query.split(' ')).chain([
            "-o",
            "json",
            "--manifests",
        ]);
        let output = weft(objects, &arguments.collect::<Vec<_>>());
        assert!(output.status.success(), "{query}: {output:?}");
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
        let text = |field: &str| answer[field].as_str().unwrap();
        let found = match text("verdict") {
            "forward" => format!(
                "{} {}",
                text("service").trim_start_matches("default/").trim_end_matches(":80"),
                text("path")
            ),
            "redirect" => format!("{} {}", answer["status"], text("location")),
            _ => answer["status"].to_string(),
        };
        assert_eq!(found, *expected, "{query}: {answer}");
    }
}

#[test]
fn weft_class_follows_the_specification() {
    let mut main = ingress(
        "main",
        ("weft", "x.test"),
        &["Prefix /foo/ a", "Exact /foo b", "Prefix /gone none"],
        &[],
    );
    main["spec"]["tls"] = json!([{"hosts": ["x.test"]}]);
    let mut old = ingress("z-old", ("weft", "*.x.test"), &["Prefix /w b"], &[]);
    old["metadata"]["creationTimestamp"] = "2020-01-01T00:00:00Z".into();
    old["spec"]["defaultBackend"] = json!({"service": {"name": "a", "port": {"number": 80}}});
    let objects = [
        main,
        old,
        ingress("new", ("weft", "*.x.test"), &["Prefix /w a"], &[]),
        ingress("other", ("traefik", "y.test"), &["Prefix / a"], &[]),
    ];
    assert_answers(
        &objects,
        &[
            ("http://x.test/foo", "b /foo"),
            ("http://X.test:8080/bar/%2e%2e/foo/x?q=1", "a /foo/x?q=1"),
            ("http://x.test/foobar", "404"),
            ("http://x.test/foo%2Fx", "404"),
            ("http://x.test/gone", "503"),
            ("http://m.x.test/w", "b /w"),
            ("http://m.x.test/else", "a /else"),
            ("http://l.m.x.test/w", "404"),
            ("http://y.test/", "404"),
        ],
    );
}

#[test]
fn nginx_class_reproduces_ingress_nginx() {
    let nginx = |name: &str, host, path, annotations: &[_]| {
        ingress(name, ("nginx", host), &[path], annotations)
    };
    let mut secure =
        nginx("secure", "s.test", "Prefix /a/ a", &[("whitelist-source-range", "10.0.0.0/8")]);
    secure["spec"]["tls"] = json!([{"hosts": ["s.test"], "secretName": "pending"}]);
    let objects = [
        secure,
        nginx("solver", "s.test", "Exact /.well-known/acme-challenge/t b", &[]),
        nginx(
            "rewrite",
            "r.test",
            "ImplementationSpecific /api(/|$)(.*) a",
            &[("rewrite-target", "/$2")],
        ),
        nginx("exact", "r.test", "Exact /doc b", &[]),
        nginx("main", "c.test", "Prefix / a", &[]),
        nginx(
            "canary",
            "c.test",
            "Prefix / b",
            &[("canary", "true"), ("canary-by-header", "X-New")],
        ),
        nginx("admin", "c.test", "Prefix /admin a", &[("enable-modsecurity", "true")]),
    ];
    assert_answers(
        &objects,
        &[
            ("http://s.test/a/x?q", "308 https://s.test/a/x?q"),
            ("https://s.test/a", "301 https://s.test/a/"),
            ("https://s.test/a/ --from 10.1.1.1", "a /a/"),
            ("https://s.test/a/ --from 192.0.2.1", "403"),
            ("http://s.test/.well-known/acme-challenge/t", "b /.well-known/acme-challenge/t"),
            ("http://r.test/API/v1?q=1", "a /v1?q=1"),
            ("http://r.test/api/a%24b%2B", "a /a%24b%2B"),
            ("http://r.test/DOCS", "b /DOCS"),
            ("http://c.test/", "a /"),
            ("http://c.test/ --header x-new:always", "b /"),
            ("http://c.test//admin/", "503"),
        ],
    );
}

#[test]
fn beta_form_is_served_with_a_note() {
    let objects = [json!({
        "apiVersion": "extensions/v1beta1", "kind": "Ingress",
        "metadata": {"name": "old", "annotations": {"ingress.kubernetes.io/rewrite-target": "/"}},
        "spec": {"backend": {"serviceName": "b", "servicePort": 80},
                 "rules": [{"http": {"paths": [{"path": "/app", "backend": {"serviceName": "a", "servicePort": 80}}]}}]},
    })];
    assert_answers(&objects, &[("http://any.test/app", "a /"), ("http://any.test/x", "b /x")]);
    let output = weft(&objects, &["ingress", "check"]);
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("deprecated"),
        "{output:?}"
    );
}

#[test]
fn check_reports_each_annotation() {
    for (annotation, status, code) in [
        (("proxy-body-size", "8m"), "supported", 0),
        (("proxy-buffer-size", "8k"), "without effect", 0),
        (("proxy-body-size", "lots"), "rejected", 1),
        (("upstream-vhost", "a\r\nX-Injected: 1"), "rejected", 1),
        (("server-snippet", "return 403;"), "rejected", 1),
    ] {
        let output = weft(
            &[ingress("web", ("nginx", "x.test"), &["Prefix / a"], &[annotation])],
            &["ingress", "check"],
        );
        let line = format!("default/web: nginx.ingress.kubernetes.io/{}: {status}", annotation.0);
        assert!(
            output.stdout.starts_with(line.as_bytes()) && output.status.code() == Some(code),
            "{output:?}"
        );
    }
}

#[test]
fn flags_extend_the_classes_of_ingress_nginx() {
    let mut classless = ingress("classless", ("", "a.test"), &["Prefix / a"], &[]);
    classless["spec"].as_object_mut().unwrap().remove("ingressClassName");
    let objects = [
        classless,
        ingress("internal", ("internal", "b.test"), &["Prefix / b"], &[]),
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "internal"}, "spec": {"controller": "k8s.io/internal"}}),
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"whitelist-source-range": "10.0.0.0/8"}}),
    ];
    assert_answers(
        &objects,
        &[
            ("http://a.test/ --from 192.0.2.1", "a /"),
            ("http://a.test/ --from 192.0.2.1 --configmap default/settings", "403"),
            ("http://b.test/", "404"),
            ("http://b.test/ --nginx-controller k8s.io/internal", "b /"),
            ("http://a.test/ --configmap default/settings --nginx-controller k8s.io/other", "404"),
        ],
    );
}
