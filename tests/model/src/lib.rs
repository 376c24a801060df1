//! A reference model of a Weft cluster, written from the Kubernetes specifications and the manual.
//!
//! A seed [generates](generate) a [`Scenario`](scenario::Scenario): a cluster and a list of operations.
//! A driver applies them to Weft, sends probes along all [routes](route) meanwhile, and reports what it
//! sees to the [`Judge`](judge::Judge). A failing scenario is [shrunk](shrink), unless the failure is
//! [known].
//!
//! To read the model, follow the order of the modules below. Nothing here performs I/O or reads a clock.
//!
//! The model depends on no Weft crate, and has no proxy backends or BGP router. To add an operation:
//!
//! 1. Add a variant to `Operation` in `operation.rs`. List it in `is_configuration` if it changes which
//!    traffic is allowed.
//! 2. In `World` (`world.rs`), say when it is possible and what it changes. If it may end connections, add it
//!    to `survival.rs`.
//! 3. Perform it in `Testbed::apply` (`tests/netns_model/testbed.rs`) and `Simulation::apply`
//!    (`tests/model_drivers/tests/virtual_model/driver.rs`), and try it with a scenario of your own.
//! 4. Draw it in `generate.rs`. This changes what the seeds mean, so `FIXED_SEEDS` may need new values to
//!    cover every pair of features.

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
