//! The links on which addresses are announced, and the nodes that are attached to them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use conf::cluster::{AddressRange, Announce};
use ipnetwork::IpNetwork;
use overlay::config::overlaps;
use overlay::node_id::NodeId;

use super::Announcement;
use crate::draft::Draft;
use crate::inputs::attributes::Attributes;
use crate::inputs::host::{Subnet, Subnets};

/// Maximum number of subnets that a node advertises.
const SUBNETS_MAX: usize = 128;

/// Maximum number of missing interfaces that a node advertises.
const MISSING_MAX: usize = 512;

/// Advertises the subnets on which this node announces, and the named interfaces that it lacks.
/// That covers all pools from the start, so that it keeps its addresses while it loads the objects.
pub(super) fn advertise(draft: &mut Draft<'_>, list: &[Announcement]) {
    let host = &draft.host.subnets;
    let state = draft.state;
    let pools =
        || state.pools().iter().map(|(_, pool)| pool).filter(|pool| pool.announce != Announce::Bgp);
    let ranges = pools().flat_map(|pool| &pool.addresses).flat_map(AddressRange::networks);
    let ranges = Vec::from_iter(ranges);

    let list = || list.iter().filter(|wanted| wanted.layer2);
    let named = list()
        .flat_map(|wanted| &wanted.interfaces)
        .chain(pools().flat_map(|pool| &pool.interfaces));
    let named = BTreeSet::from_iter(named);
    let is_used = |subnet: &&Subnet| {
        named.contains(&subnet.interface)
            || ranges.iter().any(|range| overlaps(subnet.address, *range))
            || list().any(|wanted| subnet.address.contains(wanted.address))
    };
    let subnets = host.shared.iter().filter(|subnet| subnet.mac.is_some()).filter(is_used);
    draft.own.pool_subnets = subnets.map(|subnet| subnet.address).take(SUBNETS_MAX).collect();

    // The set is empty only until the links have been read.
    let is_missing = |name: &&String| !host.up.is_empty() && !host.up.contains(*name);
    draft.own.missing_interfaces =
        named.into_iter().filter(is_missing).take(MISSING_MAX).cloned().collect();
}

/// This host's links, and what the other nodes advertise about theirs.
pub(super) struct Links<'a> {
    draft: &'a Draft<'a>,
    host: &'a Subnets,
    underlay: &'a str,
}

impl<'a> Links<'a> {
    pub(super) fn new(draft: &'a Draft<'a>, underlay: &'a str) -> Self {
        Self { draft, host: &draft.host.subnets, underlay }
    }

    /// Returns this node's interface for an address, or `None` if it has none of the named ones.
    pub(super) fn interface_for<'b>(&'b self, wanted: &'b Announcement) -> Option<&'b str> {
        if !wanted.interfaces.is_empty() {
            let is_around = |name: &String| {
                self.host
                    .shared
                    .iter()
                    .any(|own| own.interface == *name && own.address.contains(wanted.address))
            };
            let up = wanted.interfaces.iter().filter(|name| self.host.up.contains(*name));
            return up.min_by_key(|name| !is_around(name)).map(String::as_str);
        }
        let around = self.host.shared.iter();
        let around = around.filter(|own| own.mac.is_some() && own.address.contains(wanted.address));
        let best = around.min_by_key(|subnet| subnet.interface != self.underlay);
        Some(best.map_or(self.underlay, |subnet| &subnet.interface))
    }

    /// Whether the node `id` has one of the `interfaces`, or none is required.
    pub(super) fn has_any(&self, id: NodeId, interfaces: &[String]) -> bool {
        let is_missing =
            |name| self.attributes(id).is_some_and(|node| node.missing_interfaces.contains(name));
        interfaces.is_empty() || !interfaces.iter().all(is_missing)
    }

    /// Whether the node `id` has a subnet that contains `address`.
    pub(super) fn is_attached(
        &self,
        id: NodeId,
        underlay: Option<&IpAddr>,
        address: IpAddr,
    ) -> bool {
        // A restarting node may not have advertised its subnets yet.
        let shared = self.draft.own.pool_subnets.iter();
        let shared = shared.filter(|subnet| underlay.is_some_and(|ip| subnet.contains(*ip)));
        self.subnets(id).iter().chain(shared).any(|subnet| subnet.contains(address))
    }

    /// Returns the address by which the MAC address of the node `id` is resolved on `interface`.
    /// Linux also answers ARP for its `underlay` address on a link without addresses.
    pub(super) fn address_on(&self, interface: &str, id: NodeId, underlay: IpAddr) -> IpAddr {
        let is_on_link = |address: &IpAddr| {
            let mut own = self.host.shared.iter();
            own.any(|subnet| subnet.interface == interface && subnet.address.contains(*address))
        };
        let advertised = self.subnets(id).iter().map(IpNetwork::ip);
        let mut all = [underlay].into_iter().chain(advertised).chain(self.private_address(id));
        all.find(is_on_link).unwrap_or(underlay)
    }

    /// Returns the address of a node behind the same NAT router. Nothing answers ARP for its alias.
    fn private_address(&self, id: NodeId) -> Option<IpAddr> {
        let node = self.attributes(id)?;
        let link = node.private_link.as_ref()?;
        (node.site == self.draft.own.site).then_some(link.address)
    }

    fn subnets(&self, id: NodeId) -> &[IpNetwork] {
        self.attributes(id).map_or(&[], |node| &node.pool_subnets)
    }

    fn attributes(&self, id: NodeId) -> Option<&Attributes> {
        self.draft.attributes_of(id)
    }
}
