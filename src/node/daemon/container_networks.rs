//! The task that keeps each container's view of its networks up to date.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use cni::netns;
use kernel::host::container_networks;
use plan::compile::container_view::InterfaceView;
use share::tasks::run_blocking;
use tokio::time::timeout;

use crate::control::{SharedControl, Subject};

/// The bounds of the interval between attempts. A container's process starts soon after its namespace exists.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_secs(5);

pub(super) async fn run(control: SharedControl) -> Result<()> {
    let mut changes = control.with(|control| control.pod_changes()).await?;
    let (mut namespaces, mut reported) = (Namespaces::default(), None);
    loop {
        namespaces.want(control.with(|control| control.containers().views()).await?);
        if namespaces.0.is_empty() && reported.is_none() {
            changes.changed().await?;
            continue;
        }
        let since = Instant::now();
        loop {
            let outcome;
            (outcome, namespaces) = run_blocking(move || (namespaces.apply(), namespaces)).await?;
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
                Ok(true) => Duration::MAX,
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
}

impl Namespaces {
    fn want(&mut self, views: BTreeMap<PathBuf, Vec<InterfaceView>>) {
        self.0.values_mut().for_each(|namespace| namespace.wanted.clear());
        for (path, interfaces) in views {
            self.0.entry(path).or_default().wanted = interfaces;
        }
    }

    /// Returns whether all namespaces are up to date, or the last error.
    fn apply(&mut self) -> Result<bool> {
        let (mut is_done, mut failure) = (true, None);
        self.0.retain(|path, namespace| {
            match namespace.apply(path) {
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
        failure.map_or(Ok(is_done), Err)
    }
}

impl Namespace {
    /// Returns `false` while the namespace or an interface is missing.
    fn apply(&mut self, path: &Path) -> Result<bool> {
        if !netns::is_netns(path) {
            return Ok(false);
        }
        let table = container_networks::table(&self.wanted);
        if table != self.table {
            container_networks::load(path, &table)?;
            self.table = table;
        }
        self.routed.retain(|view| self.wanted.contains(view));
        for view in &self.wanted {
            if !self.routed.contains(view)
                && container_networks::route(path, view).context("cannot set its routes")?
            {
                self.routed.push(view.clone());
            }
        }
        Ok(self.routed.len() == self.wanted.len())
    }
}
