//! The addresses that this node announces with ARP, neighbor discovery and BGP, whatever they are
//! for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::subnet::SubnetMap;
use tokio::sync::watch;

use super::links::Links;
use crate::control::context::Context;
use crate::control::diagnostics::Subject;
use crate::control::node::NodeState;
use announce::{Incumbents, Plan, Plans, Report, Wanted, rank, replace};
use api::LeasePhase;
use kernel::host::subnets::Subnets;
use plan::inputs::peer_capabilities::PeerCapabilities;

/// Maximum number of interfaces on which a node announces.
const INTERFACES_MAX: usize = 64;

/// An address to announce. All nodes must derive the same one, because each elects by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::control) struct Announcement {
    pub(in crate::control) address: IpAddr,
    /// The nodes that may announce it: some of [`live_nodes`].
    pub(in crate::control) eligible: BTreeSet<NodeId>,
    /// Those that can carry its traffic now. If none can, one still answers ARP, so that connections
    /// fail at once.
    pub(in crate::control) serving: BTreeSet<NodeId>,
    /// A node uses the first of these that it has, and needs one to be elected. Without any, it uses
    /// the interface whose subnet contains the address, or else the underlay.
    pub(in crate::control) interfaces: Vec<String>,
    /// Whether one elected node answers ARP and neighbor discovery.
    pub(in crate::control) layer2: bool,
    /// Whether every serving node announces it over BGP.
    pub(in crate::control) bgp: bool,
}

/// What may be announced later. A node advertises its links for these from the start, so that it
/// keeps its addresses while it loads the objects.
#[derive(Debug, Default)]
pub(in crate::control) struct Expected {
    pub(super) ranges: Vec<IpNetwork>,
    pub(super) interfaces: BTreeSet<String>,
}

/// The input and the results of the announcements.
#[derive(Debug, Default)]
pub(in crate::control) struct Announcer {
    expected: Expected,
    list: Vec<Announcement>,
    /// Whether the host interface exists. Other nodes do not know, so it cannot affect the election.
    has_host: bool,
    plans: watch::Sender<Plans>,
    incumbents: watch::Sender<Incumbents>,
    /// The plan of one interface, preferably the underlay, for `Control::plans`.
    main_plan: watch::Sender<Arc<Plan>>,
    /// The first candidate for each address whose interface this node lacks.
    elsewhere: BTreeMap<IpAddr, Option<NodeId>>,
    report: Report,
}

/// Returns the nodes that can announce, with their names and underlay addresses.
pub(in crate::control) fn live_nodes<'a>(
    cx: &'a Context,
    node: &'a NodeState,
) -> impl Iterator<Item = (NodeId, &'a str, IpAddr)> {
    let others = node.map().reachable(cx.identity.id);
    let others = others.filter(|member| PeerCapabilities::of(member).runs_weft);
    // A node without a subnet may not have joined the cluster.
    let own = node.underlay().filter(|_| node.phase() == LeasePhase::Held);
    (others.map(|member| (member.id, member.name.as_str(), member.underlay)))
        .chain(own.map(|underlay| (cx.identity.id, cx.identity.name.as_str(), underlay.address)))
}

impl Announcer {
    pub(super) fn new(expected: Expected) -> Self {
        Self { expected, ..Self::default() }
    }

    pub(in crate::control) fn plans(
        &self,
    ) -> (watch::Receiver<Plans>, watch::Receiver<Incumbents>) {
        (self.plans.subscribe(), self.incumbents.subscribe())
    }

    pub(in crate::control) fn set_incumbents(&self, incumbents: Incumbents) {
        self.incumbents.send_if_modified(|old| replace(old, incumbents));
    }

    pub(in crate::control) fn main_plan(&self) -> watch::Receiver<Arc<Plan>> {
        self.main_plan.subscribe()
    }

    pub(in crate::control) fn list(&self) -> &[Announcement] {
        &self.list
    }

    pub(super) fn find(&self, address: IpAddr) -> Option<&Announcement> {
        self.list.get(self.list.binary_search_by_key(&address, |wanted| wanted.address).ok()?)
    }

    /// Returns the addresses that the node `own` may announce over BGP, each with whether it can
    /// serve their traffic now.
    pub(in crate::control) fn routes(&self, own: NodeId) -> impl Iterator<Item = (IpAddr, bool)> {
        let routed =
            self.list.iter().filter(move |wanted| wanted.bgp && wanted.eligible.contains(&own));
        routed.map(move |wanted| (wanted.address, self.has_host && wanted.serving.contains(&own)))
    }

