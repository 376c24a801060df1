//! What backends and clients see.

use std::fs;
use std::io::{Read as _, Write as _};

use serde_json::{Value, json};

use super::{CLIENT, Site};
use crate::common::eventually;

#[test]
fn backend_gets_the_normalized_path_and_the_true_client() {
    let mut site = Site::start("ing-headers");
    site.backend("web");
    site.route("a", "web", &[]);
    site.expect("a.test", "/", 200);
    let forged = "X-Forwarded-For: 6.6.6.6\r\nX_Real_IP: 6.6.6.6\r\nForwarded: for=6.6.6.6\r\n\
                  Connection: x-real-ip, x-hop\r\nX-Hop: 6.6.6.6\r\nCookie: a=1\r\nCookie: b=2\r\nUser-Agent: \"q\"\r\n";
    let (_, seen) = site.get("A.test:80", "/x/%2e%2e//y%2fz?q=%2e", forged);
    for line in [
        "get //y%2fz?q=%2e http/1.1",
        "host: a.test:80",
        "cookie: a=1; b=2",
        "x-forwarded-proto: http",
        &format!("x-real-ip: {CLIENT}"),
    ] {
        assert!(seen.contains(&format!("{line}\r\n")), "{line} in {seen}");
    }
    assert!(!seen.contains("6.6.6.6") && seen.matches("cookie:").count() == 1, "{seen}");
    eventually("the request is logged", || {
        let log = fs::read_to_string(site.lab.dir().join("access.log")).unwrap();
        let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.any(|line| {
            line["user_agent"] == "\"q\""
                && line["client"] == CLIENT
                && line["route"] == "default/a"
        })
    });
    let explained = site.ask(&["explain", "--url", "http://a.test/x/../y"]);
    assert_eq!(
        (&explained["service"], &explained["path"]),
        (&json!("default/web:http"), &json!("/y"))
    );
}

#[test]
fn bad_requests_get_their_status() {
    let mut site = Site::start("ing-bad");
    site.backend("web");
    site.route("a", "web", &[("proxy-body-size", "1k"), ("proxy-read-timeout", "2")]);
    site.expect("a.test", "/", 200);
    let mut slow = site.connect().unwrap();
    slow.write_all(b"GET / HTTP/1.1\r\nHost: a.te").unwrap();
    let post =
        |rest: &str| format!("POST / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n{rest}");
    let (chunked, large) = ("Transfer-Encoding: chunked\r\n", "x".repeat(1 << 20));
    for (request, status) in [
        (post(&format!("{chunked}\r\n2\r\nhi\r\n0\r\n\r\n")), 200),
        (post(&format!("{chunked}Content-Length: 5\r\n\r\n0\r\n\r\n")), 400),
        (post(&format!("Content-Length: 5\r\n{chunked}\r\n0\r\n\r\n")), 400),
        (post("Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n"), 400),
        (post("Content-Length: 1\r\nContent-Length: 2\r\n\r\nab"), 400),
        (post(&format!("{chunked}\r\nzz\r\n")), 400),
        (post("Host: b.test\r\n\r\n"), 400),
        (post(&format!("Content-Length: {}\r\n\r\n{large}", large.len())), 413),
        (post(&format!("{chunked}\r\n100000\r\n{large}\r\n0\r\n\r\n")), 413),
        (post(&format!("X: {large}\r\n\r\n")), 431),
        ("GET / HTTP/1.1\r\n\r\n".into(), 400),
        ("GET /hang HTTP/1.0\r\nHost: a.test\r\n\r\n".into(), 504),
    ] {
        assert_eq!(site.send(&request).0, status, "{request:.120}");
    }
    let mut response = String::new();
    slow.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 408"), "{response}");
}

#[test]
fn access_controls_apply_and_fail_closed() {
    let mut site = Site::start("ing-auth");
    site.backend("web");
    let plain = ("ssl-redirect", "false");
    site.route("basic", "web", &[("auth-type", "basic"), ("auth-secret", "users"), plain]);
    site.expect("basic.test", "/", 503);
    site.secret("users", json!({"auth": "ada:{PLAIN}secret"}));
    site.expect("basic.test", "/", 401);
    eventually("the password is accepted", || {
        site.get("basic.test", "/", "Authorization: Basic YWRhOnNlY3JldA==\r\n").0 == 200
    });

    let url = "http://web.default.svc.cluster.local/auth";
    site.route(
        "sso",
        "web",
        &[
            plain,
            ("auth-url", url),
            ("auth-signin", "https://$host/login"),
            ("auth-response-headers", "X-User"),
        ],
    );
    site.expect("sso.test", "/", 302);
    assert!(
        site.get("sso.test", "/p", "")
            .1
            .contains("location: https://sso.test/login?rd=http://sso.test%2fp")
    );
    let (status, seen) =
        site.get("sso.test", "/", "Cookie: session=ok\r\nX-User: root\r\nX_User: root\r\n");
    assert!(
        status == 200 && seen.matches("x-user: ada").count() == 2 && !seen.contains("root"),
        "{seen}"
    );

    for (name, annotation, status) in [
        ("down", ("auth-url", "http://none.default.svc/"), 500),
        ("denied", ("allowlist-source-range", "192.0.2.0/24"), 403),
        ("allowed", ("allowlist-source-range", CLIENT), 200),
        ("snippet", ("configuration-snippet", "deny all;"), 503),
        ("limited", ("limit-rpm", "1"), 429),
    ] {
        site.route(name, "web", &[annotation, plain]);
        site.expect(&format!("{name}.test"), "/", status);
    }
    // This name goes through cluster DNS and the Service's ClusterIP.
    let spec = json!({"type": "ExternalName", "externalName": "web.default.svc", "ports": [{"name": "http", "port": 80}]});
    site.apply(
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "alias"}, "spec": spec}),
    );
    site.route("alias", "alias", &[]);
    site.expect("alias.test", "/", 200);
}
