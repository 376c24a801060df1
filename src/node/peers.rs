//! The requests that nodes send to each other.

use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use api::NodeStatus;
use api::fault_rules::FaultChange;
use api::flow_log::{Health, Link};
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use overlay::agent::Sharing;
use overlay::path::probe::PathState;
use overlay::subnet::MemberState;
use plan::explain::onward::Arrival;
use plan::inputs::peer_capabilities::PeerCapabilities;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use share::tasks::run_blocking;
use tokio::time::{Instant, sleep, timeout_at};

use crate::calls::{self, pack};
use crate::check::Step;
use crate::control::{Control, SharedControl};

pub(crate) const CONCURRENT_MAX: usize = 64;
const LINKS_MAX: usize = 32;

/// Interval for checking that a node that has not answered yet is still a member.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

const LOG_IS_OFF: &str =
    "its flow log is off. Set `enabled = true` under [flow_log], and restart weftd";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Flows(flowlog::Query),
    Health,
    /// A step of the check with this number.
    Check(u64, Step),
    Explain(Arrival),
    Faults,
    /// The IDs of the containers that a node knows at these addresses.
    Holders(Vec<IpAddr>),
    /// `id` is for the fault that begins.
    ChangeFaults {
        id: u64,
        change: FaultChange,
    },
}

/// Answers the requests of other nodes.
pub(crate) async fn answer_other_nodes(control: SharedControl) -> Result<()> {
    let channels = control.with(|control| control.sharing()).await?;
    calls::serve(channels, move |request| {
        respond(control.clone(), serde_json::from_value(request).ok()).boxed()
    })
    .await
}

async fn respond(control: SharedControl, request: Option<Request>) -> Vec<u8> {
    let refuse = |why: &str| pack(&Err::<(), _>(why.to_owned()));
    let describe = |error: anyhow::Error| format!("{error:#}");
    let respond = move || match request {
        None => refuse("its release does not know this request"),
        Some(Request::Flows(query)) => {
            let Some(log) = control.lock().flow_log() else { return refuse(LOG_IS_OFF) };
            let packed = pack(&Ok(log.query(&query)));
            plumbing::heap::release_free();
            packed
        }
        Some(Request::Health) => pack(&Ok(health(&mut control.lock()))),
        Some(Request::Explain(arrival)) => pack(&control.lock().explain_arrival(&arrival)),
        Some(Request::Holders(addresses)) => {
            pack(&Ok(control.lock().containers().holders(&addresses)))
        }
        Some(Request::Faults) => pack(&control.lock().faults().rules().map_err(describe)),
        Some(Request::ChangeFaults { id, change }) => {
            let control = control.lock();
            pack(&control.faults().change(id, change, &control.places()).map_err(describe))
        }
        Some(Request::Check(id, Step::Attach)) => pack(&control.lock().self_test().attach(id)),
        Some(Request::Check(id, Step::Serve(endpoint))) => {
            pack(&control.lock().self_test().serve(id, &endpoint))
        }
        Some(Request::Check(id, Step::Probe(targets))) => {
            let prober = control.lock().self_test().prober(id);
            pack(
                &prober
                    .map(|prober| prober.run(&targets, || control.lock().self_test().policies())),
            )
        }
        Some(Request::Check(id, Step::Finish)) => {
            let mut control = control.lock();
            control.self_test().finish(id);
            pack(&Ok(health(&mut control)))
        }
    };
    run_blocking(respond)
        .await
        .unwrap_or_else(|_panic| refuse("internal error in its daemon; see its log"))
}

fn health(control: &mut Control) -> Health {
    let (status, fast_path, sites) =
        (control.status(), control.fast_path_status(), control.sites().status());
    let mut notes = Vec::from_iter(control.recent_repairs().into_iter().map(|(age, drift)| {
        format!("another program changed the host, which Weft repaired {} s ago: {drift}. Exclude Weft's devices, routes and tables from that program", age.as_secs())
    }));
    notes.extend(
        fast_path
            .bypass_obstacle
            .map(|why| format!("tunnel packets take the host's stack, which is slower: {why}")),
    );
    let mut links = Vec::from_iter(control.nodes().into_iter().filter_map(|node| {
        Some((
            node.name,
            Link { path: node.path?, via: sites.paths.get(&node.node_id).map(ToString::to_string) },
        ))
    }));
    links.sort_by_key(|(_, Link { path, .. })| {
        (path.state != PathState::Down, path.mtu, std::cmp::Reverse(path.rtt_us))
    });
    Health {
        pods: status.pods,
        fast_path: fast_path.active,
        flow_log: control.flow_log().is_some(),
        problems: status.problems.into_iter().map(|problem| problem.text).collect(),
        notes,
        links: links.into_iter().take(LINKS_MAX).collect(),
    }
}

