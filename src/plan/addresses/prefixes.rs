//! The validation of the prefixes that are routed to virtual machines.

use ipnetwork::IpNetwork;

use super::cluster::ClusterView;
use super::context::Context;
use super::node::NodeState;

/// Maximum number of routed prefixes per node.
pub(super) const PREFIXES_MAX: usize = 256;
const PREFIX_LEN_MIN: u8 = 8;

/// The parts whose addresses a prefix must avoid.
pub(super) struct Prefixes<'a> {
    pub(super) cx: &'a Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
}

impl Prefixes<'_> {
    /// Returns why `prefix` cannot be routed to a guest.
    pub(super) fn fault(&self, prefix: IpNetwork) -> Option<&'static str> {
        let ranges =
            self.cx.config.lease.ranges.iter().chain(self.cluster.service_tables().ranges());
        let overlaps = |range: &IpNetwork| {
            range.contains(prefix.network()) || prefix.contains(range.network())
        };
        let mut nodes = self
            .node
            .map()
            .members
            .values()
            .map(|member| member.underlay)
            .chain(self.node.underlay_address());
        let is_special = match prefix {
            IpNetwork::V4(v4) => matches!(v4.ip().octets(), [0 | 127 | 224.., ..] | [169, 254, ..]),
            IpNetwork::V6(v6) => matches!(v6.ip().octets(), [0 | 0xfe.., ..]),
        };
        let faults = [
            (prefix.ip() != prefix.network(), "has host bits set"),
            (prefix.prefix() < PREFIX_LEN_MIN, "is shorter than /8"),
            (is_special, "is not routable"),
            (ranges.into_iter().any(overlaps), "overlaps the pod or Service range"),
            (nodes.any(|node| prefix.contains(node)), "contains the address of a node"),
        ];
        faults.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }

    /// Returns the valid prefixes of other nodes, each with its node's underlay address.
    pub(super) fn of_peers(&self) -> Vec<(IpNetwork, std::net::IpAddr)> {
        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let all = peers.flat_map(|(node, attributes)| {
            attributes.prefixes.iter().take(PREFIXES_MAX).map(|prefix| (*prefix, node.underlay))
        });
        all.filter(|(prefix, _)| self.fault(*prefix).is_none()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_prefix_must_be_routable_and_outside_the_cluster() {
        let Parts { cx, node, cluster, .. } = &Parts::new("");
        let fault = |text: &str| Prefixes { cx, node, cluster }.fault(text.parse().unwrap());
        assert_eq!(fault("192.0.2.0/24"), None);
        for (prefix, why) in [
            ("192.0.2.1/24", "host bits"),
            ("64.0.0.0/7", "shorter"),
            ("169.254.0.0/16", "not routable"),
            ("10.244.1.0/24", "overlaps"),
        ] {
            assert!(fault(prefix).unwrap().contains(why), "{prefix}");
        }
    }
}
