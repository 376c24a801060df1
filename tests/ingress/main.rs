//! Black-box tests of `weft ingress serve`. Expected results come from ingress-nginx, Gateway API and the RFCs.
//!
//! Most cases are rows in `tables/`, whose format [`table`] describes. Each test runs the proxy
//! and its backends in a network namespace of its own. To run one table, or some of its rows:
//!
//! ```text
//! cargo test --test ingress tables::cors
//! WEFT_ROW=preflight cargo test --test ingress tables::cors
//! ```

#![allow(clippy::unwrap_used, reason = "test code")]

#[macro_use]
extern crate harness;

mod backend;
mod certificates;
mod client;
mod commands;
mod controller;
mod conversations;
mod coverage;
mod expect;
mod gateway;
mod gateway_limits;
mod gateway_rows;
mod manifests;
mod message;
mod proxy;
mod runner;
mod table;
mod tables;

fn main() -> std::process::ExitCode {
    harness::run()
}
