//! The translations of [`Paths`](crate::paths::Paths) for the switch, the eBPF programs and the host.

pub mod closed_ranges;
mod container_subnets;
pub mod host;
pub mod host_guard;
pub mod kernel;
mod kube_proxy;
mod missed_rule;
pub mod neighbor_guard;
pub(crate) mod other_endpoints;
mod routed_sources;
pub mod ruleset;
pub mod stale_flows;
pub(crate) mod switch;
pub mod unpublished;
