//! Observed state of pods and nodes, as opposed to the state declared in objects.

use std::net::IpAddr;
use std::sync::Arc;

use super::labels::Labels;
use super::object::{ContainerPort, ObjectName, Pod};

/// An attached pod, as reported by the cluster map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFact {
    /// Namespace and name, from `K8S_POD_NAMESPACE` and `K8S_POD_NAME`.
    pub id: ObjectName,
    /// The node that runs the pod.
    pub node: Arc<str>,
    /// The pod's addresses, primary first.
    pub addresses: Box<[IpAddr]>,
    /// Labels passed by the container runtime (`args.cni.labels`).
    pub labels: Labels,
    /// Whether the pod uses the host network.
    pub host_network: bool,
    /// Attach time in Unix milliseconds. If two nodes report the same pod, the later one wins: the
    /// pod has moved and its removal from the old node has not propagated yet.
    pub since_ms: u64,
}

/// A node, as reported by the cluster map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFact {
    /// The node name.
    pub name: Arc<str>,
    /// The addresses at which the node is reachable.
    pub addresses: Box<[IpAddr]>,
}

/// A pod's observed state merged with its manifest.
///
/// For an attached pod, the addresses and node come from the reporting node. Everything else comes
/// from the manifest. Without a manifest, the labels come from the container runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodView {
    /// Namespace and name.
    pub id: ObjectName,
    /// The pod's labels.
    pub labels: Labels,
    /// The node that runs the pod.
    pub node: Option<Arc<str>>,
    /// The zone of that node.
    pub zone: Option<Arc<str>>,
    /// The pod's addresses, primary first. A host-network pod has the addresses of its node.
    pub addresses: Box<[IpAddr]>,
    /// Whether the pod uses the host network.
    pub host_network: bool,
    /// The Pod object, if there is one.
    pub manifest: Option<Arc<Pod>>,
    /// Whether a node has attached the pod.
    pub attached: bool,
}

impl PodView {
    /// Whether the pod is ready. A pod without a readiness status counts as ready.
    pub fn is_ready(&self) -> bool {
        self.manifest.as_ref().and_then(|pod| pod.ready).unwrap_or(true)
    }

    /// Whether the pod is being deleted.
    pub fn is_terminating(&self) -> bool {
        self.manifest.as_ref().is_some_and(|pod| pod.terminating)
    }

    /// Whether the pod has terminated and no longer serves its addresses.
    pub fn is_finished(&self) -> bool {
        self.manifest.as_ref().is_some_and(|pod| pod.finished)
    }

    /// `spec.hostname`.
    pub fn hostname(&self) -> Option<&Arc<str>> {
        self.manifest.as_ref()?.hostname.as_ref()
    }

    /// `spec.subdomain`.
    pub fn subdomain(&self) -> Option<&Arc<str>> {
        self.manifest.as_ref()?.subdomain.as_ref()
    }

    /// Returns the declared container ports.
    pub fn ports(&self) -> &[ContainerPort] {
        self.manifest.as_ref().map_or(&[], |pod| &pod.ports)
    }
}
