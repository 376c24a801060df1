//! What the two drivers of the model-based test share.
//!
//! This crate's test `virtual_model` runs gossip, the plan and the switch in virtual time, without
//! privileges. `tests/netns_model` runs real daemons, needs root and `nft`, and alone covers the eBPF
//! programs, nftables, DNS, the proxy, recorded allocations and the API server. The `cargo` commands below
//! work with both.
//!
//! ```text
//! cargo test --test netns_model    # the fixed seeds, the regressions and the known failures
//! .ci/run soak                     # fresh seeds for 20 minutes; reports new failures and shrinks the first
//! WEFT_SOAK_SECONDS=60 cargo test --release --test virtual_model generated_scenarios
//! ```
//!
//! `WEFT_SEEDS="7 8"` selects the seeds of `generated_scenarios`. A failure keeps its scenario in its
//! directory. To replay it four times, or to shrink it:
//!
//! ```text
//! WEFT_SCENARIO=DIRECTORY/scenario.yaml cargo test --test netns_model saved_scenarios
//! WEFT_SHRINK=DIRECTORY cargo test --test netns_model saved_scenarios
//! ```
//!
//! Shrinking usually adds a `focus`, which limits the probes to one kind of target so that they hit a race
//! more often. Keep a shrunk scenario in `tests/model/known-failures.yaml` until its fault is fixed, and then
//! in `tests/model/regressions.yaml`.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "only tests use this crate"
)]

pub mod addresses;
mod driver;
pub mod explain;
pub mod manifests;
mod run;
pub mod search;
pub mod settings;

pub use self::driver::Driver;
