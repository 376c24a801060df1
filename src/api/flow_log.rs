//! The routes of the flow log, whose types are in the crate `flowlog`, and those that `weft ui` needs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::NodeStatus;

pub(crate) const PATH: &str = "/v1/flow-log";
pub(crate) const CLUSTER_PATH: &str = "/v1/cluster/flow-log";
pub(crate) const WORKLOADS_PATH: &str = "/v1/workloads";
pub(crate) const NODES_PATH: &str = "/v1/cluster/nodes";

/// A node, with what it says about itself.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    #[serde(flatten)]
    pub(crate) node: NodeStatus,
    pub(crate) health: Option<Health>,
    /// Why there is no `health`.
    pub(crate) error: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Health {
    pub(crate) pods: usize,
    pub(crate) fast_path: bool,
    pub(crate) flow_log: bool,
    pub(crate) problems: Vec<String>,
    /// Recent repairs, and whatever else explains a slow or interrupted network.
    pub(crate) notes: Vec<String>,
    /// Its links by the name of the other node. In a large cluster, only the worst are listed.
    pub(crate) links: BTreeMap<String, Link>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Link {
    #[serde(flatten)]
    pub(crate) path: super::PathStatus,
    /// How it crosses NAT.
    pub(crate) via: Option<String>,
}
