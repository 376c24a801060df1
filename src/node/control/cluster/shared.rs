//! The cluster state behind a lock, for readers outside the control plane.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use conf::cluster::ClusterState;

/// The cluster state, with one writer and many readers.
#[derive(Debug, Clone)]
pub struct SharedCluster {
    state: Arc<RwLock<ClusterState>>,
    synced: Arc<AtomicBool>,
}

impl SharedCluster {
    /// Wraps `state`, initially marked as not synced.
    pub fn new(state: ClusterState) -> Self {
        Self { state: Arc::new(RwLock::new(state)), synced: Arc::default() }
    }

    /// Locks the state for reading. The guard blocks updates, so hold it briefly.
    pub fn read(&self) -> RwLockReadGuard<'_, ClusterState> {
        // A panic during a write loses one change but leaves the state usable.
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, ClusterState> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the initial sync is complete. Until then, a missing object may still exist.
    pub fn is_synced(&self) -> bool {
        self.synced.load(Ordering::Acquire)
    }

    pub(super) fn set_synced(&self) {
        self.synced.store(true, Ordering::Release);
    }
}
