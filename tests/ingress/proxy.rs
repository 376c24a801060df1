//! The network namespace of a test, and the proxy process in it.

use std::fs::{self, File, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use cni::link::Netlink;
use lab::ProcessId;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::backend;
use crate::manifests::HOSTS_FILE;
use crate::message::Message;

pub(crate) const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// The limit for one exchange or condition. It is below every default timeout that a row shortens.
pub(crate) const DEADLINE: Duration = Duration::from_secs(12);

pub(crate) const WEFT: &str = env!("CARGO_BIN_EXE_weft");

/// Runs a test in new network and mount namespaces, with the backends listening.
pub(crate) fn isolated(test: impl Future<Output = ()>) {
    harness::require_namespaces();
    let mut netlink = Netlink::open().unwrap();
    let loopback = netlink.link("lo").unwrap().index;
    netlink.set_up(loopback).unwrap();
    // On the loopback interface, every address of a subnet is local.
    for subnet in ["192.0.2.1/24", "198.18.0.1/15", "10.96.0.1/16"] {
        netlink.add_address(loopback, subnet.parse().unwrap()).unwrap();
    }
    let hosts = tempfile::NamedTempFile::new().unwrap();
    fs::write(&hosts, HOSTS_FILE).unwrap();
    // The proxy drops its privileges.
    fs::set_permissions(&hosts, Permissions::from_mode(0o644)).unwrap();
    rustix::mount::mount_bind(hosts.path(), "/etc/hosts").unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        backend::start().await;
        test.await;
    });
}

/// Polls a condition, and returns whether it held before the deadline.
pub(crate) async fn eventually(mut condition: impl AsyncFnMut() -> bool) -> bool {
    let start = Instant::now();
    while !condition().await {
        if start.elapsed() > DEADLINE {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    true
}

/// A directory with the manifests and the output of one proxy.
pub(crate) struct Files(TempDir);

impl Files {
    pub(crate) fn new() -> Self {
        // $TMPDIR may be too long for the path of a Unix socket.
        let files =
            Self(tempfile::Builder::new().prefix("weft-ingress-").tempdir_in("/tmp").unwrap());
        fs::create_dir(files.path("manifests")).unwrap();
        files
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes or replaces a manifest atomically.
    pub(crate) fn apply(&self, name: &str, objects: &[Value]) {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        fs::write(self.path("staged"), list.to_string()).unwrap();
        fs::rename(self.path("staged"), self.path(&format!("manifests/{name}.json"))).unwrap();
    }

    /// Returns the report of `weft ingress check`, given the flags of `serve`.
    pub(crate) async fn check(&self, flags: &[String]) -> Result<Value> {
        let flags = flags.iter().filter(|flag| {
            ["--allow-snippets", "--configmap", "--ignore-foreign", "--nginx-controller"]
                .iter()
                .any(|name| flag.starts_with(name))
        });
        let mut command = Command::new(WEFT);
        command.args(["ingress", "check", "-o", "json"]).args(flags).arg(self.path("manifests"));
        let output = command.output().await?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("weft ingress check: {output:?}"))
    }

    /// Returns the report of the running proxy.
    pub(crate) async fn list(&self) -> Result<Value> {
        let output = Command::new(WEFT)
            .args(["ingress", "list", "-o", "json", "--socket"])
            .arg(self.path("admin.sock"))
            .output()
            .await?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("weft ingress list: {output:?}"))
    }

    /// Returns the complete lines of the access log.
    pub(crate) fn access_log(&self) -> Vec<Value> {
        let log = String::from_utf8(fs::read(self.path("access.log")).unwrap()).unwrap();
        let lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str(line).expect(line)).collect()
    }

    fn errors(&self) -> String {
        fs::read_to_string(self.path("errors.log")).unwrap()
    }
}

pub(crate) struct Proxy<'a> {
    files: &'a Files,
    process: Child,
}

impl<'a> Proxy<'a> {
    pub(crate) async fn start(files: &'a Files, flags: &[String]) -> Result<Self> {
        let mut process = Command::new(WEFT)
            .args(["ingress", "serve", "--threads=1"])
            .args([format!("--http={ADDRESS}:80"), format!("--https={ADDRESS}:443")])
            .arg("--manifests")
            .arg(files.path("manifests"))
            .arg("--socket")
            .arg(files.path("admin.sock"))
            .args(flags)
            .stdin(Stdio::null())
            .stdout(File::create(files.path("access.log"))?)
            .stderr(File::create(files.path("errors.log"))?)
            .kill_on_drop(true)
            .spawn()?;
        let has_settled = async || process.try_wait().unwrap().is_some() || is_ready().await;
        if !eventually(has_settled).await || process.try_wait()?.is_some() {
            bail!("the proxy did not start: {}", files.errors());
        }
        Ok(Self { files, process })
    }

    /// Returns the IDs of the processes that serve requests.
    pub(crate) fn children(&self) -> Vec<String> {
        let id = self.process.id().unwrap();
        fs::read_to_string(format!("/proc/{id}/task/{id}/children"))
            .unwrap()
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }

    pub(crate) fn reload(&self) {
        ProcessId::of(self.process.id().unwrap()).unwrap().signal(Signal::HUP).unwrap();
    }

    /// Stops the proxy. Fails if it has exited or one of its tasks has panicked.
    pub(crate) async fn stop(mut self) -> Result<()> {
        let (exit, errors) = (self.process.try_wait()?, self.files.errors());
        ensure!(exit.is_none(), "the proxy exited with {exit:?}: {errors}");
        self.process.kill().await?;
        // Until the child has noticed, it would answer in place of the next proxy.
        let has_closed = async || TcpStream::connect("127.0.0.1:10254").await.is_err();
        ensure!(eventually(has_closed).await, "the proxy's child still listens");
        ensure!(!errors.contains("panicked"), "the proxy panicked: {errors}");
        Ok(())
    }
}

pub(crate) async fn is_ready() -> bool {
    ask_health_port("/readyz").await.is_ok_and(|response| response.properties["status"] == "200")
}

/// Returns the value of `weft_ingress_failures_total` for a reason.
pub(crate) async fn failures(reason: &str) -> usize {
    let text = String::from_utf8(ask_health_port("/metrics").await.unwrap().body).unwrap();
    let name = format!("weft_ingress_failures_total{{reason=\"{reason}\"}} ");
    text.lines().find_map(|line| line.strip_prefix(&name)).expect(&text).parse().unwrap()
}

async fn ask_health_port(path: &str) -> std::io::Result<Message> {
    let mut stream = BufReader::new(TcpStream::connect("127.0.0.1:10254").await?);
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes()).await?;
    Message::read_response(&mut stream, "GET").await
}
