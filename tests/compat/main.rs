//! Guards for the interfaces of releases 0.1.0 and 0.1.1, and for the module layers.
//!
//! The tests need no optional programs. Those that start a daemon or the Ingress proxy need root
//! or user namespaces. `fixtures/README.md` describes the data.

// Clippy recognizes only `#[test]` functions as tests, not their helpers.
#![allow(clippy::unwrap_used)]

#[macro_use]
extern crate harness;

mod api;
mod config;
mod ebpf;
mod encryption;
mod flannel;
mod gossip;
mod ingress;
mod interface;
mod layers;
mod node;
mod serde_names;
mod state;
mod support;
mod table;

use test_support::common;

fn main() -> std::process::ExitCode {
    harness::run()
}
