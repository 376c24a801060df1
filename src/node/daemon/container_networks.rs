//! The task that keeps each container's view of its networks up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use cni::netns;
use dns::resolver::Translations;
use kernel::host::conntrack::{self, Moved};
use kernel::host::container_networks;
use plan::compile::container_view::InterfaceView;
use share::tasks::run_blocking;
use tokio::time::timeout;

use super::hosts_file::{self, OwnAddresses};
use crate::control::{SharedControl, Subject};

/// The bounds of the interval between attempts. A container's process starts soon after its namespace exists.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_secs(5);

/// The bounds of the interval between checks for changes that a program in the container has made. It
/// grows with the container's age, because the runtime adds routes just after the interface is up.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Differs from every table, even from an empty one.
const UNKNOWN_TABLE: &str = "?";

pub(super) async fn run(control: SharedControl) -> Result<()> {
    let mut changes = control.with(|control| control.pod_changes()).await?;
    let resolver = control.with(|control| control.dns().cloned()).await?;
    let preparations = control.with(|control| control.docker().preparations()).await?;
    let (mut namespaces, mut reported) = (Namespaces::default(), None);
    loop {
        namespaces.want(control.with(|control| control.containers().views()).await?);
        namespaces.set_hosts_files(control.with(|control| control.docker().hosts_files()).await?);
        if namespaces.0.is_empty() && reported.is_none() {
            changes.changed().await?;
            continue;
        }
        let since = Instant::now();
        loop {
            let outcome;
            (outcome, namespaces) = run_blocking(move || (namespaces.apply(), namespaces)).await?;
            preparations.send_modify(|it| it.translating = namespaces.loaded());
            if let Some(resolver) = &resolver {
                resolver.set_translations(namespaces.translations());
            }

            let problem = outcome.as_ref().err().map(|why| {
                format!("a container lacks its networks' fixed addresses, or may send from a wrong address: {why:#}")
            });
            if problem != reported {
                reported.clone_from(&problem);
                control
                    .with(|control| control.report_problem(Subject::ContainerNetworks, problem))
                    .await?;
            }
            let pause = match outcome {
                Ok(true) => namespaces.check_interval(),
                Ok(false) => (since.elapsed() / 100).clamp(POLL_MIN, POLL_MAX),
                Err(_) => POLL_MAX,
            };
            if let Ok(changed) = timeout(pause, changes.changed()).await {
                break changed?;
            }
        }
    }
}

#[derive(Debug, Default)]
struct Namespaces(BTreeMap<PathBuf, Namespace>);

#[derive(Debug, Default)]
struct Namespace {
    wanted: Vec<InterfaceView>,
    /// The table and the interfaces as they were last applied.
    table: String,
    routed: Vec<InterfaceView>,
    /// Whether that table is the wanted one.
    is_loaded: bool,
    /// The number of rules with which the table was loaded.
    rule_count: usize,
    checked: Option<Instant>,
    /// When all of its interfaces first had their routes.
    started: Option<Instant>,
    /// The pod that each address in its subnets has last led to.
    holders: BTreeMap<IpAddr, IpAddr>,
    /// Docker's file behind `/etc/hosts`, and what was written there.
    hosts_file: Option<PathBuf>,
    in_hosts_file: OwnAddresses,
}

impl Namespaces {
    fn want(&mut self, views: BTreeMap<PathBuf, Vec<InterfaceView>>) {
        self.0.values_mut().for_each(|namespace| namespace.wanted.clear());
        for (path, interfaces) in views {
            self.0.entry(path).or_default().wanted = interfaces;
        }
    }

    fn check_interval(&self) -> Duration {
        self.0.values().map(Namespace::check_interval).min().unwrap_or(CHECK_INTERVAL)
    }

    fn set_hosts_files(&mut self, mut files: BTreeMap<PathBuf, PathBuf>) {
        for (path, namespace) in &mut self.0 {
            namespace.hosts_file = files.remove(path).or_else(|| namespace.hosts_file.take());
        }
    }

    /// Returns the MAC addresses of the interfaces that their container's table covers.
    fn loaded(&self) -> BTreeSet<[u8; 6]> {
        let current = self.0.values().filter(|namespace| namespace.is_loaded);
        current.flat_map(|namespace| &namespace.wanted).map(|view| view.mac).collect()
    }

