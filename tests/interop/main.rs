//! Interoperability tests: kernel VXLAN, Open vSwitch, BIRD, FRR, containerd, podman, the reference CNI
//! plugins, tshark and Helm.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "only tests are in here")]

#[macro_use]
extern crate harness;

mod bgp;
mod capture;
mod chain;
mod chart;
mod compose;
mod containers;
mod generated_containers;
mod nebula;
mod ovs;
mod runtimes;
mod sandboxes;
mod sizes;
mod static_peers;
mod tutorial;
mod vxlan;

use test_support::{common, group};

fn main() -> std::process::ExitCode {
    harness::run()
}
