//! The API server client: server selection, credentials and requests.
//!
//! `kube_client` reloads token and CA files every minute. The rest of the kubeconfig is reloaded
//! when the server rejects the credentials or is unreachable.
//!
//! The client fails over to the next server after a connection error, a 5xx status or a stall. The
//! failed request returns its error, and the caller's retry goes to the next server.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE, RETRY_AFTER};
use http::{Method, Request, Response, Uri};
use http_body_util::BodyExt as _;
use kube_client::client::Body;
use kube_client::config::{KubeConfigOptions, Kubeconfig};
use kube_client::{Client, Config};
use tokio::sync::watch;
use tokio::time::timeout;

use super::reflector::Failure;
use super::{connection, wire};

/// Response timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a request may make no progress if there is another server to try. The timeout doubles
/// for a resource after each stall, so that a slow list still completes if all servers are slow.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of resources with a raised stall timeout.
const SLOW_PATHS_MAX: usize = 64;

/// Idle timeout of a watch. Servers send a bookmark every minute, so a longer silence means that
/// the server or the network path is down.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// Maximum response size in bytes. A page of 500 objects of maximum size fits.
const RESPONSE_LEN_MAX: usize = 768 << 20;

/// Maximum size of a watch event in bytes. etcd limits objects to 1.5 MB.
const LINE_LEN_MAX: usize = 16 << 20;

/// A header of every response from Kubernetes 1.22 or later, unless a proxy removes it.
const AUDIT_ID: &str = "audit-id";

/// How to reach an API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    /// The kubeconfig file, or `None` to use the pod's service account.
    pub kubeconfig: Option<PathBuf>,
    /// Servers (`https://address:port`) to try in order instead of the configured one.
    pub servers: Vec<String>,
    /// The kubelet's kubeconfig. Its server is used if `servers` is empty.
    pub kubelet: Option<PathBuf>,
    /// Minimum interval between credential reloads.
    pub renew_pause: Duration,
}

impl Default for Access {
    fn default() -> Self {
        Self {
            kubeconfig: None,
            servers: Vec::new(),
            kubelet: None,
            renew_pause: Duration::from_secs(60),
        }
    }
}

/// A client that fails over between API servers.
#[derive(Debug, Clone)]
pub struct Api {
    access: Arc<Access>,
    current: Arc<Mutex<Current>>,
    /// The index of the server that stalled last. Its open watches are closed.
    stalled: watch::Sender<usize>,
}

struct Current {
    clients: Vec<(String, Client)>,
    ix: usize,
    made: Instant,
    renewing: bool,
    /// Raised stall timeouts, by [`Attempt::key`].
    slow_paths: BTreeMap<String, Duration>,
}

/// The server and stall timeout of one request.
struct Attempt<'p> {
    ix: usize,
    client: Client,
    method: Method,
    path: &'p str,
    /// The method and the path without its query.
    key: String,
    started: Instant,
    stall_timeout: Duration,
}

impl fmt::Debug for Current {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers: Vec<&str> = self.clients.iter().map(|(server, _)| server.as_str()).collect();
        f.debug_struct("Current").field("servers", &servers).field("ix", &self.ix).finish()
    }
}

impl Api {
    /// Loads the server addresses and credentials without connecting.
    ///
    /// # Errors
    /// Returns a message if the configuration cannot be loaded.
    pub async fn new(access: Access) -> Result<Self, String> {
        let clients = clients(&access).await?;
        let (made, slow_paths) = (Instant::now(), BTreeMap::new());
        let current = Current { clients, ix: 0, made, renewing: false, slow_paths };
        let (current, stalled) = (Arc::new(Mutex::new(current)), watch::Sender::new(0));
        Ok(Self { access: Arc::new(access), current, stalled })
    }

