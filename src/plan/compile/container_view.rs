//! What a container and its host must know about the members of its networks. No I/O.
//!
//! A bridge has a subnet, which selects the interface for each neighbor and holds the fixed addresses.
//! Weft's networks share the pod subnets, so a container gets both by address instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use conf::cluster::ClusterState;
use ipam::{Allocation, Ipam};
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
    /// Likewise for the addresses that programs in the members have added, such as keepalived.
    pub added: BTreeMap<IpAddr, IpAddr>,
}

impl InterfaceView {
    /// Returns its own addresses in the network, by the real ones.
    pub fn own_addresses(&self) -> impl Iterator<Item = (IpAddr, IpAddr)> {
        self.member_addresses().filter(|(real, _)| self.addresses.contains(real))
    }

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
    added: BTreeMap<IpAddr, IpAddr>,
}

/// A network with a subnet and a container on this host, which is then its gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostView {
    pub subnet: IpNetwork,
    /// The real address behind each member's address in it, on all nodes.
    pub members: BTreeMap<IpAddr, IpAddr>,
    /// The address in it of each local member, by its real address.
    pub local: BTreeMap<IpAddr, IpAddr>,
}

/// A local container's interface.
struct Local<'a> {
    held: &'a Allocation,
    own: Membership,
}

impl Local<'_> {
    fn all(ipam: &Ipam) -> Vec<Local<'_>> {
        let of = |held| Some(Local { held, own: membership::of_interface(held)? });
        ipam.iter().filter_map(of).collect()
    }

    fn subnets(&self) -> impl Iterator<Item = IpNetwork> {
        membership::subnets_of(&self.own).flat_map(|it| IpNetwork::new(it.network(), it.prefix()))
    }

    /// Pairs addresses in the network with its real ones.
    fn paired(&self, addresses: Vec<IpAddr>) -> BTreeMap<IpAddr, IpAddr> {
        pair(addresses, &Vec::from_iter(self.held.addresses())).collect()
    }
}

/// Returns the members of each network, by its name.
fn networks(local: &[Local<'_>], state: &ClusterState) -> BTreeMap<String, Members> {
    let mut networks = BTreeMap::<String, Members>::new();
    for pod in state.pods() {
        for own in Membership::all(&pod.labels) {
            let addresses = Vec::from_iter(own.addresses_among(&pod.addresses));
            let added = membership::added(&pod.labels, &own.network);

            let members = networks.entry(own.network).or_default();
            members.fixed.extend(pair(own.fixed, &addresses));
            members.added.extend(pair(added, &addresses));
            members.addresses.extend(addresses);
        }
    }

    // If a service runs on several hosts, each host uses its own replica.
    for interface in local {
        let members = networks.entry(interface.own.network.clone()).or_default();
        members.fixed.extend(interface.paired(interface.own.fixed.clone()));
        members.added.extend(interface.paired(membership::added_to(interface.held)));
    }
    networks
}

/// Returns the subnets of the local containers' networks.
pub fn of_host(ipam: &Ipam, state: &ClusterState) -> Vec<HostView> {
    let mut local = Local::all(ipam);
    local.retain(|interface| !interface.own.subnets.is_empty());
    if local.is_empty() {
        return Vec::new();
    }

    let networks = networks(&local, state);
    let mut views = BTreeMap::new();
    for interface in &local {
        let Some(members) = networks.get(&interface.own.network) else { continue };
        for subnet in interface.subnets() {
            let view = views.entry((&interface.own.network, subnet)).or_insert_with(|| {
                let mut all = members.added.clone();
                all.extend(&members.fixed);
                all.retain(|fixed, _| subnet.contains(*fixed));
                HostView { subnet, members: all, local: BTreeMap::new() }
            });

            let own = interface.paired(interface.own.fixed.clone()).into_iter();
            let inside = own.filter(|(fixed, real)| view.members.get(fixed) == Some(real));
            let inside = Vec::from_iter(inside.map(|(fixed, real)| (real, fixed)));
            view.local.extend(inside);
        }
    }
    views.into_values().collect()
}

/// Returns the interfaces in each network namespace that needs more than an ordinary pod's routes.
pub fn compile(
    ipam: &Ipam,
    state: &ClusterState,
    gateways: &[IpAddr],
    underlay: Option<IpAddr>,
) -> BTreeMap<PathBuf, Vec<InterfaceView>> {
    let mut local = Local::all(ipam);
    let mut views = BTreeMap::<PathBuf, Vec<InterfaceView>>::new();
    if local.is_empty() {
        return views;
    }

    let networks = networks(&local, state);
    // Unlike the gateways, the underlay address also has the NodePorts.
    let host = Vec::from_iter(underlay.iter().chain(gateways).copied());
    local.sort_by_key(|interface| membership::rank(interface.held));
    for interface in local {
        let Local { held, own } = &interface;
        let (Some(netns), Some(members)) = (held.record.port.netns(), networks.get(&own.network))
        else {
            continue;
        };
        let routers = membership::subnets_of(own).filter_map(membership::gateway_of);
        let mut fixed = BTreeMap::from_iter(pair(routers, &host));
        fixed.extend(&members.fixed);

        // During a failover, two members may have an added address.
        let mut added = members.added.clone();
        added.extend(interface.paired(membership::added_to(held)));
        added.retain(|address, _| !fixed.contains_key(address));

        let interfaces = views.entry(netns.path.clone()).or_default();
        interfaces.push(InterfaceView {
            mac: held.mac.0,
            addresses: held.addresses().collect(),
            gateways: gateways.to_vec(),
            peers: if interfaces.is_empty() { BTreeSet::new() } else { members.addresses.clone() },
            host: host.clone(),
            subnets: interface.subnets().collect(),
            fixed,
            added,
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
