//! The program as people call it.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "only tests are in here")]

#[macro_use]
extern crate harness;

mod commands;
mod policy;

fn main() -> std::process::ExitCode {
    harness::run()
}
