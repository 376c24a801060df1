//! The task that finds other machines at the private addresses of nodes, where a router hides them from ARP.
//!
//! Nodes [ignore its pings](PROBE_ID), so only another machine can answer.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use plan::outputs::ruleset::floating::PROBE_ID;
use tokio::time::sleep;

use super::echo::{Pinger, Size};
use crate::control::SharedControl;

/// How long the replies may take, and the pause after that.
const PATIENCE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(2);

/// The number of addresses per round. Further ones take turns.
const ADDRESSES_PER_ROUND: usize = 16;

/// A reply raises an address's score, and silence lowers it. One reply may come from a node without its rules.
const SCORE_OF_MACHINE: u8 = 3;
const SCORE_MAX: u8 = 6;

pub(super) async fn run(control: SharedControl) -> Result<()> {
    let mut scores = BTreeMap::<IpAddr, u8>::new();
    let mut turn = 0;

    loop {
        let all = control.with(|control| control.sites().routed_private_addresses()).await?;
        scores.retain(|address, _| all.contains(address));

        let due = all.iter().copied().cycle().skip(turn % all.len().max(1));
        let due = Vec::from_iter(due.take(all.len().min(ADDRESSES_PER_ROUND)));
        turn += due.len();

        // A node without the capability for raw sockets still forwards.
        let answered = ping(&due).await.unwrap_or_else(|error| {
            tracing::debug!("cannot ping the private addresses of nodes: {error}");
            BTreeSet::new()
        });
        for address in due {
            let score = scores.entry(address).or_default();
            *score = match answered.contains(&address) {
                true => SCORE_MAX.min(*score + 1),
                false => score.saturating_sub(1),
            };
        }

        let machines = scores.iter().filter(|(_, score)| **score >= SCORE_OF_MACHINE);
        let machines = machines.map(|(address, _)| *address).collect();
        control.with(|control| control.sites().set_routed_machines(machines)).await?;
        sleep(PAUSE).await;
    }
}

async fn ping(addresses: &[IpAddr]) -> io::Result<BTreeSet<IpAddr>> {
    let mut answered = BTreeSet::new();

    for is_ipv4 in [true, false] {
        let of_family = Vec::from_iter(addresses.iter().filter(|it| it.is_ipv4() == is_ipv4));
        let Some(first) = of_family.first() else { continue };

        let pinger = Pinger::open(**first, PROBE_ID)?;
        for address in of_family {
            pinger.send(*address, Size::Small, 0);
        }
        answered.extend(pinger.collect(PATIENCE).await?.into_keys());
    }
    Ok(answered)
}
