//! The nodes that differ from the usual: those without Weft, with further addresses, or behind NAT.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Route, Tables, TablesBuilder};

impl Tables {
    /// Marks the peers that do not run Weft, by their underlay addresses.
    #[must_use]
    pub fn with_foreign_nodes(mut self, addresses: BTreeSet<IpAddr>) -> Self {
        self.foreign_nodes = addresses;
        self
    }

    /// Whether `address` was marked by [`Tables::with_foreign_nodes`].
    #[inline]
    pub fn is_foreign_node(&self, address: IpAddr) -> bool {
        !self.foreign_nodes.is_empty() && self.foreign_nodes.contains(&address)
    }

    /// Marks the foreign nodes that run flannel. As under flannel, pods open connections to these
    /// addresses through the host, and only pod subnets are sources in the tunnel to them.
    #[must_use]
    pub fn with_flannel_nodes(mut self, addresses: BTreeSet<IpAddr>) -> Self {
        self.flannel_nodes = addresses;
        self
    }

    /// Sets whether the pods of flannel nodes reach this node's address without SNAT.
    #[must_use]
    pub fn with_unmasqueraded_underlay(mut self, is_unmasqueraded: bool) -> Self {
        self.is_unmasqueraded = is_unmasqueraded;
        self
    }

    #[inline]
    pub(crate) fn has_flannel_nodes(&self) -> bool {
        !self.flannel_nodes.is_empty()
    }

    #[inline(never)]
    pub(crate) fn is_flannel_node(&self, address: IpAddr) -> bool {
        self.flannel_nodes.contains(&address)
    }

    /// Whether `address` routes to a flannel node.
    pub(crate) fn is_on_flannel_node(&self, address: IpAddr) -> bool {
        self.has_flannel_nodes()
            && self.node_of(address).is_some_and(|node| self.is_flannel_node(node))
    }

    /// Whether `address` routes to a peer that does not run Weft.
    pub(crate) fn is_on_foreign_node(&self, address: IpAddr) -> bool {
        !self.foreign_nodes.is_empty()
            && self.node_of(address).is_some_and(|node| self.is_foreign_node(node))
    }

    /// Returns the underlay address of the peer that `address` routes to.
    fn node_of(&self, address: IpAddr) -> Option<IpAddr> {
        let Route::Node(ix) = self.route(address) else { return None };
        Some(self.peer(ix)?.underlay.ip())
    }

    /// Names the hosts that are among the builder's ranges only so that pods cannot reach them. They
    /// still get the replies of Services.
    #[must_use]
    pub fn with_withheld_hosts(mut self, addresses: BTreeSet<IpAddr>) -> Self {
        self.withheld_hosts = addresses;
        self
    }

    /// Whether `address` is another node's, and must not be reached beside the tunnel.
    pub(crate) fn is_withheld_host(&self, address: IpAddr) -> bool {
        self.withheld_hosts.contains(&address)
    }

    /// Whether `address` belongs to another node's host, even if its daemon is down.
    #[inline]
    pub(crate) fn is_other_host(&self, address: IpAddr) -> bool {
        match self.route(address) {
            Route::Node(_) => self.by_underlay.contains_key(&address),
            Route::Nobody => self.is_withheld_host(address),
            Route::Port(_) | Route::Host | Route::Router | Route::Outside => false,
        }
    }

    /// Adds further addresses of this node, and of peers given by their underlay address. Pods reach
    /// them like underlay addresses, through the tunnel.
    #[must_use]
    pub fn with_node_aliases(
        self,
        own: &BTreeSet<IpAddr>,
        of_peers: BTreeMap<IpAddr, IpAddr>,
    ) -> Self {
        let mut builder = TablesBuilder { tables: self, exempt: Vec::new() };
        for address in own {
            if builder.tables.route(*address) != Route::Host {
                builder.add_route((*address).into(), Route::Host);
                builder.tables.own_aliases.insert(*address);
            }
        }
        for (address, underlay) in of_peers {
            if let (Some(ix), Route::Outside | Route::Nobody) =
                (builder.tables.peer_by_underlay(underlay), builder.tables.route(address))
            {
                builder.add_route(address.into(), Route::Node(ix));
                builder.tables.by_underlay.insert(address, ix);
            }
        }
        builder.tables
    }

    /// Names further addresses of this node that not all peers accept in the tunnel. Policies treat
    /// them like the underlay address.
    #[must_use]
    pub fn with_own_addresses(mut self, addresses: BTreeSet<IpAddr>) -> Self {
        self.own_addresses = addresses;
        self
    }

    /// Whether a peer may refuse this node's `address` as a source in the tunnel. That includes the
    /// private address of a node behind NAT.
    pub(crate) fn is_unknown_to_peers(&self, address: IpAddr) -> bool {
        (self.is_behind_nat && self.is_node(address)) || self.own_addresses.contains(&address)
    }

    /// Names the further addresses at which peers serve NodePorts.
    #[must_use]
    pub fn with_node_port_aliases(mut self, addresses: BTreeSet<IpAddr>) -> Self {
        if self.services.has_node_ports() {
            addresses.iter().for_each(|address| self.service_filter.insert(*address));
        }
        self.node_port_aliases = addresses;
        self
    }

    /// Whether a live peer serves NodePorts at `address`.
    pub(crate) fn is_node_port_address_of_peer(&self, address: IpAddr) -> bool {
        let peer = self.peer_by_underlay(address).and_then(|ix| self.peer(ix));
        peer.is_some_and(|peer| {
            peer.underlay.ip() == address || self.node_port_aliases.contains(&address)
        })
    }

    /// Sets the address at which a NAT gateway stands for this node. Packets for it go to the host,
    /// which must translate them to the underlay address.
    #[must_use]
    pub fn with_public_address(mut self, own: Option<IpAddr>) -> Self {
        self.public_address = own;
        own.into_iter().for_each(|address| self.service_filter.insert(address));
        self.with_node_aliases(&own.into_iter().collect(), BTreeMap::new())
    }

    /// Marks this node as behind NAT, so that its peers may not know the host's addresses.
    #[must_use]
    pub fn behind_shared_nat(mut self) -> Self {
        self.is_behind_nat = true;
        self
    }
}
