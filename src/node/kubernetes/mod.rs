//! Kubernetes integration beyond reading objects: placement and snapshots.

pub(crate) mod journal;
pub mod memory;
pub mod placement;

// Paths of release 0.1.0.
pub use crate::daemon::{cluster, writer};
