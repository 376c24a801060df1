//! A process between Docker and the driver that outlives the daemon.
//!
//! Docker retries each call to an absent plugin for 15 s, so stopping a container would take a
//! minute. The relay confirms such calls itself, and the next daemon releases what is gone. It listens
//! in [`SOCKETS`], which Docker prefers to the file in [`SPECS`] that names the admin socket.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use axum::body::Bytes;
use axum::http::{StatusCode, Uri};
use axum::{Json, Router};
use cni::rpc::{Client, ClientError};
use plan::inputs::membership::DEFAULT_NETWORK;
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::driver::{self, CALLS, INTERCEPTIONS, LOOPBACK_PORTS, REVOKE, START_TIMEOUT};
use super::loopback::Proxy;
use super::stand_in;
use crate::control::{Interception, SharedControl, Subject};

const SPECS: &str = "/etc/docker/plugins";
const SOCKETS: &str = "/run/docker/plugins";

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The files by which Docker finds a driver.
#[derive(Debug)]
pub struct Plugin {
    /// The file through which Docker discovers the plugin.
    pub spec: PathBuf,
    /// The socket on which the plugin listens.
    pub socket: PathBuf,
}

impl Plugin {
    /// Returns the standard paths for the plugin `name`.
    pub fn named(name: &str) -> Self {
        Self {
            spec: format!("{SPECS}/{name}.spec").into(),
            socket: format!("{SOCKETS}/{name}.sock").into(),
        }
    }

    /// Returns the contents of the file that names the admin socket `admin`.
    pub fn address(admin: &Path) -> String {
        format!("unix://{}", admin.display())
    }

    /// Returns the plugins of a daemon. Most hosts have no such directory.
    pub(crate) fn all_of(admin: &Path) -> Vec<Self> {
        let files = fs::read_dir(SPECS).into_iter().flatten().flatten();
        let all = files.filter_map(|file| {
            Some(Self::named(file.file_name().to_str()?.strip_suffix(".spec")?))
        });
        all.filter(|plugin| {
            fs::read_to_string(&plugin.spec).is_ok_and(|text| text == Self::address(admin))
        })
        .collect()
    }

    fn start_relay(&self, admin: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(SOCKETS)?;
        match fs::remove_file(&self.socket) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let listener = UnixListener::bind(&self.socket)?;
        fs::set_permissions(&self.socket, Permissions::from_mode(0o600))?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("weft").args(["containers", "relay", "--socket"]).arg(admin).process_group(0);
        command.stdin(OwnedFd::from(listener)).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(drop)
    }
}

/// Starts the relays that are not running. Returns a problem, if there is any.
async fn start_missing(admin: &Path) -> Option<String> {
    let mut problem = None;
    for plugin in Plugin::all_of(admin) {
        if (plugin.socket.is_symlink() || UnixStream::connect(&plugin.socket).await.is_err())
            && let Err(error) = plugin.start_relay(admin)
        {
            problem = Some(format!("cannot serve Docker on {}: {error}", plugin.socket.display()));
        }
    }
    problem
}

