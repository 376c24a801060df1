//! Weft: a userspace virtual switch that implements the Kubernetes networking model.
//!
//! This crate has the programs' entry points, and re-exports the workspace's other crates under
//! their released paths. Tests usually need one of two modules:
//!
//! - [`lab`] runs clusters of network namespaces on one machine.
//! - [`sim`] runs a cluster in one process and in virtual time.

#[doc(inline)]
pub use {
    ::bench,
    announce::{self, health_check},
    api::{self, events},
    cli, dns,
    kernel::host,
    lab,
    node::{admin, control, daemon, kubernetes, networks, reload, uninstall},
    plan::{compile, explain, policy},
    sim,
};
pub use {announce::bgp, ingress, kernel::fast_path, node::calls, plan::inputs::flannel};
