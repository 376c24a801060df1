//! The task that pings static peers and flannel nodes, which answer none of the tunnel's probes.

mod health;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use self::health::Health;
use super::echo::{Pinger, Size};
use crate::control::{ForeignPeer, SharedControl, Subject};

const ROUND: Duration = Duration::from_secs(2);

/// The number of peers per round. Further ones take turns.
const PEERS_PER_ROUND: usize = 64;

/// Maximum number of peers that the problem names.
const PEERS_NAMED: usize = 3;

pub(super) async fn run(control: SharedControl) -> Result<()> {
    let mut known = BTreeMap::<IpAddr, Health>::new();
    let mut turn = 0;
    let mut has_failed = false;
    loop {
        let peers = control.with(|control| control.foreign_peers()).await?;
        known = peers
            .iter()
            .map(|peer| (peer.address, known.remove(&peer.address).unwrap_or_default()))
            .collect();

        let due = peers.iter().cycle().skip(turn % peers.len().max(1));
        let due = Vec::from_iter(due.take(peers.len().min(PEERS_PER_ROUND)));
        turn += due.len();

        let failure = ping(&due, &mut known).await.err();
        if failure.is_some() || due.is_empty() {
            sleep(ROUND).await;
        }

        // A node without the capability for raw sockets still forwards.
        let had_failed = std::mem::replace(&mut has_failed, failure.is_some());
        if let Some(error) = failure.filter(|_| !had_failed) {
            tracing::warn!(
                "cannot ping the peers that do not run Weft, so their outages go unreported: {error}"
            );
        }

        let problems = peers.iter().filter_map(|peer| known[&peer.address].problem(peer));
        let problems = Vec::from_iter(problems.take(PEERS_NAMED));
        let problem = (!problems.is_empty()).then(|| problems.join("; "));
        control.with(|control| control.set_problem(Subject::ForeignPaths, problem)).await?;

        let dead = known.iter().filter(|(_, health)| health.is_dead());
        let dead = dead.map(|(address, _)| *address).collect();
        control.with(|control| control.set_dead_foreign_peers(dead)).await?;
    }
}

/// Runs one round. The underlay has one address family.
async fn ping(peers: &[&ForeignPeer], known: &mut BTreeMap<IpAddr, Health>) -> std::io::Result<()> {
    let Some(first) = peers.first() else { return Ok(()) };
    let pinger = Pinger::open(first.address, rand::random())?;

    for peer in peers {
        pinger.send(peer.address, Size::Small, peer.mtu);
        pinger.send(peer.address, Size::Full, peer.mtu);
    }

    let replies = pinger.collect(ROUND).await?;
    for peer in peers {
        let largest = replies.get(&peer.address).copied();
        known.entry(peer.address).or_default().note(largest);
    }
    Ok(())
}
