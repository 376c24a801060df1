//! The route of `weft check`, which leads the nodes through the [steps](crate::check).

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use api::check::{CheckRequest, Finding};
use axum::Json;
use axum::extract::State;
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;

use super::handlers::{Failure, Result, run_blocking};
use crate::check::{Run, Step};
use crate::control::SharedControl;
use crate::peers::{CONCURRENT_MAX, Peers, Request};

/// The limits of the steps add up to less than two minutes.
const STEP_MAX: Duration = Duration::from_secs(25);
const PROBES_MAX: Duration = Duration::from_secs(40);

pub(super) async fn check(
    State(control): State<SharedControl>,
    Json(request): Json<CheckRequest>,
) -> Result<Json<Vec<Finding>>> {
    let mut peers = run_blocking(|| Peers::of(control)).await?;
    if let Some(name) =
        request.nodes.iter().find(|name| peers.nodes.iter().all(|node| node.name != **name))
    {
        return Err(Failure::bad_request(format!("there is no node {name:.80}: see `weft nodes`")));
    }
    if peers.nodes.is_empty() {
        return Err(Failure::conflict("this node has not joined a network: see `weft status`"));
    }
    peers.nodes.retain(|node| request.nodes.is_empty() || request.nodes.contains(&node.name));
    let (random, untested) = (RandomState::new(), peers.nodes.len().saturating_sub(CONCURRENT_MAX));
    if untested > 0 {
        peers.nodes.sort_by_cached_key(|node| {
            (!node.this_node, node.state.is_active(), random.hash_one(&node.name))
        });
        peers.nodes.truncate(CONCURRENT_MAX);
    }
    let id = random.hash_one(());
    // The task also cleans up if the client has gone.
    let task = tokio::spawn(async move {
        let mut run = Run::new(&peers.nodes, request.egress, untested);
        let steps = run.attached(take(&peers, id, run.for_all(&Step::Attach), STEP_MAX).await);
        let steps = run.served(take(&peers, id, steps, STEP_MAX).await);
        run.probed(take(&peers, id, steps, PROBES_MAX).await);
        let health = take(&peers, id, run.for_all(&Step::Finish), STEP_MAX).await;
        run.finish(health)
    });
    task.await.map(Json).map_err(Failure::of_panic)
}

async fn take<T: DeserializeOwned + Send + 'static>(
    peers: &Peers,
    id: u64,
    steps: Vec<(usize, Step)>,
    limit: Duration,
) -> BTreeMap<usize, Result<T, String>> {
    let requests = steps.into_iter().map(|(ix, step)| (ix, Request::Check(id, step))).collect();
    peers.ask(requests, limit).collect().await
}
