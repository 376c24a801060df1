//! The nodes that differ from the usual: those without Weft, with further addresses, or behind NAT.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Route, Tables, TablesBuilder};

impl TablesBuilder {
    /// Marks the peers that do not run Weft, by their underlay addresses.
    pub fn foreign_nodes(&mut self, addresses: BTreeSet<IpAddr>) -> &mut Self {
        self.tables.foreign_nodes = addresses;
        self
    }

    /// Marks the foreign nodes that run flannel. As under flannel, pods open connections to these
    /// addresses through the host, and only pod subnets are sources in the tunnel to them.
    pub fn flannel_nodes(&mut self, addresses: BTreeSet<IpAddr>) -> &mut Self {
        self.tables.flannel_nodes = addresses;
        self
    }

    /// Sets whether the pods of flannel nodes reach this node's address without SNAT.
    pub fn unmasqueraded_underlay(&mut self, is_unmasqueraded: bool) -> &mut Self {
        self.tables.is_unmasqueraded = is_unmasqueraded;
        self
    }

    /// Names the hosts that are among the builder's ranges only so that pods cannot reach them. They
    /// still get the replies of Services.
    pub fn withheld_hosts(&mut self, addresses: BTreeSet<IpAddr>) -> &mut Self {
        self.tables.withheld_hosts = addresses;
        self
    }

    /// Names further addresses of this node that not all peers accept in the tunnel. Policies treat
    /// them like the underlay address.
    pub fn own_addresses(&mut self, addresses: BTreeSet<IpAddr>) -> &mut Self {
        self.tables.own_addresses = addresses;
        self
    }

    /// Adds further addresses of this node, after the host's port. Pods reach them like the underlay address.
    pub fn own_aliases(&mut self, addresses: impl IntoIterator<Item = IpAddr>) -> &mut Self {
        for address in addresses {
            if self.tables.route(address) != Route::Host {
                self.add_route(address.into(), Route::Host);
                self.tables.own_aliases.insert(address);
            }
        }
        self
    }

    /// Adds further addresses of the peers added so far, each with its peer's underlay address. Pods reach them
    /// through the tunnel.
    pub fn peer_aliases(&mut self, aliases: &BTreeMap<IpAddr, IpAddr>) -> &mut Self {
        for (&address, &underlay) in aliases {
            if let (Some(ix), Route::Outside | Route::Nobody) =
                (self.peer_by_underlay(underlay), self.tables.route(address))
            {
                self.add_route(address.into(), Route::Node(ix));
                self.tables.by_underlay.insert(address, ix);
            }
        }
        self
    }

    /// Names the further addresses at which peers serve NodePorts.
    pub fn node_port_aliases(&mut self, addresses: BTreeSet<IpAddr>) -> &mut Self {
        self.tables.node_port_aliases = addresses;
        self
    }

    /// Sets the address at which a NAT gateway stands for this node. Packets for it go to the host,
    /// which must translate them to the underlay address.
    pub fn public_address(&mut self, own: Option<IpAddr>) -> &mut Self {
        self.tables.public_address = own;
        self.own_aliases(own)
    }

    /// Sets whether this node is behind NAT, so that its peers may not know the host's addresses.
    pub fn behind_nat(&mut self, is_behind_nat: bool) -> &mut Self {
        self.tables.is_behind_nat = is_behind_nat;
        self
    }
}

impl Tables {
    /// Whether `address` was marked by [`TablesBuilder::foreign_nodes`].
    #[inline]
    pub fn is_foreign_node(&self, address: IpAddr) -> bool {
        !self.foreign_nodes.is_empty() && self.foreign_nodes.contains(&address)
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

    /// Whether a peer may refuse this node's `address` as a source in the tunnel. That includes the
    /// private address of a node behind NAT.
    pub(crate) fn is_unknown_to_peers(&self, address: IpAddr) -> bool {
        (self.is_behind_nat && self.is_node(address)) || self.own_addresses.contains(&address)
    }

    /// Whether a live peer serves NodePorts at `address`.
    pub(crate) fn is_node_port_address_of_peer(&self, address: IpAddr) -> bool {
        let peer = self.peer_by_underlay(address).and_then(|ix| self.peer(ix));
        peer.is_some_and(|peer| {
            peer.underlay.ip() == address || self.node_port_aliases.contains(&address)
        })
    }
}