/// Keeps the relays of the daemon with this admin socket running.
pub(crate) async fn supervise(control: SharedControl, admin: PathBuf) -> Result<()> {
    let mut reported = None;
    loop {
        let problem = start_missing(&admin).await;
        if problem != reported {
            reported.clone_from(&problem);
            control.with(|control| control.set_problem(Subject::DockerRelay, problem)).await?;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// The relay of one plugin.
#[derive(Debug, Clone)]
struct Relay {
    admin: Client,
    socket: PathBuf,
}

impl Relay {
    /// Whether it is the one among the daemon's relays that serves ports and names.
    fn is_main(&self) -> bool {
        let usual = Plugin::named(DEFAULT_NETWORK).socket;
        let sockets = Plugin::all_of(self.admin.socket()).into_iter().map(|plugin| plugin.socket);
        let main = sockets.min_by_key(|socket| (*socket != usual, socket.clone()));
        main.is_some_and(|main| main == self.socket)
    }
}

/// Serves the listening socket on standard input until its file is removed.
pub fn run(admin: &Path) -> Result<()> {
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let address = listener.local_addr()?;
    let socket = address.as_pathname().context("the socket has no file")?.to_owned();
    let relay = Relay { admin: Client::new(admin), socket };
    listener.set_nonblocking(true)?;

    let proxy = Arc::new(Mutex::new(Proxy::new()));
    let loopback = follow_ports(relay.clone(), Arc::clone(&proxy));
    let names = cover_names(relay.clone());
    let router = Router::new().fallback(move |uri: Uri, body: Bytes| async move {
        let response = forward(&relay.admin, uri.path(), &body).await;
        // A bridge may take these ports next. Without the daemon, any of them may be meant.
        if uri.path() == REVOKE && update_ports(&relay, &proxy).await.is_err() {
            proxy.lock().await.serve(BTreeSet::new()).await;
        }
        response.map(Json)
    });
    let removed = async move {
        while address.as_pathname().is_some_and(Path::exists) {
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        tokio::spawn(loopback);
        tokio::spawn(names);
        let listener = tokio::net::UnixListener::from_std(listener)?;
        Ok(axum::serve(listener, router).with_graceful_shutdown(removed).await?)
    })
}

/// Keeps the proxy's ports up to date. They stay as they are while the daemon is down.
async fn follow_ports(relay: Relay, proxy: Arc<Mutex<Proxy>>) {
    loop {
        if let Err(error) = update_ports(&relay, &proxy).await {
            tracing::debug!("cannot list the published ports: {error}");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Serves the containers' DNS whenever the daemon is gone.
async fn cover_names(relay: Relay) {
    let mut known = Vec::<Interception>::new();
    let mut servers = JoinSet::new();

    loop {
        match relay.admin.post(INTERCEPTIONS, &Value::Null).await {
            Ok(listed) => {
                known = if relay.is_main() { listed } else { Vec::new() };
                servers.shutdown().await;
            }
            // The node has been rolled back.
            Err(ClientError::Refused { status: 404, .. }) => {
                known.clear();
                servers.shutdown().await;
            }
            Err(_) => servers.extend(known.drain(..).map(stand_in::run)),
        }

        sleep(CHECK_INTERVAL).await;
        while let Some(ended) = servers.try_join_next() {
            tracing::debug!("a stand-in for a container's DNS has ended: {ended:?}");
        }
    }
}

async fn update_ports(relay: &Relay, proxy: &Mutex<Proxy>) -> Result<(), ClientError> {
    let mut proxy = proxy.lock().await;
    if !relay.is_main() {
        proxy.serve(BTreeSet::new()).await;
        return Ok(());
    }

    let ports = match relay.admin.post(LOOPBACK_PORTS, &proxy.failure).await {
        // The node has been rolled back.
        Err(ClientError::Refused { status: 404, .. }) => BTreeSet::new(),
        listed => listed?,
    };
    proxy.serve(ports).await;
    Ok(())
}

async fn forward(admin: &Client, path: &str, body: &[u8]) -> Result<Value, StatusCode> {
    if !["/Plugin.", "/NetworkDriver.", "/IpamDriver."]
        .iter()
        .any(|prefix| path.starts_with(prefix))
    {
        return Err(StatusCode::NOT_FOUND);
    }
    let request = driver::parse(body).or(Err(StatusCode::BAD_REQUEST))?;
    // A daemon of a later release may know more calls than this process.
    let call = CALLS.iter().find(|(known, _)| *known == path).map(|(_, call)| *call);
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let error = match admin.post(path, &request).await {
            Ok(response) => return Ok(response),
            Err(ClientError::Refused { status: 404, .. }) => return Err(StatusCode::NOT_FOUND),
            Err(error) => error,
        };
        if let Some(response) = call.ok_or(StatusCode::NOT_FOUND)?.response_without_daemon() {
            return Ok(response);
        }
        if !error.is_transient() || Instant::now() >= deadline {
            return Ok(json!({ driver::error_field(path): error.to_string() }));
        }
        sleep(RETRY_INTERVAL).await;
    }
}
