//! What a container must know about the other members of its networks. No I/O.
//!
//! A bridge has a subnet, which selects the interface for each neighbor and holds the fixed addresses.
//! Weft's networks share the pod subnets, so a container gets both by address instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use conf::cluster::ClusterState;
use ipam::Ipam;
use ipnetwork::IpNetwork;

use crate::inputs::membership::{self, Membership};

/// One interface of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceView {
    pub mac: [u8; 6],
    pub addresses: Vec<IpAddr>,
    pub gateways: Vec<IpAddr>,
    /// The host's addresses that stand behind the gateway of a declared subnet.
    pub host: Vec<IpAddr>,
    /// The members of its network, unless it is the first interface, which reaches all other pods.
    pub peers: BTreeSet<IpAddr>,
    pub subnets: Vec<IpNetwork>,
    /// The real address behind each fixed one in the network, including its own.
    pub fixed: BTreeMap<IpAddr, IpAddr>,
}

impl InterfaceView {
    /// Returns the address in the network of each member that has one, by its real address.
    pub fn member_addresses(&self) -> impl Iterator<Item = (IpAddr, IpAddr)> {
        let of_members = self.fixed.iter().filter(|(_, real)| !self.host.contains(real));
        of_members.map(|(fixed, real)| (*real, *fixed))
    }
}

/// The members of a network on all nodes.
#[derive(Debug, Default)]
struct Members {
    addresses: BTreeSet<IpAddr>,
    fixed: BTreeMap<IpAddr, IpAddr>,
}

/// Returns the interfaces in each network namespace that needs more than an ordinary pod's routes.
pub fn compile(
    ipam: &Ipam,
    state: &ClusterState,
    gateways: &[IpAddr],
    underlay: Option<IpAddr>,
) -> BTreeMap<PathBuf, Vec<InterfaceView>> {
    let mut local = Vec::from_iter(
        ipam.iter().filter_map(|held| Some((held, membership::of_interface(held)?))),
    );
    let mut views = BTreeMap::<PathBuf, Vec<InterfaceView>>::new();
    if local.is_empty() {
        return views;
    }
    let mut networks = BTreeMap::<String, Members>::new();
    for pod in state.pods() {
        for own in Membership::all(&pod.labels) {
            let addresses = Vec::from_iter(own.addresses_among(&pod.addresses));
            let members = networks.entry(own.network).or_default();
            members.fixed.extend(pair(own.fixed, &addresses));
            members.addresses.extend(addresses);
        }
    }
    // If a service runs on several hosts, each host uses its own replica.
    for (held, own) in &local {
        let members = networks.entry(own.network.clone()).or_default();
        members.fixed.extend(pair(own.fixed.clone(), &Vec::from_iter(held.addresses())));
    }
    // Unlike the gateways, the underlay address also has the NodePorts.
    let host = Vec::from_iter(underlay.iter().chain(gateways).copied());
    local.sort_by_key(|(held, _)| membership::rank(held));
    for (held, own) in local {
        let (Some(netns), Some(members)) = (held.record.port.netns(), networks.get(&own.network))
        else {
            continue;
        };
        let routers = membership::subnets_of(&own).filter_map(membership::gateway_of);
        let mut fixed = BTreeMap::from_iter(pair(routers, &host));
        let subnets =
            membership::subnets_of(&own).flat_map(|it| IpNetwork::new(it.network(), it.prefix()));
        fixed.extend(&members.fixed);
        let interfaces = views.entry(netns.path.clone()).or_default();
        interfaces.push(InterfaceView {
            mac: held.mac.0,
            addresses: held.addresses().collect(),
            gateways: gateways.to_vec(),
            peers: if interfaces.is_empty() { BTreeSet::new() } else { members.addresses.clone() },
            host: host.clone(),
            subnets: subnets.collect(),
            fixed,
        });
    }
    views.retain(|_, interfaces| !matches!(&interfaces[..], [only] if only.fixed.is_empty()));
    views
}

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

/// Pairs each `fixed` address with the `real` one of its family.
fn pair(
    fixed: impl IntoIterator<Item = IpAddr>,
    real: &[IpAddr],
) -> impl Iterator<Item = (IpAddr, IpAddr)> {
    fixed.into_iter().filter_map(|fixed| {
        Some((fixed, *real.iter().find(|real| real.is_ipv4() == fixed.is_ipv4())?))
    })
}
