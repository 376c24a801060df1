//! Tests of configuration files, manifests and the Kubernetes client.
//!
//! They are one program because every test program is compiled and linked separately.

mod corpus;
#[cfg(feature = "kube")]
mod kubernetes;
mod samples;
mod watch;
