//! The translation between the model's hosts and targets and addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::LazyLock;

use ipnetwork::IpNetwork;
use model::cluster::{Cluster, Node, Site};
use model::objects::{PodId, Pool};
use model::route::{Family, Host, Route, Target};
use model::violation::Source;
use model::world::World;

/// The port of every server.
pub const PORT: u16 = 8080;
pub const SERVICE_PORT: u16 = 80;

pub const POD_RANGES: [&str; 2] = ["10.244.0.0/16", "fd00:10:244::/56"];
pub const SERVICE_RANGES: [&str; 2] = ["10.96.0.0/12", "fd00:10:96::/112"];
pub const EXTERNAL_RANGES: [&str; 2] = ["203.0.113.0/24", "2001:db8:113::/64"];

/// Both clusters have the same pod range. This one sees the linked one in the first alias.
pub const ALIASES: [&str; 2] = ["172.30.0.0/16", "172.31.0.0/16"];

static INTERNAL: LazyLock<Vec<IpNetwork>> = LazyLock::new(|| {
    let ranges = POD_RANGES.iter().chain(&SERVICE_RANGES).chain(&ALIASES);
    ranges.map(|range| range.parse().unwrap()).collect()
});

pub const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);
pub const FLOATING: IpAddr = on_underlay(100);
pub const EGRESS: IpAddr = on_underlay(250);

pub const fn on_underlay(number: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(192, 168, 77, number))
}

pub fn on_underlay_v6(number: u8) -> IpAddr {
    Ipv6Addr::new(0xfd00, 0x77, 0, 0, 0, 0, 0, number.into()).into()
}

pub fn cluster_ip(service: u8, family: Family) -> IpAddr {
    match family {
        Family::V4 => Ipv4Addr::new(10, 96, 0, 80 + service).into(),
        Family::V6 => {
            Ipv6Addr::new(0xfd00, 0x10, 0x96, 0, 0, 0, 0, 0x80 + u16::from(service)).into()
        }
    }
}

pub fn node_port(service: u8) -> u16 {
    30_080 + u16::from(service)
}

pub fn load_balancer_ip(service: u8, pool: Pool) -> IpAddr {
    on_underlay(240 + 2 * service + u8::from(pool == Pool::Second))
}

/// The pod listens on this port too.
pub fn host_port(pod: PodId) -> u16 {
    5060 + u16::from(pod.name)
}

pub fn second_address(node: Node) -> IpAddr {
    Ipv4Addr::new(192, 168, 56, node.0).into()
}

/// Returns the address that a site's router has now.
pub fn public_address(world: &World, site: Site, family: Family) -> IpAddr {
    let is_second = family == Family::V4 && world.renumbered_sites.contains(&site);
    if is_second { second_public_address(site) } else { first_public_address(site, family) }
}

fn second_public_address(site: Site) -> IpAddr {
    on_underlay(if site == Site::Home { 211 } else { 212 })
}

fn first_public_address(site: Site, family: Family) -> IpAddr {
    let number = if site == Site::Home { 201 } else { 202 };
    if family == Family::V4 { on_underlay(number) } else { on_underlay_v6(number) }
}

/// Returns the IPv6 address that a node behind NAT has beside its private IPv4 address.
fn private_v6(underlay: IpAddr) -> IpAddr {
    let IpAddr::V4(underlay) = underlay else { return underlay };
    Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, underlay.octets()[3].into()).into()
}

pub fn external(family: Family) -> IpAddr {
    match family {
        Family::V4 => Ipv4Addr::new(203, 0, 113, 10).into(),
        Family::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0x113, 0, 0, 0, 0, 0xa).into(),
    }
}

/// The addresses that are assigned at run time.
#[derive(Debug, Clone)]
pub struct Addresses {
    pub nodes: BTreeMap<Node, NodeAddresses>,
    /// Removed pods stay, because their packets may still arrive.
    pub pods: BTreeMap<PodId, Vec<IpAddr>>,
    pub linked_pod: Option<IpAddr>,
    pub import: Option<IpAddr>,
}

#[derive(Debug, Clone)]
pub struct NodeAddresses {
    pub underlay: IpAddr,
    pub subnets: Vec<IpNetwork>,
    /// All else that its packets may come from.
    pub others: Vec<IpAddr>,
}

impl NodeAddresses {
    pub fn gateways(&self) -> impl Iterator<Item = IpAddr> {
        self.subnets.iter().filter_map(|subnet| subnet.iter().nth(1))
    }

