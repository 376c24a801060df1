//! What the daemon exchanges with the podman plugin and the Ingress proxy about containers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The route that supplies the labels of a container that was attached without them.
pub(crate) const IDENTIFY_PATH: &str = "/v1/containers/identify";

/// The route that lists the addresses whose pods fail a readiness probe, with the reasons.
pub(crate) const UNREADY_PATH: &str = "/v1/containers/unready";

/// The route that makes the container with a given ID unready until it is detached.
pub(crate) const DRAIN_PATH: &str = "/v1/containers/drain";

/// A container, also as `args.weft` in a CNI request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Container {
    pub(crate) id: String,
    pub(crate) name: String,
    /// Until these are known, the container has no connectivity.
    pub(crate) labels: Option<BTreeMap<String, String>>,
}
