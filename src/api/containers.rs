//! What the daemon exchanges with the podman plugin and the Ingress proxy about containers.

use std::collections::BTreeMap;

use objects::membership::Membership;
use serde::{Deserialize, Serialize};

/// The CNI network of all podman containers. A name of its own keeps another runtime's GC from
/// releasing them.
pub const PODMAN: &str = "podman";

/// The route that supplies the labels of a container that was attached without them.
pub const IDENTIFY_PATH: &str = "/v1/containers/identify";

/// The route that lists the addresses whose pods fail a readiness probe, with the reasons.
pub const UNREADY_PATH: &str = "/v1/containers/unready";

/// The route that makes the container with a given ID unready until it is detached.
pub const DRAIN_PATH: &str = "/v1/containers/drain";

/// The route that takes a [`HealthReport`], and returns whether the container is attached.
pub const HEALTH_PATH: &str = "/v1/containers/health";

/// A container, also as `args.weft` in a CNI request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Container {
    /// The runtime's ID.
    pub id: String,
    /// The runtime's name.
    pub name: String,
    /// Until these are known, the container has no connectivity.
    pub labels: Option<BTreeMap<String, String>>,
    /// Its network, if the sender knows it.
    pub membership: Option<Membership>,
    /// The interface inside the container.
    pub interface: Option<String>,
}

/// A runtime's report about a container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HealthReport {
    /// The container's ID.
    pub id: String,
    /// The result of its health check.
    pub health: Health,
    /// Why the name servers of a podman container cannot be arranged.
    pub dns_failure: Option<String>,
}

/// The result of a container's own health check. A container without one is healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// The check has not passed yet.
    Starting,
    /// The check passes.
    Healthy,
    /// The check fails.
    Unhealthy,
    /// The container is paused.
    Paused,
}

impl Health {
    /// Returns why the container is not ready, unless it is healthy.
    pub fn failure(self) -> Option<&'static str> {
        match self {
            Self::Starting => Some("the container is starting"),
            Self::Healthy => None,
            Self::Unhealthy => Some("the container is unhealthy"),
            Self::Paused => Some("the container is paused"),
        }
    }
}
