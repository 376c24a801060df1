//! The link on which LoadBalancer IPs are announced, and the nodes that are attached to it.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use overlay::config::overlaps;
use overlay::node_id::NodeId;

use crate::announce::Plan;
use crate::control::context::Context;
use crate::control::diagnostics::Subject;
use crate::host::subnets::Subnet;

/// Maximum number of subnets that a node advertises.
const SUBNETS_MAX: usize = 16;

/// Moves `plan` from the underlay to the interface whose subnets have the pool, and advertises these.
pub(super) fn select_interface(cx: &mut Context, subnets: &[Subnet], plan: &mut Plan) {
    let Some(interface) = &mut plan.interface else { return };
    let pool = &cx.config.services.load_balancer_pool;
    let has =
        |subnet: &Subnet, range: &IpNetwork| subnet.is_ethernet && overlaps(subnet.address, *range);
    let is_on = |name: &str, range| {
        subnets.iter().any(|subnet| subnet.interface == name && has(subnet, range))
    };
    let with_pool = || subnets.iter().filter(|subnet| pool.iter().any(|range| has(subnet, range)));
    if !pool.iter().any(|range| is_on(interface, range))
        && let Some(other) = with_pool().next()
    {
        interface.clone_from(&other.interface);
    }
    let problem = pool.iter().filter(|range| !is_on(interface, range)).find_map(|range| {
        let other = &subnets.iter().find(|subnet| has(subnet, range))?.interface;
        Some(format!(
            "{range} in `load_balancer_pool` is on the subnet of {other}, but this node announces only on \
             {interface}. Use the addresses of one link, or a routed range"
        ))
    });
    let own = with_pool().filter(|subnet| subnet.interface == *interface);
    let own = own.map(|subnet| subnet.address).take(SUBNETS_MAX).collect();
    cx.attributes.edit(|attributes| attributes.pool_subnets = own);
    cx.diagnostics.set_problem(Subject::PoolLink, problem);
}

/// Leaves each address to the candidates on its subnet, if there are any. They are probed there too.
pub(super) fn prefer_attached(cx: &Context, plan: &mut Plan) {
    let subnets_of = |id: &NodeId| match *id == cx.identity.id {
        true => &cx.attributes.own.pool_subnets[..],
        false => {
            cx.attributes.others.get(id).map_or(&[][..], |attributes| &attributes.pool_subnets)
        }
    };
    // A restarting node may not have advertised its subnets yet.
    let is_attached = |id: &NodeId, underlay: Option<&IpAddr>, address: IpAddr| {
        let shared = subnets_of(&cx.identity.id).iter();
        let shared = shared.filter(|subnet| underlay.is_some_and(|own| subnet.contains(*own)));
        subnets_of(id).iter().chain(shared).any(|subnet| subnet.contains(address))
    };
    for (address, candidates) in &mut plan.wanted.addresses {
        let is_attached = |id: &NodeId| is_attached(id, plan.wanted.nodes.get(id), *address);
        if candidates.iter().any(is_attached) {
            candidates.retain(is_attached);
        }
    }
    for (id, address) in &mut plan.wanted.nodes {
        let subnets = subnets_of(id);
        if let Some(first) =
            subnets.first().filter(|_| subnets.iter().all(|own| own.ip() != *address))
        {
            *address = first.ip();
        }
    }
}
