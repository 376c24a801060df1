//! The HTTP servers for the admin socket and for the metrics and health port.

mod applied;
mod check;
pub mod client;
mod explain;
mod flow_log;
mod links;
pub mod metrics;
mod observe;
mod peers;
mod probes;

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path as UrlPath, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use cni::rpc::{CniRequest, CniResponse};
use dns::report::DnsAnswer;
use dns::resolver::Resolver;
use dns::stats::{LogLine, QueryLine};
use futures_util::stream;
use serde::Deserialize;
use share::{LimitedListener, Limiter, Limits};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, watch};
use vswitch::service::Protocol;

pub(crate) use self::peers::answer_other_nodes;
use crate::control::{Control, ServiceViews, SharedControl};
use api::ErrorBody;
use api::HAND_OVER_PATH;
use api::ipam::{ReclaimRequest, ReleaseRequest};
use api::ports::{AddedPort, PortSpec};
use api::services::{FlowsQuery, FlowsReport};
use plan::compile::policies::Scope;
// Paths of release 0.1.0.
use crate::networks::Footprint;
use api::policy::PolicyStatus;
#[doc(hidden)]
pub use api::{self, capability, ipam, services};
use plan::policy::Evaluator;
use plan::policy::matrix::{Matrix, Probe, ProbePort};

/// Limit on the connections to the metrics port, which every local user can reach.
const METRICS_CONNECTIONS: Limits = Limits { all: 128, each: 128 };

/// Binds the admin socket with mode 0600.
///
/// Replaces a stale socket file. The lock on the state directory guarantees that no other daemon is
/// using it.
///
/// # Errors
/// Fails if the socket cannot be bound, or if the path exists and is not a socket.
pub fn bind(path: &Path) -> io::Result<UnixListener> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.file_type().is_socket() => fs::remove_file(path)?,
        Ok(_) => {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "the path exists and is not a socket; move it away",
            ));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    // Bind under a temporary name and rename, so that no client can connect before the mode is set.
    let temporary = path.with_extension("sock.new");
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let listener = UnixListener::bind(&temporary)?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600))?;
    fs::rename(&temporary, path)?;
    Ok(listener)
}

/// Serves the admin socket until `stop` is set. `footprint` lists the host resources that this
/// daemon uses. `hand_over` is notified when another daemon requests a handover.
///
/// # Errors
/// Fails if the listener fails.
pub async fn serve(
    listener: UnixListener,
    control: SharedControl,
    footprint: Footprint,
    hand_over: Arc<Notify>,
    stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let (watched, logged, captured) = (stop.clone(), stop.clone(), stop.clone());
    let router = Router::new()
        .route("/v1/status", get(async |State(control)| read(control, Control::status).await))
        // Bypasses the control plane, which may be busy: a starting daemon waits for this, and clients
        // tell a busy daemon from a hung one by it.
        .route("/v1/network", get(move || async move { Json(footprint) }))
        .route(
            HAND_OVER_PATH,
            post(move |State(control), query| request_handover(control, query, hand_over)),
        )
        .route(
            api::fast_path::PATH,
            get(async |State(control)| read(control, Control::fast_path_status).await),
        )
        .route("/v1/nodes", get(async |State(control)| read(control, Control::nodes).await))
        .route(
            "/v1/leases",
            get(async |State(control)| read(control, Control::leases_report).await),
        )
        .route("/v1/leases/reclaim", post(reclaim))
        .route("/v1/watch", get(move |State(control)| watch(control, watched)))
        .route("/v1/pods", get(async |State(control)| read(control, Control::pods).await))
        .route("/v1/map/pods", get(map_pods))
        .route("/v1/ipam", get(async |State(control)| read(control, Control::ipam).await))
        .route("/v1/ipam/release", post(release_address))
        .route("/v1/counters", get(async |State(control)| read(control, Control::counters).await))
        .route("/v1/dns", get(async |State(control)| read(control, Control::dns_status).await))
        .route("/v1/dns/query", get(dns_query))
        .route("/v1/dns/log", get(move |State(control), query| dns_log(control, query, logged)))
        .route("/v1/explain", get(explain::explain))
        .route(
            "/v1/services",
            get(async |State(control)| list(control, ServiceViews::services).await),
        )
        .route(
            "/v1/endpoints",
            get(async |State(control)| list(control, ServiceViews::endpoints).await),
        )
        .route("/v1/flows", get(flows))
        .route("/v1/policies", get(async |State(control)| read(control, Control::policies).await))
        .route("/v1/objects", get(async |State(control)| read(control, Control::objects).await))
        .route("/v1/policy/list", get(policy_list))
        .route("/v1/policy/matrix", get(policy_matrix))
        .route(
            "/v1/capture",
            get(move |State(control), query| observe::capture(control, query, captured)),
        )
        .route("/v1/trace", post(observe::trace))
        .route(
            "/v1/segments",
            get(async |State(control)| {
                blocking(control, |control| control.ports().segments()).await.map(Json)
            }),
        )
        .route(
            api::encryption::PATH,
            get(async |State(control)| {
                blocking(control, |control| control.encryption().status()).await.map(Json)
            }),
        )
        .route(
            api::sites::PATH,
            get(async |State(control)| {
                blocking(control, |control| control.sites().status()).await.map(Json)
            }),
        )
        .route(
            api::egress::PATH,
            get(async |State(control)| {
                blocking(control, |control| control.egress().status()).await.map(Json)
            }),
        )
        .route(
            api::bgp::PATH,
            get(async |State(control)| {
                blocking(control, |control| control.bgp().status()).await.map(Json)
            }),
        )
        .route("/v1/ports", post(add_port))
        .route("/v1/ports/{device}", delete(remove_port))
        .route("/v1/cni", post(cni))
        .route(api::containers::IDENTIFY_PATH, post(identify_container))
        .route(api::containers::HEALTH_PATH, post(report_health))
        .route(api::containers::DRAIN_PATH, post(drain_container))
        .route(
            api::containers::UNREADY_PATH,
            get(async |State(control)| {
                blocking(control, |control| control.probes().unready()).await.map(Json)
            }),
        )
        .merge(applied::routes())
        .merge(links::routes())
        .merge(flow_log::routes())
        .route(api::check::PATH, post(check::check))
        .route("/v1/settings", get(async |State(control)| read(control, Control::settings).await))
        .route("/v1/log", get(async || Json(api::events::recent::lines())))
        .merge(crate::docker::driver::routes())
        .with_state(control);
    axum::serve(listener, router).with_graceful_shutdown(stopped(stop)).await
}

