//! The builder for simulated clusters.

use std::time::Duration;

use overlay::config::LeaseConfig;
use overlay::gossip::Timing;
use vswitch::config::Config;
use vswitch::sim::Faults;

/// Settings for a new [`Cluster`](crate::Cluster). The default is one dual-stack node without pods, on a lossless
/// underlay with 200 µs of delay.
#[derive(Debug, Clone)]
pub struct ClusterBuilder {
    pub(super) nodes: usize,
    pub(super) pods_per_node: usize,
    pub(super) ipv6: bool,
    pub(super) ipv6_underlay: bool,
    pub(super) seed: u64,
    pub(super) lease: LeaseConfig,
    pub(super) timing: Timing,
    pub(super) switch: Config,
    pub(super) faults: Faults,
    pub(super) node: NodeOptions,
}

/// Per-node settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeOptions {
    /// MTU of the node's underlay interface. Default: 1500.
    pub underlay_mtu: u16,
    /// Whether pods use TCP checksum offload and, for IPv4, GSO, as kernels do. Default: true.
    pub offload: bool,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self { underlay_mtu: 1500, offload: true }
    }
}

impl Default for ClusterBuilder {
    fn default() -> Self {
        let delay = Duration::from_micros(200);
        Self {
            nodes: 1,
            pods_per_node: 0,
            ipv6: true,
            ipv6_underlay: false,
            seed: 0,
            lease: LeaseConfig::default(),
            timing: Timing::default(),
            switch: Config::default(),
            faults: Faults { delay, ..Faults::NONE },
            node: NodeOptions::default(),
        }
    }
}

impl ClusterBuilder {
    /// Sets the initial number of nodes.
    #[must_use]
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Sets the initial number of pods per node.
    #[must_use]
    pub fn pods_per_node(mut self, pods: usize) -> Self {
        self.pods_per_node = pods;
        self
    }

    /// Sets whether pods also get IPv6 addresses (default: true). They come from `fd00:10:244::/56`
    /// unless [`ClusterBuilder::lease`] sets a range.
    #[must_use]
    pub fn ipv6(mut self, ipv6: bool) -> Self {
        self.ipv6 = ipv6;
        self
    }

    /// Sets whether the underlay uses IPv6 (default: false).
    #[must_use]
    pub fn ipv6_underlay(mut self, ipv6: bool) -> Self {
        self.ipv6_underlay = ipv6;
        self
    }

    /// Sets the seed for all randomness.
    #[must_use]
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Sets the lease configuration. Its ranges replace the defaults, including that of
    /// [`ClusterBuilder::ipv6`].
    #[must_use]
    pub fn lease(mut self, lease: LeaseConfig) -> Self {
        self.ipv6 = lease.ranges.iter().any(ipnetwork::IpNetwork::is_ipv6);
        self.lease = lease;
        self
    }

    /// Sets the gossip timing.
    #[must_use]
    pub fn timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// Sets the configuration of all switches.
    #[must_use]
    pub fn switch(mut self, config: Config) -> Self {
        self.switch = config;
        self
    }

    /// Sets the underlay faults, effective from the first datagram.
    #[must_use]
    pub fn faults(mut self, faults: Faults) -> Self {
        self.faults = faults;
        self
    }

    /// Sets the default options for nodes.
    #[must_use]
    pub fn node_options(mut self, options: NodeOptions) -> Self {
        self.node = options;
        self
    }
}
