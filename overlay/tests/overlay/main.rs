//! Tests of gossip and the tunnel that need no privileges.
//!
//! They are one program because every test program is compiled and linked separately.

#[allow(clippy::unwrap_used, clippy::cast_possible_truncation, reason = "only tests use it")]
#[path = "../common/mod.rs"]
mod common;

mod cases;
mod corpus;
mod field_failures;
mod gossip;
mod leases;
mod pods;
mod seal;
mod tunnel_roundtrip;
