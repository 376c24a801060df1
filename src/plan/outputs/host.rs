//! Everything that Weft needs from the host.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use conf::{NatMode, ObjectSource};
use ipnetwork::IpNetwork;
use overlay::alias::{is_alias, is_private};
use vswitch::tables::Awaited;

use super::closed_ranges::{self, ClosedRanges};
use super::neighbor_guard::NeighborGuard;
use super::other_endpoints::OtherEndpoints;
use super::ruleset::detour;
use super::unpublished::Unpublished;
use super::{container_subnets, kube_proxy, missed_rule, routed_sources};
use crate::addresses::{Addresses, Nat};
use crate::compile::container_view::HostView;
use crate::compile::ranges;
use crate::draft::{Draft, Subject};
use crate::inputs::Handover;
use crate::inputs::attributes::HostPortRange;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::inputs::ports::ProxiedPort;
use crate::paths::egress::Egress;
use crate::paths::precautions::News;
use crate::paths::{Paths, mtu, tunnels};

/// The desired state of the host. A part that is `None` is not known yet and is left as it is, so
/// that the state of the previous run keeps working during startup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostState {
    /// `weft0`.
    pub interface: Option<Interface>,
    /// The kernel's settings.
    pub sysctls: Option<Sysctls>,
    /// The nftables table.
    pub table: Option<Table>,
    /// The guard for the new addresses of other nodes.
    pub neighbor_guard: Option<NeighborGuard>,
    /// Whether iptables chains with the policy DROP get rules that accept the interface's traffic.
    pub has_accept_rules: Option<bool>,
    /// Whether they also accept the connections to frontends whose endpoints are on machines outside the cluster.
    pub has_foreign_endpoints: bool,
    /// The published ports that are open only if the rules in `INPUT` admit them.
    pub proxied: Vec<ProxiedPort>,
}

/// The node's interface to the switch, with its addresses and routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The pods' MTU.
    pub mtu: u16,
    /// The node's addresses in its pod subnets, one per family.
    pub gateways: Vec<IpAddr>,
    /// The addresses of the DNS server.
    pub dns: Vec<IpAddr>,
    /// Whether they are on a device that ends with the daemon, so that other nodes then answer the host.
    pub has_dns_device: bool,
    /// The pod and Service ranges.
    pub ranges: Vec<IpNetwork>,
    /// The subnets of container networks that the host reaches.
    pub container_subnets: Vec<IpNetwork>,
    /// The current and former endpoints of frontends in the prefixes of guests. The host has no other route to those.
    pub guest_endpoints: BTreeSet<IpAddr>,
    /// The prefixes by which the [`Detour`] leads to the switch.
    pub detours: Vec<IpNetwork>,
}

/// The sysctls that the node needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sysctls {
    /// The node's interface to the switch.
    pub interface: String,
    /// The underlay's interface, once it is known.
    pub underlay: Option<String>,
    /// Whether IPv6 is forwarded too.
    pub ipv6: bool,
    /// Whether the kernel forwards while the interface has no daemon, and therefore no carrier.
    pub has_fast_path: bool,
}

/// The nftables table, without the ports of Services and the rules for egress addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The UDP ports that bypass conntrack.
    pub untracked: Vec<u16>,
    /// What keeps the tunnel on a VPN device.
    pub guard: Option<TunnelGuard>,
    /// `None` for a secondary network, which has no interface on the host.
    pub host: Option<TableHost>,
}

impl Table {
    /// Returns whether it has a [released](Detour::released) address that `other` lacks.
    pub fn releases_more_than(&self, other: &Self) -> bool {
        let (Some(own), Some(other)) = (&self.host, &other.host) else { return false };
        !own.detour.released.is_subset(&other.detour.released)
    }
}

/// The tunnel's address and the only device that may carry it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelGuard {
    /// The tunnel's socket.
    pub address: SocketAddr,
    /// The device.
    pub device: String,
    /// The addresses of the nodes, which pods must not reach beside the device while their tunnel is down.
    pub nodes: BTreeSet<IpAddr>,
    /// The host's interface to the switch.
    pub interface: String,
    /// The network's VNI.
    pub vni: u32,
    /// Whether the kernel's vxlan device sends too.
    pub has_fast_path: bool,
}

