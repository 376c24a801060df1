//! Tests of the switch that need no privileges.
//!
//! They are one program because every test program is compiled and linked separately.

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
