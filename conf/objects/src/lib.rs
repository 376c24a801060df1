//! The Kubernetes objects that Weft uses, and the sources that supply them.
//!
//! - [`cluster`] models objects such as Services and network policies.
//! - [`source`] reads them from a manifest directory or an API server.
//!
//! The `conf` crate re-exports both, and [`text`]. The other modules are internal to Weft.

pub mod cluster;
pub mod membership;
pub mod source;
pub mod suggest;
pub mod text;
