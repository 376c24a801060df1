//! The daemon's side of a Kubernetes cluster: where objects come from, and where this node is in it.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use conf::NodeConfig;
use conf::cluster::ObjectKind;
use conf::source::Update;
use conf::source::kubernetes::{Access, Api, SharedObjects, Source, Timing};
use rand::TryRng as _;
use rand::rngs::SysRng;

use crate::control::{Control, SharedControl, Topic, now_unix_s};
use crate::kubernetes::memory::{self, SnapshotWriter};
use crate::kubernetes::placement::{Decision, Placement, decide};

/// A cluster whose objects are kept in step.
#[derive(Debug)]
pub struct Cluster {
    config: Arc<NodeConfig>,
    name: String,
    /// Nothing is asked without it.
    source: Option<Source>,
    objects: SharedObjects,
    memory: SnapshotWriter,
    placement: Option<Placement>,
    /// Since when the Node objects are known.
    known_since: Option<Instant>,
}

/// Takes up what this node remembers of the cluster, if anything.
fn remember(config: &NodeConfig, control: &mut Control) {
    match memory::load(&config.paths.state, &config.network, now_unix_s()) {
        Ok(Some(snapshot)) => control.restore_kubernetes(snapshot),
        Ok(None) => {}
        Err(error) => {
            let file = config.paths.state.join(memory::FILE);
            tracing::warn!("{} is left aside: {error}", file.display());
        }
    }
}

/// What follows from where this node is.
#[derive(Debug)]
pub enum Place {
    /// Nothing new.
    Same,
    /// It is known now: the node is to run with this configuration.
    New(Arc<NodeConfig>),
    /// It has other subnets, or another address: the configuration to run with is another.
    Changed,
}

impl Cluster {
    /// Finds out whom to ask, and where this node was before. Nobody is asked yet.
    ///
    /// # Errors
    /// When it is not known how to reach the server, or what was decided before cannot be read.
    pub async fn open(config: &Arc<NodeConfig>, control: &SharedControl) -> Result<Self> {
        let access = Access {
            kubeconfig: config.objects.kubeconfig.clone(),
            servers: config.objects.api_servers.iter().map(ToString::to_string).collect(),
            kubelet: config.objects.kubelet_kubeconfig.clone(),
            ..Access::default()
        };
        let api = Api::new(access).await.map_err(anyhow::Error::msg)?;
        let seed = SysRng.try_next_u64().context("the kernel gives no random number")?;
        let objects = SharedObjects::new(api, Timing::default(), seed);
        let state = &config.paths.state;
        let placement = Placement::load(state).with_context(|| {
            format!(
                "cannot read {}: remove it",
                state.join(crate::kubernetes::placement::FILE).display()
            )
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
        Ok(Self { config, name, source: None, objects, memory, placement, known_since: None })
    }

    /// Takes up what this node remembers of the cluster, and starts to read its objects, whether the API server can be
    /// reached or not.
    ///
    /// # Errors
    /// When the control side has panicked.
    pub async fn start(&mut self, control: &SharedControl) -> Result<()> {
        let config = Arc::clone(&self.config);
        control.with(move |control| remember(&config, control)).await?;
        self.source = Some(Source::resume(self.objects.clone()));
        Ok(())
    }

    /// The configuration to run with, if it is known where this node is.
    pub fn config(&self) -> Option<Arc<NodeConfig>> {
        Some(Arc::new(self.placement.as_ref()?.apply(&self.config)))
    }

    /// Takes up what the file says now, and returns what follows for the configuration to run with.
    pub fn set_config(&mut self, config: &Arc<NodeConfig>) -> Option<Arc<NodeConfig>> {
        self.config = Arc::clone(config);
        self.config()
    }

    /// Who is asked.
    pub fn api(&self) -> &Api {
        self.objects.api()
    }

    /// Waits for what changes. May be cancelled.
    pub async fn next(&mut self) -> Update {
        let Some(source) = &mut self.source else { return std::future::pending().await };
        let update = source.next().await;
        if !update.changes.is_empty() {
            self.memory.note_change();
        }
        update
    }

    /// Writes down what is known for the next daemon: it serves that until it has its own lists. Blocks.
    ///
    /// # Errors
    /// Why the file is not written.
    pub fn finish(self) -> Result<(), String> {
        let health = self.objects.health();
        if !health.complete {
            return Ok(());
        }
        let age_s = health.stale_since.map_or(0, |since| since.elapsed().as_secs());
        self.memory.finish(&self.objects, now_unix_s().saturating_sub(age_s))
    }

    /// Keeps what is known on disk, while that is what the server has.
    fn keep_memory(&mut self, control: &SharedControl, now: Instant) {
        let health = self.objects.health();
        if !health.complete || health.stale_since.is_some() {
            return;
        }
        let Some(outcome) = self.memory.keep(&self.objects, now, now_unix_s()) else { return };
        let mut control = control.lock();
        match outcome {
            Ok(()) => control.clear(&Topic::Snapshot),
            Err(error) => {
                let file = self.config.paths.state.join(memory::FILE);
                let text = format!(
                    "{} is not written: {error}. A start without the API server would not know what the cluster \
                     declares now. It is tried again",
                    file.display()
                );
                control.raise(Topic::Snapshot, text);
            }
        }
    }

    /// Looks where this node is, and keeps what it knows. Called about once a second, on a thread that may block.
    pub fn look(&mut self, control: &SharedControl, now: Instant) -> Place {
        self.keep_memory(control, now);
        if !self.objects.is_known(ObjectKind::Node) {
            return Place::Same;
        }
        let waited = now.duration_since(*self.known_since.get_or_insert(now));
        let mut control = control.lock();
        let cluster = control.cluster();
        let decision = decide(&self.config, &self.name, &cluster.read(), waited);
        let topic = Topic::PodCidrs;
        let new = match (decision, &self.placement) {
            (Decision::Placed(new), _) => new,
            (Decision::Waiting(why), None) => {
                control.raise(topic, why);
                return Place::Same;
            }
            // What was decided counts until something else is.
            (Decision::Waiting(_), Some(_)) => return Place::Same,
        };
        let Some(old) = &self.placement else {
            control.clear(&topic);
            self.remember(new);
            return self.config().map_or(Place::Same, Place::New);
        };
        let old = old.clone();
        let next = old.follow(&new, control.pod_count() > 0);
        if next.pod_cidrs == new.pod_cidrs {
            control.clear(&topic);
        } else {
            let (before, now) = (subnets(&old.pod_cidrs), subnets(&new.pod_cidrs));
            control.raise(
                topic,
                format!(
                    "the Node object's podCIDRs are {now} now, and were {before} before: pods here have addresses \
                     of these, which stay. Drain the node, also of the pods of DaemonSets (by a taint with NoExecute), and it \
                     takes up the new ones"
                ),
            );
        }
        let is_changed = (&old.pod_cidrs, old.address) != (&next.pod_cidrs, next.address);
        if old != next {
            self.remember(next);
        }
        if is_changed { Place::Changed } else { Place::Same }
    }

    fn remember(&mut self, placement: Placement) {
        if let Err(error) = placement.save(&self.config.paths.state) {
            tracing::warn!(%error, "where this node is cannot be remembered: a start without the API server has to wait for it");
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
