//! Weft: a userspace virtual switch that implements the Kubernetes networking model.
//!
//! This crate has the programs' entry points. Its library is [`sim`], which runs a cluster in one process
//! and in virtual time. To test programs in network namespaces, use the crate `weft-test`.

#[doc(inline)]
pub use sim;
