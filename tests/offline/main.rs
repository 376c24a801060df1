//! Tests that need no daemon and no privileges: simulated clusters, policies, manifests and the module layers.
//!
//! They share one binary because each test binary is compiled and linked separately.

mod bench_units;
mod corpus;
mod kubernetes_manifests;
mod layers;
mod policies;
mod sim;