/// Serves `/metrics`, `/healthz` and `/readyz` until `stop` is set.
///
/// # Errors
/// Fails if the listener fails.
pub async fn serve_metrics(
    listener: TcpListener,
    control: SharedControl,
    stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let (router, refresh) = probes::router(control);
    let listener = LimitedListener::new(listener, Limiter::new(METRICS_CONNECTIONS));
    tokio::select! {
        served = axum::serve(listener, router).with_graceful_shutdown(stopped(stop)) => served,
        error = refresh => Err(io::Error::other(error)),
    }
}

/// Opens the metrics port.
///
/// # Errors
/// Fails if the address is in use or not local.
pub async fn bind_metrics(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::bind(address).await
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also indicates shutdown.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Runs `action` on a blocking thread, because the control plane writes files and calls the kernel.
async fn blocking<T: Send + 'static>(
    control: SharedControl,
    action: impl FnOnce(&mut Control) -> T + Send + 'static,
) -> Result<T, Response> {
    run_blocking(move || action(&mut control.lock())).await
}

/// Runs `work` on a blocking thread without the control lock.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Response> {
    share::tasks::run_blocking(work).await.map_err(|panic| {
        let error = format!("internal error in the daemon: {panic}; see its log");
        failure(StatusCode::INTERNAL_SERVER_ERROR, error)
    })
}

fn failure(status: StatusCode, error: String) -> Response {
    (status, Json(ErrorBody { error })).into_response()
}

async fn read<T: serde::Serialize + Send + 'static>(
    control: SharedControl,
    action: fn(&Control) -> T,
) -> Result<Json<T>, Response> {
    blocking(control, move |control| action(control)).await.map(Json)
}

/// The parameters of a handover request.
#[derive(Debug, Deserialize)]
struct HandoverQuery {
    /// Whether the successor knows the fast path. Release 0.1.0 needs the tunnel's port to be free.
    #[serde(default)]
    keep_fast_path: bool,
}

async fn request_handover(
    control: SharedControl,
    Query(query): Query<HandoverQuery>,
    hand_over: Arc<Notify>,
) -> Result<Json<()>, Response> {
    if !query.keep_fast_path {
        blocking(control, |control| control.data_path().stop_fast_path()).await?;
    }
    hand_over.notify_one();
    Ok(Json(()))
}

