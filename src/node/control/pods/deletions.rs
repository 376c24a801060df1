//! Pods that disappear without a DEL reaching the daemon, and the marker file for the CNI plugin.

use std::time::{Duration, Instant};
use std::{fs, io};

use cni::plugin::PODS_MARKER;
use ipam::{Allocation, Attachment, PortKind};

use super::{LocalPods, device};
use crate::control::context::{Context, now_unix_s};

/// Interval between scans for pods whose network namespace was deleted.
const SCAN_INTERVAL: Duration = Duration::from_secs(15);

/// Maximum number of pods released per scan, which bounds how long the control plane is blocked.
const GONE_MAX: usize = 10;

impl LocalPods {
    /// Releases the allocations of pods that disappeared while no daemon ran, and returns them.
    pub(in crate::control) fn recover_allocations(&mut self, boot_id: &str) -> Vec<Allocation> {
        // A TAP device on the host outlives the pod's namespace. Keep the record until it is removed.
        let stays = |held: &Allocation| {
            device::may_be_alive(held) || device::remove_leftover(held).is_err()
        };
        self.ipam.reconcile_deferred(boot_id, now_unix_s(), stays)
    }

    /// Saves the changes that were made in memory at startup.
    pub(in crate::control) fn flush_allocations(&mut self) -> Result<(), ipam::Error> {
        self.ipam.flush()
    }

    /// Returns some of the attachments whose network namespace was deleted.
    pub(in crate::control) fn gone(&self) -> Vec<Attachment> {
        let gone = self.ipam.iter().filter(|held| !device::may_be_alive(held));
        gone.map(|held| held.attachment.clone()).take(GONE_MAX).collect()
    }

    pub(in crate::control) fn is_scan_due(&self) -> bool {
        self.last_scan.elapsed() >= SCAN_INTERVAL
    }

    pub(in crate::control) fn finish_scan(&mut self) {
        self.last_scan = Instant::now();
    }

    /// Keeps a marker file next to the socket while there are pods. The plugin uses it to choose
    /// its STATUS error while the daemon is down.
    pub(super) fn mark_pods(&self, cx: &Context) {
        let marker = cx.config.paths.socket().with_file_name(PODS_MARKER);
        let has_pods = self
            .ipam
            .iter()
            .any(|held| matches!(held.record.port, PortKind::Tap { .. } | PortKind::Pair { .. }));
        let marked = match (has_pods, marker.exists()) {
            (true, false) => fs::write(&marker, ""),
            (false, true) => fs::remove_file(&marker),
            (true, true) | (false, false) => Ok(()),
        };
        match marked {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!("cannot write or remove {}: {error}", marker.display());
            }
            Ok(()) | Err(_) => {}
        }
    }
}
