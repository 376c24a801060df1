//! Lets a container start only when no other node takes it for the previous holder of its address,
//! whose policies that node would apply to it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::StreamExt as _;
use overlay::node_id::NodeId;
use share::tasks::run_blocking;
use tokio::time::sleep;

use crate::control::SharedControl;
use crate::peers::{Peers, Request};

/// The time that gossip gets to reach a node that does not answer.
const UNCONFIRMED_WAIT: Duration = Duration::from_secs(3);

/// How long a node may keep the previous holder before the start fails.
const CONFIRMATION_MAX: Duration = Duration::from_secs(10);

const RETRY: Duration = Duration::from_millis(100);

/// Has the other nodes confirm the addresses of an `endpoint` of the container `own`, if they may be reused.
pub(super) async fn clear_doubts(
    control: &SharedControl,
    endpoint: &str,
    own: Option<&str>,
) -> Result<()> {
    let id = endpoint.to_owned();
    let container = own.map(str::to_owned);
    let doubted =
        control.with(move |control| control.docker().addresses_in_doubt(&id, container.as_deref()));
    let Some(addresses) = doubted.await? else { return Ok(()) };

    let informed = confirm(control, &addresses, own).await?;
    let id = endpoint.to_owned();
    control.with(move |control| control.docker().set_informed(&id, informed)).await
}

/// Waits until all running nodes know no container but `own` at `addresses`. Returns those that
/// have said so.
async fn confirm(
    control: &SharedControl,
    addresses: &[IpAddr],
    own: Option<&str>,
) -> Result<BTreeSet<NodeId>> {
    let began = Instant::now();
    let control = control.clone();
    let mut peers = run_blocking(|| Peers::of(control)).await?;
    peers.nodes.retain(|node| node.state.is_active() && !node.this_node);

    let mut informed = BTreeSet::new();
    let mut awaited = Vec::from_iter(0..peers.nodes.len());
    while let Some(first) = awaited.first() {
        ensure!(
            began.elapsed() < CONFIRMATION_MAX,
            "the node {} still knows another container at this address. Check `weft status` there, and try again",
            peers.nodes[*first].name
        );
        let requests = awaited.iter().map(|ix| (*ix, Request::Holders(addresses.to_vec())));
        let responses: Vec<_> = peers.ask(requests.collect(), UNCONFIRMED_WAIT).collect().await;

        awaited.clear();
        for (ix, holders) in responses {
            if !is_settled(&holders, own, began.elapsed()) {
                awaited.push(ix);
            } else if holders.is_ok() {
                informed.insert(peers.nodes[ix].node_id.parse()?);
            }
        }
        if !awaited.is_empty() {
            sleep(RETRY).await;
        }
    }
    Ok(informed)
}

fn is_settled(holders: &Result<Vec<String>, String>, own: Option<&str>, waited: Duration) -> bool {
    match holders {
        Ok(holders) => holders.iter().all(|holder| Some(holder.as_str()) == own),
        Err(_) => waited >= UNCONFIRMED_WAIT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_cannot_answer_gets_a_fixed_time() {
        let knows = |id: &str| Ok(vec![id.to_owned()]);
        let silent = Err("its release does not know this request".to_owned());

        assert!(is_settled(&Ok(Vec::new()), None, Duration::ZERO));
        assert!(is_settled(&knows("new"), Some("new"), Duration::ZERO));
        assert!(!is_settled(&knows("old"), Some("new"), 2 * UNCONFIRMED_WAIT));
        assert!(!is_settled(&silent, Some("new"), Duration::ZERO));
        assert!(is_settled(&silent, Some("new"), UNCONFIRMED_WAIT));
    }
}
