//! Guards for the interfaces of release 0.1.3 and for the stored data of all releases.
//!
//! The tests that start a daemon or the Ingress proxy need root or user namespaces, and two of them
//! need `nft`. `fixtures/README.md` describes the data.
//!
//! `.ci/run upgrade` upgrades clusters from the last release under traffic, and rolls them back. It fails if a
//! connection is lost, a denied datagram is answered, or a daemon does not load its predecessor's state. It
//! needs the release's commit in the clone, or its binary. The script `tests/compat/upgrade` lists the
//! scenarios, and runs single ones.

// Clippy recognizes only `#[test]` functions as tests, not their helpers.
#![allow(clippy::unwrap_used)]

#[macro_use]
extern crate harness;

mod bytes;
mod config;
mod ebpf;
mod encryption;
mod fast_path;
mod features;
mod flannel;
mod formats;
mod frozen;
mod gossip;
mod ingress;
mod interface;
mod invitation;
#[rustfmt::skip]
mod lists;
mod member;
mod node;
mod serde_names;
mod sites;
mod state;
mod stored;
mod supervisor;
mod support;
mod table;

use test_support::common;

fn main() -> std::process::ExitCode {
    harness::run()
}