    /// Returns those that the containers can use now.
    fn translations(&self) -> Translations {
        let mut all = Translations::new();
        for namespace in self.0.values().filter(|namespace| namespace.is_loaded) {
            let members = namespace.routed.iter().flat_map(InterfaceView::member_addresses);
            let members = Arc::new(BTreeMap::from_iter(members));
            let clients = namespace.wanted.iter().flat_map(|view| &view.addresses);
            all.extend(clients.map(|client| (*client, Arc::clone(&members))));
        }
        all
    }

    /// Returns whether all namespaces are up to date, or the last error.
    fn apply(&mut self) -> Result<bool> {
        let (mut is_done, mut failure) = (true, None);
        let mut moved = BTreeSet::new();

        // A container that is starting comes first, because its process does not wait.
        let starting = self.0.iter_mut().filter(|(_, namespace)| namespace.routed.is_empty());
        let mut results = BTreeMap::from_iter(
            starting.map(|(path, namespace)| (path.clone(), namespace.apply(path, &mut moved))),
        );

        self.0.retain(|path, namespace| {
            match results.remove(path).unwrap_or_else(|| namespace.apply(path, &mut moved)) {
                Ok(is_applied) => is_done &= is_applied,
                // The container has yet to start, or has stopped.
                Err(_) if !netns::is_netns(path) => is_done = false,
                Err(why) => {
                    failure = Some(why.context(path.display().to_string()));
                    return true;
                }
            }
            !namespace.wanted.is_empty()
        });

        if !moved.is_empty() {
            conntrack::remove_moved(&moved);
        }
        failure.map_or(Ok(is_done), Err)
    }
}

impl Namespace {
    /// Returns `false` while the namespace or an interface is missing. Adds the addresses that have `moved`.
    fn apply(&mut self, path: &Path, moved: &mut BTreeSet<Moved>) -> Result<bool> {
        self.is_loaded = false;
        if !netns::is_netns(path) {
            return Ok(false);
        }
        self.forget_drift(path)?;

        let table = container_networks::tables(&self.wanted);
        if table != self.table {
            container_networks::load(path, &table)?;
            self.rule_count = container_networks::rule_count(path)?;
            self.table = table;
            moved.extend(self.forget_former_holders(path)?);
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
            self.update_hosts_file().context("cannot update its /etc/hosts")?;
        }
        Ok(is_routed)
    }

    /// Ends the flows that NAT still leads to the former holder of an address. A UDP client would keep them.
    fn forget_former_holders(&mut self, path: &Path) -> Result<BTreeSet<Moved>> {
        let mut moved = BTreeSet::new();
        for (address, pod) in
            self.wanted.iter().flat_map(|view| view.fixed.iter().chain(&view.added))
        {
            let former = self.holders.insert(*address, *pod).filter(|former| former != pod);
            moved.extend(former.map(|former_pod| Moved { address: *address, former_pod }));
        }

        if !moved.is_empty() {
            netns::run_in(path, || conntrack::remove_moved(&moved))?;
        }
        Ok(moved)
    }

    /// Call this once the container has its addresses, because its programs may bind them.
    fn update_hosts_file(&mut self) -> Result<()> {
        let current = self.wanted.iter().flat_map(InterfaceView::own_addresses).collect();
        if let Some(file) = self.hosts_file.as_ref().filter(|_| current != self.in_hosts_file) {
            hosts_file::update(file, &self.in_hosts_file, &current)?;
            self.in_hosts_file = current;
        }
        Ok(())
    }

    fn check_interval(&self) -> Duration {
        let age = self.started.zip(self.checked).map(|(started, checked)| checked - started);
        age.map_or(CHECK_INTERVAL, |age| age.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL))
    }

    /// Forgets what may no longer be in place, if a check is due.
    fn forget_drift(&mut self, path: &Path) -> Result<()> {
        if self.checked.is_some_and(|checked| checked.elapsed() < self.check_interval()) {
            return Ok(());
        }
        self.checked = Some(Instant::now());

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
