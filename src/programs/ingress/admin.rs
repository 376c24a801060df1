//! The proxy's admin socket, its client, and the port for metrics and health checks.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use axum::http::{StatusCode, header};
use axum::routing::{get, post};
use axum::{Json, Router};
use cni::rpc::{Client, ClientError};
use plumbing::metrics::Writer;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use proxy::explain::{self, Explanation, UrlQuery};
use proxy::live::Live;
use proxy::report::Report;
use proxy::server::stats::{DURATION_BOUNDS_MS, FAILURES, Stats};
use share::tasks::run_blocking;

pub const DEFAULT_SOCKET: &str = "/run/weft-ingress/admin.sock";

pub(super) fn admin_router(live: Arc<Live>) -> Router {
    let explained = Arc::clone(&live);
    let explain = async move |Json(query): Json<UrlQuery>| {
        // It may hash a password.
        let answer = run_blocking(move || explain::explain(&explained.compiled.load(), &query));
        Json(answer.await.unwrap_or_else(|error| Err(error.to_string())))
    };
    let list = async move || Json(Report::new(&live.compiled.load()));
    Router::new().route("/v1/ingress", get(list)).route("/v1/ingress/explain", post(explain))
}

/// Returns the routes of the proxy that listens on `socket`.
pub fn list(socket: &Path) -> Result<Report> {
    call(socket, async |client| client.get("/v1/ingress").await)
}

pub fn explain(socket: &Path, query: &UrlQuery) -> Result<Explanation> {
    let answer: Result<_, String> =
        call(socket, async |client| client.post("/v1/ingress/explain", query).await)?;
    answer.map_err(anyhow::Error::msg)
}

fn call<T>(
    socket: &Path,
    request: impl AsyncFnOnce(Client) -> Result<T, ClientError>,
) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let answer =
        runtime.block_on(request(Client::new(socket).with_answer_timeout(Duration::from_secs(10))));
    answer.map_err(|error| {
        let cause = if let ClientError::Connect { cause, .. } = &error {
            cause.to_string()
        } else {
            // The client's messages start with the daemon's name, which a path may have too.
            let text = error.to_string();
            text.strip_prefix("weftd").map_or_else(|| text.clone(), |rest| format!("it{rest}"))
        };
        anyhow!("cannot query the Ingress proxy at {}: {cause}. Check that `weft ingress serve` is running, and use sudo", socket.display())
    })
}

pub(super) fn metrics_router(live: Arc<Live>, stats: Vec<Arc<Stats>>) -> Router {
    let generation = live.generation.subscribe();
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Metrics { live, stats }));
    let registry = Arc::new(registry);
    let metrics = async move || {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry)
            .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
        Ok::<_, StatusCode>((
            [(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")],
            text,
        ))
    };
    let ready = async move || match *generation.borrow() {
        0 => (StatusCode::SERVICE_UNAVAILABLE, "the routes are not loaded yet\n"),
        _ => (StatusCode::OK, "ok\n"),
    };
    Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
}

#[derive(Debug)]
struct Metrics {
    live: Arc<Live>,
    stats: Vec<Arc<Stats>>,
}

impl Metrics {
    fn sum(&self, counter: impl Fn(&Stats) -> &AtomicU64) -> u64 {
        self.stats.iter().map(|stats| counter(stats).load(Ordering::Relaxed)).sum()
    }
}

impl Collector for Metrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (mut out, compiled) = (Writer { encoder }, self.live.compiled.load_full());
        let labels = |route: &str, class: usize| {
            [("route", route.to_owned()), ("status", format!("{}xx", class + 1))]
        };
        let routed = compiled.responses().flat_map(|(route, responses)| {
            let counts = responses.iter().map(|count| count.load(Ordering::Relaxed)).enumerate();
            counts
                .filter(|(_, count)| *count > 0)
                .map(|(class, count)| (labels(route, class), count))
        });
        let unrouted =
            (1..5).map(|class| (labels("", class), self.sum(|stats| &stats.unrouted[class])));
        out.counters(
            "weft_ingress_requests",
            "Requests by route and status class",
            unrouted.chain(routed),
        )?;
        let failures = FAILURES.iter().enumerate().map(|(ix, reason)| {
            ([("reason", (*reason).to_owned())], self.sum(|stats| &stats.failures[ix]))
        });
        out.counters(
            "weft_ingress_failures",
            "Lost connections, backend attempts and log lines",
            failures,
        )?;
        let (closed, opened) = (self.sum(|stats| &stats.closed), self.sum(|stats| &stats.opened));
        out.counter("weft_ingress_connections_accepted", "Accepted client connections", opened)?;
        out.gauge(
            "weft_ingress_connections",
            "Open client connections",
            opened.saturating_sub(closed) as f64,
        )?;
        out.counter(
            "weft_ingress_reloads",
            "Route tables compiled",
            *self.live.generation.borrow(),
        )?;
        out.gauge(
            "weft_ingress_routes",
            "Routes in the table",
            compiled.table.route_count() as f64,
        )?;
        out.gauges(
            "weft_ingress_certificate_expiry_timestamp_seconds",
            "When the certificate of a host expires",
            compiled.table.expiries().map(|(host, at)| ([("host", host)], at.as_second() as f64)),
        )?;
        let expired = compiled.table.expired(jiff::Timestamp::now());
        let problems = compiled.complaints().count() + expired.len();
        out.gauge(
            "weft_ingress_problems",
            "Errors and warnings in `weft ingress list`",
            problems as f64,
        )?;

        let bounds =
            DURATION_BOUNDS_MS.iter().map(|bound| f64::from(*bound) / 1e3).chain([f64::MAX]);
        let buckets: Vec<_> = bounds
            .enumerate()
            .map(|(ix, bound)| (bound, self.sum(|stats| &stats.durations[ix])))
            .collect();
        let (sum, count) = (
            self.sum(|stats| &stats.duration_sum_us) as f64 / 1e6,
            buckets.iter().map(|(_, count)| count).sum(),
        );
        let (name, help) = (
            "weft_ingress_request_duration_seconds",
            "Time from a request's head to the end of its response",
        );
        let mut histogram =
            out.encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        histogram.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }
}
