//! The daemon's connection to Kubernetes: the object source and this node's placement.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use conf::NodeConfig;
use conf::cluster::ObjectKind;
use conf::source::Update;
use conf::source::kubernetes::{Access, Api, SharedObjects, Source, Timing};
use rand::TryRng as _;
use rand::rngs::SysRng;

use crate::control::{Control, SharedControl, Subject, now_unix_s};
use crate::kubernetes::journal::Journal;
use crate::kubernetes::memory::{self, SnapshotWriter};
use crate::kubernetes::placement::{self, Decision, Placement, decide};

/// A Kubernetes cluster whose objects are watched.
#[derive(Debug)]
pub struct Cluster {
    config: Arc<NodeConfig>,
    name: String,
    /// The running watches; `None` until [`Cluster::start`].
    source: Option<Source>,
    objects: SharedObjects,
    memory: SnapshotWriter,
    /// `None` while there is no snapshot to which it could apply.
    journal: Option<Journal>,
    /// Why a change is missing from it, until that is reported.
    journal_error: Option<io::Error>,
    placement: Option<Placement>,
    /// When the Node objects were first listed.
    known_since: Option<Instant>,
}

/// Restores the object snapshot from disk, if there is one. Returns its journal.
fn restore_snapshot(config: &NodeConfig, control: &mut Control) -> Option<Journal> {
    match memory::load(&config.paths.state, &config.network, now_unix_s()) {
        Ok(Some(mut snapshot)) => {
            let journal = Journal::new(&config.paths.state);
            match journal.replay(&mut snapshot) {
                Ok(0) => {}
                Ok(count) => {
                    tracing::warn!(count, "the journal of the cluster objects has damaged changes");
                }
                Err(error) => {
                    tracing::warn!("cannot read the journal of the cluster objects: {error}");
                }
            }

            control.restore_kubernetes(snapshot);
            Some(journal)
        }
        Ok(None) => None,
        Err(error) => {
            let file = config.paths.state.join(memory::FILE);
            tracing::warn!("ignoring {}: {error}", file.display());
            None
        }
    }
}

/// The result of checking this node's placement.
#[derive(Debug)]
pub enum Place {
    /// The placement is unchanged.
    Same,
    /// The placement has become known and yields this configuration.
    New(Arc<NodeConfig>),
    /// The subnets, the address or the seeds changed, and with them the effective configuration.
    Changed,
}

impl Cluster {
    /// Sets up API server access and loads the saved placement. Sends no requests.
    ///
    /// # Errors
    /// Fails if access to the server is not configured or the saved placement is unreadable.
    pub async fn open(config: &Arc<NodeConfig>, control: &SharedControl) -> Result<Self> {
        let access = Access {
            kubeconfig: config.objects.kubeconfig.clone(),
            servers: config.objects.api_servers.iter().map(ToString::to_string).collect(),
            kubelet: config.objects.kubelet_kubeconfig.clone(),
            ..Access::default()
        };
        let api = Api::new(access).await.map_err(anyhow::Error::msg)?;
        let seed = SysRng.try_next_u64().context("cannot get a random number from the kernel")?;
        let objects = SharedObjects::new(api, Timing::default(), seed);
        let state = &config.paths.state;
        let placement = Placement::load(state).with_context(|| {
            format!("cannot read {}: remove it", state.join(placement::FILE).display())
        })?;
        let for_control = objects.clone();
        let name = control
            .with(|control| {
                control.set_kubernetes(for_control);
                control.identity().name.clone()
            })
            .await?;
        let memory = SnapshotWriter::new(state, &config.network);
        let config = Arc::clone(config);
        Ok(Self {
            config,
            name,
            source: None,
            objects,
            memory,
            journal: None,
            journal_error: None,
            placement,
            known_since: None,
        })
    }

    /// Restores the object snapshot and starts the watches. The API server need not be reachable.
    ///
    /// # Errors
    /// Fails if the control plane panics.
    pub async fn start(&mut self, control: &SharedControl) -> Result<()> {
        let config = Arc::clone(&self.config);
        self.journal = control.with(move |control| restore_snapshot(&config, control)).await?;
        self.source = Some(Source::resume(self.objects.clone()));
        Ok(())
    }

    /// Starts the watches without a snapshot and applies their updates. Returns `true` once all
    /// objects are loaded, or `false` as soon as a request fails.
    pub(super) async fn sync(&mut self, control: &SharedControl) -> Result<bool> {
        self.source = Some(Source::resume(self.objects.clone()));
        loop {
            let update = self.next().await;
            control.with(move |control| control.update_kubernetes(update)).await?;
            let health = self.objects.health();
            if health.complete || health.reason.is_some() {
                return Ok(health.complete);
            }
        }
    }

