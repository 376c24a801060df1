//! The watched resources and their API paths.

use crate::cluster::ObjectKind;

/// A watched resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resource {
    /// The kind.
    pub kind: ObjectKind,
    /// The plural name used in API paths and RBAC rules.
    pub plural: &'static str,
    /// Whether the resource may be absent because the cluster is old or the CRD is not installed.
    /// An absent optional resource is treated as empty.
    pub optional: bool,
}

/// All watched resources. A new [`ObjectKind`] needs an entry here and in the role in
/// `conf/kubernetes/weft.yaml`.
pub const WATCHED: &[Resource] = &[
    Resource { kind: ObjectKind::Node, plural: "nodes", optional: false },
    // Since 1.33.
    Resource { kind: ObjectKind::ServiceCidr, plural: "servicecidrs", optional: true },
    Resource { kind: ObjectKind::Namespace, plural: "namespaces", optional: false },
    Resource { kind: ObjectKind::Service, plural: "services", optional: false },
    Resource { kind: ObjectKind::EndpointSlice, plural: "endpointslices", optional: false },
    Resource { kind: ObjectKind::NetworkPolicy, plural: "networkpolicies", optional: false },
    Resource {
        kind: ObjectKind::ClusterNetworkPolicy,
        plural: "clusternetworkpolicies",
        optional: true,
    },
    Resource {
        kind: ObjectKind::AdminNetworkPolicy,
        plural: "adminnetworkpolicies",
        optional: true,
    },
    Resource {
        kind: ObjectKind::BaselineAdminNetworkPolicy,
        plural: "baselineadminnetworkpolicies",
        optional: true,
    },
    Resource { kind: ObjectKind::Pod, plural: "pods", optional: false },
    Resource { kind: ObjectKind::EgressAddress, plural: "egressaddresses", optional: true },
];

impl Resource {
    /// Returns the API group, which is empty for the core group.
    pub fn group(&self) -> &'static str {
        self.kind.api_version().split_once('/').map_or("", |(group, _)| group)
    }

    /// Returns the path that lists the resource across all namespaces.
    pub fn path(&self) -> String {
        let root = if self.group().is_empty() { "api" } else { "apis" };
        format!("/{root}/{}/{}", self.kind.api_version(), self.plural)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_include_group_and_version() {
        let paths: Vec<String> = WATCHED.iter().map(Resource::path).collect();
        assert!(paths.contains(&"/api/v1/services".to_owned()), "{paths:?}");
        assert!(paths.contains(&"/apis/discovery.k8s.io/v1/endpointslices".to_owned()));
    }

    #[test]
    fn secrets_are_not_watched() {
        assert!(WATCHED.iter().all(|resource| resource.kind != ObjectKind::Secret));
    }
}
