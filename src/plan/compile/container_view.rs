//! What a container and its host must know about the members of its networks. No I/O.
//!
//! A bridge has a subnet, which selects the interface for each neighbor and holds the fixed addresses.
//! Weft's networks share the pod subnets, so a container gets both by address instead.

mod conflicts;
mod host;
mod members;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use conf::PortRange;
use conf::cluster::{ClusterState, PodFact};
pub use ipam::HostPort;
use ipam::Ipam;
use ipnetwork::IpNetwork;
use vswitch::service::Protocol;

pub use self::conflicts::{
    duplicate_address, hidden_service, missing_address, open_member, shared_subnet,
};
pub use self::host::{HostView, of_host};
use self::members::{Local, networks, pair, udp_publishers};
use crate::inputs::membership::{self, IPV4_ONLY};

/// One interface of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceView {
    /// The MAC address by which the interface is found.
    pub mac: [u8; 6],
    /// Its pod addresses.
    pub addresses: Vec<IpAddr>,
    /// Its gateways.
    pub gateways: Vec<IpAddr>,
    /// The host's addresses that stand behind the gateway of a declared subnet.
    pub host: Vec<IpAddr>,
    /// Where the host has its NodePorts, which that gateway leads to too.
    pub node_ports: Option<NodePorts>,
    /// The members of its network, unless it is the first interface, which reaches all other pods.
    pub peers: BTreeSet<IpAddr>,
    /// The declared subnets of its network.
    pub subnets: Vec<IpNetwork>,
    /// The real address behind each fixed one in the network, including its own.
    pub fixed: BTreeMap<IpAddr, IpAddr>,
    /// Likewise for the addresses that programs in the members have added, such as keepalived.
    pub added: BTreeMap<IpAddr, IpAddr>,
    /// If there are any: the cluster's ranges, from which their clients come.
    pub ranges: Vec<IpNetwork>,
    /// The ports that are published only at the gateway of one of its subnets.
    pub gateway_ports: Vec<HostPort>,
    /// The ports that are published for it.
    pub own_ports: Vec<HostPort>,
    /// If one of those is for UDP: the other containers that publish such a port, by their hosts' addresses.
    pub udp_peers: BTreeMap<IpAddr, BTreeSet<IpAddr>>,
    /// The cluster's IPv6 ranges, if none of the container's networks lets it reach the internet by IPv6.
    pub ipv6_only_within: Option<Vec<IpNetwork>>,
}

/// The place of a host's NodePorts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodePorts {
    /// The address that serves them.
    pub address: IpAddr,
    /// Their numbers.
    pub range: PortRange,
}

/// What a node knows besides its own containers.
#[derive(Debug)]
pub struct Surroundings<'a> {
    /// The cluster's objects and pods.
    pub state: &'a ClusterState,
    /// The members that the state lacks until the containers know them.
    pub arriving: &'a [PodFact],
    /// The node's gateway addresses.
    pub gateways: &'a [IpAddr],
    /// The node's underlay address, once it is known.
    pub underlay: Option<IpAddr>,
    /// The range of NodePorts.
    pub node_ports: PortRange,
    /// The ranges of pods and Services.
    pub ranges: &'a [IpNetwork],
}

/// A member's address in its network's subnet, and the pod address behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberAddress {
    /// The address in the subnet.
    pub fixed: IpAddr,
    /// The pod address.
    pub real: IpAddr,
}

impl InterfaceView {
    /// Returns the container's UDP ports that are published through this interface.
    pub fn udp_ports(&self) -> impl Iterator<Item = u16> {
        let of_udp = self.own_ports.iter().filter(|port| port.protocol == Protocol::Udp.number());
        of_udp.map(|port| port.container_port)
    }

    /// Returns its own addresses in the network.
    pub fn own_addresses(&self) -> impl Iterator<Item = MemberAddress> {
        self.member_addresses().filter(|member| self.addresses.contains(&member.real))
    }

    /// Returns the address in the network of each member that has one.
    pub fn member_addresses(&self) -> impl Iterator<Item = MemberAddress> {
        let of_members = self.fixed.iter().filter(|(_, real)| !self.host.contains(real));
        of_members.map(|(fixed, real)| MemberAddress { fixed: *fixed, real: *real })
    }
}

