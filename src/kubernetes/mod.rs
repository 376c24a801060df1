//! What a node has to do with a Kubernetes cluster besides reading its objects.

pub mod election;
pub mod memory;
pub mod placement;
pub mod writes;

// Paths of release 0.1.0.
#[doc(hidden)]
pub use crate::daemon::{cluster, writer};
