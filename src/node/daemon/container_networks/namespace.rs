//! What has been set up in the network namespace of one container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use cni::netns;
use ipnetwork::IpNetwork;
use kernel::host::bridge_sources::{self, BridgeSource};
use kernel::host::conntrack::{self, Moved};
use kernel::host::container_networks;
use plan::compile::container_view::{InterfaceView, by_real};

use super::hosts_file::{self, OwnAddresses};
use crate::control::HostsFile;

/// The bounds of the interval between checks for changes that a program in the container has made. It
/// grows with the container's age, because the runtime adds routes just after the interface is up.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(10);
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Differs from every table, even from an empty one.
const UNKNOWN_TABLE: &str = "?";

#[derive(Debug, Default)]
pub(super) struct Namespace {
    pub(super) wanted: Vec<InterfaceView>,
    /// Its pod addresses, also if it needs no view.
    addresses: Vec<IpAddr>,
    bridged: Vec<BridgeSource>,
    /// The table and the interfaces as they were last applied.
    table: String,
    pub(super) routed: Vec<InterfaceView>,
    /// Whether that table is the wanted one.
    pub(super) is_loaded: bool,
    /// The number of rules with which the table was loaded.
    rule_count: usize,
    checked: Option<Instant>,
    /// When it last got or lost a pod address.
    changed: Option<Instant>,
    /// When all of its interfaces first had their routes.
    started: Option<Instant>,
    /// The pod that each address in its subnets has last led to.
    holders: BTreeMap<IpAddr, IpAddr>,
    /// The subnets for which no connection is older than the table.
    translated: BTreeSet<IpNetwork>,
    /// Docker's file behind `/etc/hosts`, and what was written there.
    pub(super) hosts_file: Option<HostsFile>,
    in_hosts_file: OwnAddresses,
}

/// The order in which the namespaces are updated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    /// A starting Docker container, whose process may not wait.
    Urgent,
    Running,
    /// podman waits for a starting container's address, and the others must know it by then.
    Awaited,
}

impl Namespace {
    pub(super) fn turn(&self) -> Turn {
        match self.started {
            Some(_) => Turn::Running,
            None if self.hosts_file.is_some() => Turn::Urgent,
            None => Turn::Awaited,
        }
    }

    pub(super) fn set_addresses(&mut self, addresses: Vec<IpAddr>) {
        if addresses != self.addresses {
            self.addresses = addresses;
            // The runtime is about to move an interface, so the checks are frequent again.
            self.changed = Some(Instant::now());
            self.checked = None;
        }
    }

    /// Returns `false` while the namespace or an interface is missing. Adds the addresses that have `moved`.
    pub(super) fn apply(&mut self, path: &Path, moved: &mut BTreeSet<Moved>) -> Result<bool> {
        self.is_loaded = false;
        if !netns::is_netns(path) {
            return Ok(false);
        }
        self.forget_drift(path)?;

        let table = container_networks::tables(&self.wanted, &self.bridged);
        if table != self.table {
            container_networks::load(path, &table)?;
            self.rule_count = container_networks::rule_count(path)?;
            self.table = table;
            moved.extend(self.forget_former_holders(path)?);

            // NAT applies only to the flows that begin after it.
            let sources = BTreeSet::from_iter(self.bridged.iter().map(|source| source.address));
            if !sources.is_empty() {
                netns::run_in(path, || conntrack::remove_unanswered_from(&sources))?;
            }
        }
        self.is_loaded = true;

        self.routed.retain(|view| self.wanted.contains(view));
        for view in &self.wanted {
            if !self.routed.contains(view)
                && container_networks::route(path, view).context("cannot set its routes")?
            {
                self.routed.push(view.clone());
            }
        }
        let is_routed = self.routed.len() == self.wanted.len();
        if is_routed {
            self.started.get_or_insert_with(Instant::now);
            self.update_hosts_file();
            self.restart_early_connections(path)?;
        }
        Ok(is_routed)
    }

    /// Lets NAT apply to the connections that the container has begun before its subnets were known.
    fn restart_early_connections(&mut self, path: &Path) -> Result<()> {
        let subnets = BTreeSet::from_iter(self.wanted.iter().flat_map(|view| view.subnets.clone()));
        if !subnets.is_subset(&self.translated) {
            netns::run_in(path, || conntrack::remove_unanswered(&subnets))?;
        }

        self.translated = subnets;
        Ok(())
    }

    /// Ends the flows that NAT still leads to the former holder of an address. A UDP client would keep them.
    fn forget_former_holders(&mut self, path: &Path) -> Result<BTreeSet<Moved>> {
        let mut moved = BTreeSet::new();
        let current = self.wanted.iter().flat_map(|view| view.fixed.iter().chain(&view.added));
        for (address, pod) in current {
            let former = self.holders.insert(*address, *pod).filter(|former| former != pod);
            moved.extend(former.map(|former_pod| Moved { address: *address, former_pod }));
        }

        if !moved.is_empty() {
            netns::run_in(path, || conntrack::remove_moved(&moved))?;
        }
        Ok(moved)
    }

    /// Call this once the container has its addresses, because its programs may bind them.
    fn update_hosts_file(&mut self) {
        let Some(HostsFile { path, addresses, spare }) = &self.hosts_file else { return };
        let mut current = OwnAddresses::from_iter(addresses.iter().map(|own| (*own, *own)));
        current.extend(by_real(self.wanted.iter().flat_map(InterfaceView::own_addresses)));
        if current == self.in_hosts_file {
            return;
        }

        let mut former = self.in_hosts_file.clone();
        former.extend(spare.iter().map(|own| (*own, *own)));

        // The daemon may not write to a home directory. The pod address works too.
        if let Err(error) = hosts_file::update(path, &former, &current) {
            tracing::warn!(path = %path.display(), "a container's own name keeps its address: {error}");
        }
        self.in_hosts_file = current;
    }

    /// Returns the pod addresses for which nothing is left to do.
    pub(super) fn completed(&self) -> impl Iterator<Item = IpAddr> {
        self.in_hosts_file.keys().copied()
    }

    pub(super) fn is_used(&self) -> bool {
        let is_named = self.hosts_file.as_ref().is_some_and(|file| !file.addresses.is_empty());
        is_named || !self.wanted.is_empty() || !self.addresses.is_empty()
    }

    pub(super) fn check_interval(&self) -> Duration {
        let since = self.started.max(self.changed);
        let age = since.zip(self.checked).map(|(since, checked)| checked - since);
        age.map_or(CHECK_INTERVAL, |age| age.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL))
    }

    /// Forgets what may no longer be in place, if a check is due.
    fn forget_drift(&mut self, path: &Path) -> Result<()> {
        if self.checked.is_some_and(|checked| checked.elapsed() < self.check_interval()) {
            return Ok(());
        }
        self.checked = Some(Instant::now());
        self.bridged = bridge_sources::find(path, &self.addresses)?;

        // Setting the routes again changes only those that differ.
        self.routed.clear();
        if !self.table.is_empty() && container_networks::rule_count(path)? != self.rule_count {
            tracing::warn!(
                "another program has changed Weft's nftables table in {}. Restoring it",
                path.display()
            );
            self.table = UNKNOWN_TABLE.to_owned();
        }
        Ok(())
    }
}
