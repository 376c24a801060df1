//! The routes of the flow log, and the health of all nodes.

use std::io::{self, BufWriter, Write};
use std::time::Duration;

use api::flow_log::{self, Health, NodeReport};
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use flowlog::{Query, Report, directory};
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;

use super::handlers::{Result, read_then, run_blocking};
use crate::control::SharedControl;
use crate::peers::{Peers, Request};

const TIME_MAX: Duration = Duration::from_secs(45);
/// The number of nodes that keep an archive. They are those with the lowest IDs.
const ARCHIVES: usize = 2;
const CHUNK_LEN: usize = 64 << 10;

pub(super) fn routes() -> Router<SharedControl> {
    let workloads = read_then(|control| control.cluster(), |all| flowlog::workloads(&all.read()));
    let pods = read_then(|control| control.cluster(), |all| directory::pods(&all.read()));
    let services = read_then(|control| control.cluster(), |all| directory::services(&all.read()));
    Router::new()
        .route(flow_log::PATH, post(|State(control), Json(query)| records(control, query, false)))
        .route(
            flow_log::CLUSTER_PATH,
            post(|State(control), Json(query)| records(control, query, true)),
        )
        .route(flow_log::WORKLOADS_PATH, workloads)
        .route(flow_log::PODS_PATH, pods)
        .route(flow_log::SERVICES_PATH, services)
        .route(flow_log::NODES_PATH, get(nodes))
}

async fn records(control: SharedControl, query: Query, of_cluster: bool) -> Result<Response> {
    let mut peers = run_blocking(|| Peers::of(control)).await?;
    peers.nodes.retain(|node| of_cluster || node.this_node);
    Ok(streamed(gather(&peers, query).await?))
}

/// Returns the records of all nodes if this one keeps an archive of them.
pub(crate) async fn records_to_archive(
    control: SharedControl,
    query: Query,
) -> anyhow::Result<Option<Report>> {
    let peers = share::tasks::run_blocking(|| Peers::of(control)).await?;
    let alive =
        peers.nodes.iter().filter(|node| node.state.is_active() && !node.software.is_empty());
    let mut alive = Vec::from_iter(alive);
    alive.sort_unstable_by_key(|node| &node.node_id);
    if alive.len() < 2 || !alive.iter().take(ARCHIVES).any(|node| node.this_node) {
        return Ok(None);
    }

    let report = gather(&peers, query).await;
    report.map(Some).map_err(|failure| anyhow::anyhow!("{failure:?}"))
}

async fn gather(peers: &Peers, query: Query) -> Result<Report> {
    let mut responses = peers.ask(peers.for_all(|| Request::Flows(query.clone())), TIME_MAX);
    let mut report = Report::default();
    while let Some((ix, response)) = responses.next().await {
        let (name, query) = (peers.nodes[ix].name.clone(), query.clone());
        report = run_blocking(move || {
            report.add(&name, response, &query);
            report
        })
        .await?;
    }
    let report = run_blocking(move || {
        report.finish(&query);
        report
    });
    report.await
}

/// Responds without holding all of the JSON, which is several times as large as the records.
fn streamed(report: Report) -> Response {
    let (sender, mut chunks) = mpsc::channel(2);
    tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(CHUNK_LEN, Chunks(sender));
        let written = serde_json::to_writer(&mut out, &report).map_err(io::Error::from);
        if let Err(error) = written.and_then(|()| out.flush()) {
            tracing::debug!("cannot send the flow log to a client: {error}");
        }
        drop(report);
        plumbing::heap::release_free();
    });
    let chunks = stream::poll_fn(move |cx| chunks.poll_recv(cx)).map(io::Result::Ok);
    ([(header::CONTENT_TYPE, "application/json")], Body::from_stream(chunks)).into_response()
}

struct Chunks(mpsc::Sender<Vec<u8>>);

impl Write for Chunks {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(chunk.to_vec()).map(|()| chunk.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn nodes(State(control): State<SharedControl>) -> Result<Json<Vec<NodeReport>>> {
    let peers = run_blocking(|| Peers::of(control)).await?;
    let mut responses: Vec<_> =
        peers.ask::<Health>(peers.for_all(|| Request::Health), TIME_MAX).collect().await;
    responses.sort_by_key(|(ix, _)| *ix);
    let reports = peers.nodes.into_iter().zip(responses).map(|(node, (_, response))| NodeReport {
        node,
        error: response.as_ref().err().cloned(),
        health: response.ok(),
    });
    Ok(Json(reports.collect()))
}
