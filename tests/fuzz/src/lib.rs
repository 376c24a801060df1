//! The bodies of the fuzz targets. Each takes arbitrary bytes and panics if an invariant fails.
//!
//! There is one file per fuzzed crate. It uses only that crate's public API, so that the crate's
//! `corpus` tests can include it and replay the committed corpus on stable Rust.

pub mod cni_targets;
pub mod conf_targets;
#[cfg(feature = "targets")]
pub mod overlay_targets;
pub mod vswitch_targets;
pub mod weft_targets;