    /// Returns the URL of the current server.
    pub fn server(&self) -> String {
        let current = self.lock();
        current.clients[current.ix].0.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a GET request and returns the response body.
    ///
    /// # Errors
    /// Fails if the server is unreachable or returns an error status.
    pub async fn get(&self, path: &str) -> Result<Vec<u8>, Failure> {
        self.call(Method::GET, path, None).await
    }

    /// Sends a request with a JSON body of the given media type.
    ///
    /// # Errors
    /// Fails if the server is unreachable or returns an error status.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        media_type: &'static str,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, Failure> {
        self.call(method, path, Some((media_type, body))).await
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<(&'static str, Vec<u8>)>,
    ) -> Result<Vec<u8>, Failure> {
        let attempt = self.attempt(method, path);
        let answer = async {
            let response = self.open(&attempt, body).await?;
            self.collect(&attempt, response).await
        };
        let answer = timeout(RESPONSE_TIMEOUT, answer).await;
        let body = answer.map_err(|_elapsed| self.on_stall(&attempt, RESPONSE_TIMEOUT))??;
        self.on_success(&attempt);
        Ok(body)
    }

    /// Opens a watch.
    ///
    /// # Errors
    /// Fails if the server is unreachable or returns an error status.
    pub async fn watch(&self, path: &str) -> Result<Lines, Failure> {
        // In this order, no stall of the chosen server is missed.
        let stalled = self.stalled.subscribe();
        let attempt = self.attempt(Method::GET, path);

        let opened = timeout(RESPONSE_TIMEOUT, self.open(&attempt, None)).await;
        let response = opened.map_err(|_elapsed| self.on_stall(&attempt, RESPONSE_TIMEOUT))??;
        self.on_success(&attempt);
        Ok(Lines::new(response, attempt.ix, stalled))
    }

    fn attempt<'p>(&self, method: Method, path: &'p str) -> Attempt<'p> {
        let key = format!("{method} {}", path.split_once('?').map_or(path, |(path, _)| path));
        let current = self.lock();
        let stall_timeout = match current.clients.len() {
            1 => RESPONSE_TIMEOUT,
            _ => current.slow_paths.get(&key).copied().unwrap_or(STALL_TIMEOUT),
        };
        let client = current.clients[current.ix].1.clone();
        Attempt {
            ix: current.ix,
            client,
            method,
            path,
            key,
            started: Instant::now(),
            stall_timeout,
        }
    }

    async fn open(
        &self,
        attempt: &Attempt<'_>,
        body: Option<(&'static str, Vec<u8>)>,
    ) -> Result<Response<Body>, Failure> {
        let path = attempt.path;
        let mut request = Request::builder().method(&attempt.method).uri(path);
        request = request.header(ACCEPT, "application/json").header(ACCEPT_ENCODING, "identity");
        let body = match body {
            Some((media_type, body)) => {
                request = request.header(CONTENT_TYPE, media_type);
                Body::from(body)
            }
            None => Body::empty(),
        };
        let request = request.body(body).map_err(|error| {
            Failure::Unreachable(format!("cannot build request for {path}: {error}"))
        })?;
        let response = self.exchange(attempt, request).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        if status == http::StatusCode::UNAUTHORIZED {
            self.renew();
        }
        let retry_after = response.headers().get(RETRY_AFTER);
        let retry_after = retry_after.and_then(|value| value.to_str().ok()?.parse().ok());
        let is_marked = response.headers().contains_key(AUDIT_ID);
        let body = self.collect(attempt, response).await.unwrap_or_default();
        if status == http::StatusCode::NOT_FOUND && !is_marked && !wire::is_not_found(&body) {
            self.confirm_unmarked_server(attempt).await?;
        }

        let failure = wire::failure(status.as_u16(), retry_after.map(Duration::from_secs), &body);
        Err(self.on_error_response(attempt.ix, failure))
    }

    /// Fails unless a plain 404 without an audit ID can be the API server's own, which says that a kind
    /// and its objects are gone. A load balancer in front of it may answer any request that way.
    async fn confirm_unmarked_server(&self, attempt: &Attempt<'_>) -> Result<(), Failure> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static("/version");
        let response = self.exchange(attempt, request).await?;

        let is_success = response.status().is_success();
        let is_marked = response.headers().contains_key(AUDIT_ID);
        if is_success && !is_marked {
            return Ok(());
        }

        self.fail_over(attempt.ix);
        Err(Failure::Unreachable("status 404 from a proxy in front of the API server".into()))
    }

    async fn exchange(
        &self,
        attempt: &Attempt<'_>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Failure> {
        let sent = timeout(attempt.stall_timeout, attempt.client.send(request)).await;
        let sent = sent.map_err(|_elapsed| self.on_stall(attempt, attempt.stall_timeout))?;
        sent.map_err(|error| self.on_connection_error(attempt, &error))
    }

    async fn collect(
        &self,
        attempt: &Attempt<'_>,
        response: Response<Body>,
    ) -> Result<Vec<u8>, Failure> {
        let mut stream = response.into_body().into_data_stream();
        let mut bytes = Vec::new();
        let stalled = |_elapsed| self.on_stall(attempt, attempt.stall_timeout);
        while let Some(chunk) =
            timeout(attempt.stall_timeout, stream.next()).await.map_err(stalled)?
        {
            let chunk = chunk.map_err(|error| self.on_connection_error(attempt, &error))?;
            if bytes.len() + chunk.len() > RESPONSE_LEN_MAX {
                let text = format!("response exceeds {RESPONSE_LEN_MAX} bytes");
                return Err(Failure::Unreachable(text));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    fn on_success(&self, attempt: &Attempt<'_>) {
        if attempt.started.elapsed() < STALL_TIMEOUT {
            self.lock().slow_paths.remove(&attempt.key);
        }
    }

    fn on_connection_error(&self, attempt: &Attempt<'_>, error: &dyn std::error::Error) -> Failure {
        self.fail_over(attempt.ix);
        self.renew();
        Failure::Unreachable(with_hint(error_chain(error)))
    }

    fn on_stall(&self, attempt: &Attempt<'_>, waited: Duration) -> Failure {
        // The watches that this closes reconnect at once, and must find the next server.
        self.fail_over(attempt.ix);

        let mut current = self.lock();
        if current.clients.len() > 1 {
            if current.slow_paths.len() == SLOW_PATHS_MAX {
                current.slow_paths.clear();
            }
            let raised = (waited * 2).min(RESPONSE_TIMEOUT);
            current.slow_paths.insert(attempt.key.clone(), raised);
            self.stalled.send_replace(attempt.ix);
        }
        drop(current);
        self.renew();
        Failure::Unreachable(format!("no response within {} s", waited.as_secs()))
    }

    /// Fails over if server `ix` has reported a 5xx status. Its `Retry-After` header does not apply
    /// to the next server.
    pub(super) fn on_error_response(&self, ix: usize, mut failure: Failure) -> Failure {
        if let Failure::Refused { status: 500.., retry_after, .. } = &mut failure {
            self.fail_over(ix);
            if self.lock().clients.len() > 1 {
                *retry_after = None;
            }
        }
        failure
    }

    /// Fails over to the next server, unless another request has already left server `ix`.
    fn fail_over(&self, ix: usize) {
        let mut current = self.lock();
        if current.ix == ix {
            current.ix = (ix + 1) % current.clients.len();
        }
    }

    /// Reloads the credentials in the background.
    fn renew(&self) {
        {
            let mut current = self.lock();
            if current.renewing || current.made.elapsed() < self.access.renew_pause {
                return;
            }
            current.renewing = true;
        }
        let api = self.clone();
        tokio::spawn(async move { api.reload().await });
    }

    /// Replaces all connections, including those of open watches. They go silent when the host's address changes.
    pub fn reconnect(&self) {
        let api = self.clone();
        tokio::spawn(async move {
            api.reload().await;
            let ix = api.lock().ix;
            api.stalled.send_replace(ix);
        });
    }

    async fn reload(&self) {
        let clients = clients(&self.access).await;
        let mut current = self.lock();
        current.renewing = false;
        current.made = Instant::now();
        match clients {
            Ok(clients) => {
                current.ix %= clients.len();
                current.clients = clients;
            }
            Err(error) => tracing::warn!(
                "cannot reload API server credentials; keeping the current ones: {error}"
            ),
        }
    }
}

/// Creates one client per server. The result is never empty.
async fn clients(access: &Access) -> Result<Vec<(String, Client)>, String> {
    let mut config = match &access.kubeconfig {
        Some(file) => {
            let read = Kubeconfig::read_from(file)
                .map_err(|error| format!("cannot load kubeconfig {}: {error}", file.display()))?;
            Config::from_custom_kubeconfig(read, &KubeConfigOptions::default())
                .await
                .map_err(|error| format!("cannot load kubeconfig {}: {error}", file.display()))?
        }
        None => Config::incluster_env().map_err(|error| {
            format!(
                "cannot load the pod's service account ({error}); outside a cluster, set \
                 kubeconfig under [objects] for weftd, or --kubeconfig for the Ingress proxy"
            )
        })?,
    };
    // Like client-go, trim whitespace around the token. The file is reloaded when the server
    // rejects the token.
    let auth = &mut config.auth_info;
    if let Some(file) = &auth.token_file {
        let text = std::fs::read_to_string(file);
        let text = text.map_err(|error| format!("cannot read token file {file}: {error}"))?;
        if text.trim() != text {
            auth.token = Some(text.trim().to_owned().into());
            auth.token_file = None;
        }
    }
    let mut urls = Vec::new();
    let kubelets = access.kubelet.as_deref().filter(|_| access.servers.is_empty());
    for server in access.servers.iter().chain(&kubelets.and_then(server_of)) {
        let url: Uri =
            server.parse().map_err(|error| format!("invalid API server URL {server}: {error}"))?;
        urls.push(url);
    }
    if urls.is_empty() {
        urls.push(config.cluster_url.clone());
    }
    let client = |url: Uri| {
        let name = url.to_string().trim_end_matches('/').to_owned();
        let mut config = config.clone();
        config.cluster_url = url;
        let client = connection::client(config).map_err(|error| format!("{name}: {error}"))?;
        Ok((name, client))
    };
    urls.into_iter().map(client).collect()
}

/// Returns the server in a kubeconfig, or `None` if the file is missing or invalid.
fn server_of(kubeconfig: &Path) -> Option<String> {
    let read = Kubeconfig::read_from(kubeconfig);
    let read = read
        .map_err(|error| tracing::info!("ignoring kubeconfig {}: {error}", kubeconfig.display()));
    read.ok()?.clusters.into_iter().find_map(|named| named.cluster?.server)
}

/// Appends a suggested fix to common TLS errors.
fn with_hint(text: String) -> String {
    let advice = if text.contains("UnknownIssuer") || text.contains("BadSignature") {
        ". The server certificate is not signed by the configured CA; check certificate-authority \
         in the kubeconfig or the service account's ca.crt"
    } else if text.contains("not valid for name") || text.contains("NotValidForName") {
        ". Set api_servers under [objects] to a name in the server certificate"
    } else {
        ""
    };
    text + advice
}

/// Formats an error with its chain of causes, omitting repeats.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        cause = error.source();
    }
    text
}

/// A watch response, split into lines.
pub struct Lines {
    stream: futures_util::stream::BoxStream<'static, Result<Vec<u8>, Failure>>,
    /// The index of the server.
    server: usize,
    stalled: watch::Receiver<usize>,
    buffer: Vec<u8>,
    /// Offset up to which the buffer has been consumed.
    used: usize,
    /// Offset up to which the buffer has been searched for a newline.
    searched: usize,
}

impl fmt::Debug for Lines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lines").field("buffered", &self.buffer.len()).finish_non_exhaustive()
    }
}

