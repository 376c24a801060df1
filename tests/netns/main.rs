//! End-to-end tests with real daemons, devices, namespaces and kernel TCP. They share one binary to
//! avoid linking Weft once per file. Timing-sensitive tests are in `netns_timed`.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "only tests are in here")]

#[macro_use]
extern crate harness;

mod applied;
mod changes;
mod check;
mod cni;
mod cni_faults;
mod cni_model;
mod cni_ports;
mod conflict;
mod connections;
mod control_plane;
mod differential;
mod dns;
mod domains;
mod egress;
mod encryption;
mod explain;
mod fast_path;
mod flow_log;
mod frontends;
mod guests;
mod health;
mod host;
mod image;
mod ingress;
mod isolation;
mod kernel;
mod keys;
mod kubernetes;
mod lab;
mod lab_files;
mod like_linux;
mod link_local;
mod links;
mod marks;
mod networks;
mod nodes;
mod objects;
mod observe;
mod packet_tests;
mod partition;
mod paths;
mod policy;
mod policy_attachments;
mod policy_birth;
mod policy_older_flows;
mod pool_link;
mod ports;
mod report;
mod restart;
mod second_link;
mod segments;
mod services;
mod setup;
mod sites;
mod sites_changes;
mod sites_ranges;
mod slow_calls;
mod source_ranges;
mod stalls;
mod tap;
mod traffic;
mod tutorial;
mod underlay;
mod veth;

use test_support::{apiserver, certificates, common, group, role};

fn main() -> std::process::ExitCode {
    harness::run()
}