/// The part of the table that concerns the host's interface to the switch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableHost {
    /// Its name.
    pub interface: String,
    /// The MTU of that interface.
    pub mtu: u16,
    /// The node's subnets.
    pub subnets: Vec<IpNetwork>,
    /// Those whose external traffic is masqueraded.
    pub masqueraded: Vec<IpNetwork>,
    /// The external destinations that are exempt from masquerading.
    pub exempt: Vec<IpNetwork>,
    /// The pod ranges.
    pub ranges: Vec<IpNetwork>,
    /// Those of them that belong to linked clusters.
    pub linked: Vec<IpNetwork>,
    /// The Service ranges.
    pub service_ranges: Vec<IpNetwork>,
    /// The addresses of the DNS server.
    pub dns: Vec<IpAddr>,
    /// The node's addresses in its subnets.
    pub gateways: Vec<IpAddr>,
    /// Whether link-local traffic of pods may leave the node.
    pub forwards_link_local: bool,
    /// The ports whose forwarding misses the pods of other nodes.
    pub forwarded_ports: Vec<RangeInclusive<u16>>,
    /// What closes Docker's new bridges until the accept rules cover them.
    pub bridge_guard: Option<BridgeGuard>,
    /// The subnets of foreign peers, each with the node's address that it reaches beside the tunnel.
    pub beside_tunnel: Vec<(IpNetwork, IpAddr)>,
    /// The node's subnets, if packets for all others must be encrypted.
    pub encrypted_beyond: Option<Vec<IpNetwork>>,
    /// The LoadBalancer pools that such packets must not follow the host's routes to.
    pub closed_ranges: ClosedRanges,
    /// The LoadBalancer pools that a router may send here as a whole. The host must not return their unused addresses.
    pub routed_pools: Vec<IpNetwork>,
    /// Whether the eBPF programs run.
    pub has_fast_path: bool,
    /// What the host must send to the switch instead of routing it.
    pub detour: Detour,
    /// The host's addresses that every pod may reach. Their packets must not follow one to another machine.
    pub own_addresses: BTreeSet<IpAddr>,
    /// The only ones that the pods of other nodes may reach, if an egress address exists and a policy names nodes.
    /// Their own nodes would take a newer one for an external address.
    pub announced: Option<BTreeSet<IpAddr>>,
    /// How to recognize a node at an address that it has not announced.
    pub neighbors: NeighborGuard,
    /// The address that the host translates in place of its NAT gateway.
    pub nat: Option<Nat>,
    /// That address, if it may also be a router's that forwards ports to other machines.
    pub assumed_address: Option<IpAddr>,
    /// Whether the peers may not know the host's addresses.
    pub is_behind_nat: bool,
    /// Whether the node has an alias. Other sites then know its host only by the `gateways`.
    pub has_alias: bool,
    /// Where nodes that join at another address of the host arrive.
    pub floating: Option<Floating>,
    /// The containers that other machines may not connect to directly.
    pub unpublished: Unpublished,
    /// The addresses of the containers whose networks are all internal, in their order.
    pub confined: Vec<IpAddr>,
    /// The members of the [`Interface::container_subnets`].
    pub container_subnets: Vec<HostView>,
    /// The source addresses by which the host's routing rules may select a link.
    pub routed_sources: Vec<IpNetwork>,
    /// Whether the host's own DNAT precedes that of the frontends.
    pub yields_to_dnat: bool,
    /// The published ports whose clients have to pass the host's nftables input chains.
    pub gated_ports: Vec<ProxiedPort>,
}

/// The sockets of gossip and the tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Floating {
    /// The only interface on which they are exposed.
    pub interface: String,
    /// Their address.
    pub underlay: IpAddr,
    /// Their UDP ports.
    pub ports: [u16; 2],
}

/// The rules for Docker's new bridges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeGuard {
    /// The bridges that need none.
    pub covered: BTreeSet<String>,
}

/// What the host would route to another node beside the tunnel.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Detour {
    /// The addresses of other nodes that are or were endpoints of frontends. `None` if no such endpoint is on another machine.
    pub endpoints: Option<BTreeSet<IpAddr>>,
    /// What pods must reach only through the tunnel, besides the cluster's ranges.
    pub tunnelled: Vec<IpNetwork>,
    /// What lately was among those. Only new connections may reach it in plaintext.
    pub released: BTreeSet<IpNetwork>,
    /// The host ports of other nodes.
    pub host_ports: BTreeSet<HostPortRange>,
    /// The public addresses among those, if this node is behind NAT. They accept its site's plaintext.
    pub vpn_servers: BTreeSet<IpAddr>,
    /// The host's addresses that other nodes accept from the tunnel. Any other source is translated.
    pub sources: BTreeSet<IpAddr>,
    /// The addresses that the host reaches only through the tunnel.
    pub hosts: BTreeSet<IpAddr>,
    /// The port from which it reaches them directly.
    pub tunnel_port: u16,
}