    /// Returns the effective configuration, if the placement is known.
    pub fn config(&self) -> Option<Arc<NodeConfig>> {
        Some(Arc::new(self.placement.as_ref()?.apply(&self.config)))
    }

    /// Replaces the file's configuration and returns the new effective one.
    pub fn set_config(&mut self, config: &Arc<NodeConfig>) -> Option<Arc<NodeConfig>> {
        self.config = Arc::clone(config);
        self.config()
    }

    /// Returns the API client.
    pub fn api(&self) -> &Api {
        self.objects.api()
    }

    /// Waits for the next update. Cancel-safe.
    pub async fn next(&mut self) -> Update {
        let Some(source) = &mut self.source else { return std::future::pending().await };
        let update = source.next_queued().await;
        if !update.changes.is_empty() {
            self.memory.note_change();
            if let Some(journal) = &self.journal
                && let Err(error) = journal.append(&update.changes, now_unix_s())
            {
                self.journal_error = Some(error);
            }
        }
        update
    }

    /// Saves the objects for the next daemon, which serves them until its initial sync. Blocks.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn finish(self) -> Result<(), String> {
        let health = self.objects.health();
        if !health.complete {
            return Ok(());
        }
        let age_s = health.stale_since.map_or(0, |since| since.elapsed().as_secs());
        self.memory.finish(&self.objects, now_unix_s().saturating_sub(age_s))
    }

    /// Saves the snapshot when it is due, provided that the objects are in sync.
    fn save_snapshot(&mut self, control: &SharedControl, now: Instant) {
        let health = self.objects.health();
        if !health.complete || health.stale_since.is_some() {
            return;
        }
        self.journal.get_or_insert_with(|| Journal::new(&self.config.paths.state));
        let written = self.memory.keep(&self.objects, now, now_unix_s());
        let unjournaled = self.journal_error.take().map(|error| Err(error.to_string()));
        let Some(outcome) = unjournaled.or(written) else { return };

        let mut control = control.lock();
        match outcome {
            Ok(()) => control.clear(Subject::Snapshot),
            Err(error) => {
                let file = self.config.paths.state.join(memory::FILE);
                let text = format!(
                    "cannot write {}: {error}. A restart without the API server would lack the \
                     current objects. Retrying",
                    file.display()
                );
                control.raise(Subject::Snapshot, text);
            }
        }
    }

    /// Checks the placement and saves the snapshot. Call this once a second on a blocking thread.
    pub fn look(&mut self, control: &SharedControl, now: Instant) -> Place {
        self.save_snapshot(control, now);
        if !self.objects.is_known(ObjectKind::Node) {
            return Place::Same;
        }
        let waited = now.duration_since(*self.known_since.get_or_insert(now));
        let mut control = control.lock();
        let cluster = control.cluster();
        let decision = decide(&self.config, &self.name, &cluster.read(), waited);
        let shared = placement::shared_address(&self.config, &self.name, &cluster.read());
        control.set_problem(Subject::NodeAddress, shared);
        let topic = Subject::PodCidrs;
        let new = match (decision, &self.placement) {
            (Decision::Placed(new), _) => new,
            (Decision::Waiting(why), None) => {
                control.raise(topic, why);
                return Place::Same;
            }
            // The previous placement stays valid until there is a new one.
            (Decision::Waiting(_), Some(_)) => return Place::Same,
        };
        let Some(old) = &self.placement else {
            control.clear(topic);
            self.save_placement(new);
            return self.config().map_or(Place::Same, Place::New);
        };
        let old = old.clone();
        let next = old.follow(&new, control.pod_count() > 0);
        if next.pod_cidrs == new.pod_cidrs {
            control.clear(topic);
        } else {
            let (before, now) = (subnets(&old.pod_cidrs), subnets(&new.pod_cidrs));
            control.raise(
                topic,
                format!(
                    "the Node object's podCIDRs changed from {before} to {now}, but local pods \
                     still use the old subnets. To apply the new ones, drain the node, \
                     including DaemonSet pods (with a NoExecute taint)"
                ),
            );
        }
        if old == next {
            return Place::Same;
        }
        self.save_placement(next);
        Place::Changed
    }

    fn save_placement(&mut self, placement: Placement) {
        if let Err(error) = placement.save(&self.config.paths.state) {
            tracing::warn!(%error, "cannot save the node placement; the next start will have to wait for the API server");
        }
        self.placement = Some(placement);
    }
}

fn subnets(prefixes: &[ipnetwork::IpNetwork]) -> String {
    match prefixes {
        [] => "none".to_owned(),
        some => some.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    }
}
