//! The cluster state behind a lock, for readers outside the control plane.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use conf::cluster::ClusterState;

/// The state of the cluster, which one writes and many read.
#[derive(Debug, Clone)]
pub struct SharedCluster {
    state: Arc<RwLock<ClusterState>>,
    synced: Arc<AtomicBool>,
}

impl SharedCluster {
    /// Shares `state`, of which nothing is known to be complete.
    pub fn new(state: ClusterState) -> Self {
        Self { state: Arc::new(RwLock::new(state)), synced: Arc::default() }
    }

    /// Looks at the state. Whoever holds this keeps changes waiting: look, and let go.
    pub fn read(&self) -> RwLockReadGuard<'_, ClusterState> {
        // A panic while it was written is the end of one change, not of the state.
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, ClusterState> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the objects have been read once. Before, that something is not there means nothing.
    pub fn is_synced(&self) -> bool {
        self.synced.load(Ordering::Acquire)
    }

    pub(super) fn set_synced(&self) {
        self.synced.store(true, Ordering::Release);
    }
}
