//! The names that every lab has.

/// Name of the namespace with the bridge between the nodes.
pub const UNDERLAY: &str = "underlay";

/// Name of the namespace that represents the external network.
pub const WORLD: &str = "world";

/// The default Kubernetes namespace of lab pods.
pub(super) const NAMESPACE: &str = "lab";
