//! The route of `weft explain`, which waits for DNS, other nodes and linked clusters without the control lock.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use dns::resolver::Resolver;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use plan::explain::links::{self, Answer, Crossing};
use plan::explain::onward::{self, Onward};
use plan::explain::{self, Explained, Resolved};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::handlers::{Failure, Result, blocking, run_blocking};
use crate::control::{Control, SharedControl};
use crate::peers::{Peers, Request};

/// Maximum number of endpoints about which linked clusters are asked, and how long they may take.
const QUESTIONS_MAX: usize = 8;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn explain(
    State(control): State<SharedControl>,
    Query(query): Query<explain::Query>,
) -> Result<Json<Explained>> {
    let mut resolved = None;
    if let Some(name) = explain::domain_name(&query.to) {
        let to = query.to.clone();
        let is_node = move |control: &Control| control.nodes().iter().any(|node| node.name == to);
        let resolver =
            move |control: &mut Control| control.dns().filter(|_| !is_node(control)).cloned();
        if let Some(resolver) = blocking(control.clone(), resolver).await? {
            resolved = Some(resolve(&resolver, &name).await.map_err(Failure::bad_request)?);
        }
    }

    let first = blocking(control.clone(), move |control| {
        let explained = control.explain_resolved(&query, resolved)?;
        Ok::<_, String>((control.onward(&explained), explained))
    });
    let (next, mut explained) = first.await?.map_err(Failure::bad_request)?;
    if let Some(next) = next {
        ask_next_node(control.clone(), next, &mut explained).await?;
    }

    let asked = blocking(control, move |control| {
        links::keep_out(&mut explained, |from, to| control.links().keeps_out(from, to));
        (ask_linked_clusters(control, &explained), explained)
    });
    let (questions, mut explained) = asked.await?;
    let answers = questions.into_iter().map(|(endpoint, crossing, answer)| async move {
        let answer = async { timeout(ANSWER_TIMEOUT, answer?).await.ok()?.ok() };
        (endpoint, crossing, answer.await)
    });
    links::add(&mut explained, join_all(answers).await);
    Ok(Json(explained))
}

async fn ask_next_node(
    control: SharedControl,
    next: Onward,
    explained: &mut Explained,
) -> Result<()> {
    let peers = run_blocking(|| Peers::of(control)).await?;
    // A node that does not run Weft cannot be asked.
    let Some(ix) = peers.nodes.iter().position(|node| *node.name == *next.node) else {
        return Ok(());
    };

    let mut responses = peers.ask(vec![(ix, Request::Explain(next.arrival))], ANSWER_TIMEOUT);
    if let Some((_, response)) = responses.next().await {
        onward::add(explained, &next.node, response);
    }
    Ok(())
}

/// Returns the first endpoints in linked clusters, each with its link and that cluster's future answer.
fn ask_linked_clusters(
    control: &mut Control,
    explained: &Explained,
) -> Vec<(SocketAddr, Crossing, Option<oneshot::Receiver<Answer>>)> {
    let (mut links, source) = (control.links(), explained.source());
    let endpoints =
        explained.answer.endpoints.iter().filter_map(|text| text.parse::<SocketAddr>().ok());
    let ask = |to: SocketAddr| {
        let crossing = links.crossing(to.ip())?;
        Some((to, crossing, source.map(|(from, protocol)| links.ask(from, to, protocol))))
    };
    endpoints.filter_map(ask).take(QUESTIONS_MAX).collect()
}

/// Looks up both address families. No pod's lookups change.
async fn resolve(resolver: &Arc<Resolver>, name: &str) -> Result<Resolved, String> {
    let look_up = async |kind| {
        let request = dns::question(name, kind)?;
        let (answer, part) = resolver.answer(&request, IpAddr::from([127, 0, 0, 1])).await;
        let response = resolver.response(&request, &answer, part);
        let addresses = response.addresses().map(|(address, _)| address).collect();
        Ok::<_, String>(Resolved { addresses, is_local: response.is_local() })
    };
    let (v4, v6) = tokio::try_join!(look_up("A"), look_up("AAAA"))?;
    Ok(Resolved {
        addresses: [v4.addresses, v6.addresses].concat(),
        is_local: v4.is_local && v6.is_local,
    })
}
