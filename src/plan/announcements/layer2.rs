//! The candidates and the interface for each address that is announced by ARP and neighbor discovery.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use overlay::node_id::NodeId;

use super::election::{Plan, Plans, Wanted, rank};
use super::links::Links;
use super::{Announcement, sites};
use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;

/// Maximum number of interfaces on which a node announces.
const INTERFACES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Layer2 {
    pub(super) plans: Plans,
    /// The first candidate for each address whose interface this node lacks.
    pub(super) elsewhere: BTreeMap<IpAddr, Option<NodeId>>,
    /// Why an address is in no plan on any node.
    pub(super) problem: Option<String>,
}

pub(super) fn plan(draft: &Draft<'_>, links: &Links<'_>, list: &[Announcement]) -> Layer2 {
    let mut layer2 = Layer2::default();
    if list.is_empty() {
        return layer2;
    }

    let is_agreed = !draft.peers().any(|member| PeerCapabilities::of(member).elects_any_announcer);
    let is_by_site = sites::are_considered(draft);
    let underlays = BTreeMap::from_iter(draft.live_nodes().map(|node| (node.id, node.underlay)));
    let mut by_interface = BTreeMap::<&str, Wanted>::new();
    for wanted in list.iter().filter(|wanted| wanted.layer2) {
        let Announcement { address, eligible, serving, interfaces, .. } = wanted;
        let mut candidates = eligible.clone();
        candidates.retain(|id| links.has_any(*id, interfaces));
        if candidates.is_empty() && !eligible.is_empty() {
            layer2.problem.get_or_insert_with(|| {
                format!(
                    "{address} is not announced on its link: no eligible node has the interface {} \
                     up. Add the interface, or correct its name",
                    interfaces.join(" or ")
                )
            });
        }

        let is_attached = |id: &NodeId| links.is_attached(*id, underlays.get(id), *address);
        let is_routed = wanted.bgp && draft.config.bgp.is_enabled();
        if is_agreed
            && !is_routed
            && interfaces.is_empty()
            && !candidates.is_empty()
            && !candidates.iter().any(is_attached)
            && underlays.keys().any(is_attached)
        {
            layer2.problem.get_or_insert_with(|| {
                format!(
                    "{address} is unreachable on its link: only nodes without an address in its subnet may announce it. \
                     Run the Service's pods on a node with that subnet, or set externalTrafficPolicy to Cluster"
                )
            });
        }
        if let Some(problem) = sites::keep_one(draft, *address, &mut candidates, is_attached) {
            layer2.problem.get_or_insert(problem);
        }
        if is_by_site && interfaces.is_empty() {
            prefer(&mut candidates, |id| {
                is_attached(id) || !sites::is_hidden(draft, *id, *address)
            });
        }
        if !is_routed
            && interfaces.is_empty()
            && !underlays.keys().any(is_attached)
            && let Some(problem) = sites::describe_unplaced(draft, *address, &candidates)
        {
            layer2.problem.get_or_insert(problem);
        }
        if is_agreed {
            prefer(&mut candidates, |id| serving.contains(id));
            prefer(&mut candidates, is_attached);
        }

        let mut subnets = draft.host.subnets.shared.iter();
        if let Some(subnet) = subnets.find(|subnet| subnet.broadcast() == Some(*address)) {
            layer2.problem.get_or_insert_with(|| {
                format!(
                    "{address} is the broadcast address of {}/{}, so clients cannot use it. Take it out of its pool",
                    subnet.address.network(),
                    subnet.address.prefix()
                )
            });
        }

        let Some(interface) = links.interface_for(wanted) else {
            layer2.elsewhere.insert(*address, rank(*address, &candidates).first().copied());
            continue;
        };
        if by_interface.len() < INTERFACES_MAX || by_interface.contains_key(interface) {
            by_interface.entry(interface).or_default().addresses.insert(*address, candidates);
        } else {
            layer2.problem = Some(format!(
                "{address} is not announced on {interface}: a node announces on at most \
                 {INTERFACES_MAX} interfaces"
            ));
        }
    }

    let plans = by_interface.into_iter().map(|(interface, mut wanted)| {
        wanted.nodes =
            underlays.iter().map(|(id, ip)| (*id, links.address_on(interface, *id, *ip))).collect();
        (interface.to_owned(), Arc::new(Plan { interface: Some(interface.to_owned()), wanted }))
    });
    layer2.plans = plans.collect();
    layer2
}