impl Lines {
    fn new(response: Response<Body>, server: usize, stalled: watch::Receiver<usize>) -> Self {
        let stream = response.into_body().into_data_stream().map(|chunk| match chunk {
            Ok(chunk) => Ok(chunk.to_vec()),
            Err(error) => Err(Failure::Unreachable(error_chain(&error))),
        });
        Self { stream: stream.boxed(), server, stalled, buffer: Vec::new(), used: 0, searched: 0 }
    }

    pub(super) fn server(&self) -> usize {
        self.server
    }

    /// Returns the next complete line in the buffer, if any.
    pub fn ready(&mut self) -> Option<&[u8]> {
        let at = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n');
        let Some(at) = at else {
            self.buffer.drain(..self.used);
            self.used = 0;
            self.searched = self.buffer.len();
            return None;
        };
        let (begin, end) = (self.used, self.searched + at);
        self.used = end + 1;
        self.searched = self.used;
        Some(&self.buffer[begin..end])
    }

    /// Waits for more data. Returns false if the watch ended or timed out, or if another request
    /// to its server stalled. Any remaining data is then an incomplete line. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the connection breaks or a line exceeds the size limit.
    pub async fn more(&mut self) -> Result<bool, Failure> {
        let stalled = async {
            while self.stalled.changed().await.is_ok() {
                if *self.stalled.borrow_and_update() == self.server {
                    return;
                }
            }
            std::future::pending::<()>().await;
        };
        let chunk = tokio::select! {
            chunk = timeout(WATCH_IDLE_TIMEOUT, self.stream.next()) => chunk,
            () = stalled => return Ok(false),
        };
        let Ok(Some(chunk)) = chunk else { return Ok(false) };
        self.buffer.extend_from_slice(&chunk?);
        if self.buffer.len() - self.used > LINE_LEN_MAX {
            let text = format!("watch event exceeds {LINE_LEN_MAX} bytes");
            return Err(Failure::Unreachable(text));
        }
        Ok(true)
    }
}
