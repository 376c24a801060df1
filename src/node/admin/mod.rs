//! The HTTP servers for the admin socket and for the metrics and health port.

mod applied;
mod check;
mod explain;
mod faults;
mod flow_log;
mod handlers;
mod links;
pub mod metrics;
mod names;
mod observe;
mod probes;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use api::containers::{Container, HealthReport};
use api::ipam::{ReclaimRequest, ReleaseRequest};
use api::services::{FlowsQuery, FlowsReport};
use axum::extract::{DefaultBodyLimit, Path as UrlPath, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use cni::rpc::{CniRequest, CniResponse};
use futures_util::stream;
use plan::compile::policies::Scope;
use plan::policy::Evaluator;
use plan::policy::matrix::{Matrix, Probe, ProbePort};
use serde::Deserialize;
use share::{LimitedListener, Limiter, Limits};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Notify, watch};
use vswitch::service::Protocol;

pub(crate) use self::flow_log::records_to_archive;
use self::handlers::{
    Failure, Result, blocking, json_lines, read, read_then, run_blocking, update, write,
};
use crate::control::{Control, SharedControl};
use crate::networks::Footprint;

/// Limit on the connections to the metrics port, which every local user can reach.
const METRICS_CONNECTIONS: Limits = Limits { all: 128, each: 128 };

/// Limit on a CNI request in bytes. It has room for the largest configuration that the plugin reads.
const CNI_REQUEST_LEN_MAX: usize = 8 << 20;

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
    let router = reports()
        .merge(changes())
        .merge(streams(&stop))
        .merge(applied::routes())
        .merge(links::routes())
        .merge(faults::routes())
        .merge(flow_log::routes())
        .merge(crate::docker::driver::routes())
        // Bypasses the control plane, which may be busy: a starting daemon waits for this, and clients
        // tell a busy daemon from a hung one by it.
        .route("/v1/network", get(move || async move { Json(footprint) }))
        .route(api::HAND_OVER_PATH, post(move || async move { request_handover(&hand_over) }))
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

fn reports() -> Router<SharedControl> {
    Router::new()
        .route("/v1/status", read(|control| control.status()))
        .route("/v1/settings", read(|control| control.settings()))
        .route("/v1/nodes", read(|control| control.nodes()))
        .route("/v1/leases", read(|control| control.leases_report()))
        .route("/v1/pods", read(|control| control.pods()))
        .route("/v1/ipam", read(|control| control.ipam()))
        .route("/v1/counters", read(|control| control.counters()))
        .route("/v1/dns", read(|control| control.dns_status()))
        .route("/v1/policies", read(|control| control.policies()))
        .route("/v1/policy/list", read(|control| control.policy_list()))
        .route("/v1/objects", read(|control| control.objects()))
        .route("/v1/segments", read(|control| control.ports().segments()))
        .route(api::fast_path::PATH, read(|control| control.fast_path_status()))
        .route(api::encryption::PATH, read(|control| control.encryption().status()))
        .route(api::sites::PATH, read(|control| control.sites().status()))
        .route(api::egress::PATH, read(|control| control.egress().status()))
        .route(api::bgp::PATH, read(|control| control.bgp().status()))
        .route(api::containers::UNREADY_PATH, read(|control| control.probes().unready()))
        .route("/v1/map/pods", read_then(|control| control.map_pods(), |pods| pods.list()))
        .route("/v1/services", read_then(|control| control.service_views(), |all| all.services()))
        .route("/v1/endpoints", read_then(|control| control.service_views(), |all| all.endpoints()))
        .route("/v1/flows", get(flows))
        .route("/v1/policy/matrix", get(policy_matrix))
        .route("/v1/dns/query", get(names::query))
        .route("/v1/explain", get(explain::explain))
        .route("/v1/log", get(async || Json(api::events::recent::lines())))
}

fn changes() -> Router<SharedControl> {
    let reclaim =
        write(|control, ReclaimRequest { node }| control.reclaim(&node).map_err(Failure::conflict));
    let release = write(|control, ReleaseRequest { address, force }| {
        control.release_address(address, force).map_err(Failure::conflict)
    });
    let add_port =
        write(|control, spec| control.devices().add_port(spec).map_err(Failure::conflict));
    let identify = write(|control, container: Container| {
        control.containers().identify(&container).map_err(Failure::conflict)
    });
    let health =
        write(|control, report: HealthReport| Ok(control.containers().set_health(&[report])));

    Router::new()
        .route("/v1/cni", post(cni).layer(DefaultBodyLimit::max(CNI_REQUEST_LEN_MAX)))
        .route("/v1/leases/reclaim", reclaim)
        .route("/v1/ipam/release", release)
        .route("/v1/ports", add_port)
        .route("/v1/ports/{device}", delete(remove_port))
        .route("/v1/trace", post(observe::trace))
        .route(api::check::PATH, post(check::check))
        .route(api::containers::IDENTIFY_PATH, identify)
        .route(api::containers::HEALTH_PATH, health)
        .route(api::containers::DRAIN_PATH, write(drain_container))
}

/// Returns the routes whose responses last until `stop` is set.
fn streams(stop: &watch::Receiver<bool>) -> Router<SharedControl> {
    let [watched, logged, captured] = [stop; 3].map(Clone::clone);
    Router::new()
        .route("/v1/watch", get(move |State(control)| watch(control, watched)))
        .route("/v1/dns/log", get(move |State(control), query| names::log(control, query, logged)))
        .route(
            "/v1/capture",
            get(move |State(control), query| observe::capture(control, query, captured)),
        )
}

fn request_handover(hand_over: &Notify) -> Json<()> {
    hand_over.notify_one();
    Json(())
}

/// Streams new events as JSON lines until the client disconnects or the daemon stops.
async fn watch(control: SharedControl, stop: watch::Receiver<bool>) -> Result<Response> {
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
    Ok(json_lines(lines))
}

async fn cni(
    State(control): State<SharedControl>,
    Json(request): Json<CniRequest>,
) -> Result<Json<CniResponse>> {
    blocking(control, move |control| control.cni(&request)).await.map(Json)
}

fn drain_container(control: &mut Control, id: String) -> Result<()> {
    let is_found = control.probes().drain(&id);
    is_found.then_some(()).ok_or_else(|| Failure::not_found("no such container"))
}

async fn remove_port(
    State(control): State<SharedControl>,
    UrlPath(device): UrlPath<String>,
) -> Result<StatusCode> {
    let removed = update(control, move |control| control.devices().remove_port(&device)).await?;
    removed.map(|()| StatusCode::NO_CONTENT).map_err(Failure::not_found)
}

async fn flows(
    State(control): State<SharedControl>,
    Query(query): Query<FlowsQuery>,
) -> Result<Json<FlowsReport>> {
    let views = blocking(control, |control| control.service_views()).await?;
    let report = run_blocking(move || views.flows(&query)).await?;
    report.map(Json).map_err(Failure::bad_request)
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
) -> Result<Json<Matrix>> {
    let protocol = match query.protocol.as_str() {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        "SCTP" => Some(Protocol::Sctp),
        "ICMP" => None,
        other => {
            return Err(Failure::bad_request(format!(
                "protocol: {other:?} is not one of TCP, UDP, SCTP, ICMP"
            )));
        }
    };
    let probe = Probe { protocol, port: ProbePort::parse(&query.port) };
    let cluster = blocking(control, |control| control.cluster()).await?;
    let made = run_blocking(move || {
        let state = cluster.read().clone();
        Evaluator::new(state, Scope::All).matrix(&probe)
    });
    made.await?.map(Json).map_err(Failure::bad_request)
}
