//! The routes of the flow log, whose types are in the crate `flowlog`, and those that `weft ui` needs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::NodeStatus;

pub const PATH: &str = "/v1/flow-log";
pub const CLUSTER_PATH: &str = "/v1/cluster/flow-log";
pub const WORKLOADS_PATH: &str = "/v1/workloads";
pub const PODS_PATH: &str = "/v1/workloads/pods";
pub const SERVICES_PATH: &str = "/v1/workloads/services";
pub const NODES_PATH: &str = "/v1/cluster/nodes";

/// A node, with what it says about itself.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeReport {
    #[serde(flatten)]
    pub node: NodeStatus,
    pub health: Option<Health>,
    /// Why there is no `health`.
    pub error: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    pub pods: usize,
    pub fast_path: bool,
    pub flow_log: bool,
    pub problems: Vec<String>,
    /// Recent repairs, and whatever else explains a slow or interrupted network.
    pub notes: Vec<String>,
    /// Its links by the name of the other node. In a large cluster, only the worst are listed.
    pub links: BTreeMap<String, Link>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Link {
    #[serde(flatten)]
    pub path: super::PathStatus,
    /// How it crosses NAT.
    pub via: Option<String>,
}
