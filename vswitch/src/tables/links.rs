//! The routes to linked clusters.

use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::{Route, Tables, TablesBuilder, offset};
use crate::ix::NodeIx;
use crate::verdict::Egress;

/// A pod range of a linked cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkedRange {
    /// The addresses. They must also be among the builder's ranges.
    pub range: IpNetwork,
    /// The way there, if there is one.
    pub egress: Option<Egress>,
    /// The MTU of its link, if this node is a gateway and knows it. The port has the least of all.
    pub mtu: Option<u16>,
    /// The other nodes that may send from these addresses.
    pub gateways: Vec<NodeIx>,
}

impl TablesBuilder {
    /// Sets the ranges of the linked clusters, and adds their routes.
    pub fn links(&mut self, ranges: Vec<LinkedRange>) -> &mut Self {
        self.prefixes(ranges.iter().filter_map(|linked| Some((linked.range, linked.egress?))));
        self.tables.linked = ranges;
        self
    }
}

impl Tables {
    /// The ranges of the linked clusters.
    pub fn linked_ranges(&self) -> impl Iterator<Item = IpNetwork> {
        self.linked.iter().map(|linked| linked.range)
    }

    /// Whether `address` belongs to a linked cluster.
    #[inline]
    pub(crate) fn is_linked(&self, address: IpAddr) -> bool {
        self.linked.iter().any(|linked| linked.range.contains(address))
    }

    /// Returns the MTU of the link that carries the packets for `address` from this node.
    #[cold]
    #[inline(never)]
    pub(crate) fn link_mtu(&self, address: IpAddr) -> Option<u16> {
        let linked = self.linked.iter().find(|linked| linked.range.contains(address))?;
        linked.mtu.filter(|_| matches!(linked.egress, Some(Egress::Port(_))))
    }

    /// Whether `node` carries the link of the cluster with `address`.
    #[cold]
    #[inline(never)]
    pub(crate) fn is_gateway_for(&self, node: NodeIx, address: IpAddr) -> bool {
        self.linked
            .iter()
            .any(|linked| linked.range.contains(address) && linked.gateways.contains(&node))
    }

    /// Whether `address` is one at which another node's host is reached.
    pub fn is_host_elsewhere(&self, address: IpAddr) -> bool {
        let is_gateway = |lease: &IpNetwork| offset(address, lease.network()) == Some(1);
        matches!(self.route(address), Route::Node(_))
            && (self.is_node(address) || self.lease_elsewhere(address).is_some_and(is_gateway))
    }
}
