//! Tests of configuration files, manifests and the Kubernetes client.
//!
//! They share one binary because each test binary is compiled and linked separately.

mod corpus;
mod field_rules;
#[cfg(feature = "kube")]
mod kubernetes;
mod retry_units;
mod samples;
mod watch;
