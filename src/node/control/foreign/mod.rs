//! The flannel nodes, and what they say about this node.

mod problems;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use overlay::subnet::SubnetMap;
use plan::inputs::flannel::Endpoint;

use super::cluster::ClusterView;
use super::context::Context;
use super::host::HostNetwork;

/// Maximum number of gossip seeds that are taken from flannel's annotations.
const SEEDS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct ForeignPeers {
    /// The map without them.
    pub(super) gossip: Arc<SubnetMap>,
    pub(super) flannel: Vec<Endpoint>,
    /// The flannel nodes that were known when the migration ended.
    former: Vec<Endpoint>,
    /// The last flannel node whose SNAT address a policy has denied, and when.
    denied: Option<(String, Instant)>,
    /// The address that flannel has used on this node. It outlasts the Node object.
    own_choice: Option<IpAddr>,
}

/// The foreign peers, with the parts that know this node.
pub(crate) struct Foreign<'a> {
    pub(super) foreign: &'a mut ForeignPeers,
    pub(super) cx: &'a Context,
    pub(super) cluster: &'a ClusterView,
    pub(super) host: &'a HostNetwork,
}

impl Foreign<'_> {
    /// Replaces the nodes that have flannel's annotations.
    pub(crate) fn set_flannel_nodes(&mut self, nodes: Vec<Endpoint>) {
        if let Some(own) = nodes.iter().find(|node| node.name == self.cx.identity.name) {
            self.foreign.own_choice = own.chosen;
        }
        self.foreign.flannel = nodes;
    }

    /// Returns the other nodes that have moved from flannel. The usual seeds may all still run it.
    pub(crate) fn migrated_nodes(&self) -> Vec<IpAddr> {
        let others = self.foreign.flannel.iter().filter(|node| node.name != self.cx.identity.name);
        others
            .filter(|node| node.weft.is_some())
            .take(SEEDS_MAX)
            .map(|node| node.address.ip())
            .collect()
    }

    /// Returns the address that this node's Node object prescribes, by its label or through flannel.
    pub(crate) fn prescribed_address(&self) -> Option<IpAddr> {
        let name = &self.cx.identity.name;
        let labelled =
            self.cluster.shared().read().node(name).and_then(|node| node.labelled_address());
        labelled.or_else(|| {
            let chosen = self.foreign.own_choice?;
            // Another address in one of the host's subnets is its former one, and not a NAT gateway's.
            let subnet = self.host.subnets().iter().find(|subnet| subnet.address.contains(chosen));
            let successor = subnet.filter(|_| !self.host.addresses().contains(&chosen));
            Some(successor.map_or(chosen, |subnet| subnet.address.ip()))
        })
    }

    /// Sets the flannel nodes of the last run with `--flannel`, in a run without it.
    pub(crate) fn set_former_flannel_nodes(&mut self, nodes: Vec<Endpoint>) {
        self.foreign.former = nodes;
    }
}