impl HostState {
    pub(crate) fn plan(
        draft: &mut Draft<'_>,
        addresses: &Addresses,
        paths: &Paths,
        egress: &Egress,
        news: &News,
        endpoints: &OtherEndpoints,
    ) -> Self {
        let config = draft.config;
        let host = draft.host;
        let mut state = Self::default();

        let guard = TunnelGuard::of(draft, addresses);
        // The guard has to stay while the node has no address.
        let may_replace_table = host.underlay.is_some() || !host.has_table;
        if config.secondary {
            let untracked = vec![config.overlay.vxlan_port, config.overlay.gossip_port];
            state.table = may_replace_table.then_some(Table { untracked, guard, host: None });
            return state;
        }

        let Some(interface) = Interface::plan(draft, paths, endpoints) else {
            return state;
        };
        state.has_foreign_endpoints = endpoints.has_foreign;

        // The programs' route lookups fail without forwarding.
        let looks_up_routes = host.has_fast_path && (guard.is_some() || config.routing.direct);
        let looked_up = draft.underlay_address().filter(|_| looks_up_routes);
        state.sysctls = Some(Sysctls {
            interface: config.host.interface.clone(),
            underlay: host.underlay.as_ref().map(|underlay| underlay.interface.clone()),
            ipv6: interface.gateways.iter().chain(&looked_up).any(IpAddr::is_ipv6),
            has_fast_path: host.has_fast_path,
        });

        // Until all of its inputs are known, the table of the previous run keeps connections alive.
        let is_synced = draft.compiled.is_synced();
        let neighbors = NeighborGuard::plan(draft, addresses, egress);
        state.neighbor_guard = is_synced.then(|| neighbors.clone());
        let may_relay = !egress.addresses.is_empty() || news.has_lost_egress_address();
        let is_misleading = may_relay && draft.compiled.policy_tables().names_nodes();
        let announced = is_misleading.then(|| {
            let of_interface = interface.gateways.iter().chain(&interface.dns).copied();
            news.announced(draft).into_iter().chain(of_interface).collect()
        });
        state.table = (is_synced && may_replace_table).then(|| Table {
            // An encrypted tunnel may open its paths from the inside, or belong to a guest behind this host's NAT.
            untracked: Vec::from_iter(
                (!draft.requires_encryption()).then_some(config.overlay.vxlan_port),
            ),
            guard,
            host: Some(TableHost {
                detour: Detour::of(draft, addresses, paths, endpoints),
                ..TableHost::of(draft, addresses, paths, &interface, neighbors, announced)
            }),
        });
        state.has_accept_rules = is_synced.then_some(config.firewall.accept_rules);
        state.proxied.clone_from(&draft.ports.proxied);
        state.interface = Some(interface);
        draft.report(Subject::MissedRule, missed_rule::problem(draft, addresses));
        draft.report(Subject::KubeProxy, kube_proxy::problem(draft));

        state
    }
}

