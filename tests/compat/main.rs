//! Guards for the interface of release 0.1.0, and for the module layers.
//!
//! The tests need no privileges and no optional programs. `fixtures/README.md` describes the data.

// Clippy recognizes only `#[test]` functions as tests, not their helpers.
#![allow(clippy::unwrap_used)]

mod api;
mod config;
mod gossip;
mod interface;
mod layers;
mod serde_names;
mod state;
mod support;
