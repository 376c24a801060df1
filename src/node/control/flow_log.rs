//! The node's flow log with its inputs and its file. Using it does not take the control plane's lock.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::Result;
use arc_swap::ArcSwap;
use flowlog::{Cluster, EdgeTotal, Log, NodeLog, Query};
use jiff::Timestamp;
use vswitch::flows::{FlowTable, Meter, Tuple};
use vswitch::runtime::engine::Engine;
use vswitch::tables::Tables;

use super::cluster::SharedCluster;
use super::context::Context;

const FILE: &str = "flow-log.gz";
const ARCHIVE_FILE: &str = "flow-archive.gz";

/// The number of samples for which the cluster state stays locked.
const BATCH_LEN: usize = 1024;

#[derive(Debug)]
pub(crate) struct FlowLog {
    log: Mutex<Log>,
    /// The edges of the whole cluster, if this node keeps them or has done so.
    archive: Mutex<Log>,
    node: String,
    flows: Arc<FlowTable>,
    pub(super) tables: ArcSwap<Tables>,
    cluster: SharedCluster,
    path: PathBuf,
    /// Whether the log has the file's contents and may replace it. Writers hold this lock.
    owns_file: Mutex<bool>,
    is_finished: AtomicBool,
}

impl FlowLog {
    /// `servers` are those of the pods' open TCP connections.
    pub(super) fn start(
        cx: &Context,
        engine: &Engine,
        cluster: SharedCluster,
        servers: impl IntoIterator<Item = (IpAddr, u16)>,
    ) -> Self {
        plumbing::heap::release_large_blocks();
        engine.flows().start_meter(Meter::default);
        Self {
            log: Mutex::new(Log::new(Timestamp::now(), servers)),
            archive: Mutex::new(Log::new(Timestamp::now(), [])),
            node: cx.identity.name.clone(),
            flows: Arc::clone(engine.flows()),
            tables: ArcSwap::new(engine.tables()),
            cluster,
            path: cx.config.paths.state.join(FILE),
            owns_file: Mutex::new(false),
            is_finished: false.into(),
        }
    }

    /// Continues the saved history.
    pub(crate) fn load(&self) {
        let mut owns_file = lock(&self.owns_file);
        load(&self.log, &self.path);
        load(&self.archive, &self.path.with_file_name(ARCHIVE_FILE));
        *owns_file = true;
    }

    /// Adds the cluster's edges to the archive, and writes its file.
    pub(crate) fn archive(&self, edges: Vec<EdgeTotal>) -> Result<()> {
        let owns_file = lock(&self.owns_file);
        let mut archive = lock(&self.archive);
        archive.archive(edges, Timestamp::now());
        let snapshot = archive.snapshot(false, Timestamp::now());
        drop(archive);

        if *owns_file {
            let path = self.path.with_file_name(ARCHIVE_FILE);
            overlay::state_file::write_with_mode(&path, &snapshot.encode()?, 0o600)?;
        }
        plumbing::heap::release_free();
        Ok(())
    }

    /// Whether the pods of the other nodes are known, so that their connections get names.
    pub(crate) fn has_names(&self) -> bool {
        self.cluster.is_synced() && !self.tables.load().is_incomplete()
    }

    /// Empties the meter. After the last write, its packets stay there for the next daemon.
    pub(crate) fn collect_unless_finished(&self) {
        if !self.is_finished.load(Ordering::Relaxed) {
            self.collect();
        }
    }

    fn collect(&self) {
        let Some(meter) = self.flows.meter() else { return };
        let (mut log, mut batch, now) = (lock(&self.log), Vec::new(), Timestamp::now());
        let lost = meter.drain(|sample| {
            batch.push(sample);
            if batch.len() == BATCH_LEN {
                self.with_cluster(|cluster| log.add(&batch, cluster, now));
                batch.clear();
            }
        });
        self.with_cluster(|cluster| {
            log.add(&batch, cluster, now);
            log.maintain(lost, cluster, now);
        });
    }

    /// Records the open connections. `sockets` are those of the pods.
    pub(crate) fn add_open(&self, sockets: &[Tuple]) {
        let mut log = lock(&self.log);
        self.with_cluster(|cluster| log.add_open(sockets, cluster, Timestamp::now()));
    }

    fn with_cluster(&self, work: impl FnOnce(Cluster<'_>)) {
        let (tables, state) = (self.tables.load(), self.cluster.read());
        work(Cluster {
            node: &self.node,
            state: &state,
            tables: &tables,
            flows: &self.flows,
            now: Instant::now(),
        });
    }

    /// Writes the file. The last write ends the open connections.
    pub(crate) fn save(&self, is_last: bool) -> Result<()> {
        let mut owns_file = lock(&self.owns_file);
        if !*owns_file {
            return Ok(());
        }
        if is_last {
            *owns_file = false;
            self.is_finished.store(true, Ordering::Relaxed);
            self.collect();
        }
        let snapshot = lock(&self.log).snapshot(is_last, Timestamp::now());
        overlay::state_file::write_with_mode(&self.path, &snapshot.encode()?, 0o600)?;
        plumbing::heap::release_free();
        Ok(())
    }

    pub(crate) fn query(&self, query: &Query) -> NodeLog {
        if self.has_names() {
            self.collect_unless_finished();
        }
        let mut response = lock(&self.log).query(query, Timestamp::now());
        if query.archived {
            response.add_archived(lock(&self.archive).query(query, Timestamp::now()));
        }
        response
    }

    /// Returns the number of edges, and of the packets that were not recorded.
    pub(crate) fn counts(&self) -> (usize, u64) {
        let log = lock(&self.log);
        (log.edge_count(), log.lost_packets())
    }
}

/// A file that cannot be read whole is set aside.
fn load(log: &Mutex<Log>, path: &Path) {
    let loaded = fs::read(path).and_then(|file| lock(log).load(&file, Timestamp::now()));
    if let Some(error) = loaded.err().filter(|error| error.kind() != ErrorKind::NotFound) {
        let aside = path.with_extension("gz.damaged");
        let outcome = match fs::rename(path, &aside) {
            Ok(()) => format!("it is kept as {}", aside.display()),
            Err(error) => format!("cannot set it aside: {error}"),
        };
        tracing::warn!("cannot read all of {}: {error}; {outcome}", path.display());
    }
}

/// Ignores poisoning: at worst, one record is incomplete.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
