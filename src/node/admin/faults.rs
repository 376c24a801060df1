//! The routes for the faults of this node, and for those of the whole cluster.

use std::time::Duration;

use api::fault_rules::{self, ChangedFaults, ClusterFaults, FaultChange, add_up};
use api::faults::{self, FaultStatus, FaultsRequest};
use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;

use super::handlers::{Failure, Result, blocking, read, run_blocking};
use crate::control::SharedControl;
use crate::peers::{Peers, Request};

const TIME_MAX: Duration = Duration::from_secs(20);

/// These keep a change within one call: the length of a fault in JSON, and the number of those that end.
const RULE_LEN_MAX: usize = 560;
const ENDING_MAX: usize = 6;

pub(super) fn routes() -> Router<SharedControl> {
    Router::new()
        .route(faults::PATH, read(|control| control.faults().status()).post(replace))
        .route(fault_rules::PATH, get(list).post(change))
}

/// Skips the plan, on which faults have no effect.
async fn replace(
    State(control): State<SharedControl>,
    Json(request): Json<FaultsRequest>,
) -> Result<Json<Vec<FaultStatus>>> {
    let ended = blocking(control, move |control| control.faults().replace(&request)).await?;
    ended.map(Json).map_err(Failure::bad_request)
}

async fn list(State(control): State<SharedControl>) -> Result<Json<ClusterFaults>> {
    collect(&running_nodes(control).await?).await.map(Json)
}

async fn change(
    State(control): State<SharedControl>,
    Json(mut change): Json<FaultChange>,
) -> Result<Json<ChangedFaults>> {
    if let Some(rule) = &change.beginning {
        let places = blocking(control.clone(), |control| control.places()).await?;
        places.check(rule).map_err(Failure::bad_request)?;
        if serde_json::json!(rule).to_string().len() > RULE_LEN_MAX {
            return Err(Failure::bad_request("the fault has too many names: name their nodes"));
        }
    }

    // Nothing changes unless all nodes accept faults.
    let peers = running_nodes(control).await?;
    let ClusterFaults { last_id, mut rules, .. } = collect(&peers).await?;
    rules.retain(|id, _| change.ending.contains(id));
    change.ending = rules.keys().copied().collect();

    let id = last_id.saturating_add(1);
    let mut ended = Vec::new();
    while change.ending.len() > ENDING_MAX {
        let ending = change.ending.drain(..ENDING_MAX).collect();
        let part = FaultChange { ending, beginning: None, discard: change.discard };
        ended.extend(apply(&peers, id, &part).await?);
    }
    ended.extend(apply(&peers, id, &change).await?);

    Ok(Json(ChangedFaults { begun: change.beginning.map(|_| id), ended: add_up(&rules, &ended) }))
}

async fn running_nodes(control: SharedControl) -> Result<Peers> {
    let mut peers = run_blocking(|| Peers::of(control)).await?;
    peers.nodes.retain(|node| node.state.is_active());
    Ok(peers)
}

async fn collect(peers: &Peers) -> Result<ClusterFaults> {
    let mut all = ClusterFaults::default();
    for own in ask_all::<ClusterFaults>(peers, || Request::Faults).await? {
        all.last_id = all.last_id.max(own.last_id);
        all.rules.extend(own.rules);
        all.status.extend(own.status);
    }

    all.status = add_up(&all.rules, &all.status);
    Ok(all)
}

/// Returns each node's counters of the faults that have ended.
async fn apply(peers: &Peers, id: u64, change: &FaultChange) -> Result<Vec<FaultStatus>> {
    let request = || Request::ChangeFaults { id, change: change.clone() };
    let ended = ask_all::<Vec<FaultStatus>>(peers, request).await;
    Ok(ended
        .map_err(|failure| failure.with_advice("The other nodes have made the change"))?
        .concat())
}

async fn ask_all<T: DeserializeOwned + Send + 'static>(
    peers: &Peers,
    request: impl Fn() -> Request,
) -> Result<Vec<T>> {
    let responses: Vec<_> = peers.ask(peers.for_all(request), TIME_MAX).collect().await;
    let named = |(ix, response): (usize, Result<T, String>)| {
        response.map_err(|why| Failure::conflict(format!("{}: {why}", peers.nodes[ix].name)))
    };
    responses.into_iter().map(named).collect()
}
