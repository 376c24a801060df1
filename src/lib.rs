//! Weft: a userspace virtual switch that implements the Kubernetes networking model.
//!
//! This crate contains the node daemon and the command-line tool.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`daemon`] | startup, supervision and shutdown of `weftd` |
//! | [`reload`], [`uninstall`] | configuration reload; removal from a node |
//! | [`control`] | the node's control plane: attaches pods and publishes the switch's tables |
//! | [`compile`] | compilation of cluster state into those tables |
//! | [`host`] | host networking: `weft0`, routes, masquerading |
//! | `fast_path` | the eBPF programs that forward in the kernel, and their maps |
//! | [`networks`] | conflict checks between several networks on one node |
//! | [`dns`] | the cluster DNS server |
//! | [`announce`] | LoadBalancer IP announcements on the local link |
//! | `bgp` | announcements of pod subnets and LoadBalancer IPs to routers |
//! | `flannel` | the formats that make a node a peer of flannel nodes |
//! | [`health_check`] | health check endpoints for external load balancers |
//! | [`kubernetes`] | node placement, object snapshots, leader election, API server writes |
//! | `ingress` | the Ingress controller and its HTTP proxy, a separate process |
//! | [`events`] | coded events for the log and `weft watch` |
//! | [`admin`], [`api`] | the admin socket and metrics servers; the admin API's types |
//! | [`cli`] | the `weft` command |
//! | [`explain`] | connection tracing without sending packets |
//! | [`policy`] | policy evaluation from the objects alone |
//! | [`lab`] | test clusters of network namespaces on one machine |
//! | [`mod@bench`] | benchmarks |
//! | [`sim`] | an in-process cluster in virtual time, for packet-level tests |

pub mod admin;
pub mod announce;
pub mod api;
mod applied;
#[doc(hidden)]
pub mod bgp;
#[doc(hidden)]
pub mod calls;
mod check;
pub mod cli;
pub mod compile;
pub mod control;
pub mod daemon;
mod docker;
pub mod events;
pub mod explain;
#[doc(hidden)]
pub mod fast_path;
#[doc(hidden)]
pub mod flannel;
pub mod health_check;
mod heap;
pub mod host;
#[doc(hidden)]
pub mod ingress;
pub mod kubernetes;
pub mod lab;
mod membership;
pub mod networks;
mod peer_capabilities;
pub mod policy;
pub mod reload;
mod segments;
pub mod sim;
mod sites;
mod tasks;
mod ui;
pub mod uninstall;

#[doc(inline)]
pub use {::bench, dns};
