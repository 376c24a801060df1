//! Rate, latency and loss tests between real namespaces. They run serially so that they do not skew
//! each other.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "only tests are in here")]

#[macro_use]
extern crate harness;

mod bandwidth;
mod bench;
mod services_changes;
mod soak;

use test_support::common;

fn main() -> std::process::ExitCode {
    harness::run_serially()
}
