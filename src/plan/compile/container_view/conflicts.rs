//! The conflicts between a container's network and its surroundings, for `weft status`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use conf::cluster::ClusterState;
use ipam::Ipam;

use super::members::Local;
use crate::compile::subnet_addresses::full_subnet;
use crate::inputs::membership::{self, MOVED, Membership};

/// Describes a fixed address that a local container shares with one that is not its replica.
pub fn duplicate_address(ipam: &Ipam, state: &ClusterState) -> Option<String> {
    let local = Vec::from_iter(
        ipam.iter().filter_map(membership::of_interface).filter(|own| !own.fixed.is_empty()),
    );
    if local.is_empty() {
        return None;
    }

    let mut all = state.pods().flat_map(|pod| Membership::all(&pod.labels));
    all.find_map(|other| local.iter().find_map(|own| conflict(own, &other)))
}

/// Describes a local container with a way out of a network that is internal on another host.
pub fn open_member(ipam: &Ipam, state: &ClusterState) -> Option<String> {
    let local = ipam.iter().filter_map(membership::of_interface);
    let open = Vec::from_iter(local.filter(|own| !own.is_internal));
    if open.is_empty() {
        return None;
    }

    let all = state.pods().flat_map(|pod| Membership::all(&pod.labels));
    let mut internal = all.filter(|other| other.is_internal);
    let own = internal.find_map(|other| open.iter().find(|own| own.network == other.network))?;
    Some(format!(
        "the container {} reaches external hosts, because the network {} is internal only on other \
         hosts. Create it with the same options on all of them",
        own.aliases.first()?,
        own.network
    ))
}

/// Describes a Service that the containers of a local network miss, because it lies in their subnet.
pub fn hidden_service(ipam: &Ipam, state: &ClusterState) -> Option<String> {
    let mut subnets = BTreeMap::new();
    for own in ipam.iter().filter_map(membership::of_interface) {
        subnets.extend(membership::subnets_of(&own).map(|subnet| (*subnet, own.network.clone())));
    }

    subnets.into_iter().find_map(|(subnet, network)| {
        let is_inside = |address: &IpAddr| subnet.contains(*address);
        let service = state.services().find(|view| view.cluster_ips.iter().any(is_inside))?;
        Some(format!(
            "the containers of the network {network} cannot reach the Service {}, because its \
             cluster IP is in their subnet. Give it another `clusterIP`",
            service.service.id
        ))
    })
}

/// Describes a local network whose subnet the host also has, as on a bridge that Docker has given it.
pub fn shared_subnet(ipam: &Ipam, of_host: &BTreeSet<IpAddr>) -> Option<String> {
    Local::all(ipam).iter().find_map(|interface| {
        let is_inside = |address: &&IpAddr| interface.subnets().any(|it| it.contains(**address));
        Some(format!(
            "the host has {} in the subnet of the network {}, so neither it nor the containers reach both \
             networks. Give one of the two another subnet",
            of_host.iter().find(is_inside)?,
            interface.own.network
        ))
    })
}

/// Describes a local container for which a subnet has had no room, or that has had to move.
pub fn missing_address(ipam: &Ipam) -> Option<String> {
    ipam.iter().find_map(|held| {
        let own = membership::of_interface(held)?;
        let name = own.aliases.first()?;
        let network = &own.network;

        if let Some(subnet) = full_subnet(&own) {
            return Some(format!(
                "the container {name} has no address in the full subnet {subnet} of the network \
                 {network}, so others see its pod address. Enlarge the subnet"
            ));
        }
        held.record.labels.contains_key(MOVED).then(|| {
            format!(
                "the container {name} has lost its first address in the network {network} to another, \
                 and its programs may still use it. Restart it, and keep fixed addresses outside the `ip_range`"
            )
        })
    })
}

/// Replicas have a name in common.
fn conflict(own: &Membership, other: &Membership) -> Option<String> {
    let address = own.fixed.iter().find(|address| other.fixed.contains(address))?;
    let is_replica = own.aliases.iter().any(|alias| other.aliases.contains(alias));
    let (name, other_name) = (own.aliases.first()?, other.aliases.first()?);
    (own.network == other.network && !is_replica).then(|| {
        format!(
            "the containers {name} and {other_name} both have {address} in the network {}, so \
             each host reaches only one of them. Change one address",
            own.network
        )
    })
}
