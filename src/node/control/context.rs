//! The state that every part of the control plane shares.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use conf::Settings;
use conf::cluster::{Delta, Pools};
use overlay::node_id::NodeId;

use super::attributes::NodeAttributes;
use super::diagnostics::Diagnostics;
use kernel::fast_path::FastPath;

/// The identity of this node, fixed for the lifetime of the daemon.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The node ID, which persists across restarts.
    pub id: NodeId,
    /// The display name.
    pub name: String,
    /// The kernel's boot ID. Network namespaces do not survive a reboot.
    pub boot_id: String,
}

/// The argument through which a part reads the configuration and records its effects.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) config: Arc<Settings>,
    pub(super) identity: Identity,
    pub(super) diagnostics: Diagnostics,
    pub(super) dirty: Dirty,
    pub(super) attributes: NodeAttributes,
    pub(super) fast_path: Option<FastPath>,
    /// Why the fast path is not running although it is enabled.
    pub(super) fallback_reason: Option<String>,
}

impl Context {
    pub(super) fn new(config: Settings, identity: Identity) -> Self {
        let diagnostics = Diagnostics::new(&identity.name);
        let mut attributes = NodeAttributes::default();
        let pools = Pools::new(&config.services.load_balancer_pool, &config.pools);
        attributes.edit(|own| own.pools = pools.digest());
        Self {
            config: Arc::new(config),
            identity,
            diagnostics,
            dirty: Dirty::default(),
            attributes,
            fast_path: None,
            fallback_reason: None,
        }
    }
}

/// The work that the next `reconcile` has to do.
#[derive(Debug, Default)]
pub(super) struct Dirty {
    /// Gossip's map or the foreign peers changed.
    pub(super) map: bool,
    /// The peers or their attributes changed.
    pub(super) peers: bool,
    /// The declared readiness probes may have changed.
    pub(super) probes: bool,
    /// The health of a container changed.
    pub(super) readiness: bool,
    /// The name, labels or host ports of a local pod changed.
    pub(super) pods: bool,
    /// The cluster objects that changed.
    pub(super) objects: Delta,
    /// The initial sync of the cluster objects has completed.
    pub(super) synced: bool,
    /// The configured address ranges changed, or the addresses of nodes, DNS or API servers.
    pub(super) ranges: bool,
    /// An input of the switch's tables changed.
    pub(super) tables: bool,
    /// The desired host state changed, or the host has to be compared with it.
    pub(super) host: bool,
    /// The Service ports and addresses that the host steers to the switch may have changed.
    pub(super) exposure: bool,
    /// An input of the LoadBalancer announcements or health checks changed.
    pub(super) announcements: bool,
    /// The holder of an egress address may have changed.
    pub(super) egress: bool,
    /// The pods that EgressAddresses select may have changed.
    pub(super) egress_pods: bool,
    /// The state of a link or of its gateways may have changed.
    pub(super) links: bool,
    /// The ServiceExports of the manifests may have changed.
    pub(super) exports: bool,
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
        Self::new(conf::NodeConfig::new("test", Vec::new()).into(), identity)
    }
}
