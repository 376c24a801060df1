//! Kubernetes integration beyond reading objects: placement and snapshots.

pub(crate) mod journal;
pub mod memory;
pub mod placement;
