//! The state of the kernel fast path.

use conf::FastPathMode;
use serde::{Deserialize, Serialize};

/// The route of [`FastPathStatus`]. Release 0.1.0 does not have it.
pub const PATH: &str = "/v1/fast-path";

/// Whether and how much the kernel forwards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FastPathStatus {
    /// The configured mode.
    pub mode: FastPathMode,
    /// Whether the eBPF programs are in use.
    pub active: bool,
    /// Why they are not, in the mode `auto`.
    pub reason: Option<String>,
    /// Local pods that the kernel forwards for. The switch serves the others.
    pub pods: usize,
    /// Cached connections of Services and policies.
    pub flows: usize,
    /// Packets that the kernel forwarded since the daemon started.
    pub packets: u64,
    /// Packets that left without encapsulation, including those of the switch.
    pub direct_packets: u64,
    /// The nodes that are reached without encapsulation.
    pub direct_nodes: Vec<String>,
    /// Whether packets between nodes may skip the host's IP stack.
    #[serde(default)]
    pub bypass: bool,
    /// Why they may not.
    #[serde(default)]
    pub bypass_obstacle: Option<String>,
    /// The nodes for which they do not, because packets without a UDP checksum do not arrive.
    #[serde(default)]
    pub checksum_nodes: Vec<String>,
    /// The nodes that the switch sends to, because packets of the `vxlan` device do not arrive.
    #[serde(default)]
    pub userspace_nodes: Vec<String>,
    /// Whether the underlay interface has a tc filter, whose `clsact` qdisc excludes an `ingress` one.
    #[serde(default)]
    pub has_underlay_filter: bool,
}
