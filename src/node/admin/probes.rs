//! `/healthz`, `/readyz` and `/metrics`.
//!
//! The control plane can be blocked for seconds by `nft` or a slow disk. These endpoints wait only
//! briefly for a fresh snapshot and otherwise serve the previous one.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::handlers::Failure;
use super::metrics;
use crate::control::{Report, SharedControl};

/// How long a request waits for a fresh snapshot.
const WAIT: Duration = Duration::from_millis(300);

/// Interval between snapshots in the absence of requests.
const REFRESH: Duration = Duration::from_secs(30);

/// Snapshots pause for this multiple of their duration, so that requests cannot monopolize the
/// control plane.
const IDLE_FACTOR: u32 = 4;

/// How long the control plane may be blocked before the node is not ready: CNI calls wait for it.
const BLOCKED_MAX: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct Snapshot {
    health: Result<(), String>,
    report: Report,
    /// Why allocations cannot be saved, which makes every ADD fail.
    storage: Option<String>,
    samples: Vec<plumbing::metrics::Sample>,
    /// The encoded metrics, shared by all requests for this snapshot.
    metrics: OnceLock<Result<Bytes, String>>,
}

#[derive(Debug, Clone, Default)]
struct Latest {
    /// The last snapshot, and a time before it was taken.
    snapshot: Option<(Arc<Snapshot>, Instant)>,
    /// When the refresh that is in progress started.
    pending_since: Option<Instant>,
}

#[derive(Debug, Default)]
struct Snapshots {
    latest: watch::Sender<Latest>,
    wanted: Notify,
}

/// Returns the routes and the task that takes their snapshots. The task ends only after a panic.
pub(super) fn router(control: SharedControl) -> (Router, impl Future<Output = anyhow::Error>) {
    let snapshots = Arc::new(Snapshots::default());
    let router = Router::new()
        .route("/metrics", get(metrics_text))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .with_state(Arc::clone(&snapshots));
    (router, async move { snapshots.refresh(control).await })
}

impl Snapshots {
    async fn refresh(&self, control: SharedControl) -> anyhow::Error {
        loop {
            let started = Instant::now();
            self.latest.send_modify(|latest| latest.pending_since = Some(started));
            let taken = control.with(|control| Snapshot {
                health: control.health(),
                report: control.report(),
                storage: control.flush_allocations(),
                samples: metrics::sample(Some(control)),
                metrics: OnceLock::new(),
            });
            let snapshot = match taken.await {
                Ok(snapshot) => Some((Arc::new(snapshot), started)),
                Err(panic) => return panic,
            };
            self.latest.send_replace(Latest { snapshot, pending_since: None });
            tokio::time::sleep((started.elapsed() * IDLE_FACTOR).min(WAIT / 2)).await;
            tokio::select! {
                () = self.wanted.notified() => {}
                () = tokio::time::sleep(REFRESH) => {}
            }
        }
    }

    /// Returns the newest snapshot, and for how long the control plane has been blocked.
    async fn get(&self) -> Result<(Arc<Snapshot>, Duration), Response> {
        let (asked, mut latest) = (Instant::now(), self.latest.subscribe());
        self.wanted.notify_one();
        let is_fresh =
            |latest: &Latest| latest.snapshot.as_ref().is_some_and(|(_, at)| *at >= asked);
        let timed_out = timeout(WAIT, latest.wait_for(is_fresh)).await.is_err();
        let Latest { snapshot, pending_since } = latest.borrow().clone();
        let (snapshot, _) = snapshot.ok_or_else(|| unavailable("starting\n".to_owned()))?;
        let blocked =
            pending_since.filter(|_| timed_out).map_or(Duration::ZERO, |since| since.elapsed());
        Ok((snapshot, blocked))
    }
}

async fn metrics_text(State(snapshots): State<Arc<Snapshots>>) -> Result<Response, Response> {
    let (snapshot, _) = snapshots.get().await?;
    let encoded = snapshot.metrics.get_or_init(|| {
        let text = metrics::encode_with(snapshot.report.clone(), snapshot.samples.clone());
        text.map(Bytes::from).map_err(|error| error.to_string())
    });
    let text = encoded
        .clone()
        .map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error).into_response())?;
    let content = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, content)], text).into_response())
}

/// Liveness: the workers run. The watchdog handles a control plane that hangs.
async fn healthz(State(snapshots): State<Arc<Snapshots>>) -> Result<&'static str, Response> {
    match &snapshots.get().await?.0.health {
        Ok(()) => Ok("ok\n"),
        Err(problem) => Err(unavailable(format!("{problem}\n"))),
    }
}

/// Readiness: new pods can be attached and would work.
async fn readyz(State(snapshots): State<Arc<Snapshots>>) -> Result<&'static str, Response> {
    let (snapshot, blocked) = snapshots.get().await?;
    if blocked > BLOCKED_MAX {
        let seconds = blocked.as_secs();
        return Err(unavailable(format!(
            "not ready\nthe control plane has been blocked for {seconds} s; check the disk\n"
        )));
    }
    if let Some(problem) = &snapshot.storage {
        return Err(unavailable(format!("not ready\n{problem}\n")));
    }
    let status = &snapshot.report.status;
    if status.ready {
        return Ok("ready\n");
    }
    let problems = status.problems.iter().map(|problem| format!("{}\n", problem.text));
    Err(unavailable(format!("not ready\n{}", problems.collect::<String>())))
}

fn unavailable(text: String) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}
