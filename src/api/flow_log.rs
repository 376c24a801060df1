//! The routes of the flow log, whose types are in the crate `flowlog`, and those that `weft ui` needs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::NodeStatus;

/// The route that queries this node's flow log.
pub const PATH: &str = "/v1/flow-log";
/// The route that queries the flow logs of all nodes.
pub const CLUSTER_PATH: &str = "/v1/cluster/flow-log";
/// The route that lists the workloads.
pub const WORKLOADS_PATH: &str = "/v1/workloads";
/// The route that lists the pods with their workloads.
pub const PODS_PATH: &str = "/v1/workloads/pods";
/// The route that lists the Services with their workloads.
pub const SERVICES_PATH: &str = "/v1/workloads/services";
/// The route that lists a [`NodeReport`] for each node.
pub const NODES_PATH: &str = "/v1/cluster/nodes";

/// A node, with what it says about itself.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// The node as gossip knows it.
    #[serde(flatten)]
    pub node: NodeStatus,
    /// The node's answer.
    pub health: Option<Health>,
    /// Why there is no `health`.
    pub error: Option<String>,
}

/// A node's summary of its own state.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// The number of its pods.
    pub pods: usize,
    /// Whether its fast path is active.
    pub fast_path: bool,
    /// Whether it keeps a flow log.
    pub flow_log: bool,
    /// Its open problems.
    pub problems: Vec<String>,
    /// Recent repairs, and whatever else explains a slow or interrupted network.
    pub notes: Vec<String>,
    /// Its links by the name of the other node. In a large cluster, only the worst are listed.
    pub links: BTreeMap<String, Link>,
}

/// A node's data path to another node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Link {
    /// The result of the path probes.
    #[serde(flatten)]
    pub path: super::PathStatus,
    /// How it crosses NAT.
    pub via: Option<String>,
}
