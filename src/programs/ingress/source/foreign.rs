//! The policies of other Gateway implementations that the proxy watches in a cluster.

#[derive(Debug)]
pub(super) struct ForeignKind {
    pub(super) name: &'static str,
    /// The start of its API path.
    pub(super) root: &'static str,
    pub(super) plural: &'static str,
}

/// The ClusterRole `weft-gateway` must name each.
pub(super) const FOREIGN_KINDS: &[ForeignKind] = &[
    ForeignKind {
        name: "ClientTrafficPolicy",
        root: "apis/gateway.envoyproxy.io/v1alpha1",
        plural: "clienttrafficpolicies",
    },
    ForeignKind {
        name: "EnvoyExtensionPolicy",
        root: "apis/gateway.envoyproxy.io/v1alpha1",
        plural: "envoyextensionpolicies",
    },
    ForeignKind {
        name: "SecurityPolicy",
        root: "apis/gateway.envoyproxy.io/v1alpha1",
        plural: "securitypolicies",
    },
    ForeignKind {
        name: "TrafficPolicy",
        root: "apis/gateway.kgateway.dev/v1alpha1",
        plural: "trafficpolicies",
    },
    ForeignKind { name: "AuthPolicy", root: "apis/kuadrant.io/v1", plural: "authpolicies" },
    ForeignKind {
        name: "GCPBackendPolicy",
        root: "apis/networking.gke.io/v1",
        plural: "gcpbackendpolicies",
    },
    ForeignKind {
        name: "AuthorizationPolicy",
        root: "apis/security.istio.io/v1beta1",
        plural: "authorizationpolicies",
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_role_can_list_each_kind() {
        let role = include_str!("../../../../conf/kubernetes/gateway/gateway.yaml");
        for ForeignKind { root, plural, .. } in FOREIGN_KINDS {
            let group = root.split('/').nth(1).unwrap();
            let allows = |rule: &str| rule.contains(group) && rule.contains(plural);
            assert!(role.split("apiGroups").any(allows), "{plural}");
        }
    }
}
