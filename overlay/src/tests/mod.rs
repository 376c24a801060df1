//! Tests of gossip and the tunnel that need no privileges.
//!
//! They use only the public interface, but are part of this crate because its other builds have no simulator.

#[allow(clippy::unwrap_used, clippy::cast_possible_truncation, reason = "test code")]
#[path = "../../tests/common/mod.rs"]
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
