//! A reference model of a Weft cluster, written from the Kubernetes specifications and the manual.
//!
//! A seed [generates](generate) a [`Scenario`](scenario::Scenario): a cluster and a list of operations.
//! A driver applies them to Weft, sends probes along all [routes](route) meanwhile, and reports what it
//! sees to the [`Judge`](judge::Judge). A failing scenario is [shrunk](shrink), unless the failure is
//! [known].
//!
//! To read the model, follow the order of the modules below. Nothing here performs I/O or reads a clock.

#![allow(missing_docs, reason = "the names of most fields and variants say everything")]

// What can happen.
pub mod cluster;
pub mod objects;
pub mod operation;
pub mod world;

// What must follow from it.
pub mod route;

mod affinity;
mod arrival;
mod policy;
mod predict;
mod round;
mod survival;
pub mod tenants;
mod unannounced;

// Whether it did.
pub mod judge;
pub mod report;
pub mod violation;

// The search for failures.
pub mod generate;
pub mod known;
pub mod scenario;
pub mod shrink;