    fn contains(&self, address: IpAddr) -> bool {
        // The switch applies SNAT with the network address.
        let is_in_subnet =
            self.subnets.iter().any(|subnet| subnet.iter().take(2).any(|own| own == address));
        address == self.underlay || self.others.contains(&address) || is_in_subnet
    }
}

impl Addresses {
    /// `underlays` are the addresses of the nodes, in their order.
    pub fn new(cluster: &Cluster, underlays: impl Iterator<Item = IpAddr>) -> Self {
        let nodes = cluster.nodes().zip(underlays).map(|(node, underlay)| {
            let mut others = vec![second_address(node), FLOATING, on_underlay_v6(node.0)];
            if let Some(site) = cluster.site_of(node) {
                others.extend(
                    [Family::V4, Family::V6].map(|family| first_public_address(site, family)),
                );
                others.push(second_public_address(site));
                others.push(private_v6(underlay));
            }
            (node, NodeAddresses { underlay, subnets: Vec::new(), others })
        });
        Self { nodes: nodes.collect(), pods: BTreeMap::new(), linked_pod: None, import: None }
    }

    pub fn of_pod(&self, pod: PodId, family: Family) -> Option<IpAddr> {
        let addresses = self.pods.get(&pod)?;
        addresses.iter().copied().find(|address| address.is_ipv4() == (family == Family::V4))
    }

    /// Returns where the route's client has to connect to, once that is known.
    pub fn destination(&self, route: Route) -> Option<SocketAddr> {
        let underlay = |node| self.nodes[&node].underlay;
        let server = |address| SocketAddr::new(address, PORT);

        Some(match route.target {
            Target::Pod(pod, _) if route.client == Host::LinkedPod => {
                server(in_range(self.of_pod(pod, Family::V4)?, ALIASES[1]))
            }
            Target::Pod(pod, family) => server(self.of_pod(pod, family)?),
            Target::ClusterIp(name, family) => {
                SocketAddr::new(cluster_ip(name, family), SERVICE_PORT)
            }
            Target::NodePort(name, node) => SocketAddr::new(underlay(node), node_port(name)),
            Target::LoadBalancer(name, pool) => {
                SocketAddr::new(load_balancer_ip(name, pool), SERVICE_PORT)
            }
            Target::HostPort(pod) => SocketAddr::new(underlay(pod.node), host_port(pod)),
            Target::Underlay(node) => server(underlay(node)),
            Target::Gateway(node) => server(self.nodes[&node].gateways().next()?),
            Target::SecondAddress(node) => server(second_address(node)),
            Target::FloatingAddress => server(FLOATING),
            Target::External(family) => server(external(family)),
            Target::LinkedPod => server(in_range(self.linked_pod?, ALIASES[0])),
            Target::Import => server(self.import?),
        })
    }

    /// Whether `address` must not leave a node outside the tunnel. The first address of a subnet is its
    /// node's own, and Linux may choose it as a source on any link.
    pub fn is_internal(&self, address: IpAddr) -> bool {
        INTERNAL.iter().any(|range| range.contains(address))
            && !self.nodes.values().any(|node| node.gateways().any(|own| own == address))
    }

    /// Returns everything that has `address`, as `server` sees it.
    pub fn owners(&self, address: IpAddr, server: Host) -> Vec<Source> {
        if address == EGRESS {
            return vec![Source::EgressAddress];
        }

        let mut hosts = Vec::new();
        let pods = self.pods.keys().copied();

        if server == Host::LinkedPod {
            let alias = |pod| self.of_pod(pod, Family::V4).map(|own| in_range(own, ALIASES[1]));
            hosts.extend(pods.filter(|pod| alias(*pod) == Some(address)).map(Host::Pod));
        } else {
            hosts.extend(pods.filter(|pod| self.pods[pod].contains(&address)).map(Host::Pod));
            let nodes = self.nodes.iter().filter(|(_, own)| own.contains(address));
            hosts.extend(nodes.map(|(node, _)| Host::Node(*node)));
        }

        if self.linked_pod.is_some_and(|own| in_range(own, ALIASES[0]) == address) {
            hosts.push(Host::LinkedPod);
        }
        if address == external(Family::V4) {
            hosts.push(Host::External);
        }
        hosts.into_iter().map(Source::Host).collect()
    }
}

/// Moves an IPv4 address into another range of the same size.
pub fn in_range(address: IpAddr, range: &str) -> IpAddr {
    let range: ipnetwork::Ipv4Network = range.parse().unwrap();
    let IpAddr::V4(address) = address else { panic!("links carry only IPv4 here") };
    (range.ip() | (address & !range.mask())).into()
}
