//! The answers to the health checks of external load balancers.

use std::collections::BTreeMap;

use conf::cluster::ObjectName;

/// The state reported on one Service's health check port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    /// The Service.
    pub service: ObjectName,
    /// Number of ready endpoints on this node.
    pub local_endpoints: usize,
}

/// The node state reported on kube-proxy's health port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeHealth {
    /// Whether the node should receive new connections; false if it is about to be deleted.
    pub is_eligible: bool,
}

/// The state reported on all health check ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthChecks {
    /// Service health checks by port.
    pub ports: BTreeMap<u16, HealthCheck>,
    /// Whether this node is serving Services.
    pub is_healthy: bool,
    /// The state for kube-proxy's ports; `None` leaves them closed.
    pub node: Option<NodeHealth>,
}

/// kube-proxy's health port (`--healthz-bind-address`), bound on all addresses for cloud load
/// balancers.
pub const NODE_HEALTH_PORT: u16 = 10_256;

/// kube-proxy's metrics port (`--metrics-bind-address`), bound on loopback for tools that query the
/// proxy mode.
pub const NODE_STATUS_PORT: u16 = 10_249;