    /// Returns the node that answers ARP for `address`: `Some(None)` if no node is eligible, and
    /// `None` before the election.
    pub(in crate::control) fn holder(&self, address: IpAddr) -> Option<Option<NodeId>> {
        self.elsewhere.get(&address).or_else(|| self.report.holders.get(&address)).copied()
    }

    /// Replaces all announcements. Each address must appear once.
    pub(super) fn set(
        &mut self,
        cx: &mut Context,
        node: &NodeState,
        host: &Subnets,
        has_host: bool,
        mut list: Vec<Announcement>,
    ) {
        // An address may be a node's by mistake.
        let of_nodes =
            BTreeSet::from_iter(node.map().members.values().map(|member| member.underlay));
        list.retain(|wanted| node.underlay().is_some() && !of_nodes.contains(&wanted.address));
        list.sort_by_key(|wanted| wanted.address);
        (self.list, self.has_host) = (list, has_host);
        self.elsewhere.clear();
        let (plans, problem) = match node.underlay() {
            Some(underlay) => {
                Links::advertise(cx, host, &self.expected, &self.list);
                self.plan(cx, node, &Links::new(cx, host, &underlay.interface))
            }
            None => (Plans::new(), None),
        };
        cx.diagnostics.set_problem(Subject::AnnouncerLinks, problem);
        let main = node.underlay().and_then(|underlay| plans.get(&underlay.interface));
        let main = main.or_else(|| plans.values().next()).cloned().unwrap_or_default();
        self.main_plan.send_if_modified(|old| replace(old, main));
        self.plans.send_if_modified(|old| replace(old, plans));
    }

    /// Returns the plan of each interface, and why an address is in none on any node.
    fn plan(
        &mut self,
        cx: &Context,
        node: &NodeState,
        links: &Links<'_>,
    ) -> (Plans, Option<String>) {
        let own = cx.identity.id;
        let mut peers = node.map().reachable(own);
        let is_agreed = !peers.any(|member| PeerCapabilities::of(member).elects_any_announcer);
        let underlays = BTreeMap::from_iter(live_nodes(cx, node).map(|(id, _, ip)| (id, ip)));
        let (mut by_interface, mut problem) = (BTreeMap::<&str, Wanted>::new(), None);
        for wanted in self.list.iter().filter(|wanted| wanted.layer2) {
            let Announcement { address, eligible, serving, interfaces, .. } = wanted;
            let mut candidates = eligible.clone();
            candidates.retain(|id| links.has_any(*id, interfaces));
            if candidates.is_empty() && !eligible.is_empty() {
                problem.get_or_insert_with(|| {
                    format!(
                        "{address} is not announced on its link: no eligible node has the interface {} \
                         up. Add the interface, or correct its name",
                        interfaces.join(" or ")
                    )
                });
            }
            let is_attached = |id: &NodeId| links.is_attached(*id, underlays.get(id), *address);
            let is_routed = wanted.bgp && cx.config.bgp.is_enabled();
            if is_agreed
                && !is_routed
                && interfaces.is_empty()
                && !candidates.is_empty()
                && !candidates.iter().any(is_attached)
                && underlays.keys().any(is_attached)
            {
                problem.get_or_insert_with(|| {
                    format!(
                        "{address} is unreachable on its link: only nodes without an address in its subnet may announce it. \
                         Run the Service's pods on a node with that subnet, or set externalTrafficPolicy to Cluster"
                    )
                });
            }
            if is_agreed {
                prefer(&mut candidates, |id| serving.contains(id));
                prefer(&mut candidates, is_attached);
            }
            let Some(interface) = links.interface_for(wanted) else {
                self.elsewhere.insert(*address, rank(*address, &candidates).first().copied());
                continue;
            };
            if by_interface.len() < INTERFACES_MAX || by_interface.contains_key(interface) {
                by_interface.entry(interface).or_default().addresses.insert(*address, candidates);
            } else {
                problem = Some(format!(
                    "{address} is not announced on {interface}: a node announces on at most \
                     {INTERFACES_MAX} interfaces"
                ));
            }
        }
        let plans = by_interface.into_iter().map(|(interface, mut wanted)| {
            wanted.nodes = underlays
                .iter()
                .map(|(id, ip)| (*id, links.address_on(interface, *id, *ip)))
                .collect();
            (interface.to_owned(), Arc::new(Plan { interface: Some(interface.to_owned()), wanted }))
        });
        (plans.collect(), problem)
    }

