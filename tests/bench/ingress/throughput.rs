//! Requests per second, and latency at a fixed load.

use std::fs;
use std::path::Path;

use super::{Api, HOST, Server, nginx, output, quantile, wait_for, weft, wrk};

const ROUNDS: usize = 9;
const SECONDS: u32 = 2;

/// Requests per second of each of 16 connections in the latency test.
const RATE: u32 = 500;

pub(super) fn run(dir: &Path) {
    let pem = dir.join("tls.pem").display().to_string();
    // The peers set the same forwarding headers as Weft.
    let servers = format!(
        "upstream web {{ server {HOST}:9000; keepalive 512; keepalive_requests 100000000; }}\n\
         server {{ listen 8010; listen 8011 ssl http2; ssl_protocols TLSv1.3; ssl_certificate {pem}; ssl_certificate_key {pem};\n\
         location / {{ proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection '';\n\
         proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Host $http_host;\n\
         proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr;\n\
         proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Port $server_port;\n\
         proxy_set_header X-Request-ID $request_id; }} }}"
    );
    let headers = [
        ("Forwarded-Host", "%[req.hdr(host)]"),
        ("Forwarded-For", "%ci"),
        ("Real-IP", "%ci"),
        ("Forwarded-Proto", "http"),
        ("Forwarded-Port", "%fp"),
        ("Request-ID", "%[uuid]"),
    ];
    let headers = headers
        .map(|(name, value)| format!(" http-request set-header X-{name} {value}\n"))
        .concat();
    let config = format!(
        "global\n nbthread 1\n maxconn 2000\ndefaults\n mode http\n http-reuse always\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n\
         listen web\n bind :8020\n bind :8021 ssl crt {pem} alpn h2,http/1.1\n{headers} server web {HOST}:9000\n"
    );
    fs::write(dir.join("haproxy.cfg"), config).unwrap();
    let _servers = [
        weft(dir, Api::Ingress),
        weft(dir, Api::HttpRoute),
        nginx(dir, "proxy", 0, &servers),
        Server::start(0, &format!("haproxy -f {}/haproxy.cfg", dir.display())),
    ];
    let proxies = [
        ("Ingress", Api::Ingress.port()),
        ("Gateway", Api::HttpRoute.port()),
        ("nginx", 8010),
        ("HAProxy", 8020),
    ];
    proxies.iter().for_each(|(_, port)| wait_for(*port, "main.test"));
    let mut results: [[Vec<f64>; 3]; 4] = Default::default();
    for round in 0..ROUNDS {
        for ix in (0..proxies.len()).map(|ix| (ix + round) % proxies.len()) {
            let port = proxies[ix].1;
            for (all, value) in
                results[ix].iter_mut().zip([http1(port), http2(port + 1), latency(dir, port)])
            {
                all.push(value);
            }
        }
    }
    println!(
        "medians of {ROUNDS} rounds\n{:<8}{:>16}{:>20}{:>12}",
        "", "HTTP/1.1 req/s", "HTTP/2 TLS req/s", "p99 µs"
    );
    for ((name, _), values) in proxies.iter().zip(results) {
        let [http1, http2, p99] = values.map(|mut values| quantile(&mut values, 50));
        println!("{name:<8}{http1:>16.0}{http2:>20.0}{p99:>12.0}");
    }
}

fn http1(port: u16) -> f64 {
    let report =
        String::from_utf8(wrk(64, SECONDS, "http", port).output().unwrap().stdout).unwrap();
    assert!(!report.contains("errors") && !report.contains("Non-2xx"), "{report}");
    report
        .split_once("Requests/sec:")
        .unwrap()
        .1
        .split_whitespace()
        .next()
        .unwrap()
        .parse()
        .unwrap()
}

fn h2load(flags: &str, scheme: &str, port: u16) -> f64 {
    let report = output(&format!(
        "h2load -D{SECONDS} {flags} --connect-to={HOST}:{port} {scheme}://main.test/"
    ));
    assert!(report.contains(" 0 failed") && report.contains(" 0 4xx, 0 5xx"), "{report}");
    report.split_once(" req/s").unwrap().0.rsplit(' ').next().unwrap().parse().unwrap()
}

fn http2(port: u16) -> f64 {
    h2load("-c8 -m8", "https", port)
}

fn latency(dir: &Path, port: u16) -> f64 {
    let log = dir.join("latency.tsv");
    fs::write(&log, "").unwrap();
    h2load(&format!("--h1 -c16 --rps={RATE} --log-file={}", log.display()), "http", port);
    let mut micros: Vec<f64> = fs::read_to_string(log)
        .unwrap()
        .lines()
        .map(|line| line.rsplit('\t').next().unwrap().parse().unwrap())
        .collect();
    quantile(&mut micros, 99)
}
