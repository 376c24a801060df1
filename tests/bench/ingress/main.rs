//! The Ingress proxy beside nginx and HAProxy: `cargo bench --bench ingress [-- throughput|scale]`.
//!
//! Everything runs in a new network namespace. A proxy has one thread on the first CPU, and the
//! client and the backend share the second. See docs/performance.md.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "benchmark code"
)]

mod scale;
mod throughput;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use lab::{ProcessId, sandbox};
use rustix::process::Signal;
use serde_json::{Value, json};

/// The address of the proxies and the backend. Endpoints may not be loopback addresses.
const HOST: &str = "192.0.2.1";

/// How Weft's routes are declared. Each has its own manifests and its own process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Api {
    Ingress,
    HttpRoute,
}

impl Api {
    const ALL: [Self; 2] = [Self::Ingress, Self::HttpRoute];

    /// Returns the HTTP port. Each proxy has its HTTPS port right after its HTTP port.
    fn port(self) -> u16 {
        if self == Self::Ingress { 8000 } else { 8002 }
    }
}

fn main() {
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let (dir, parts) = (
        tempfile::tempdir().unwrap(),
        std::env::args().skip(1).filter(|it| !it.starts_with('-')).collect::<Vec<_>>(),
    );
    sandbox::enter_own().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let dir = dir.path();
    let work = || {
        output("ip link set lo up");
        output(&format!("ip address add {HOST}/24 dev lo"));
        let body = "x".repeat(1024);
        let _backend =
            nginx(dir, "backend", 1, &format!("server {{ listen 9000; return 200 {body}; }}"));
        for api in Api::ALL {
            fs::create_dir(dir.join(format!("{api:?}"))).unwrap();
            apply((dir, api), "tls", &[certificate(dir)]);
            apply((dir, api), "main", &route(api, "main", &[HOST]));
        }
        apply((dir, Api::HttpRoute), "gateway", &[gateway()]);
        for (name, part) in [("throughput", throughput::run as fn(&Path)), ("scale", scale::run)] {
            if parts.is_empty() || parts.iter().any(|it| it == name) {
                part(dir);
            }
        }
    };
    cni::netns::Netns::create().unwrap().run(work).unwrap();
}

/// A server that is stopped when dropped.
struct Server(Child);

impl Server {
    fn start(cpu: u8, line: &str) -> Self {
        Self(
            Command::new("taskset")
                .args(["-c", &cpu.to_string()])
                .args(line.split(' '))
                .stdout(Stdio::null())
                .spawn()
                .unwrap(),
        )
    }

    fn signal(&self, signal: Signal) {
        ProcessId::of(self.0.id()).unwrap().signal(signal).unwrap();
    }

    /// Returns the `/proc` directories of the process and its children.
    fn processes(&self) -> Vec<PathBuf> {
        let own = self.0.id().to_string();
        let children = fs::read_to_string(format!("/proc/{own}/task/{own}/children")).unwrap();
        children
            .split_whitespace()
            .chain([own.as_str()])
            .map(|pid| Path::new("/proc").join(pid))
            .collect()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.signal(Signal::TERM);
        self.0.wait().unwrap();
    }
}

fn weft(dir: &Path, api: Api) -> Server {
    let (program, dir) = (env!("CARGO_BIN_EXE_weft"), dir.display());
    let ports = match api {
        Api::Ingress => format!("--http {HOST}:{} --https {HOST}:{}", api.port(), api.port() + 1),
        Api::HttpRoute => format!("--http {HOST}:80 --https off"),
    };
    let flags = format!("{ports} --metrics off --threads 1 --no-access-log");
    let server = Server::start(
        0,
        &format!(
            "{program} ingress serve --manifests {dir}/{api:?} --socket {dir}/{api:?}.sock {flags}"
        ),
    );
    wait_for(api.port(), "main.test");
    server
}

fn nginx(dir: &Path, name: &str, cpu: u8, servers: &str) -> Server {
    let base = dir.join(name).display().to_string();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {base}-{kind};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; user root; pid {base}.pid; events {{ worker_connections 8192; }}\n\
         http {{ access_log off; keepalive_requests 100000000; {temporary} {servers} }}"
    );
    fs::write(format!("{base}.conf"), config).unwrap();
    Server::start(cpu, &format!("nginx -e stderr -c {base}.conf"))
}

/// Creates a certificate, as files for the peers and as a Secret.
fn certificate(dir: &Path) -> Value {
    let new = rcgen::generate_simple_self_signed(["main.test".to_owned()]).unwrap();
    let (chain, key) = (new.cert.pem(), new.signing_key.serialize_pem());
    fs::write(dir.join("tls.pem"), format!("{chain}{key}")).unwrap();
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "stringData": {"tls.crt": chain, "tls.key": key}})
}

fn gateway() -> Value {
    let (port, tls) = (Api::HttpRoute.port(), json!({"certificateRefs": [{"name": "tls"}]}));
    json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "metadata": {"name": "main"},
        "spec": {"gatewayClassName": "weft", "listeners": [
            {"name": "http", "port": port, "protocol": "HTTP"},
            {"name": "https", "port": port + 1, "protocol": "HTTPS", "tls": tls},
        ]},
    })
}

/// Returns a route for `NAME.test`, with a Service and an EndpointSlice of its own.
fn route(api: Api, name: &str, endpoints: &[&str]) -> [Value; 3] {
    let path = json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}});
    let spec = json!({"tls": [{"secretName": "tls"}], "rules": [{"host": format!("{name}.test"), "http": {"paths": [path]}}]});
    let endpoints: Vec<_> =
        endpoints.iter().map(|address| json!({"addresses": [address]})).collect();
    [
        match api {
            Api::Ingress => {
                json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name}, "spec": spec})
            }
            Api::HttpRoute => json!({
                "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": name},
                "spec": {
                    "parentRefs": [{"name": "main"}], "hostnames": [format!("{name}.test")],
                    "rules": [{"backendRefs": [{"name": name, "port": 80}]}],
                },
            }),
        },
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}}),
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}}, "ports": [{"port": 9000}], "endpoints": endpoints,
        }),
    ]
}

fn apply((dir, api): (&Path, Api), name: &str, objects: &[Value]) {
    fs::write(
        dir.join("new"),
        json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string(),
    )
    .unwrap();
    fs::rename(dir.join("new"), dir.join(format!("{api:?}/{name}.json"))).unwrap();
}

/// Waits until `host` returns 200.
fn wait_for(port: u16, host: &str) {
    let (deadline, mut response) = (Instant::now() + Duration::from_secs(60), String::new());
    while response.get(9..12) != Some("200") {
        assert!(Instant::now() < deadline, "{host} on port {port}: {response}");
        std::thread::sleep(Duration::from_millis(1));
        response.clear();
        if let Ok(mut stream) = TcpStream::connect((HOST, port)) {
            stream.write_all(format!("GET / HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes()).unwrap();
            stream.read_to_string(&mut response).unwrap();
        }
    }
}

/// Runs a command on the second CPU.
fn output(line: &str) -> String {
    let output = Command::new("taskset").args(["-c", "1"]).args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn wrk(connections: u32, seconds: u32, scheme: &str, port: u16) -> Command {
    let mut command = Command::new("taskset");
    command.args(
        format!("-c 1 wrk -t1 -c{connections} -d{seconds} {scheme}://{HOST}:{port}/").split(' '),
    );
    command.args(["-H", "Host: main.test"]);
    command
}

fn quantile(values: &mut [f64], percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() * percent / 100]
}
