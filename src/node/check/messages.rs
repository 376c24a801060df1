//! The requests and responses of the steps.

use std::net::{IpAddr, SocketAddr};

use api::check::{Outcome, Test};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Step {
    /// The response is an [`Endpoint`].
    Attach,
    /// The response is [`Served`].
    Serve(Endpoint),
    /// The response is a list of [`Probed`].
    Probe(Targets),
    /// The response is the node's health.
    Finish,
}

/// A test pod.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    pub(crate) addresses: Vec<IpAddr>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Served {
    /// The NodePort at the host's own address, if the Service has its IP family.
    pub(crate) node_port: Option<SocketAddr>,
    /// Why the pod has no policy.
    pub(crate) policy_obstacle: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Targets {
    /// The other pods, beginning with the Service's endpoint.
    pub(super) pods: Vec<IpAddr>,
    /// Whether that one has its policy.
    pub(super) has_policy: bool,
    /// A NodePort, and its endpoint.
    pub(super) node_port: Option<(SocketAddr, IpAddr)>,
    pub(super) egress: Option<SocketAddr>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Probed {
    pub(super) test: Test,
    pub(super) target: Option<SocketAddr>,
    pub(super) outcome: Outcome,
    pub(super) detail: String,
    /// Advice for a failure that is better than the usual one.
    #[serde(default)]
    pub(super) fix: Option<String>,
}

/// The error of a node that takes part in another run.
pub(crate) const BUSY: &str = "another `weft check` is running there";
