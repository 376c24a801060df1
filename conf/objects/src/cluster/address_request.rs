//! The annotations with which a Service requests and shares LoadBalancer IPs.
//!
//! The values are kept among the Service's labels, under keys that no real label can have. That is
//! their place in the snapshot of the API server's objects.

use std::net::IpAddr;

use super::object::{IpFamily, Service, TrafficPolicy};

pub(super) const ADDRESSES: &str = "(addresses)";
const POOL: &str = "(pool)";
/// MetalLB's key, which holds in all namespaces.
const SHARING_KEY: &str = "(sharing key)";
/// Cilium's key, which holds in the Service's own namespace and in [`SHARING_NAMESPACES`].
const NAMESPACED_KEY: &str = "(namespaced sharing key)";
const SHARING_NAMESPACES: &str = "(sharing namespaces)";

/// Each annotation with the key that holds its value. Earlier ones take precedence.
pub(super) const ANNOTATIONS: [(&str, &str); 13] = [
    ("metallb.io/loadBalancerIPs", ADDRESSES),
    ("metallb.universe.tf/loadBalancerIPs", ADDRESSES),
    ("lbipam.cilium.io/ips", ADDRESSES),
    ("io.cilium/lb-ipam-ips", ADDRESSES),
    ("kube-vip.io/loadbalancerIPs", ADDRESSES),
    ("metallb.io/address-pool", POOL),
    ("metallb.universe.tf/address-pool", POOL),
    ("metallb.io/allow-shared-ip", SHARING_KEY),
    ("metallb.universe.tf/allow-shared-ip", SHARING_KEY),
    ("lbipam.cilium.io/sharing-key", NAMESPACED_KEY),
    ("io.cilium/lb-ipam-sharing-key", NAMESPACED_KEY),
    ("lbipam.cilium.io/sharing-cross-namespace", SHARING_NAMESPACES),
    ("io.cilium/lb-ipam-sharing-cross-namespace", SHARING_NAMESPACES),
];

impl Service {
    /// Whether it asks for the LoadBalancer IP `address`.
    pub fn requests(&self, address: IpAddr) -> bool {
        self.requested_address(IpFamily::of(address)).is_some_and(|(wanted, _)| wanted == address)
    }

    /// Returns the requested address of a family, with the field that requests it.
    pub(super) fn requested_address(&self, family: IpFamily) -> Option<(IpAddr, &'static str)> {
        let listed = self.labels.get(ADDRESSES).into_iter().flat_map(|list| list.split(','));
        let listed = listed.flat_map(|text| text.trim().parse());
        let in_spec = self.load_balancer.requested.map(|address| (address, "spec.loadBalancerIP"));
        (in_spec.into_iter())
            .chain(listed.map(|address| (address, "metadata.annotations[loadBalancerIPs]")))
            .find(|(address, _)| IpFamily::of(*address) == family)
    }

    pub(super) fn requested_pool(&self) -> Option<&str> {
        self.labels.get(POOL).map(|name| name.trim())
    }

    pub(super) fn sharing_key(&self) -> Option<&str> {
        self.labels.get(SHARING_KEY).or_else(|| self.labels.get(NAMESPACED_KEY)).map(|key| &**key)
    }

    /// Returns why the two Services have not agreed to share an address.
    pub(super) fn sharing_objection(&self, other: &Self) -> Option<&'static str> {
        if self.sharing_key().is_none() || self.sharing_key() != other.sharing_key() {
            return Some("to share it, give both the same sharing key");
        }
        let is_mutual =
            self.shares_with(&other.id.namespace) && other.shares_with(&self.id.namespace);
        (!is_mutual)
            .then_some("to share it, list each other's namespace in sharing-cross-namespace")
    }

    fn shares_with(&self, namespace: &str) -> bool {
        let mut listed =
            self.labels.get(SHARING_NAMESPACES).into_iter().flat_map(|list| list.split(','));
        *self.id.namespace == *namespace
            || self.labels.get(SHARING_KEY).is_some()
            || listed.any(|name| ["*", namespace].contains(&name.trim()))
    }

    /// Whether an edit from `before` has left its ports and its sharing as they were.
    pub(super) fn shares_like(&self, before: &Self) -> bool {
        let [new, old] = [self, before].map(|service| {
            let ports = Vec::from_iter(service.ports.iter().map(|port| (port.port, port.protocol)));
            (
                ports,
                [SHARING_KEY, NAMESPACED_KEY, SHARING_NAMESPACES]
                    .map(|key| service.labels.get(key)),
            )
        });
        new == old
    }

    pub(super) fn has_port_of(&self, other: &Self) -> bool {
        self.ports.iter().any(|own| {
            other.ports.iter().any(|port| (port.port, port.protocol) == (own.port, own.protocol))
        })
    }

    /// Whether the same nodes are eligible to announce both Services.
    pub(super) fn has_nodes_of(&self, other: &Self) -> bool {
        self.external_policy == other.external_policy
            && (self.external_policy == TrafficPolicy::Cluster
                || (!self.selector.is_empty()
                    && (&self.id.namespace, &self.selector)
                        == (&other.id.namespace, &other.selector)))
    }
}
