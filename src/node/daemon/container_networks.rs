//! The task that keeps each container's view of its networks up to date.

mod hosts_file;
mod namespace;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use cni::netns;
use conf::cluster::PodFact;
use dns::resolver::Translations;
use kernel::host::conntrack;
use plan::compile::container_view::{InterfaceView, by_real};
use share::tasks::run_blocking;
use tokio::sync::watch;
use tokio::time::timeout;

use self::namespace::{CHECK_INTERVAL, Namespace};
use crate::control::{Control, HostsFile, SharedControl, Subject};

/// The bounds of the interval between attempts. A container's process starts soon after its namespace exists.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_secs(5);

pub(super) async fn run(control: SharedControl) -> Result<()> {
    let mut changes = control.with(|control| control.pod_changes()).await?;
    let mut endpoints = control.with(|control| control.docker().subscribe()).await?;
    let resolver = control.with(|control| control.dns().cloned()).await?;
    let preparations = control.with(|control| control.docker().preparations()).await?;
    let (mut namespaces, mut reported) = (Namespaces::default(), None);
    control.update(|control| control.containers().admit(&[])).await?;

    loop {
        let mut waiting = control.with(Waiting::of).await?;
        namespaces.want(control.with(|control| control.containers().views()).await?);
        namespaces
            .set_addresses(control.with(|control| control.containers().pod_addresses()).await?);
        namespaces.set_hosts_files(control.with(|control| control.docker().hosts_files()).await?);
        if namespaces.0.is_empty() && reported.is_none() {
            waiting.admit(&control).await?;
            changed(&mut changes, &mut endpoints).await?;
            continue;
        }
        let since = Instant::now();
        loop {
            let outcome;
            (outcome, namespaces) = run_blocking(move || (namespaces.apply(), namespaces)).await?;
            preparations.send_modify(|all| {
                all.translating = namespaces.loaded();
                all.completed = namespaces.0.values().flat_map(Namespace::completed).collect();
            });
            if let Some(resolver) = &resolver {
                resolver.set_translations(namespaces.translations());
            }
            mem::take(&mut waiting).admit(&control).await?;

            let problem = outcome.failure.map(|why| {
                format!("a container lacks its networks' fixed addresses, or may send from a wrong address: {why:#}")
            });
            if problem != reported {
                reported.clone_from(&problem);
                control
                    .with(|control| control.set_problem(Subject::ContainerNetworks, problem))
                    .await?;
            }

            let pause = match outcome.is_waiting {
                true => (since.elapsed() / 100).clamp(POLL_MIN, POLL_MAX),
                false => namespaces.check_interval(),
            };
            if let Ok(changed) = timeout(pause, changed(&mut changes, &mut endpoints)).await {
                break changed?;
            }
        }
    }
}

/// The containers whose traffic waits until the current views are applied.
#[derive(Debug, Default)]
struct Waiting {
    remote: Vec<PodFact>,
    local: BTreeSet<IpAddr>,
}

impl Waiting {
    fn of(control: &mut Control) -> Self {
        Self { remote: control.containers().arriving(), local: control.containers().late() }
    }

    async fn admit(self, control: &SharedControl) -> Result<()> {
        let Self { remote, local } = self;
        if !remote.is_empty() {
            control.update(move |control| control.containers().admit(&remote)).await?;
        }
        if !local.is_empty() {
            control.update(move |control| control.containers().unblock(&local)).await?;
        }
        Ok(())
    }
}

/// Waits until the cluster's pods or Docker's endpoints have changed.
async fn changed<T>(
    pods: &mut watch::Receiver<()>,
    endpoints: &mut watch::Receiver<T>,
) -> Result<()> {
    tokio::select! {
        changed = pods.changed() => Ok(changed?),
        changed = endpoints.changed() => Ok(changed?),
    }
}

#[derive(Debug, Default)]
struct Namespaces(BTreeMap<PathBuf, Namespace>);

#[derive(Debug, Default)]
struct Outcome {
    /// Whether a namespace or an interface is missing.
    is_waiting: bool,
    /// The last error.
    failure: Option<anyhow::Error>,
}

impl Namespaces {
    fn want(&mut self, views: BTreeMap<PathBuf, Vec<InterfaceView>>) {
        self.0.values_mut().for_each(|namespace| namespace.wanted.clear());
        for (path, interfaces) in views {
            self.0.entry(path).or_default().wanted = interfaces;
        }
    }

    fn set_addresses(&mut self, mut addresses: BTreeMap<PathBuf, Vec<IpAddr>>) {
        for path in addresses.keys() {
            self.0.entry(path.clone()).or_default();
        }
        for (path, namespace) in &mut self.0 {
            namespace.set_addresses(addresses.remove(path).unwrap_or_default());
        }
    }

    fn check_interval(&self) -> Duration {
        self.0.values().map(Namespace::check_interval).min().unwrap_or(CHECK_INTERVAL)
    }

    fn set_hosts_files(&mut self, files: BTreeMap<PathBuf, HostsFile>) {
        // A container that has left its last network keeps the file, which must lose those addresses.
        for file in self.0.values_mut().filter_map(|namespace| namespace.hosts_file.as_mut()) {
            file.addresses.clear();
        }
        for (path, file) in files {
            self.0.entry(path).or_default().hosts_file = Some(file);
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
            let members = Arc::new(by_real(members));
            let clients = namespace.wanted.iter().flat_map(|view| &view.addresses);
            all.extend(clients.map(|client| (*client, Arc::clone(&members))));
        }
        all
    }

    fn apply(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        let mut moved = BTreeSet::new();

        let mut turns = Vec::from_iter(&mut self.0);
        turns.sort_by_key(|(_, namespace)| namespace.turn());

        let mut unused = BTreeSet::new();
        for (path, namespace) in turns {
            match namespace.apply(path, &mut moved) {
                Ok(is_applied) => outcome.is_waiting |= !is_applied,
                // The container has yet to start, or has stopped.
                Err(_) if !netns::is_netns(path) => outcome.is_waiting = true,
                Err(why) => {
                    outcome.failure = Some(why.context(path.display().to_string()));
                    continue;
                }
            }
            if !namespace.is_used() {
                unused.insert(path.clone());
            }
        }
        self.0.retain(|path, _| !unused.contains(path));

        if !moved.is_empty() {
            conntrack::remove_moved(&moved);
        }
        outcome
    }
}
