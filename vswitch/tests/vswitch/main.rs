//! Tests of the switch that need no privileges.
//!
//! They are one program because every test program is compiled and linked separately.

#[allow(clippy::unwrap_used, clippy::cast_possible_truncation, reason = "only tests use it")]
#[path = "../common/mod.rs"]
mod common;

mod corpus;
mod pipeline;
mod policies;
mod services;
mod services_model;
mod shortcut;
#[cfg(feature = "sim")]
mod sim;
