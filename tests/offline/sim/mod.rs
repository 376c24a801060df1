//! Deterministic cluster simulations that run production code in one process with virtual time.

mod forwarding;
mod hostile;
mod leases;
mod manifests;
mod membership;
mod support;
mod sweep;