/// The nodes that run Weft, including this one.
pub(crate) struct Peers {
    control: SharedControl,
    channels: Sharing,
    pub(crate) nodes: Vec<NodeStatus>,
}

impl Peers {
    pub(crate) fn of(shared: SharedControl) -> Self {
        let (mut nodes, channels) = {
            let control = shared.lock();
            (control.nodes(), control.sharing())
        };
        nodes.retain(|node| {
            let capabilities = PeerCapabilities::parse(&node.software);
            capabilities.runs_weft && !capabilities.is_removed
        });
        // A reinstalled machine leaves its former self in the map.
        nodes.sort_by_cached_key(|node| (node.name.clone(), !node.state.is_active()));
        nodes.dedup_by(|later, first| later.name == first.name && !later.state.is_active());
        Self { control: shared, channels, nodes }
    }

    /// Sends each request to the node at its index. All must be answered within `limit`.
    pub(crate) fn ask<T: DeserializeOwned + Send + 'static>(
        &self,
        requests: Vec<(usize, Request)>,
        limit: Duration,
    ) -> impl Stream<Item = (usize, Result<T, String>)> + Send + Unpin {
        let deadline = Instant::now() + limit;
        let calls = stream::iter(requests).map(move |(ix, request)| async move {
            let response = timeout_at(deadline, self.call(&self.nodes[ix], request)).await;
            (
                ix,
                response.unwrap_or_else(|_| {
                    Err(format!("it has not answered within {} s", limit.as_secs()))
                }),
            )
        });
        // Unpacking one response at a time bounds the memory.
        let responses = calls.buffer_unordered(CONCURRENT_MAX).then(|(ix, packed)| async move {
            let unpacked = run_blocking(|| calls::unpack(&packed?)).await;
            (ix, unpacked.unwrap_or_else(|panic| Err(panic.to_string())))
        });
        responses.boxed()
    }

    /// Pairs every node with a request.
    pub(crate) fn for_all(&self, request: impl Fn() -> Request) -> Vec<(usize, Request)> {
        (0..self.nodes.len()).map(|ix| (ix, request())).collect()
    }

    async fn call(&self, node: &NodeStatus, request: Request) -> Result<Vec<u8>, String> {
        if node.this_node {
            return Ok(respond(self.control.clone(), Some(request)).await);
        }
        check_present(node)?;
        if !PeerCapabilities::parse(&node.software).answers_calls {
            return Err(format!("it runs {}, and needs release 0.1.2 or later", node.software));
        }
        let id = node.node_id.parse().map_err(|_| "its ID is invalid")?;

        // Only gossip can tell a slow node from one that has failed.
        tokio::select! {
            response = calls::call(&self.channels, id, serde_json::json!(request)) => {
                response.map_err(|error| error.to_string())
            }
            Err(why) = self.follow(node) => Err(why),
        }
    }

    /// Fails as soon as gossip has lost `node`.
    async fn follow(&self, node: &NodeStatus) -> Result<Infallible, String> {
        loop {
            sleep(FOLLOW_INTERVAL).await;

            let nodes = self.control.with(|control| control.nodes()).await;
            let nodes = nodes.map_err(|error| error.to_string())?;
            let current = nodes.iter().find(|current| current.node_id == node.node_id);
            check_present(current.ok_or("it has been removed")?)?;
        }
    }
}

fn check_present(node: &NodeStatus) -> Result<(), String> {
    match node.state {
        MemberState::Left => Err(format!("its daemon stopped {} s ago", node.since_s)),
        MemberState::Dead => Err(format!("it has been unreachable for {} s", node.since_s)),
        MemberState::Alive | MemberState::Suspect => Ok(()),
    }
}