impl Interface {
    /// Returns `None` until the node has a subnet.
    fn plan(draft: &mut Draft<'_>, paths: &Paths, endpoints: &OtherEndpoints) -> Option<Self> {
        let underlay = draft.host.underlay.as_ref();
        let services = &draft.compiled.service_tables;
        let overlap =
            underlay.and_then(|own| ranges::underlay_problem(services.ranges(), own.address));
        draft.report(Subject::UnderlayOverlap, overlap);

        // Below its minimum MTU, the kernel removes IPv6 from an interface. Keep IPv4 working.
        let mtu_problem = underlay.and_then(|own| mtu::problem(own, draft.encrypts(), draft.lease));
        let has_ipv6 = mtu_problem.is_none();
        let is_usable = |address: &IpAddr| address.is_ipv4() || has_ipv6;
        draft.report(Subject::Mtu, mtu_problem);

        let gateways = Vec::from_iter(draft.lease.gateways().into_iter().filter(is_usable));
        if gateways.is_empty() {
            return None;
        }

        let has_family =
            |range: &IpNetwork| gateways.iter().any(|ip| ip.is_ipv4() == range.is_ipv4());
        let of_pods =
            draft.config.lease.ranges.iter().copied().filter(|range| is_usable(&range.ip()));
        let others =
            services.ranges().iter().copied().chain(paths.linked_ranges()).filter(has_family);
        let of_containers = container_subnets::plan(draft).into_iter().map(|view| view.subnet);

        let dns = Vec::from_iter(services.names().iter().copied().filter(is_usable));
        // The daemon may crash again before it has found its peers.
        let mut plaintext = draft.peers().filter(|peer| !tunnels::is_encrypted(draft, peer));
        let may_have_peer = paths.awaited == Awaited::All
            || plaintext.any(|peer| PeerCapabilities::of(peer).has_fast_path);
        let has_kernel_tunnel =
            draft.host.has_fast_path && !draft.config.encryption.mode.ignores_addresses();
        let has_stand_in = has_kernel_tunnel && may_have_peer;
        // A successor already receives the queries, and may be a release without the device.
        let has_successor = draft.run.handover == Some(Handover::Giving);

        let has_detour = draft.requires_encryption() || endpoints.has_other_machine();
        let detours = detour::substitutes().into_iter().filter(|_| has_detour);

        Some(Self {
            mtu: mtu::of_pods(underlay, draft.encrypts()),
            has_dns_device: has_stand_in && !has_successor && !dns.is_empty(),
            dns,
            ranges: of_pods.chain(others).collect(),
            container_subnets: of_containers.filter(has_family).collect(),
            guest_endpoints: endpoints.of_guests.clone(),
            detours: detours.filter(has_family).collect(),
            gateways,
        })
    }
}

impl Floating {
    /// Returns `None` unless the node may take an alias, which a second address requires.
    fn of(draft: &Draft<'_>) -> Option<Self> {
        let config = draft.config;
        let may_have_alias = draft.requires_encryption()
            && config.sites.nat != NatMode::Never
            && (draft.has_alias() || draft.advertised_address() == draft.underlay_address());
        let underlay = draft.host.underlay.as_ref().filter(|_| may_have_alias)?;

        // An IPv4 address may have a label, as in `eth0:1`.
        let interface = underlay.interface.split(':').next()?.to_owned();
        let ports = [config.overlay.vxlan_port, config.overlay.gossip_port];
        Some(Self { interface, underlay: underlay.address, ports })
    }
}

fn gated_ports(draft: &Draft<'_>) -> Vec<ProxiedPort> {
    let is_gated = |port: &ProxiedPort| {
        draft.config.firewall.accept_rules
            && !port.is_forwarded
            && draft.host.firewall.with_input_chain.contains(&port.is_ipv4)
    };
    let gated = BTreeSet::from_iter(draft.ports.proxied.iter().copied().filter(is_gated));
    Vec::from_iter(gated)
}

impl TunnelGuard {
    fn of(draft: &Draft<'_>, addresses: &Addresses) -> Option<Self> {
        Some(Self {
            address: SocketAddr::new(draft.underlay_address()?, draft.config.overlay.vxlan_port),
            device: draft.host.tunnel_device.clone()?,
            nodes: addresses.tunnel_ends().filter(|_| !draft.config.secondary).collect(),
            interface: draft.config.host.interface.clone(),
            vni: draft.config.overlay.vni,
            has_fast_path: draft.host.has_fast_path,
        })
    }
}