/// Streams new events as JSON lines until the client disconnects or the daemon stops.
async fn watch(control: SharedControl, stop: watch::Receiver<bool>) -> Result<Response, Response> {
    let events = blocking(control, |control| control.events().watch()).await?;
    let lines = stream::unfold((events, stop), async |(mut events, mut stop)| {
        let record = tokio::select! {
            record = events.next() => record?,
            // An error means that the sender was dropped, which also indicates shutdown.
            _ = stop.wait_for(|stop| *stop) => return None,
        };
        let line = serde_json::to_string(&*record).map(|line| line + "\n");
        Some((line, (events, stop)))
    });
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response())
}

/// The filter of the DNS query log.
#[derive(Debug, Deserialize)]
struct DnsLog {
    /// The client to show: a pod as `namespace/name`, or an address.
    client: Option<String>,
}

/// Streams DNS queries as JSON lines until the client disconnects or the daemon stops.
async fn dns_log(
    control: SharedControl,
    Query(query): Query<DnsLog>,
    stop: watch::Receiver<bool>,
) -> Result<Response, Response> {
    let resolver = dns_resolver(control).await?;
    // Match pods by name, because the pod may be created later or change its address.
    let wanted = query.client.map(|client| client.parse::<IpAddr>().map_err(|_name| client));
    let is_wanted = move |line: &QueryLine| match &wanted {
        None => true,
        Some(Ok(address)) => line.client == *address,
        Some(Err(pod)) => line.pod.as_ref() == Some(pod),
    };
    let lines = stream::unfold(
        (resolver.stats().watch(), stop, is_wanted),
        async |(mut log, mut stop, is_wanted)| {
            let line = loop {
                let line = tokio::select! {
                    line = log.recv() => line,
                    _ = stop.wait_for(|stop| *stop) => return None,
                };
                match line {
                    Ok(line) if is_wanted(&line) => break LogLine::Query(line),
                    Ok(_) => {}
                    Err(RecvError::Lagged(missed)) => break LogLine::Missed { missed },
                    Err(RecvError::Closed) => return None,
                }
            };
            let line = serde_json::to_string(&line).map(|line| line + "\n");
            Some((line, (log, stop, is_wanted)))
        },
    );
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response())
}

/// Returns the resolver, or an error response if cluster DNS is disabled.
async fn dns_resolver(control: SharedControl) -> Result<Arc<Resolver>, Response> {
    let resolver = blocking(control, |control| control.dns().cloned()).await?;
    resolver.ok_or_else(|| {
        let why = "cluster DNS is disabled on this node: enabled = false under [dns]".to_owned();
        failure(StatusCode::NOT_FOUND, why)
    })
}

/// Serializes without the control lock, because there may be tens of thousands of pods.
async fn map_pods(State(control): State<SharedControl>) -> Result<Response, Response> {
    let pods = blocking(control, |control| control.map_pods()).await?;
    Ok(Json(pods.list()).into_response())
}

async fn cni(
    State(control): State<SharedControl>,
    Json(request): Json<CniRequest>,
) -> Result<Json<CniResponse>, Response> {
    blocking(control, move |control| control.cni(&request)).await.map(Json)
}

async fn identify_container(
    State(control): State<SharedControl>,
    Json(container): Json<api::containers::Container>,
) -> Result<Json<()>, Response> {
    let done = blocking(control, move |control| {
        control.update(|control| control.containers().identify(&container))
    })
    .await?;
    done.map(Json).map_err(|error| failure(StatusCode::CONFLICT, error.to_string()))
}

async fn report_health(
    State(control): State<SharedControl>,
    Json(report): Json<api::containers::HealthReport>,
) -> Result<Json<bool>, Response> {
    blocking(control, move |control| {
        control.update(|control| control.containers().set_health(&[report]))
    })
    .await
    .map(Json)
}

async fn drain_container(
    State(control): State<SharedControl>,
    Json(id): Json<String>,
) -> Result<Json<()>, Response> {
    let is_found =
        blocking(control, move |control| control.update(|control| control.probes().drain(&id)))
            .await?;
    is_found
        .then_some(Json(()))
        .ok_or_else(|| failure(StatusCode::NOT_FOUND, "no such container".to_owned()))
}

async fn release_address(
    State(control): State<SharedControl>,
    Json(ReleaseRequest { address, force }): Json<ReleaseRequest>,
) -> Result<Response, Response> {
    let released =
        blocking(control, move |control| control.release_address(address, force)).await?;
    released
        .map(|released| Json(released).into_response())
        .map_err(|error| failure(StatusCode::CONFLICT, error.to_string()))
}

