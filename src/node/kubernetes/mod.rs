//! Kubernetes integration beyond reading objects: placement, snapshots, leader election and writes.

pub mod election;
pub(crate) mod journal;
pub mod memory;
pub mod placement;
pub mod writes;

// Paths of release 0.1.0.
pub use crate::daemon::{cluster, writer};