impl TableHost {
    fn of(
        draft: &Draft<'_>,
        addresses: &Addresses,
        paths: &Paths,
        interface: &Interface,
        neighbors: NeighborGuard,
        announced: Option<BTreeSet<IpAddr>>,
    ) -> Self {
        let config = draft.config;
        let subnets = draft.lease.subnets();
        let linked = paths.linked_ranges();
        let service_ranges = draft.compiled.service_tables.ranges();

        let of_flannel = config.lease.ranges.iter().filter(|_| paths.expects_flannel_pods);
        let foreign = config.peers.vxlan.iter().map(|peer| &peer.subnet).chain(of_flannel);
        let beside_tunnel = foreign.filter_map(|subnet| Some((*subnet, draft.underlay_address()?)));
        let own_addresses =
            paths.local.union(&paths.local_beside).copied().chain(draft.underlay_address());
        let unencrypted = || [subnets.clone(), networks_in(draft, service_ranges)].concat();

        let firewall = &draft.host.firewall;
        let bridge_guard = config
            .firewall
            .accept_rules
            .then(|| BridgeGuard { covered: firewall.covered_bridges.clone() });

        Self {
            interface: config.host.interface.clone(),
            mtu: interface.mtu,
            masqueraded: if config.host.masquerade { subnets.clone() } else { Vec::new() },
            exempt: config.routing.no_masquerade.clone(),
            ranges: [&config.lease.ranges[..], &linked].concat(),
            linked,
            service_ranges: service_ranges.to_vec(),
            dns: interface.dns.clone(),
            gateways: interface.gateways.clone(),
            forwards_link_local: config.link_local.forward,
            forwarded_ports: firewall.forwarded_ports.clone(),
            bridge_guard,
            beside_tunnel: beside_tunnel.collect(),
            encrypted_beyond: draft.requires_encryption().then(unencrypted),
            closed_ranges: ClosedRanges::plan(draft, addresses),
            routed_pools: closed_ranges::routed_pools(draft),
            has_fast_path: draft.host.has_fast_path,
            detour: Detour::default(),
            own_addresses: own_addresses.filter(|own| draft.host.addresses.contains(own)).collect(),
            announced,
            neighbors,
            nat: paths.translated,
            assumed_address: paths
                .translated
                .map(|nat| nat.public)
                .filter(|ip| draft.own.site == Some(*ip)),
            is_behind_nat: paths.is_behind_nat,
            has_alias: draft.has_alias(),
            floating: Floating::of(draft),
            unpublished: Unpublished::plan(draft),
            confined: draft.ports.confined.iter().copied().collect(),
            container_subnets: container_subnets::plan(draft),
            yields_to_dnat: config.objects.source == ObjectSource::Manifests,
            gated_ports: gated_ports(draft),
            routed_sources: routed_sources::plan(draft),
            subnets,
        }
    }
}

/// Returns the host's own networks that lie in `ranges` by mistake. It must keep them.
fn networks_in(draft: &Draft<'_>, ranges: &[IpNetwork]) -> Vec<IpNetwork> {
    let is_inside = |own: &IpNetwork| {
        ranges.iter().any(|range| range.contains(own.ip()) && range.prefix() < own.prefix())
    };
    let inside = draft.host.subnets.shared.iter().map(|subnet| subnet.address).filter(is_inside);
    inside.flat_map(|own| IpNetwork::new(own.network(), own.prefix())).collect()
}

impl Detour {
    fn of(
        draft: &Draft<'_>,
        addresses: &Addresses,
        paths: &Paths,
        endpoints: &OtherEndpoints,
    ) -> Self {
        let withheld = addresses.withheld.iter().copied();
        let tunnelled = Vec::from_iter(withheld.filter(|prefix| prefix.prefix() > 0));

        // Several nodes behind NAT may have the same private address.
        let has_own_sources = !tunnelled.is_empty() && !paths.is_behind_nat;
        let sources = paths.local.iter().copied().chain(draft.underlay_address());

        let is_public = |address: &IpAddr| {
            let is_underlay = draft.map.members.values().any(|node| node.underlay == *address);
            !is_alias(*address)
                && !draft.host.subnets.is_on_link(*address)
                && (is_underlay || !is_private(*address))
        };
        let with_ports = BTreeSet::from_iter(addresses.host_ports.iter().map(|range| range.0));

        Self {
            endpoints: endpoints.has_other_machine().then(|| endpoints.of_nodes.clone()),
            tunnelled,
            vpn_servers: with_ports
                .into_iter()
                .filter(|ip| draft.has_alias() && is_public(ip))
                .collect(),
            released: addresses.released.clone(),
            host_ports: addresses
                .host_ports
                .iter()
                .copied()
                .filter(|_| draft.requires_encryption())
                .collect(),
            sources: sources.filter(|_| has_own_sources).collect(),
            hosts: addresses.reachable_kubelets(draft),
            tunnel_port: draft.config.overlay.vxlan_port,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Node;

    fn has_dns_device(node: &mut Node) -> bool {
        node.plan().host.interface.as_ref().unwrap().has_dns_device
    }

    #[test]
    fn the_dns_address_ends_with_the_daemon_while_another_node_may_answer() {
        let mut node = Node::new("");
        node.host.has_fast_path = true;
        assert!(!has_dns_device(&mut node));

        node.run.is_restart = true;
        assert!(has_dns_device(&mut node), "its peers are not known yet");
        node.wait(5);
        assert!(!has_dns_device(&mut node));

        let mut node = node.with_peer(2, "weft/0.1.3+ebpf");
        assert!(has_dns_device(&mut node));
        node.run.handover = Some(Handover::Giving);
        assert!(!has_dns_device(&mut node));
    }
}
