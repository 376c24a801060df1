//! How linked clusters and the Multi-Cluster Services API appear in the cluster state.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::labels::{LabelSelector, Labels, Operator, Requirement};
use super::object::{ObjectName, Service};
use super::policy::{NamespaceSelection, PodSelection};

/// The label with the name of a namespace's cluster. Weft sets it, and ignores it in objects.
pub const CLUSTER: &str = "weft.io/cluster";

/// The namespace in which a linked cluster lists the addresses of its hosts as pods. No selector matches it.
pub const HOSTS: &str = "weft.io/hosts";

/// The label of a derived Service, with the name of its import.
pub const SERVICE_NAME: &str = "multicluster.kubernetes.io/service-name";

/// The label of the EndpointSlices that Weft writes for an import, with its value.
pub const SLICE_MANAGER: (&str, &str) = ("endpointslice.kubernetes.io/managed-by", "link.weft.io");

/// multicluster.x-k8s.io ServiceExport.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceExport {
    /// Namespace and name, which are those of its Service.
    pub id: ObjectName,
    /// `metadata.creationTimestamp`.
    pub created: Option<Box<str>>,
    /// `spec.exportedLabels`.
    pub labels: Labels,
    /// `spec.exportedAnnotations`.
    pub annotations: BTreeMap<String, String>,
}

impl ServiceExport {
    /// The manifest's `kind`.
    pub const KIND: &str = "ServiceExport";
    /// Its API group.
    pub const GROUP: &str = "multicluster.x-k8s.io";
    /// The values of `apiVersion`, the current one first.
    pub const API_VERSIONS: [&str; 2] =
        ["multicluster.x-k8s.io/v1beta1", "multicluster.x-k8s.io/v1alpha1"];
}

/// The clusters that policies can name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterSet {
    /// The name that this cluster's namespaces have in the label [`CLUSTER`].
    pub name: Option<Arc<str>>,
    /// The ranges of the linked clusters.
    pub ranges: Vec<LinkedRange>,
}

/// A pod range of a linked cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkedRange {
    /// That cluster's name.
    pub cluster: Arc<str>,
    /// As that cluster knows it.
    pub remote: IpNetwork,
    /// As this cluster reaches it.
    pub local: IpNetwork,
}

impl ClusterSet {
    /// Returns the ranges of the linked clusters that a `Deny` rule with this peer covers as a whole.
    ///
    /// A cluster chooses its own labels, so they exempt none of its pods unless the peer names that cluster.
    pub fn denied_by(&self, peer: &PodSelection) -> Vec<IpNetwork> {
        let NamespaceSelection::Selected(namespaces) = &peer.namespaces else { return Vec::new() };
        let mut keys = (namespaces.labels.iter().map(|(key, _)| key))
            .chain(namespaces.expressions.iter().map(|requirement| &requirement.key));
        let has_exemptions = namespaces.names_clusters()
            && (peer.pods != LabelSelector::default() || keys.any(|key| &**key != CLUSTER));
        let is_covered = |cluster: &str| {
            !has_exemptions
                && namespaces.selects(&[(CLUSTER, cluster)].into_iter().collect())
                && peer.pods.selects(&Labels::default())
        };
        self.ranges
            .iter()
            .filter(|range| is_covered(&range.cluster))
            .map(|range| range.local)
            .collect()
    }

    /// Returns the aliases that stand for a part of `wider`, such as all private addresses. What a policy keeps
    /// out by such a prefix must not come in under its alias.
    pub fn aliases_in(&self, wider: IpNetwork) -> impl Iterator<Item = IpNetwork> {
        let is_inside = move |range: &&LinkedRange| {
            range.local != range.remote
                && wider.prefix() <= range.remote.prefix()
                && wider.contains(range.remote.ip())
        };
        self.ranges.iter().filter(is_inside).map(|range| range.local)
    }
}

/// Returns the name under which a linked cluster's namespace is known here. No local one has a colon.
pub fn namespace(cluster: &str, name: &str) -> Arc<str> {
    format!("{cluster}:{name}").into()
}

/// The inverse of [`namespace`]. Returns `None` for a local namespace.
pub fn cluster_of(namespace: &str) -> Option<(&str, &str)> {
    namespace.split_once(':')
}

/// Returns the name of the Service that serves the import `name`. All nodes and releases agree on it.
pub fn derived_name(name: &str) -> Arc<str> {
    let hash = name
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x100_0193));
    format!("import-{name:.47}-{hash:08x}").into()
}

/// The same with the namespace.
pub fn derived_id(import: &ObjectName) -> ObjectName {
    ObjectName::new(Arc::clone(&import.namespace), derived_name(&import.name))
}

impl Service {
    /// The name of the import that it serves, if it is a derived Service.
    pub fn imported_name(&self) -> Option<&Arc<str>> {
        self.labels.get(SERVICE_NAME).filter(|name| derived_name(name) == self.id.name)
    }
}

impl LabelSelector {
    /// Whether it lists the clusters that it selects, which it must to select a linked one.
    pub fn names_clusters(&self) -> bool {
        let lists = |requirement: &Requirement| {
            &*requirement.key == CLUSTER && matches!(requirement.operator, Operator::In(_))
        };
        self.labels.get(CLUSTER).is_some() || self.expressions.iter().any(lists)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::names;

    #[test]
    fn derived_names_are_valid_and_end_with_the_fnv_1a_hash() {
        assert_eq!(&*derived_name("foobar"), "import-foobar-bf9cf968");
        assert_eq!(names::dns1035_label(&derived_name(&"a".repeat(63))), Ok(()));
    }
}
