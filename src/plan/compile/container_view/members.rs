//! The members of the containers' networks, with their addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use conf::cluster::{ClusterState, Labels, PodFact};
use ipam::{Allocation, Ipam};
use ipnetwork::IpNetwork;
use vswitch::service::Protocol;

use crate::inputs::membership::{self, Membership};

/// The members of a network on all nodes.
#[derive(Debug, Default)]
pub(super) struct Members {
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) fixed: BTreeMap<IpAddr, IpAddr>,
    pub(super) added: BTreeMap<IpAddr, IpAddr>,
}

/// A local container's interface.
pub(super) struct Local<'a> {
    pub(super) held: &'a Allocation,
    pub(super) own: Membership,
}

impl Local<'_> {
    pub(super) fn all(ipam: &Ipam) -> Vec<Local<'_>> {
        let of = |held| Some(Local { held, own: membership::of_interface(held)? });
        ipam.iter().filter_map(of).collect()
    }

    pub(super) fn subnets(&self) -> impl Iterator<Item = IpNetwork> {
        membership::subnets_of(&self.own).flat_map(|it| IpNetwork::new(it.network(), it.prefix()))
    }

    /// Pairs addresses in the network with its real ones.
    pub(super) fn paired(&self, addresses: Vec<IpAddr>) -> BTreeMap<IpAddr, IpAddr> {
        pair(addresses, &Vec::from_iter(self.held.addresses())).collect()
    }
}

/// Returns the members of each network, by its name.
pub(super) fn networks(
    local: &[Local<'_>],
    state: &ClusterState,
    arriving: &[PodFact],
) -> BTreeMap<String, Members> {
    let mut networks = BTreeMap::<String, Members>::new();
    let mut add = |labels: &Labels, all_addresses: &[IpAddr]| {
        for own in Membership::all(labels) {
            let addresses = Vec::from_iter(own.addresses_among(all_addresses));
            let added = membership::added(labels, &own.network);

            let members = networks.entry(own.network).or_default();
            members.fixed.extend(pair(own.fixed, &addresses));
            members.added.extend(pair(added, &addresses));
            members.addresses.extend(addresses);
        }
    };
    state.pods().for_each(|pod| add(&pod.labels, &pod.addresses));
    arriving.iter().for_each(|pod| add(&pod.labels, &pod.addresses));

    // If a service runs on several hosts, each host uses its own replica.
    for interface in local {
        let members = networks.entry(interface.own.network.clone()).or_default();
        members.fixed.extend(interface.paired(interface.own.fixed.clone()));
        members.added.extend(interface.paired(membership::added_to(interface.held)));
    }
    networks
}

/// Returns the containers that publish a UDP port, by each address of their hosts. The container that has
/// the `own` addresses is omitted.
pub(super) fn udp_publishers(
    state: &ClusterState,
    own: &[IpAddr],
) -> BTreeMap<IpAddr, BTreeSet<IpAddr>> {
    let mut by_host = BTreeMap::<IpAddr, BTreeSet<IpAddr>>::new();
    for pod in state.pods() {
        let Some(node) = &pod.node else { continue };
        let scopes = ["", membership::FOR_SITE].into_iter();
        let mut ports = scopes.flat_map(|scope| membership::published_ports(&pod.labels, scope));
        let publishes_udp = ports.any(|(protocol, _)| protocol == Protocol::Udp.number());
        if !publishes_udp || pod.addresses.iter().any(|address| own.contains(address)) {
            continue;
        }

        for host in state.node_addresses(node).iter().copied().chain(state.further_addresses(node))
        {
            for address in pod.addresses.iter().filter(|it| it.is_ipv4() == host.is_ipv4()) {
                by_host.entry(host).or_default().insert(*address);
            }
        }
    }
    by_host
}

/// Pairs each `fixed` address with the `real` one of its family.
pub(super) fn pair(
    fixed: impl IntoIterator<Item = IpAddr>,
    real: &[IpAddr],
) -> impl Iterator<Item = (IpAddr, IpAddr)> {
    fixed.into_iter().filter_map(|fixed| {
        Some((fixed, *real.iter().find(|real| real.is_ipv4() == fixed.is_ipv4())?))
    })
}