    /// Records the result of the elections and logs changes.
    pub(super) fn set_report(&mut self, cx: &mut Context, map: &SubnetMap, report: Report) {
        cx.diagnostics.set_problem(Subject::Announcing, report.problem.clone());
        for (address, holder) in &report.holders {
            if self.report.holders.get(address) != Some(holder) {
                let holder = holder.map_or_else(|| "none".to_owned(), |id| node_name(cx, map, id));
                tracing::info!(%address, holder, "announcer changed");
            }
        }
        self.report = report;
    }
}

/// Keeps only the preferred candidates, if there are any.
fn prefer(candidates: &mut BTreeSet<NodeId>, is_preferred: impl Fn(&NodeId) -> bool) {
    if candidates.iter().any(&is_preferred) {
        candidates.retain(is_preferred);
    }
}

pub(in crate::control) fn node_name(cx: &Context, map: &SubnetMap, id: NodeId) -> String {
    if id == cx.identity.id {
        return cx.identity.name.clone();
    }
    map.members.get(&id).map_or_else(|| id.to_string(), |member| member.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::attributes::Attributes;
    use crate::control::test_parts::{Parts, member};
    use kernel::host::subnets::Subnet;

    /// Plans for a node without pools that has `eth0`, `eth1` and many VLANs. Its peer `n2` lacks
    /// `vlan0`. Each address comes with the names of its interfaces.
    fn plan(addresses: &[(IpAddr, &str)]) -> (Announcer, Plans, Option<String>) {
        let Parts { cx, node, .. } = &mut Parts::new("").with_peer("weft/9");
        let subnet = |(interface, address): (&str, &str)| Subnet {
            interface: interface.to_owned(),
            address: address.parse().unwrap(),
            is_ethernet: true,
        };
        let host = Subnets {
            shared: [("eth0", "192.0.2.1/24"), ("eth1", "198.51.100.1/24")].map(subnet).into(),
            up: (0..=INTERFACES_MAX)
                .map(|ix| format!("vlan{ix}"))
                .chain(["eth0".into(), "eth1".into()])
                .collect(),
            ..Subnets::default()
        };
        let peer = member(2, "").id;
        let missing_interfaces = ["vlan0".to_owned()].into();
        cx.attributes
            .others
            .insert(peer, Attributes { missing_interfaces, ..Attributes::default() });
        let announcement = |(address, interfaces): &(IpAddr, &str)| Announcement {
            address: *address,
            eligible: [cx.identity.id, peer].into(),
            serving: BTreeSet::new(),
            interfaces: interfaces.split_whitespace().map(str::to_owned).collect(),
            layer2: true,
            bgp: false,
        };
        let mut announcer = Announcer {
            list: addresses.iter().map(announcement).collect(),
            ..Announcer::default()
        };
        Links::advertise(cx, &host, &announcer.expected, &announcer.list);
        let (plans, problem) = announcer.plan(cx, node, &Links::new(cx, &host, "eth0"));
        (announcer, plans, problem)
    }

    #[test]
    fn an_address_goes_to_its_named_interface_or_its_subnet_or_the_underlay() {
        for (address, named, interface, candidates) in [
            ([198, 51, 100, 9], "absent vlan1 vlan2", "vlan1", 1),
            ([203, 0, 113, 9], "vlan1", "vlan1", 2),
            ([203, 0, 113, 9], "vlan0", "vlan0", 1),
            ([198, 51, 100, 9], "", "eth1", 1),
            ([198, 51, 100, 9], "eth0 eth1", "eth1", 1),
            ([192, 0, 2, 9], "", "eth0", 2),
            ([203, 0, 113, 9], "", "eth0", 2),
        ] {
            let address = IpAddr::from(address);
            let (_, plans, problem) = plan(&[(address, named)]);
            assert_eq!((plans.len(), problem), (1, None));
            assert_eq!(
                plans[interface].wanted.addresses[&address].len(),
                candidates,
                "{address} {named}"
            );
        }
    }

    #[test]
    fn a_node_without_the_interface_leaves_the_address_to_others() {
        let address = IpAddr::from([203, 0, 113, 9]);
        let (announcer, plans, problem) = plan(&[(address, "absent")]);
        assert_eq!((plans.len(), problem), (0, None));
        assert_eq!(announcer.holder(address), Some(Some(member(2, "").id)));
    }

    #[test]
    fn interfaces_beyond_the_limit_are_reported() {
        let names = Vec::from_iter((0..=INTERFACES_MAX).map(|ix| format!("vlan{ix}")));
        let addresses = (1..).zip(&names).map(|(last, name)| ([203, 0, 113, last].into(), &**name));
        let (_, plans, problem) = plan(&Vec::from_iter(addresses));
        assert_eq!(plans.len(), INTERFACES_MAX);
        assert!(problem.unwrap().contains("at most 64 interfaces"));
    }
}
