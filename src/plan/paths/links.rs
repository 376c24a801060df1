//! The routes to linked clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use clusterset::gateway::LinkState;
use clusterset::link::{Gateway, Link, LinkId};
use clusterset::ranges::overlaps;
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::subnet::{Member, SubnetMap};

use super::tunnels::Tunnels;
use crate::draft::Draft;
use crate::inputs::attributes::Advertised;
use crate::lingering::Lingering;

/// How long a cluster keeps its endpoints after the last gateway has lost it. A restart takes less.
const PATIENCE: Duration = Duration::from_secs(5);

/// How long a cluster that was reachable keeps its endpoints after a start.
const START_GRACE: Duration = Duration::from_secs(8);

/// How this node reaches the linked clusters.
#[derive(Debug, Default)]
pub struct LinkRoutes {
    /// The links that are in effect.
    pub routes: BTreeMap<LinkId, LinkRoute>,
    /// Why others are not. Two nodes may have agreed on clashing links at the same time.
    pub clashes: BTreeMap<LinkId, String>,
    /// The ranges of removed links that stay unreachable.
    pub(super) quarantined: Vec<IpNetwork>,
    /// The links that have a working gateway, or have just had one.
    carried: Lingering<LinkId>,
}

/// How this node reaches one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkRoute {
    /// Whether its endpoints are in use.
    pub is_reachable: bool,
    pub(crate) ranges: Vec<IpNetwork>,
    pub(crate) via: Option<Via>,
    /// As this node has probed it.
    pub(crate) mtu: Option<u16>,
    /// The underlay addresses of the link's live gateways.
    pub(crate) gateways: Vec<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    Own,
    Node(IpAddr),
}

impl LinkRoutes {
    pub(crate) fn plan(draft: &Draft<'_>, tunnels: &Tunnels, previous: &Self) -> Self {
        let gateways = Gateways {
            own: draft.id(),
            map: draft.map,
            attributes: draft.attributes,
            down: &tunnels.down,
        };
        let mut links = Self { carried: previous.carried.clone(), ..Self::default() };
        for link in draft.links.values().filter(|link| link.peer.is_some()) {
            match clash(draft, link) {
                Some(why) => drop(links.clashes.insert(link.id, why)),
                None => drop(links.routes.insert(link.id, LinkRoute::to(link, gateways))),
            }
        }

        let carried = links.routes.iter().filter(|(_, route)| route.via.is_some());
        links.carried.follow(carried.map(|(id, _)| *id), PATIENCE, draft.now);
        let has_just_started = draft.run.is_starting || draft.now < draft.run.started + START_GRACE;
        for (id, route) in &mut links.routes {
            route.is_reachable = links.carried.contains(id)
                || (has_just_started && draft.stored.reachable_links.contains(id));
        }

        links.quarantined = quarantined(draft, &links.routes);
        links
    }
}

impl LinkRoute {
    fn to(link: &Link, gateways: Gateways<'_>) -> Self {
        let via = gateways.chosen(link).map(|member| match member.id == gateways.own {
            true => Via::Own,
            false => Via::Node(member.underlay),
        });
        Self {
            is_reachable: via.is_some(),
            ranges: link.local_ranges().collect(),
            via,
            mtu: gateways.attributes.own.links.get(&link.id).and_then(|state| state.mtu),
            gateways: gateways.live(link).map(|(member, _)| member.underlay).collect(),
        }
    }
}

/// Returns why a link cannot be in effect.
fn clash(draft: &Draft<'_>, link: &Link) -> Option<String> {
    let overlap = |other: IpNetwork| link.local_ranges().find(|range| overlaps(*range, other));
    if let Some(range) = draft.cluster_ranges().find_map(overlap) {
        return Some(format!("its range {range} overlaps this cluster's pods or Services"));
    }

    let mut earlier = draft.links.range(..link.id).map(|(_, other)| other);
    let other = earlier.find(|other| {
        other.title() == link.title() || other.local_ranges().find_map(overlap).is_some()
    })?;
    Some(format!("it has the name or a range of the link {}", other.id))
}

/// Returns the ranges of removed links, except those that are in use again.
fn quarantined(draft: &Draft<'_>, routes: &BTreeMap<LinkId, LinkRoute>) -> Vec<IpNetwork> {
    let mut taken = Vec::from_iter(routes.values().flat_map(|route| &route.ranges).copied());
    taken.extend(draft.cluster_ranges());
    taken.extend(draft.host.subnets.shared.iter().map(|subnet| subnet.address));

    let in_use = taken.len();
    for range in draft.removed_links {
        if !taken.iter().any(|other| overlaps(*other, *range)) {
            taken.push(*range);
        }
    }
    taken.split_off(in_use)
}

/// The state of this cluster's gateways.
#[derive(Debug, Clone, Copy)]
pub struct Gateways<'a> {
    /// This node.
    pub own: NodeId,
    /// All nodes.
    pub map: &'a SubnetMap,
    /// Their attributes.
    pub attributes: &'a Advertised,
    /// Those to which this node's path is down.
    pub down: &'a BTreeSet<NodeId>,
}

impl<'a> Gateways<'a> {
    /// Returns a gateway's node while it is alive.
    pub fn member(self, gateway: &Gateway) -> Option<&'a Member> {
        let mut members = self.map.members.values();
        members.find(|member| member.name == gateway.node && member.state.is_active())
    }

    /// Returns a link's live gateways in their order, each with its view of the link.
    pub fn live(self, link: &'a Link) -> impl Iterator<Item = (&'a Member, Option<&'a LinkState>)> {
        let members = link.own.gateways.iter().filter_map(move |gateway| self.member(gateway));
        members.map(move |member| {
            let attributes = self.attributes.of(member.id, self.own);
            (member, attributes.and_then(|attributes| attributes.links.get(&link.id)))
        })
    }

    /// Returns those that carry the link, and that this node reaches.
    pub fn carriers(self, link: &'a Link) -> impl Iterator<Item = &'a Member> {
        let up =
            self.live(link).filter(|(_, state)| state.is_some_and(|state| state.via.is_some()));
        up.map(|(member, _)| member).filter(move |member| !self.down.contains(&member.id))
    }

    /// Returns the gateway through which this node sends. The nodes spread over all of them.
    pub fn chosen(self, link: &'a Link) -> Option<&'a Member> {
        let carriers = Vec::from_iter(self.carriers(link));
        let spread = usize::from(self.own.vtep_mac().0[5]).checked_rem(carriers.len())?;
        Some(carriers.iter().find(|member| member.id == self.own).unwrap_or(&carriers[spread]))
    }
}
