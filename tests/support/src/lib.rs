//! Helpers that several test programs share.

#![allow(
    clippy::unwrap_used,
    missing_docs,
    missing_debug_implementations,
    reason = "only tests use this"
)]

pub mod apiserver;
pub mod certificates;
#[cfg(feature = "lab")]
pub mod common;
pub mod cpu_time;
pub mod group;
pub mod role;