/// Keeps only the preferred candidates, if there are any.
fn prefer(candidates: &mut BTreeSet<NodeId>, is_preferred: impl Fn(&NodeId) -> bool) {
    if candidates.iter().any(&is_preferred) {
        candidates.retain(is_preferred);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inputs::host::{Subnet, Subnets};
    use crate::testing::{Node, id};

    /// Plans for a node without pools that has `eth0`, `eth1` and many VLANs. Its peer `n2` lacks
    /// `vlan0`. Each address comes with the names of its interfaces.
    fn plan(addresses: &[(IpAddr, &str)]) -> Layer2 {
        plan_for(Node::new("").with_peer(2, "weft/9"), addresses)
    }

    fn plan_for(mut node: Node, addresses: &[(IpAddr, &str)]) -> Layer2 {
        let subnet = |(interface, address): (&str, &str)| Subnet {
            interface: interface.to_owned(),
            address: address.parse().unwrap(),
            mac: Some(vswitch::mac::Mac([2; 6])),
        };
        node.host.subnets = Subnets {
            shared: [("eth0", "192.0.2.1/24"), ("eth1", "198.51.100.1/24")].map(subnet).into(),
            up: (0..=INTERFACES_MAX)
                .map(|ix| format!("vlan{ix}"))
                .chain(["eth0".into(), "eth1".into()])
                .collect(),
            ..Subnets::default()
        };
        node.attributes_of(2).missing_interfaces = ["vlan0".to_owned()].into();
        let announcement = |(address, interfaces): &(IpAddr, &str)| Announcement {
            address: *address,
            eligible: [id(1), id(2)].into(),
            serving: BTreeSet::new(),
            interfaces: interfaces.split_whitespace().map(str::to_owned).collect(),
            layer2: true,
            bgp: false,
        };
        let list = Vec::from_iter(addresses.iter().map(announcement));
        node.with_draft(|draft| {
            super::super::links::advertise(draft, &list);
            super::plan(draft, &Links::new(draft, "eth0"), &list)
        })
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
            let Layer2 { plans, problem, .. } = plan(&[(address, named)]);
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
        let Layer2 { plans, problem, elsewhere } = plan(&[(address, "absent")]);
        assert_eq!((plans.len(), problem), (0, None));
        assert_eq!(elsewhere[&address], Some(id(2)));
    }

    #[test]
    fn a_node_behind_a_nat_router_leaves_a_public_address_to_others() {
        let site = IpAddr::from([198, 18, 0, 1]);
        let candidates = |address: [u8; 4], owns_site: bool| {
            let mut node = Node::new("").with_peer(2, "weft/9");
            node.attributes_of(2).site = Some(site);
            node.attributes_of(2).addresses.extend(owns_site.then_some(site));

            let Layer2 { plans, .. } = plan_for(node, &[(address.into(), "")]);
            plans["eth0"].wanted.addresses[&IpAddr::from(address)].clone()
        };

        assert_eq!(candidates([203, 0, 113, 9], false), [id(1)].into());
        assert_eq!(candidates([203, 0, 113, 9], true), [id(1), id(2)].into());
        assert_eq!(candidates([10, 9, 9, 9], false), [id(1), id(2)].into());
    }

    #[test]
    fn an_address_outside_all_subnets_is_reported_if_several_sites_may_announce_it() {
        for (address, named, is_reported) in [
            ("10.9.9.9", "", true),
            ("2001:db8::9", "", true),
            ("10.9.9.9", "vlan1", false),
            ("198.51.100.9", "", false),
            ("203.0.113.9", "", false),
        ] {
            let mut node = Node::new("").with_peer(2, "weft/9");
            node.attributes_of(2).site = Some([198, 18, 0, 1].into());

            let problem = plan_for(node, &[(address.parse().unwrap(), named)]).problem;
            assert_eq!(problem.is_some(), is_reported, "{address}: {problem:?}");
        }
        assert_eq!(plan(&[([10, 9, 9, 9].into(), "")]).problem, None);
    }

    #[test]
    fn a_broadcast_address_is_reported() {
        let problem = plan(&[([198, 51, 100, 255].into(), "")]).problem.unwrap();
        assert!(problem.contains("broadcast address of 198.51.100.0/24"), "{problem}");
    }

    #[test]
    fn interfaces_beyond_the_limit_are_reported() {
        let names = Vec::from_iter((0..=INTERFACES_MAX).map(|ix| format!("vlan{ix}")));
        let addresses = (1..).zip(&names).map(|(last, name)| ([203, 0, 113, last].into(), &**name));
        let Layer2 { plans, problem, .. } = plan(&Vec::from_iter(addresses));
        assert_eq!(plans.len(), INTERFACES_MAX);
        assert!(problem.unwrap().contains("at most 64 interfaces"));
    }
}
