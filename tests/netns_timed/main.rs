//! Rates, delays and losses between real namespaces. One test at a time: what runs beside them would be measured.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "only tests are in here")]

#[macro_use]
extern crate harness;

#[path = "../common/mod.rs"]
mod common;

mod bandwidth;
mod bench;
mod services_changes;
mod soak;

fn main() -> std::process::ExitCode {
    harness::run_serially()
}
