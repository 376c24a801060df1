//! curl, h2load, and Python's WebSocket and gRPC libraries.

use std::fs;
use std::process::Command;

use harness::Missing;
use serde_json::json;

use super::{PROXY, Site};
use crate::common::{eventually, require_programs, run};

const PYTHON: &str = "/usr/bin/python3";
const PEERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/netns/ingress/peers.py");

/// Replaces the TLS Secret, and returns the path of its certificate.
fn renew(site: &Site) -> String {
    let new = rcgen::generate_simple_self_signed(
        ["*.test", "a.test", "grpc.test", "ws.test"].map(str::to_owned),
    )
    .unwrap();
    site.secret(
        "tls",
        json!({"tls.crt": new.cert.pem(), "tls.key": new.signing_key.serialize_pem()}),
    );
    let path = site.lab.dir().join("ca.pem");
    fs::write(&path, new.cert.pem()).unwrap();
    path.display().to_string()
}

#[test(costly)]
fn curl_and_h2load_pass_and_certificates_reload() {
    require_programs(&[("curl", "curl"), ("h2load", "nghttp2-client")]);
    let mut site = Site::start("ing-curl");
    site.backend("web");
    site.route("a", "web", &[]);
    site.expect("a.test", "/", 200);
    for (flag, version) in [("--http2", "2"), ("--http1.1", "1.1")] {
        let certificate = renew(&site);
        eventually("the new certificate is served", || {
            let mut curl = site.lab.command("n2", "curl").unwrap();
            curl.args([
                "-s",
                "--noproxy",
                "*",
                flag,
                "--cacert",
                &certificate,
                "-w",
                "%{http_version}",
                "--data-binary",
                &format!("@{PEERS}"),
            ]);
            let output = curl
                .args(["--resolve", &format!("a.test:443:{PROXY}"), "https://a.test/"])
                .output()
                .unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            text.contains("X-Forwarded-Proto: https") && text.ends_with(version)
        });
    }
    let large = site.lab.dir().join("large");
    fs::write(&large, vec![0; 8 << 20]).unwrap();
    for flag in ["--http1.1", "--http2"].repeat(5) {
        let line = format!(
            "curl -sk --noproxy * {flag} -T {} --connect-to ::{PROXY}: https://a.test/early",
            large.display()
        );
        assert_eq!(
            run(&site.lab.namespace("n2").unwrap(), &line),
            "no",
            "an early response arrives"
        );
    }
    for target in [
        "https://a.test/ --connect-to=192.168.77.1:443",
        "http://a.test/ --connect-to=192.168.77.1:80",
    ] {
        let report =
            run(&site.lab.namespace("n2").unwrap(), &format!("h2load -n 2000 -c 4 -m 10 {target}"));
        assert!(report.contains("2000 2xx"), "{report}");
    }
}

#[test]
fn websocket_and_grpc_clients_pass() {
    if !Command::new(PYTHON)
        .args(["-c", "import grpc, websockets"])
        .output()
        .is_ok_and(|it| it.status.success())
    {
        harness::skip(Missing::Program, "install python3-grpcio and python3-websockets");
    }
    let mut site = Site::start("ing-streams");
    let certificate = renew(&site);
    for (name, protocol) in [("ws", "HTTP"), ("grpc", "GRPC")] {
        let pod = site.pod(name);
        site.route(name, name, &[("backend-protocol", protocol)]);
        let mut server = site
            .lab
            .command(&pod, PYTHON)
            .unwrap()
            .args([PEERS, &format!("serve_{name}")])
            .spawn()
            .unwrap();
        eventually("the server responds", || {
            ![0, 404, 502, 503, 504].contains(&site.get(&format!("{name}.test"), "/", "").0)
        });
        let mut client = site.lab.command("n2", PYTHON).unwrap();
        let output = client
            .env_clear()
            .args([PEERS, &format!("call_{name}"), PROXY, &certificate])
            .output()
            .unwrap();
        server.kill().and_then(|()| server.wait()).unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
