//! Tests of gossip and the tunnel that need no privileges.
//!
//! They share one binary because each test binary is compiled and linked separately.

#[allow(clippy::unwrap_used, clippy::cast_possible_truncation, reason = "test code")]
#[path = "../common/mod.rs"]
mod common;

mod cases;
mod corpus;
mod entries;
mod field_failures;
mod gossip;
mod leases;
mod pods;
mod seal;
mod tunnel_roundtrip;
