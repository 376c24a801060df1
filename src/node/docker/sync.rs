//! The task that compares the endpoints with the Engine's containers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use api::containers::HealthReport;
use tokio::time::timeout;

use super::engine::{Engine, Listed};
use crate::control::{DockerEndpoint, SharedControl, Subject};

const INTERVAL: Duration = Duration::from_secs(1);

/// How long comparisons may fail before that is a problem.
const FAILING_MAX: Duration = Duration::from_secs(10);

/// Each endpoint's container when that was last inspected.
type Inspected = BTreeMap<String, Seen>;

#[derive(Debug, PartialEq, Eq)]
struct Seen {
    /// Its [`Listed::revision`], if it was running.
    revision: Option<String>,
    is_bridged: bool,
}

/// Polls the Engine, because Docker tells a network driver nothing of renames or health checks.
pub(crate) async fn run(control: SharedControl) -> Result<()> {
    let mut endpoints = control.with(|control| control.docker().subscribe()).await?;
    let (mut inspected, mut failing_since) = (Inspected::new(), None);
    loop {
        let all = endpoints.borrow_and_update().clone();
        inspected.retain(|id, _| all.iter().any(|endpoint| endpoint.id == *id));
        let failure =
            if all.is_empty() { None } else { compare(&control, &all, &mut inspected).await.err() };
        failing_since = failure.as_ref().map(|_| failing_since.unwrap_or_else(Instant::now));
        let problem = failure
            .filter(|_| failing_since.is_some_and(|since| since.elapsed() > FAILING_MAX))
            .map(|why| {
                format!("the names and health of Docker containers are not updated: {why:#}")
            });
        control.with(|control| control.set_problem(Subject::DockerEngine, problem)).await?;
        // A node without Docker containers does not poll.
        if all.is_empty() {
            endpoints.changed().await?;
        } else if let Ok(changed) = timeout(INTERVAL, endpoints.changed()).await {
            changed?;
        }
    }
}

/// Returns the last error, after it has tried all endpoints.
async fn compare(
    control: &SharedControl,
    all: &[DockerEndpoint],
    inspected: &mut Inspected,
) -> Result<()> {
    let engine = Engine::of(control).await?;
    let running = engine.running().await?;
    let mut result = engine.pass_on_root(control).await;
    let reports = running.iter().map(|listed| HealthReport {
        id: listed.id.clone(),
        health: listed.health(),
        dns_failure: None,
    });
    let reports = Vec::from_iter(reports);
    control.update(move |control| control.containers().set_health(&reports)).await?;

    for endpoint in all.iter().filter(|endpoint| endpoint.is_placed) {
        let listed = running.iter().find(|listed| listed.has_endpoint(&endpoint.id));
        let is_bridged = listed.is_some_and(Listed::is_bridged);
        let seen = Seen { revision: listed.map(Listed::revision), is_bridged };
        let former = inspected.get(&endpoint.id);
        // Inspecting costs one request per container, so the listing decides whether it is needed.
        if listed.is_some() && former == Some(&seen) {
            continue;
        }

        let was_bridged = former.is_some_and(|former| former.is_bridged);
        match update(control, &engine, endpoint, is_bridged, was_bridged).await {
            Ok(()) if endpoint.container.is_some() => {
                drop(inspected.insert(endpoint.id.clone(), seen));
            }
            Ok(()) => {}
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Applies what the Engine says of an endpoint's container, or deletes the endpoint if that is
/// gone.
async fn update(
    control: &SharedControl,
    engine: &Engine,
    endpoint: &DockerEndpoint,
    is_bridged: bool,
    was_bridged: bool,
) -> Result<()> {
    let id = endpoint.id.clone();
    let container = match (&endpoint.unidentified_in, &endpoint.container) {
        (Some(network), _) => Some(engine.identify(network, &id).await?),
        (None, Some(container)) => engine.inspect(container, &id).await?,
        (None, None) => return Ok(()),
    };
    let is_before_28 = engine.major_version().await? < 28;

    let updated = control.update(move |control| match container {
        Some(container) => {
            control.endpoints().identify(&id, &container)?;
            if is_before_28 {
                control.docker().route_by_name(&id)?;
            }
            if is_bridged {
                control.docker().route_beside_bridge(&id)?;
            } else if was_bridged {
                control.docker().route_without_bridge(&id)?;
            }
            control.docker().drop_spare_default_route(&id)
        }
        None => control.endpoints().delete(&id),
    });
    updated.await?
}
