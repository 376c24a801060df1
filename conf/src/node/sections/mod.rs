//! One file per section of `weft.toml`, with its struct, its defaults and its schema. The structs of
//! `[overlay]`, `[lease]` and `[switch]` belong to the crates that they configure.

pub(crate) mod advertise;
pub(crate) mod bgp;
pub(crate) mod dns;
pub(crate) mod dns_recursion;
pub(crate) mod domain_policy;
pub(crate) mod encryption;
pub(crate) mod fast_path;
pub(crate) mod firewall;
pub(crate) mod flow_log;
pub(crate) mod host;
pub(crate) mod ipam;
pub(crate) mod lease;
pub(crate) mod link_local;
pub(crate) mod links;
pub(crate) mod log;
pub(crate) mod manifests;
pub(crate) mod metrics;
pub(crate) mod node_ports;
pub(crate) mod objects;
pub(crate) mod overlay;
pub(crate) mod paths;
pub(crate) mod peers;
pub(crate) mod policy;
pub(crate) mod pools;
pub(crate) mod reclaim;
pub(crate) mod routing;
pub(crate) mod segments;
pub(crate) mod services;
pub(crate) mod sites;
pub(crate) mod switch;
pub(crate) mod testing;
pub(crate) mod top;
pub(crate) mod underlay;
