//! The Ingress proxy, attached to a node, with backends on another node.

mod clients;
mod imports;
mod operation;
mod requests;

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Child;
use std::thread;
use std::time::Duration;

use lab::{LabConfig, ProcessId};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::common::{TestLab, eventually, require_labs};

/// The address of the proxy's node, and that of the clients' node.
const PROXY: &str = "192.168.77.1";
const CLIENT: &str = "192.168.77.2";

struct Site {
    proxy: Child,
    lab: TestLab,
}

impl Site {
    fn start(name: &str) -> Self {
        require_labs();
        Self::on(TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, ..LabConfig::new(name) }))
    }

    fn on(lab: TestLab) -> Self {
        let command = lab.command("n1", env!("CARGO_BIN_EXE_weft")).unwrap();
        Self::with_command(lab, command, "--drain-timeout=5")
    }

    fn with_command(lab: TestLab, mut command: std::process::Command, flag: &str) -> Self {
        command.args([
            "ingress",
            "serve",
            "--attach",
            // The later of two values counts.
            "--threads=1",
            "--threads=2",
            flag,
            "--config",
        ]);
        command.arg(lab.config_file("n1")).arg("--socket").arg(lab.dir().join("ingress.sock"));
        let proxy =
            command.stdout(File::create(lab.dir().join("access.log")).unwrap()).spawn().unwrap();
        let site = Self { proxy, lab };
        site.expect("none.test", "/", 404);
        site
    }

    /// Adds a pod to the Service `app`, and returns its name.
    fn pod(&mut self, app: &str) -> String {
        let spec = json!({"selector": {"app": app}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]});
        self.apply(
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": app}, "spec": spec}),
        );
        self.lab.add_pod_as("n2", "default", [("app".to_owned(), app.to_owned())].into()).unwrap()
    }

    /// Like [`Site::pod`], with a server that echoes requests.
    fn backend(&mut self, app: &str) -> String {
        let pod = self.pod(app);
        self.serve(&pod);
        pod
    }

    fn serve(&self, pod: &str) {
        let listener = self
            .lab
            .namespace(pod)
            .unwrap()
            .run(|| TcpListener::bind("0.0.0.0:8080"))
            .unwrap()
            .unwrap();
        let name = pod.to_owned();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let name = name.clone();
                thread::spawn(move || echo(&stream?, &name));
            }
        });
    }

    fn apply(&self, object: Value) {
        let name = format!(
            "{}-{}.json",
            object["kind"].as_str().unwrap(),
            object["metadata"]["name"].as_str().unwrap()
        );
        let new = self.lab.dir().join("new.json");
        fs::write(&new, object.to_string()).unwrap();
        fs::rename(new, self.lab.manifests().join(name)).unwrap();
    }

    /// Routes `NAME.test` to a Service, with the TLS Secret `tls`.
    fn route(&self, name: &str, service: &str, annotations: &[(&str, &str)]) {
        let annotations: Value = annotations
            .iter()
            .map(|(key, value)| (format!("nginx.ingress.kubernetes.io/{key}"), *value))
            .collect();
        let path = json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": service, "port": {"name": "http"}}}});
        let rules = json!([{"host": format!("{name}.test"), "http": {"paths": [path]}}]);
        self.apply(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name, "annotations": annotations},
            "spec": {"ingressClassName": "weft", "rules": rules, "tls": [{"secretName": "tls"}]},
        }));
    }

    fn secret(&self, name: &str, data: Value) {
        self.apply(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}));
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let stream =
            self.lab.namespace("n2").unwrap().run(|| TcpStream::connect((PROXY, 80)))??;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        Ok(stream)
    }

    /// Sends raw bytes. Returns the status, or 0 without one, and the response in lower case.
    fn send(&self, request: &str) -> (u16, String) {
        let mut text = String::new();
        let exchange = |mut stream: TcpStream| {
            stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut text))
        };
        match self.connect().and_then(exchange) {
            Ok(_) => {
                (text.get(9..12).map_or(0, |status| status.parse().unwrap()), text.to_lowercase())
            }
            Err(error) => (0, error.to_string()),
        }
    }

    fn get(&self, host: &str, path: &str, headers: &str) -> (u16, String) {
        self.send(&format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n"
        ))
    }

    fn expect(&self, host: &str, path: &str, status: u16) {
        eventually(&format!("{host}{path} returns {status}"), || {
            self.get(host, path, "").0 == status
        });
    }

    /// Runs `weft` against the proxy's admin socket.
    fn ask(&self, arguments: &[&str]) -> Value {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_weft"));
        let output = command
            .args(arguments)
            .args(["-o", "json", "--socket"])
            .arg(self.lab.dir().join("ingress.sock"))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn signal(&self, signal: Signal) {
        ProcessId::of(self.proxy.id()).unwrap().signal(signal).unwrap();
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if self.proxy.try_wait().unwrap().is_none() {
            self.signal(Signal::TERM);
            self.proxy.wait().unwrap();
        }
    }
}

/// Responds with the pod's name and the request's head. `/hang` gets no response, `/auth` requires
/// a cookie, and `/early` closes without reading the body.
fn echo(mut stream: &TcpStream, pod: &str) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        if head.starts_with("PUT /early") {
            return stream
                .write_all(b"HTTP/1.1 401 X\r\nConnection: close\r\nContent-Length: 2\r\n\r\nno");
        }
        let len = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        io::copy(&mut reader.by_ref().take(len.unwrap_or(0)), &mut io::sink())?;
        let mut chunks = String::new();
        while head.contains("Transfer-Encoding")
            && !chunks.ends_with("0\r\n\r\n")
            && reader.read_line(&mut chunks)? > 0
        {}
        if !head.starts_with("GET /hang") {
            let status = if head.starts_with("GET /auth") && !head.contains("session=ok") {
                401
            } else {
                200
            };
            let body = format!("pod {pod}\n{head}{chunks}");
            stream.write_all(
                format!(
                    "HTTP/1.1 {status} X\r\nX-User: ada\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                )
                .as_bytes(),
            )?;
        }
    }
}
