//! Kubernetes integration beyond reading objects: placement, snapshots, leader election and writes.

pub mod election;
pub(crate) mod journal;
pub mod memory;
pub mod placement;
pub mod writes;
