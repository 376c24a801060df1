//! The proxy on the first node, with one route that may have another proxy's access control.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use model::cluster::Node;
use model::operation::ProxyEvent;
use model::report::{PROXY_OPEN, PROXY_PRIVILEGED};
use model::violation::{Symptom, Violation};
use serde_json::json;

use crate::testbed::{Daemon, PATIENCE, Testbed};

const PORT: u16 = 8090;
const PRIVILEGED: &str = "192.0.2.1";
const GATEWAY_API: &str = "gateway.networking.k8s.io/v1";

const POLICY_FILE: &str = "policy.yaml";
const POLICY: &str = "{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: login}, \
    spec: {targetRefs: [{kind: HTTPRoute, name: admin}], basicAuth: {users: {name: users}}}}";

impl Testbed {
    pub(crate) fn disturb_proxy(&mut self, event: ProxyEvent) -> Result<()> {
        fs::create_dir_all(self.proxy_dir().join("manifests"))?;
        match event {
            ProxyEvent::Protect => self.write_for_proxy(POLICY_FILE, POLICY)?,
            ProxyEvent::Unprotect => self.write_for_proxy(POLICY_FILE, "# Removed.\n")?,
            ProxyEvent::Invalidate => {
                self.write_for_proxy(POLICY_FILE, POLICY.trim_end_matches('}'))?;
            }
            ProxyEvent::Restart => self.proxy = None,
        }

        if self.proxy.is_none() {
            self.write_for_proxy("route.yaml", &route())?;
            self.proxy = Some(self.spawn_proxy()?);
        }
        Ok(())
    }

    pub(crate) fn check_proxy(&self) -> Option<Violation> {
        self.proxy.as_ref()?;
        match self.ask_proxy() {
            Ok(status) => self.world().check_proxy(status),
            Err(error) => {
                Some(Violation::new(Symptom::Unreachable, format!("the proxy: {error:#}")))
            }
        }
    }

    fn proxy_dir(&self) -> PathBuf {
        self.lab.dir().join("proxy")
    }

    fn write_for_proxy(&self, name: &str, text: &str) -> Result<()> {
        let dir = self.proxy_dir();
        fs::write(dir.join("new"), text)?;
        Ok(fs::rename(dir.join("new"), dir.join("manifests").join(name))?)
    }

    fn spawn_proxy(&self) -> Result<Daemon> {
        let dir = self.proxy_dir();
        let mut command = Command::new(self.lab.dir().join("bin/weft"));
        command.args(["ingress", "serve", "--http=off", "--https=off", "--threads=1"]);
        command.arg("--manifests").arg(dir.join("manifests"));
        command.arg("--socket").arg(dir.join("admin.sock"));

        let log = File::options().create(true).append(true).open(dir.join("proxy.log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.namespace(Node::FIRST).start_inside(&mut command, true)?;
        Ok(Daemon(command.spawn()?))
    }

    /// Returns the status for a client that claims to be the privileged one.
    fn ask_proxy(&self) -> Result<u16> {
        let host = self.namespace(Node::FIRST);
        let mut stream = host.run(|| TcpStream::connect((Ipv4Addr::LOCALHOST, PORT)))??;
        stream.set_read_timeout(Some(PATIENCE))?;
        write!(
            stream,
            "GET / HTTP/1.1\r\nHost: admin.test\r\nX-Forwarded-For: {PRIVILEGED}\r\n\r\n"
        )?;

        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        Ok(line.split(' ').nth(1).with_context(|| format!("no status in {line:?}"))?.parse()?)
    }
}

fn route() -> String {
    let redirect =
        |status| json!([{"type": "RequestRedirect", "requestRedirect": {"statusCode": status}}]);
    let privileged = json!([{"headers": [{"name": "X-Forwarded-For", "value": PRIVILEGED}]}]);

    let gateway = json!({
        "apiVersion": GATEWAY_API, "kind": "Gateway", "metadata": {"name": "edge"},
        "spec": {"gatewayClassName": "weft", "listeners": [{"name": "http", "port": PORT, "protocol": "HTTP"}]},
    });
    let route = json!({
        "apiVersion": GATEWAY_API, "kind": "HTTPRoute", "metadata": {"name": "admin"},
        "spec": {
            "parentRefs": [{"name": "edge"}],
            "rules": [
                {"matches": privileged, "filters": redirect(PROXY_PRIVILEGED)},
                {"filters": redirect(PROXY_OPEN)},
            ],
        },
    });
    format!("{gateway}\n---\n{route}")
}
