//! The state that every part of the control plane shares.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use conf::NodeConfig;
use conf::cluster::{Delta, Pools};
use faults::Wire;
use kernel::fast_path::FastPath;
use plan::Plan;
use plan::inputs::Identity;
use plan::inputs::stored::Stored;

use super::attributes::NodeAttributes;
use super::diagnostics::Diagnostics;

/// The argument through which a part reads the configuration and records its effects.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) config: Arc<NodeConfig>,
    pub(super) identity: Identity,
    /// The current plan.
    pub(super) plan: Arc<Plan>,
    pub(super) stored: Stored,
    pub(super) diagnostics: Diagnostics,
    pub(super) dirty: Dirty,
    pub(super) attributes: NodeAttributes,
    pub(super) fast_path: Option<FastPath>,
    /// Why the fast path is not running although it is enabled.
    pub(super) fallback_reason: Option<String>,
    /// Only a node for tests has one.
    pub(super) wire: Option<Wire>,
}

impl Context {
    pub(super) fn new(config: NodeConfig, identity: Identity) -> Self {
        let diagnostics = Diagnostics::new(&identity.name);
        let mut attributes = NodeAttributes::default();
        let pools = Pools::new(&config.services.load_balancer_pool, &config.pools);
        let ranges = Vec::from_iter(config.services.ranges.iter().map(ToString::to_string));
        let ports = config.services.node_ports;
        attributes.edit(|own| {
            own.pools = pools.digest();
            own.service_ranges =
                format!("{} and NodePorts {}-{}", ranges.join(", "), ports.first, ports.last);
        });
        Self {
            config: Arc::new(config),
            identity,
            plan: Arc::default(),
            stored: Stored::default(),
            diagnostics,
            dirty: Dirty::default(),
            attributes,
            fast_path: None,
            fallback_reason: None,
            wire: None,
        }
    }
}

/// The changes that the parts beside the plan have yet to follow. The plan itself is always made anew.
#[derive(Debug, Default)]
pub(super) struct Dirty {
    /// The peers or their attributes changed.
    pub(super) peers: bool,
    /// The manifests or the applied objects changed, with their readiness probes and ServiceExports.
    pub(super) manifests: bool,
    /// The health of a container changed.
    pub(super) readiness: bool,
    /// The name, labels or host ports of a local pod changed.
    pub(super) pods: bool,
    /// The cluster objects that changed.
    pub(super) objects: Delta,
    /// The fast path needs the tables again, although they are the same.
    pub(super) kernel: bool,
}

/// Returns the seconds since the Unix epoch.
pub(crate) fn now_unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[cfg(test)]
impl Context {
    /// Returns the context of a node `n1` with the default configuration.
    pub(super) fn for_test() -> Self {
        let id = "0123456789abcdef0123456789abcdef".parse().expect("32 hexadecimal digits");
        let identity = Identity { id, name: "n1".to_owned(), boot_id: "boot".to_owned() };
        Self::new(NodeConfig::new("test", Vec::new()), identity)
    }
}
