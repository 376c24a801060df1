//! Black-box tests of the `weft` command line.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test code")]

#[macro_use]
extern crate harness;

mod commands;
mod ingress;
mod inputs;
mod policy;
mod setup;

fn main() -> std::process::ExitCode {
    harness::run()
}
