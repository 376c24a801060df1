//! The names that Docker resolves on the bridges of one container. They precede Weft's, because another
//! project may use the same name on a shared network.
//!
//! Docker's resolver would forward a name that it lacks, so the Engine is asked instead.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cni::link::Netlink;
use share::tasks::run_blocking;
use tokio::time::sleep;

use super::engine::{Aliases, Engine, Listed};
use crate::control::SharedControl;

/// How long the names are used before they are read again.
const LIFETIME: Duration = Duration::from_secs(1);

/// The interval between attempts while the Engine does not list the container as running.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The kinds of interface that Docker's drivers create.
const KINDS: [&str; 3] = ["veth", "macvlan", "ipvlan"];

#[derive(Debug, Default)]
pub(super) struct BridgeNames {
    names: BTreeSet<String>,
    read: Option<Instant>,
    /// The aliases of the neighbors, by their [`Listed::revision`].
    inspected: BTreeMap<String, Aliases>,
}

/// The container that asks.
#[derive(Debug)]
pub(super) struct Client<'a> {
    pub(super) id: &'a str,
    pub(super) sandbox: &'a Path,
    /// The number of its Weft networks.
    pub(super) endpoints: usize,
}

impl BridgeNames {
    /// Waits until the names are first known. Later, a failure of the Engine leaves them as they were.
    pub(super) async fn contains(
        &mut self,
        control: &SharedControl,
        client: &Client<'_>,
        name: &str,
    ) -> bool {
        while self.read.is_none_or(|at| at.elapsed() >= LIFETIME) {
            match self.refresh(control, client).await {
                Ok(names) => self.names = names,
                Err(why) => {
                    tracing::debug!("cannot read the names on a container's bridges: {why:#}");
                    if self.read.is_none() {
                        sleep(POLL_INTERVAL).await;
                        continue;
                    }
                }
            }
            self.read = Some(Instant::now());
        }
        self.names.contains(name)
    }

    async fn refresh(
        &mut self,
        control: &SharedControl,
        client: &Client<'_>,
    ) -> Result<BTreeSet<String>> {
        if !has_bridge(client.sandbox, client.endpoints).await? {
            return Ok(BTreeSet::new());
        }

        let engine = Engine::of(control).await?;
        let running = engine.running().await?;
        let Some(own) = running.iter().find(|listed| listed.id == client.id) else {
            bail!("it is still starting");
        };

        // Docker's default bridge has no names.
        let bridges = Vec::from_iter(own.bridges().filter(|name| *name != "bridge"));
        let is_neighbor = |other: &&Listed| other.bridges().any(|name| bridges.contains(&name));
        let neighbors = Vec::from_iter(running.iter().filter(is_neighbor));

        let current = BTreeSet::from_iter(neighbors.iter().map(|listed| listed.revision()));
        self.inspected.retain(|revision, _| current.contains(revision));
        for neighbor in neighbors {
            if let Entry::Vacant(entry) = self.inspected.entry(neighbor.revision()) {
                entry.insert(engine.aliases(&neighbor.id).await?);
            }
        }

        let of_weft =
            Vec::from_iter(own.networks().filter(|name| !own.bridges().any(|it| it == *name)));
        let names = self.inspected.values().map(|aliases| only_on(aliases, &bridges, &of_weft));
        Ok(names.flatten().collect())
    }
}

/// Whether a container has more networks than its `endpoints` in Weft's.
pub(super) async fn has_bridge(sandbox: &Path, endpoints: usize) -> Result<bool> {
    let sandbox = sandbox.to_owned();
    let links = run_blocking(move || Netlink::open_in(&sandbox)?.links()).await??;
    Ok(links.iter().filter(|link| KINDS.contains(&link.kind.as_str())).count() > endpoints)
}

/// Returns a neighbor's names on the `bridges`, without those that Weft has for it in the `shared` networks.
fn only_on(aliases: &Aliases, bridges: &[&String], shared: &[&String]) -> BTreeSet<String> {
    let on = |networks: &[&String]| {
        let lists = networks.iter().filter_map(|network| aliases.get(*network));
        BTreeSet::from_iter(lists.flatten().cloned())
    };
    &on(bridges) - &on(shared)
}
