//! The routes that query the DNS server and stream its log.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::response::Response;
use dns::report::DnsAnswer;
use dns::resolver::Resolver;
use dns::stats::{LogLine, QueryLine};
use futures_util::stream;
use serde::Deserialize;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;

use super::handlers::{Failure, Result, blocking, json_lines};
use crate::control::SharedControl;

/// The filter of the DNS query log.
#[derive(Debug, Deserialize)]
pub(super) struct DnsLog {
    /// The client to show: a pod as `namespace/name`, or an address.
    client: Option<String>,
}

/// Streams DNS queries as JSON lines until the client disconnects or the daemon stops.
pub(super) async fn log(
    control: SharedControl,
    Query(query): Query<DnsLog>,
    stop: watch::Receiver<bool>,
) -> Result<Response> {
    let resolver = resolver(control).await?;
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
    Ok(json_lines(lines))
}

/// Returns the resolver, or an error response if cluster DNS is disabled.
async fn resolver(control: SharedControl) -> Result<Arc<Resolver>> {
    let resolver = blocking(control, |control| control.dns().cloned()).await?;
    resolver.ok_or_else(|| {
        Failure::not_found("cluster DNS is disabled on this node: enabled = false under [dns]")
    })
}

/// The parameters of a DNS query.
#[derive(Debug, Deserialize)]
pub(super) struct DnsQuery {
    name: String,
    #[serde(rename = "type", default = "address")]
    kind: String,
    /// The client: a pod as `namespace/name`, or an address.
    from: Option<String>,
}

fn address() -> String {
    "A".to_owned()
}

pub(super) async fn query(
    State(control): State<SharedControl>,
    Query(query): Query<DnsQuery>,
) -> Result<Json<DnsAnswer>> {
    let resolver = resolver(control).await?;
    let request = dns::question(&query.name, &query.kind).map_err(Failure::bad_request)?;
    let client = match &query.from {
        Some(from) => dns::client(&resolver, from).map_err(Failure::bad_request)?,
        None => IpAddr::from([127, 0, 0, 1]),
    };
    let (answer, part) = resolver.answer(&request, client).await;
    Ok(Json(DnsAnswer::new(&answer, part)))
}
