//! Which traffic gets which egress address, and where.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::EgressAddress;
use overlay::node_id::NodeId;
use vswitch::tables::{EgressPath, EgressTable};

use super::Address;
use super::rules::{EgressRules, Rule};
use crate::addresses::{Addresses, everything};
use crate::compile::egress::{Attached, Selection};
use crate::draft::Draft;

/// The routes for the pods that have an egress address.
#[derive(Debug, Default)]
pub struct EgressRoutes {
    /// Those pods.
    pub selection: Selection,
    /// The rules for the host.
    pub rules: Arc<EgressRules>,
    pub(crate) table: Arc<EgressTable>,
    basis: Basis,
}

/// What the routes are made from. A holder's selection takes a pass over all pods, so they are made
/// again only if this differs.
#[derive(Debug, Default, PartialEq, Eq)]
struct Basis {
    objects: Vec<EgressAddress>,
    pods_version: u64,
    attached: Vec<Attached>,
    awaiting_object: BTreeSet<IpAddr>,
    /// The addresses without a conflict.
    usable: BTreeSet<IpAddr>,
    /// Those that this node holds.
    held: BTreeSet<IpAddr>,
    /// The path for each address that has a holder.
    paths: BTreeMap<IpAddr, EgressPath>,
    node_addresses: BTreeSet<IpAddr>,
    host_addresses: BTreeSet<IpAddr>,
}

pub(super) fn plan(
    draft: &Draft<'_>,
    of_nodes: &Addresses,
    addresses: &BTreeMap<IpAddr, Address>,
    previous: &Arc<EgressRoutes>,
) -> Arc<EgressRoutes> {
    let path_to = |holder: NodeId| match holder == draft.id() {
        true => (draft.host.has_rules == Some(true)).then_some(EgressPath::Host),
        false => Some(EgressPath::Node(draft.map.members.get(&holder)?.underlay)),
    };
    let paths =
        addresses.iter().filter_map(|(ip, state)| Some((*ip, path_to(state.tenure.holder()?)?)));
    let usable = addresses.iter().filter(|(_, state)| state.conflict.is_none());

    let basis = Basis {
        objects: draft.state.egress_addresses().to_vec(),
        pods_version: draft.compiled.pods_version(),
        attached: draft.ports.allocations.clone(),
        awaiting_object: draft.awaiting_object.clone(),
        usable: usable.map(|(address, _)| *address).collect(),
        held: draft.own.egress.keys().copied().collect(),
        paths: paths.collect(),
        node_addresses: of_nodes.all().collect(),
        host_addresses: draft.host.addresses.clone(),
    };
    if basis == previous.basis {
        return Arc::clone(previous);
    }

    let is_held =
        |object: &EgressAddress| object.addresses.iter().any(|ip| basis.held.contains(ip));
    let selection = Selection::new(draft.state, &basis.attached, &basis.awaiting_object, is_held);
    Arc::new(EgressRoutes::new(basis, selection))
}

impl EgressRoutes {
    fn new(basis: Basis, selection: Selection) -> Self {
        let mut table = EgressTable::new(basis.node_addresses.iter().copied());
        let mut rules = Vec::new();
        for any in everything() {
            let is_ipv4 = any.is_ipv4();
            let mut push =
                |pods: &BTreeSet<IpAddr>, destinations: Vec<_>, address: Option<_>, path| {
                    if !destinations.is_empty() {
                        let pods =
                            pods.iter().copied().filter(|pod| pod.is_ipv4() == is_ipv4).collect();
                        table.push(&pods, &destinations, path);
                        let is_held = address.is_some_and(|address| basis.held.contains(&address));
                        rules.push(Rule { pods, destinations, address, is_held });
                    }
                };

            push(&selection.pending, vec![any], None, EgressPath::Pending);
            for (object, pods) in basis.objects.iter().zip(&selection.by_object) {
                let address = object.address(is_ipv4);
                let path = match address.map(|address| basis.paths.get(&address)) {
                    Some(Some(path)) => *path,
                    None if !object.is_substitute() => EgressPath::NoAddress,
                    Some(None) | None => EgressPath::NoHolder,
                };
                let usable = address.filter(|address| basis.usable.contains(address));
                push(pods, object.destinations_of(is_ipv4), usable, path);
            }
        }

        let exempt = &basis.node_addresses | &basis.host_addresses;
        let rules = Arc::new(EgressRules { rules, exempt });
        Self { selection, rules, table: Arc::new(table), basis }
    }
}