async fn reclaim(
    State(control): State<SharedControl>,
    Json(ReclaimRequest { node }): Json<ReclaimRequest>,
) -> Result<Response, Response> {
    let subnets = blocking(control, move |control| control.reclaim(&node)).await?;
    subnets.map(|all| Json(all).into_response()).map_err(|why| failure(StatusCode::CONFLICT, why))
}

async fn add_port(
    State(control): State<SharedControl>,
    Json(spec): Json<PortSpec>,
) -> Result<Json<AddedPort>, Response> {
    let added = blocking(control, move |control| {
        control.update(|control| control.devices().add_port(spec))
    })
    .await?;
    added.map(Json).map_err(|error| failure(StatusCode::CONFLICT, format!("{error:#}")))
}

async fn remove_port(
    State(control): State<SharedControl>,
    UrlPath(device): UrlPath<String>,
) -> Result<StatusCode, Response> {
    let removed = blocking(control, move |control| {
        control.update(|control| control.devices().remove_port(&device))
    })
    .await?;
    removed
        .map(|()| StatusCode::NO_CONTENT)
        .map_err(|error| failure(StatusCode::NOT_FOUND, format!("{error:#}")))
}

/// The parameters of a DNS query.
#[derive(Debug, Deserialize)]
struct DnsQuery {
    name: String,
    #[serde(rename = "type", default = "address")]
    kind: String,
    /// The client: a pod as `namespace/name`, or an address.
    from: Option<String>,
}

fn address() -> String {
    "A".to_owned()
}

async fn dns_query(
    State(control): State<SharedControl>,
    Query(query): Query<DnsQuery>,
) -> Result<Json<DnsAnswer>, Response> {
    let resolver = dns_resolver(control).await?;
    let bad_request = |why| failure(StatusCode::BAD_REQUEST, why);
    let request = dns::question(&query.name, &query.kind).map_err(bad_request)?;
    let client = match &query.from {
        Some(from) => dns::client(&resolver, from).map_err(bad_request)?,
        None => IpAddr::from([127, 0, 0, 1]),
    };
    let (answer, part) = resolver.answer(&request, client).await;
    Ok(Json(DnsAnswer::new(&answer, part)))
}

/// Takes a snapshot under the control lock and builds the list without it.
async fn list<T: serde::Serialize + Send + 'static>(
    control: SharedControl,
    action: fn(&ServiceViews) -> T,
) -> Result<Json<T>, Response> {
    let views = blocking(control, |control| control.service_views()).await?;
    run_blocking(move || action(&views)).await.map(Json)
}

async fn flows(
    State(control): State<SharedControl>,
    Query(query): Query<FlowsQuery>,
) -> Result<Json<FlowsReport>, Response> {
    let views = blocking(control, |control| control.service_views()).await?;
    let report = run_blocking(move || views.flows(&query)).await?;
    report.map(Json).map_err(|why| failure(StatusCode::BAD_REQUEST, why))
}

async fn policy_list(
    State(control): State<SharedControl>,
) -> Result<Json<Vec<PolicyStatus>>, Response> {
    blocking(control, |control| control.policy_list()).await.map(Json)
}

/// The protocol and port for which the policy matrix is computed.
#[derive(Debug, Deserialize)]
struct MatrixQuery {
    protocol: String,
    port: String,
}

/// Runs without the control lock, because the cost is quadratic in the number of pods.
async fn policy_matrix(
    State(control): State<SharedControl>,
    Query(query): Query<MatrixQuery>,
) -> Result<Json<Matrix>, Response> {
    let bad_request = |why| failure(StatusCode::BAD_REQUEST, why);
    let protocol = match query.protocol.as_str() {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        "SCTP" => Some(Protocol::Sctp),
        "ICMP" => None,
        other => {
            return Err(bad_request(format!(
                "protocol: {other:?} is not one of TCP, UDP, SCTP, ICMP"
            )));
        }
    };
    let probe = Probe { protocol, port: ProbePort::parse(&query.port) };
    let cluster = blocking(control, |control| control.cluster()).await?;
    let made = share::tasks::run_blocking(move || {
        let state = cluster.read().clone();
        Evaluator::new(state, Scope::All).matrix(&probe)
    });
    let made = made.await.map_err(|panic| {
        let error = format!("internal error in the daemon: {panic}; see its log");
        failure(StatusCode::INTERNAL_SERVER_ERROR, error)
    })?;
    made.map(Json).map_err(bad_request)
}