/// Returns the addresses in the subnets by their pod addresses.
pub fn by_real(members: impl Iterator<Item = MemberAddress>) -> BTreeMap<IpAddr, IpAddr> {
    members.map(|member| (member.real, member.fixed)).collect()
}

/// Returns the interfaces in each network namespace that needs more than an ordinary pod's routes.
pub fn compile(
    ipam: &Ipam,
    surroundings: &Surroundings<'_>,
) -> BTreeMap<PathBuf, Vec<InterfaceView>> {
    let Surroundings { state, arriving, gateways, underlay, node_ports, ranges } = *surroundings;
    let mut local = Local::all(ipam);
    let mut views = BTreeMap::<PathBuf, Vec<InterfaceView>>::new();
    if local.is_empty() {
        return views;
    }

    let networks = networks(&local, state, arriving);
    // Unlike the underlay address, the gateways never change. A subnet's gateway stands for the first.
    let host = Vec::from_iter(gateways.iter().chain(&underlay).copied());
    let with_ipv6 = namespaces_with_ipv6(ipam);
    let ipv6_ranges = Vec::from_iter(ranges.iter().copied().filter(IpNetwork::is_ipv6));

    local.sort_by_key(|interface| membership::rank(interface.held));
    for interface in local {
        let Local { held, own } = &interface;
        let (Some(netns), Some(members)) = (held.record.port.netns(), networks.get(&own.network))
        else {
            continue;
        };
        let routers = membership::subnets_of(own).filter_map(membership::gateway_of);
        let mut fixed = BTreeMap::from_iter(pair(routers, &host));
        let published = ipam.iter().flat_map(|held| &held.record.extras.host_ports);
        let at_gateway = |port: &&HostPort| port.host_ip.is_some_and(|ip| fixed.contains_key(&ip));
        let gateway_ports = published.filter(at_gateway).copied().collect();
        fixed.extend(&members.fixed);

        // During a failover, two members may have an added address.
        let mut added = members.added.clone();
        added.extend(interface.paired(membership::added_to(held)));
        added.retain(|address, _| !fixed.contains_key(address));

        let lacks_ipv6 =
            held.record.labels.contains_key(IPV4_ONLY) && !with_ipv6.contains(&netns.path);
        let interfaces = views.entry(netns.path.clone()).or_default();
        let mut view = InterfaceView {
            mac: held.mac.0,
            addresses: held.addresses().collect(),
            gateways: gateways.to_vec(),
            peers: if interfaces.is_empty() { BTreeSet::new() } else { members.addresses.clone() },
            host: host.clone(),
            node_ports: underlay.map(|address| NodePorts { address, range: node_ports }),
            subnets: interface.subnets().collect(),
            fixed,
            ranges: if added.is_empty() { Vec::new() } else { ranges.to_vec() },
            added,
            gateway_ports,
            own_ports: held.record.extras.host_ports.clone(),
            udp_peers: BTreeMap::new(),
            ipv6_only_within: lacks_ipv6.then(|| ipv6_ranges.clone()),
        };
        if view.udp_ports().next().is_some() {
            view.udp_peers = udp_publishers(state, &view.addresses);
        }
        interfaces.push(view);
    }

    let is_plain = |view: &InterfaceView| {
        view.fixed.is_empty() && view.udp_peers.is_empty() && view.ipv6_only_within.is_none()
    };
    views.retain(|_, interfaces| !matches!(&interfaces[..], [only] if is_plain(only)));
    views
}

/// Returns the pod addresses in the network namespace of each container.
pub fn pod_addresses(ipam: &Ipam) -> BTreeMap<PathBuf, Vec<IpAddr>> {
    let mut all = BTreeMap::<PathBuf, Vec<IpAddr>>::new();
    for held in ipam.iter().filter(|held| membership::network_of(held).is_some()) {
        let Some(netns) = held.record.port.netns() else { continue };
        all.entry(netns.path.clone()).or_default().extend(held.addresses());
    }
    all
}

/// Returns the namespaces with an interface that may reach the internet by IPv6.
fn namespaces_with_ipv6(ipam: &Ipam) -> BTreeSet<&PathBuf> {
    let open = ipam.iter().filter(|held| {
        membership::network_of(held).is_some()
            && !membership::is_internal(held)
            && !held.record.labels.contains_key(IPV4_ONLY)
    });
    open.filter_map(|held| Some(&held.record.port.netns()?.path)).collect()
}
