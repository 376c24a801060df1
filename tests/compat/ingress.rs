//! The machine-readable output of the Ingress proxy in release 0.1.3, observed through the binary.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::TcpStream;
use std::process::{Child, Command};

use cni::link::Netlink;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::common::within;
use crate::frozen;
use crate::support::{self, DEADLINE, json_fields};

/// The fields whose values scripts compare.
const KEYWORDS: &[&str] = &["verdict", "status", "match", "method", "protocol"];

/// One request for each verdict.
const URLS: [&str; 3] = ["http://shop.test/cart", "http://old.test/", "http://blocked.test/"];

/// Addresses in the test's own network namespace.
const HTTP: &str = "127.0.0.1:8080";
const METRICS: &str = "127.0.0.1:10254";

/// Runs `weft` on the manifests. Lists the exit code and the fields of the output.
fn run(name: &str, arguments: &[&str]) -> BTreeSet<String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    command.args(arguments).arg(frozen::path("ingress")).args(["-o", "json"]);
    let output = command.output().unwrap();
    let value: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {output:?}"));
    let mut found = json_fields(name, &value, KEYWORDS);
    found.insert(format!("{name} exits with {}", output.status.code().unwrap()));
    found
}

fn offline_fields() -> BTreeSet<String> {
    let explained = URLS.map(|url| run("explain", &["explain", "--url", url, "--manifests"]));
    explained.into_iter().flatten().chain(run("check", &["ingress", "check"])).collect()
}

#[test]
fn the_fields_of_check_and_explain_remain() {
    frozen::assert_lines("ingress-offline.txt", &offline_fields());
}

/// Stops the proxy when it is dropped.
struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        self.0.wait().unwrap();
    }
}

/// Runs a proxy. Lists its routes, their fields, its metrics and the fields of its access log.
fn served_names() -> BTreeSet<String> {
    harness::require_namespaces();
    let mut netlink = Netlink::open().unwrap();
    let loopback = netlink.link("lo").unwrap().index;
    netlink.set_up(loopback).unwrap();
    // Not in $TMPDIR, which may be too long for the path of a Unix socket.
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let (socket, log) = (dir.path().join("admin.sock"), dir.path().join("access.log"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    command.args(["ingress", "serve", "--threads=1", "--https=off", "--http", HTTP]);
    command.arg("--manifests").arg(frozen::path("ingress")).arg("--socket").arg(&socket);
    let _proxy = Proxy(command.stdout(File::create(&log).unwrap()).spawn().unwrap());
    let get = |address: &str, host: &str, path: &str| {
        support::get(within(DEADLINE, || TcpStream::connect(address)), host, path)
    };
    for path in ["/readyz", "/healthz"] {
        within(DEADLINE, || (get(METRICS, "proxy", path).0 == 200).then_some(()).ok_or(path));
    }

    let list = support::call(&socket, "GET /v1/ingress", None);
    let mut found = json_fields("/v1/ingress", &list, KEYWORDS);
    for url in URLS.into_iter().chain(["invalid"]) {
        let query = json!({ "url": url, "headers": ["X-Test: 1"], "from": "192.0.2.1" });
        let answer = support::call(&socket, "POST /v1/ingress/explain", Some(query));
        found.extend(json_fields("/v1/ingress/explain", &answer, KEYWORDS));
    }

    // The namespace has no route to the endpoints, so the first request fails at the backend.
    let hosts = ["shop.test", "old.test", "unknown.test"];
    for host in hosts {
        found.insert(format!("{host} returns {}", get(HTTP, host, "/cart").0));
    }
    let lines = within(DEADLINE, || {
        let lines = fs::read_to_string(&log).unwrap();
        (lines.matches('\n').count() == hosts.len()).then_some(lines).ok_or("lines are missing")
    });
    for line in lines.lines() {
        found.extend(json_fields("log", &serde_json::from_str(line).unwrap(), KEYWORDS));
    }

    let (_, metrics) = get(METRICS, "proxy", "/metrics");
    found.extend(support::metric_names(&metrics));
    // These series with their label values.
    let series = metrics.lines().filter_map(|line| Some(line.rsplit_once(' ')?.0));
    let prefixes = ["weft_ingress_failures_total{", "weft_ingress_requests_total{"];
    let series = series.filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    found.extend(series.map(str::to_owned));
    found
}

#[test]
fn routes_metrics_and_log_fields_remain() {
    frozen::assert_lines("ingress-served.txt", &served_names());
}
