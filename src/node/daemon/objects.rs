//! The first stage of startup: a control plane with its objects loaded and compiled.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use conf::source::history::History;
use conf::source::{SharedDirectory, Watcher};
use conf::{NodeConfig, ObjectSource};
use dns::ReservedSockets;
use ipam::Ipam;
use overlay::node_id::NodeId;
use share::tasks::run_blocking;
use tokio::time::timeout;

use super::cluster::Cluster;
use super::recovery;
use crate::control::{Control, Identity, SharedControl};
use crate::uninstall::ALLOCATIONS;

/// How long a handover waits for the API server's objects before it falls back to the snapshot.
const SYNC_MAX: Duration = Duration::from_secs(30);

/// Name of the directory with the manifests' earlier texts, in the state directory.
const HISTORY: &str = "manifest-history";

/// A control plane that has not touched the node yet, and the source of its objects.
pub(super) struct Loaded {
    pub(super) control: SharedControl,
    /// The manifest watcher, if objects come from files.
    pub(super) watcher: Option<Watcher>,
    /// The API server connection, if objects come from Kubernetes.
    pub(super) cluster: Option<Cluster>,
    /// Holds the queries that arrive during a handover.
    pub(super) dns_sockets: ReservedSockets,
}

impl Loaded {
    /// Loads the manifests, or the snapshot of the API server's objects.
    pub(super) async fn from_disk(settings: &NodeConfig, ipam: Ipam) -> Result<Self> {
        let mut loaded = Self::open(settings, ipam).await?;
        if let Some(cluster) = &mut loaded.cluster {
            cluster.start(&loaded.control).await?;
        }
        Ok(loaded)
    }

    /// Loads the current objects while another daemon carries the traffic. The snapshot is no use
    /// here, because that daemon updates it only when it hands over.
    pub(super) async fn beside_running(settings: &NodeConfig) -> Result<Self> {
        let ipam = Ipam::open_read_only(&settings.paths.state.join(ALLOCATIONS))?;
        let mut loaded = Self::open(settings, ipam).await?;
        if let Some(cluster) = &mut loaded.cluster {
            let synced = timeout(SYNC_MAX, cluster.sync(&loaded.control)).await;
            ensure!(synced.unwrap_or(Ok(false))?, "the API server did not list all objects");
        }
        Ok(loaded)
    }

    async fn open(settings: &NodeConfig, ipam: Ipam) -> Result<Self> {
        let control = SharedControl::new(build(settings, ipam)?);
        let config = Arc::new(settings.clone());
        let (watcher, cluster) = match config.objects.source {
            ObjectSource::Manifests => (Some(watch_objects(settings, &control).await?), None),
            ObjectSource::Kubernetes => (None, Some(Cluster::open(&config, &control).await?)),
        };
        Ok(Self { control, watcher, cluster, dns_sockets: ReservedSockets::default() })
    }
}

/// Reads the node's identity and starts the switch.
fn build(config: &NodeConfig, ipam: Ipam) -> Result<Control> {
    let paths = &config.paths;
    fs::create_dir_all(&paths.run)
        .with_context(|| format!("cannot create the directory {}", paths.run.display()))?;
    let identity = Identity {
        id: NodeId::load_or_create(&paths.state.join(recovery::NODE_ID))?,
        name: config.node_name().map_err(anyhow::Error::msg)?.to_string(),
        boot_id: recovery::boot_id()?,
    };
    tracing::info!(version = env!("CARGO_PKG_VERSION"), name = identity.name, id = %identity.id, "weftd is starting");
    Control::loading(config.clone(), identity, ipam)
}

/// Loads the manifests and starts to watch them.
async fn watch_objects(config: &NodeConfig, control: &SharedControl) -> Result<Watcher> {
    let (dir, shared) = (config.objects.dir.clone(), control.clone());
    let history = config.paths.state.join(HISTORY);
    let directory = match config.manifests.fail_open {
        true => SharedDirectory::default(),
        false => SharedDirectory::keeping_emptied_files(),
    };

    run_blocking(move || {
        let history = History::open(history, &dir);
        let changed = shared.clone();
        let deliver = move |update| changed.lock().update_objects(update);
        let (watcher, first) = Watcher::start_with(dir.clone(), directory, Some(history), deliver)
            .with_context(|| format!("cannot watch {}", dir.display()))?;
        shared.lock().set_directory(watcher.directory(), first);
        Ok(watcher)
    })
    .await
    .context("the watcher panicked")?
}
