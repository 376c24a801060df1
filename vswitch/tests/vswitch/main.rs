//! Tests of the switch that need no privileges.
//!
//! They share one binary because each test binary is compiled and linked separately.

#[allow(clippy::unwrap_used, clippy::cast_possible_truncation, reason = "test code")]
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
