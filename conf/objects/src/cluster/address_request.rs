//! The annotations with which a Service requests and shares LoadBalancer IPs.
//!
//! [`Service`] cannot get new fields without breaking its users, so the values are kept among its
//! labels, under keys that no real label can have.

use std::net::IpAddr;
use std::sync::Arc;

use super::labels::Labels;
use super::object::{Service, TrafficPolicy};

pub(super) const ADDRESSES: &str = "(addresses)";
pub(super) const SHARING_KEY: &str = "(sharing key)";

/// Each annotation with the key that holds its value.
pub(super) const ANNOTATIONS: [(&str, &str); 9] = [
    ("metallb.io/loadBalancerIPs", ADDRESSES),
    ("metallb.universe.tf/loadBalancerIPs", ADDRESSES),
    ("lbipam.cilium.io/ips", ADDRESSES),
    ("io.cilium/lb-ipam-ips", ADDRESSES),
    ("kube-vip.io/loadbalancerIPs", ADDRESSES),
    ("metallb.io/allow-shared-ip", SHARING_KEY),
    ("metallb.universe.tf/allow-shared-ip", SHARING_KEY),
    ("lbipam.cilium.io/sharing-key", SHARING_KEY),
    ("io.cilium/lb-ipam-sharing-key", SHARING_KEY),
];

/// What the Services on one address must have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Sharing {
    key: Arc<str>,
    /// With the policy `Local`, the announcing node needs endpoints of all of them.
    pods: Option<(Arc<str>, Labels)>,
}

impl Service {
    /// Returns the requested addresses, starting with `spec.loadBalancerIP`.
    pub(super) fn requested_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let listed = self.labels.get(ADDRESSES).into_iter().flat_map(|list| list.split(','));
        self.load_balancer.requested.into_iter().chain(listed.flat_map(|text| text.trim().parse()))
    }

    pub(super) fn sharing(&self) -> Option<Sharing> {
        let is_local = self.external_policy == TrafficPolicy::Local;
        Some(Sharing {
            key: Arc::clone(self.labels.get(SHARING_KEY)?),
            pods: is_local.then(|| (Arc::clone(&self.id.namespace), self.selector.clone())),
        })
    }

    /// Whether it may join `other` on an address.
    pub(super) fn can_share_with(&self, other: &Self) -> bool {
        let has_same_port = self.ports.iter().any(|own| {
            other.ports.iter().any(|port| (port.port, port.protocol) == (own.port, own.protocol))
        });
        !has_same_port && self.sharing().is_some_and(|own| Some(own) == other.sharing())
    }
}
