//! Immutable snapshot of the data path's forwarding state.
//!
//! The control plane builds a complete [`Tables`] and swaps it in. A worker borrows it for one
//! batch. A snapshot is never modified in place.

mod builder;
mod egress;
mod guests;
mod links;
mod next_hops;
mod nodes;
mod precautions;
mod sites;

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use foldhash::fast::RandomState;
use ipnetwork::IpNetwork;

pub use self::builder::TablesBuilder;
pub use self::egress::{EgressPath, EgressTable};
pub use self::guests::Guest;
pub use self::links::LinkedRange;
pub use self::next_hops::NextHop;
pub use self::precautions::{PortRange, Precautions};
use crate::ix::{NodeIx, PortIx};
use crate::mac::Mac;
use crate::observe::Observer;
use crate::policy::{Enforcement, Established, PolicyTable, RuleSet};
use crate::prefix_map::PrefixMap;
use crate::service::{AddressFilter, ServiceTable};

/// The switch's own IPv4 address on every port: the host's next hop to the cluster range.
pub const ROUTER_V4: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);

/// The switch's own IPv6 address on every port.
pub const ROUTER_V6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// Maximum number of concurrent captures.
pub const OBSERVERS_MAX: usize = 8;

/// An immutable snapshot of the forwarding state.
#[derive(Debug, Clone)]
pub struct Tables {
    /// Snapshot number. Increases with each snapshot.
    pub generation: u64,
    stamp: Stamp,
    /// This node's own addresses.
    pub node: Node,
    awaited: Awaited,
    absent_v4: PrefixMap<u32, ()>,
    absent_v6: PrefixMap<u128, ()>,
    is_rejoining: bool,
    ports: Vec<Option<Port>>,
    peers: Vec<Peer>,
    by_underlay: HashMap<IpAddr, NodeIx, RandomState>,
    by_vtep: HashMap<Mac, NodeIx, RandomState>,
    routes_v4: PrefixMap<u32, Route>,
    routes_v6: PrefixMap<u128, Route>,
    services: Arc<ServiceTable>,
    masquerade: Masquerade,
    /// All addresses that may belong to a Service, except for the cluster IP ranges.
    service_filter: AddressFilter,
    /// Whether any Service address or range exists.
    has_service_addresses: bool,
    policies: Arc<PolicyTable>,
    established: Established,
    egress: Arc<EgressTable>,
    link_local: LinkLocal,
    host_validates_sources: bool,
    host_addresses: BTreeSet<IpAddr>,
    /// The underlay addresses of the peers that do not run Weft.
    foreign_nodes: BTreeSet<IpAddr>,
    /// Those of them that run flannel.
    flannel_nodes: BTreeSet<IpAddr>,
    /// Whether their pods reach this node's address without SNAT.
    pub(crate) is_unmasqueraded: bool,
    own_aliases: BTreeSet<IpAddr>,
    /// The host's further addresses to which no tunnel leads.
    own_addresses: BTreeSet<IpAddr>,
    node_port_aliases: BTreeSet<IpAddr>,
    /// The address at which a NAT gateway stands for this node.
    pub(crate) public_address: Option<IpAddr>,
    /// Whether peers may not know the host's addresses, behind any kind of NAT.
    is_behind_nat: bool,
    withheld_hosts: BTreeSet<IpAddr>,
    precautions: Precautions,
    guests: Vec<(PortIx, Guest)>,
    routed_prefixes: Vec<IpNetwork>,
    next_hops: Vec<NextHop>,
    linked: Vec<LinkedRange>,
    shared_subnets: Vec<(NodeIx, IpNetwork)>,
    pub(crate) observers: Vec<Arc<Observer>>,
    has_offloads: bool,
    /// The port of L2 segments, or the tunnel's port if this node has none.
    pub(crate) segment_port: u16,
}

/// The IPv4 link-local addresses (169.254.0.0/16) to which pods may open connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LinkLocal {
    /// No address.
    #[default]
    None,
    /// Only these addresses, which are assigned to the node.
    Assigned(BTreeSet<Ipv4Addr>),
    /// All addresses. The host forwards packets to those that it does not have.
    All,
}

/// The destinations that may still be missing during the grace period after a restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Awaited {
    /// No grace period is active.
    #[default]
    Nobody,
    /// Other nodes and their pods.
    Nodes,
    /// Other nodes and their pods, local pods, and Services.
    All,
}

/// Identifies a snapshot within the process, independently of its builder and generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp(u32);

impl Stamp {
    /// Number of bits used.
    pub(crate) const BITS: u32 = 30;

    /// Returns a new stamp. Stamps repeat after about a billion snapshots.
    pub(crate) fn new() -> Self {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let made = MADE.fetch_add(1, Ordering::Relaxed);
        Self(made % ((1 << Self::BITS) - 1) + 1)
    }

    /// Never 0.
    #[inline]
    pub(crate) fn number(self) -> u32 {
        self.0
    }
}

/// The source addresses used for SNAT. They are reserved and route to the switch.
///
/// The network address of the node's subnet is suitable because it is never assigned to a pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Masquerade {
    /// For IPv4.
    pub v4: Option<Ipv4Addr>,
    /// For IPv6.
    pub v6: Option<Ipv6Addr>,
}

impl Masquerade {
    /// Returns the SNAT address in the same family as `address`.
    pub fn for_family_of(self, address: IpAddr) -> Option<IpAddr> {
        match address {
            IpAddr::V4(_) => self.v4.map(IpAddr::V4),
            IpAddr::V6(_) => self.v6.map(IpAddr::V6),
        }
    }

    fn addresses(self) -> impl Iterator<Item = IpAddr> {
        self.v4.map(IpAddr::V4).into_iter().chain(self.v6.map(IpAddr::V6))
    }
}

/// Addresses and ports of the local node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Inner source MAC address of tunnel packets sent by this node.
    pub vtep_mac: Mac,
    /// The lease's first IPv4 address: the host's own, and the source of the switch's ICMP errors.
    pub gateway_v4: Option<Ipv4Addr>,
    /// The lease's first IPv6 address.
    pub gateway_v6: Option<Ipv6Addr>,
    /// The underlay address. Pods on any node can reach it without NAT.
    pub underlay: Option<IpAddr>,
    /// UDP port that nodes receive VXLAN on.
    pub vxlan_port: u16,
    /// UDP port that nodes receive gossip on.
    pub gossip_port: u16,
}

/// A local port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortEntry {
    /// Whether the port belongs to a pod or to the host.
    pub kind: PortKind,
    /// The address of the interface at the port's other end.
    pub mac: Mac,
    /// MTU of the interface.
    pub mtu: u16,
    /// The port's addresses, used for both source validation and delivery.
    pub addresses: Vec<IpAddr>,
}

/// A local port in the tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Port {
    pub(crate) entry: PortEntry,
    pub(crate) gate: Gate,
    /// The destination address of the frames that are forwarded to it.
    pub(crate) destination: Mac,
}

impl Port {
    /// Returns a port without policies.
    pub(crate) fn new(entry: PortEntry) -> Self {
        Self { destination: entry.mac, entry, gate: Gate::OPEN }
    }
}

impl Deref for Port {
    type Target = PortEntry;

    fn deref(&self) -> &PortEntry {
        &self.entry
    }
}

/// Whether an endpoint's traffic needs policy evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gate(u8);

impl Gate {
    /// No policy applies.
    pub(crate) const OPEN: Self = Self(0);
    /// Policies must be evaluated.
    pub(crate) const JUDGED: Self = Self(1);
    /// Policies are not loaded yet: deny all.
    pub(crate) const SHUT: Self = Self(2);
    /// An egress address applies, which needs the same connection tracking as policies.
    pub(crate) const STEERED: Self = Self(4);

    /// Combines the gates of both ends of a packet.
    #[inline]
    pub(crate) fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[inline]
    pub(crate) fn is_open(self) -> bool {
        self == Self::OPEN
    }

    #[inline]
    pub(crate) fn is_steered(self) -> bool {
        self.0 & Self::STEERED.0 != 0
    }

    pub(crate) fn is_shut(self) -> bool {
        self.0 & Self::SHUT.0 != 0
    }
}

/// The kind of interface attached to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortKind {
    /// A pod or virtual machine. Untrusted, and restricted to its own addresses.
    Pod,
    /// The host interface `weft0`, which routes to and from external networks.
    Host,
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Display name.
    pub name: String,
    /// The node's VXLAN socket address.
    pub underlay: SocketAddr,
    /// Inner destination MAC address of packets sent to the node.
    pub vtep_mac: Mac,
    /// Path MTU to the node, for inner IP packets.
    pub mtu: u16,
    /// Prefixes routed to the node.
    pub leases: Vec<IpNetwork>,
}

/// The result of a route lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// To a pod on this node.
    Port(PortIx),
    /// To another node, or a pod on it.
    Node(NodeIx),
    /// To this node itself, through [`PortIx::HOST`].
    Host,
    /// To the switch itself.
    Router,
    /// Unassigned address in the cluster range.
    Nobody,
    /// To an external network, through the host.
    Outside,
}

impl Tables {
    /// The unique identifier of this snapshot.
    #[inline]
    pub(crate) fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// The destinations covered by the restart grace period.
    #[inline]
    pub(crate) fn who_is_awaited(&self) -> Awaited {
        self.awaited
    }

    pub(crate) fn is_rejoining(&self) -> bool {
        self.is_rejoining
    }

    /// See [`TablesBuilder::offloads`].
    #[inline]
    pub fn has_offloads(&self) -> bool {
        self.has_offloads
    }

    /// All prefixes that have a route or are absent, and the host's addresses.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = IpNetwork> {
        let v4 = self.routes_v4.prefixes().chain(self.absent_v4.prefixes());
        let v6 = self.routes_v6.prefixes().chain(self.absent_v6.prefixes());
        let hosts = self.host_addresses().chain(self.precautions.absent.keys().copied());
        crate::prefix_map::networks(v4, v6).chain(hosts.map(IpNetwork::from))
    }

    pub(crate) fn host_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.host_addresses.iter().copied()
    }

    /// Whether the daemon has just restarted, so that other nodes and their pods may be missing.
    pub fn is_incomplete(&self) -> bool {
        self.awaited == Awaited::All
    }

    /// The UDP ports of nodes that pods cannot reach.
    pub fn guarded_ports(&self) -> [u16; 3] {
        [self.node.vxlan_port, self.node.gossip_port, self.segment_port]
    }

    pub(crate) fn is_host_address(&self, address: IpAddr) -> bool {
        self.host_addresses.contains(&address)
    }

    #[inline]
    pub(crate) fn host_validates_sources(&self) -> bool {
        self.host_validates_sources
    }

    /// The destination address of the frames that are forwarded to the host.
    pub fn host_destination(&self) -> Mac {
        self.gated_port(PortIx::HOST).map_or(Mac::HOST, |host| host.destination)
    }

    /// Whether `address` is link-local and allowed by [`TablesBuilder::link_local`].
    pub(crate) fn routes_link_local(&self, address: IpAddr) -> bool {
        let IpAddr::V4(address) = address else { return false };
        address.is_link_local()
            && match &self.link_local {
                LinkLocal::None => false,
                LinkLocal::Assigned(assigned) => assigned.contains(&address),
                LinkLocal::All => true,
            }
    }

    /// Whether link-local addresses are like other external ones.
    pub(crate) fn routes_all_link_local(&self) -> bool {
        matches!(self.link_local, LinkLocal::All)
    }

    /// Whether `address` was marked by [`TablesBuilder::absent`].
    pub(crate) fn is_absent(&self, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(v4) => self.absent_v4.get(v4.to_bits()).is_some(),
            IpAddr::V6(v6) => self.absent_v6.get(v6.to_bits()).is_some(),
        }
    }

    /// Whether `address` may be the underlay address of an absent node.
    #[inline]
    pub(crate) fn is_absent_node(&self, address: IpAddr) -> bool {
        self.is_absent(address)
            && self.route(address) == Route::Outside
            && !self.is_host_address(address)
    }

    /// Looks up the route for `address`.
    #[inline(always)]
    pub fn route(&self, address: IpAddr) -> Route {
        let route = match address {
            IpAddr::V4(v4) => self.routes_v4.get(v4.to_bits()),
            IpAddr::V6(v6) => self.routes_v6.get(v6.to_bits()),
        };
        route.copied().unwrap_or(Route::Outside)
    }

    /// The local port at `ix`.
    pub fn port(&self, ix: PortIx) -> Option<&PortEntry> {
        self.gated_port(ix).map(|port| &port.entry)
    }

    #[inline]
    pub(crate) fn gated_port(&self, ix: PortIx) -> Option<&Port> {
        self.ports.get(ix.ix())?.as_ref()
    }

    /// All local ports with their indexes.
    pub fn ports(&self) -> impl Iterator<Item = (PortIx, &PortEntry)> {
        (0..).zip(&self.ports).filter_map(|(ix, port)| Some((PortIx(ix), &port.as_ref()?.entry)))
    }

    /// The node at `ix`.
    #[inline]
    pub fn peer(&self, ix: NodeIx) -> Option<&Peer> {
        self.peers.get(ix.ix())
    }

    /// All other live nodes.
    pub fn peers(&self) -> &[Peer] {
        &self.peers
    }

    /// The live node with this underlay address.
    pub fn peer_by_underlay(&self, address: IpAddr) -> Option<NodeIx> {
        self.by_underlay.get(&address).copied()
    }

    /// The live node with this VTEP MAC address.
    pub fn peer_by_vtep(&self, mac: Mac) -> Option<NodeIx> {
        self.by_vtep.get(&mac).copied()
    }

    /// Whether policies or an egress address apply to a local port, or have yet to be loaded.
    pub fn is_gated(&self, ix: PortIx) -> bool {
        self.gated_port(ix).is_none_or(|port| !port.gate.is_open())
    }

    /// All Services.
    #[inline]
    pub fn services(&self) -> &ServiceTable {
        &self.services
    }

    /// The source addresses used for SNAT.
    pub fn masquerade(&self) -> Masquerade {
        self.masquerade
    }

    /// Whether `address` may belong to a Service. False positives are rare, and there are no false
    /// negatives.
    #[inline(always)]
    pub fn may_be_service(&self, address: IpAddr) -> bool {
        self.has_service_addresses
            && (self.service_filter.may_hold(address) || self.services.is_in_range(address))
    }

    /// All pods and their policies.
    #[inline]
    pub fn policies(&self) -> &PolicyTable {
        &self.policies
    }

    /// The egress rules at a pod's addresses.
    pub(crate) fn egress_rules(&self, addresses: &[IpAddr]) -> impl Iterator<Item = &RuleSet> {
        addresses.iter().filter_map(|address| self.policies.subject(*address)?.egress.as_deref())
    }

    /// Whether a rule with domain names applies at any of a pod's addresses.
    pub fn has_domain_rules(&self, addresses: &[IpAddr]) -> bool {
        self.egress_rules(addresses).any(RuleSet::has_domains)
    }

    /// How policy changes affect established flows.
    pub fn established(&self) -> Established {
        self.established
    }

    /// The gate for Service flows. These are evaluated whenever enforcement is on, because policies
    /// of remote pods may apply.
    #[inline]
    pub(crate) fn gate_of_translated(&self) -> Gate {
        if self.policies.enforcement() == Enforcement::Off { Gate::OPEN } else { Gate::JUDGED }
    }

    /// Whether `address` is the SNAT address of another Weft node.
    pub(crate) fn is_masquerade_elsewhere(&self, address: IpAddr) -> bool {
        self.lease_elsewhere(address).is_some_and(|lease| lease.network() == address)
            && !self.is_on_foreign_node(address)
    }

    /// Whether `address` routes to a pod on another node.
    pub(crate) fn is_pod_elsewhere(&self, address: IpAddr) -> bool {
        let is_node_own = |lease: &IpNetwork| {
            offset(address, lease.network()).is_some_and(|distance| distance <= 1)
        };
        match self.route(address) {
            Route::Node(_) if self.is_node(address) => false,
            Route::Node(_) => !self.lease_elsewhere(address).is_some_and(is_node_own),
            Route::Port(_) | Route::Host | Route::Router | Route::Nobody | Route::Outside => false,
        }
    }

    /// Like `is_pod_elsewhere`, without the workloads of static peers, which policies never know.
    pub fn is_cluster_pod_elsewhere(&self, address: IpAddr) -> bool {
        self.is_pod_elsewhere(address)
            && (!self.is_on_foreign_node(address) || self.is_on_flannel_node(address))
    }

    /// Returns the remote node subnet that contains `address`. Routes to single pods do not count.
    fn lease_elsewhere(&self, address: IpAddr) -> Option<&IpNetwork> {
        let Route::Node(node) = self.route(address) else { return None };
        let is_range = |lease: &&IpNetwork| match lease {
            IpNetwork::V4(v4) => v4.prefix() <= 30,
            IpNetwork::V6(v6) => v6.prefix() <= 126,
        };
        let leases = self.peer(node)?.leases.iter().filter(is_range);
        leases.into_iter().find(|lease| lease.contains(address))
    }

    /// Whether `address` is one of this node's own, which always reach its pods. Its public address is
    /// not, because a NAT gateway may give that to other clients too.
    pub(crate) fn is_own(&self, address: IpAddr) -> bool {
        (self.route(address) == Route::Host && self.public_address != Some(address))
            || self.services.is_node_own(address)
            || self.own_addresses.contains(&address)
    }

    /// Whether `address` is the underlay address or an alias of a live node, or of this one.
    pub fn is_node(&self, address: IpAddr) -> bool {
        self.node.underlay == Some(address)
            || self.by_underlay.contains_key(&address)
            || self.own_aliases.contains(&address)
    }
}

/// Returns `address - start`, if both are in the same family and the result is not negative.
fn offset(address: IpAddr, start: IpAddr) -> Option<u128> {
    match (address, start) {
        (IpAddr::V4(a), IpAddr::V4(b)) => a.to_bits().checked_sub(b.to_bits()).map(u128::from),
        (IpAddr::V6(a), IpAddr::V6(b)) => a.to_bits().checked_sub(b.to_bits()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn node() -> Node {
        Node {
            vtep_mac: Mac([2, 0, 0, 0, 0, 1]),
            gateway_v4: Some(Ipv4Addr::new(10, 244, 1, 1)),
            gateway_v6: None,
            underlay: Some("192.0.2.1".parse().unwrap()),
            vxlan_port: 4789,
            gossip_port: 7946,
        }
    }

    fn tables() -> Tables {
        let ranges = ["10.244.0.0/16".parse().unwrap(), "fd00:10:244::/56".parse().unwrap()];
        let mut builder = TablesBuilder::new(1, node(), &ranges);
        let host = PortEntry {
            kind: PortKind::Host,
            mac: Mac::HOST,
            mtu: 1450,
            addresses: vec!["10.244.1.1".parse().unwrap(), "192.0.2.1".parse().unwrap()],
        };
        let pod = PortEntry {
            kind: PortKind::Pod,
            mac: Mac([2, 0, 0, 0, 1, 2]),
            mtu: 1450,
            addresses: vec!["10.244.1.2".parse().unwrap()],
        };
        builder.port(PortIx::HOST, host).port(PortIx(4), pod);
        builder.peer(Peer {
            name: "b".to_owned(),
            underlay: "192.0.2.2:4789".parse().unwrap(),
            vtep_mac: Mac([2, 0, 0, 0, 0, 2]),
            mtu: 1450,
            leases: vec!["10.244.2.0/24".parse().unwrap(), "fd00:10:244:2::/64".parse().unwrap()],
        });
        builder.build()
    }

    #[test]
    fn routes_resolve_for_each_address_kind() {
        let tables = tables();
        let route = |text: &str| tables.route(text.parse().unwrap());
        assert_eq!(route("10.244.1.2"), Route::Port(PortIx(4)));
        assert_eq!(route("10.244.1.1"), Route::Host);
        assert_eq!(route("192.0.2.1"), Route::Host);
        assert_eq!(route("10.244.1.3"), Route::Nobody);
        assert_eq!(route("10.244.2.9"), Route::Node(NodeIx(0)));
        assert_eq!(route("192.0.2.2"), Route::Node(NodeIx(0)));
        assert_eq!(route("192.0.2.3"), Route::Outside);
        assert_eq!(route("fd00:10:244:2::9"), Route::Node(NodeIx(0)));
        assert_eq!(route("fd00:10:244:3::9"), Route::Nobody);
        assert_eq!(route("169.254.1.1"), Route::Router);
        assert_eq!(route("fe80::1"), Route::Router);
    }

    #[test]
    fn nodes_are_found_by_underlay_address() {
        let tables = tables();
        assert!(tables.is_node("192.0.2.1".parse().unwrap()));
        assert_eq!(tables.peer_by_underlay("192.0.2.2".parse().unwrap()), Some(NodeIx(0)));
        assert_eq!(tables.peer_by_underlay("192.0.2.1".parse().unwrap()), None);
        assert_eq!(tables.ports().count(), 2);
    }

    /// A port or peer with its addresses.
    #[derive(Debug, Clone)]
    enum Claim {
        Port(PortIx, Vec<IpAddr>),
        Peer(IpAddr, Vec<IpNetwork>),
    }

    /// Generates addresses that often collide or share a long prefix.
    fn address() -> impl Strategy<Value = IpAddr> {
        let v4 = prop::sample::select(&[[10, 244], [10, 245], [169, 254]][..]);
        let v6 = prop::sample::select(&[0xfd00, 0xfe80][..]);
        prop_oneof![
            (v4, 0_u8..3, 0_u8..3).prop_map(|([a, b], c, d)| IpAddr::from([a, b, c, d])),
            (v6, 0_u16..2, 0_u16..2, 0_u16..3)
                .prop_map(|(a, b, c, d)| IpAddr::from([a, 0, 0, b, 0, 0, c, d])),
        ]
    }

    fn prefix() -> impl Strategy<Value = IpNetwork> {
        const LENS: &[u8] = &[0, 8, 15, 24, 31, 32, 48, 63, 64, 65, 112, 127, 128];
        (address(), prop::sample::select(LENS)).prop_map(|(address, len)| {
            let len_max = if address.is_ipv4() { 32 } else { 128 };
            IpNetwork::new(address, len.min(len_max)).unwrap()
        })
    }

    fn claim() -> impl Strategy<Value = Claim> {
        prop_oneof![
            (0_u16..4, prop::collection::vec(address(), 0..4))
                .prop_map(|(ix, addresses)| Claim::Port(PortIx(ix), addresses)),
            (address(), prop::collection::vec(prefix(), 0..4))
                .prop_map(|(underlay, leases)| Claim::Peer(underlay, leases)),
        ]
    }

    /// A prefix, its rank among equal prefixes (highest wins), and its route.
    type RankedRoute = (IpNetwork, (u8, i32), Route);

    /// Lists all routes. More local routes win; ties go to the first port or the last node.
    fn all_routes(ranges: &[IpNetwork], claims: &[Claim]) -> Vec<RankedRoute> {
        let routers = [IpAddr::V4(ROUTER_V4), IpAddr::V6(ROUTER_V6)].map(IpNetwork::from);
        let mut all_routes: Vec<RankedRoute> =
            routers.map(|router| (router, (2, 0), Route::Router)).into();
        all_routes.extend(ranges.iter().map(|range| (*range, (0, 0), Route::Nobody)));
        let mut peers = 0;
        for (turn, claim) in (0..).zip(claims) {
            match claim {
                Claim::Port(ix, addresses) => {
                    let route = if ix.0 == 0 { Route::Host } else { Route::Port(*ix) };
                    let prefixes = addresses.iter().copied().map(IpNetwork::from);
                    all_routes.extend(prefixes.map(|prefix| (prefix, (3, -turn), route)));
                }
                Claim::Peer(underlay, leases) => {
                    let route = Route::Node(NodeIx(peers));
                    let prefixes = leases.iter().copied().chain([(*underlay).into()]);
                    all_routes.extend(prefixes.map(|prefix| (prefix, (1, turn), route)));
                    peers += 1;
                }
            }
        }
        all_routes
    }

    proptest! {
        #[test]
        fn route_lookup_matches_linear_search(
            ranges in prop::collection::vec(prefix(), 0..3),
            claims in prop::collection::vec(claim(), 0..12),
            addresses in prop::collection::vec(address(), 50),
        ) {
            let mut builder = TablesBuilder::new(1, node(), &ranges);
            for claim in claims.clone() {
                match claim {
                    Claim::Port(ix, addresses) => {
                        let (kind, mac) = (PortKind::Pod, Mac::HOST);
                        builder.port(ix, PortEntry { kind, mac, mtu: 1450, addresses });
                    }
                    Claim::Peer(underlay, leases) => {
                        let underlay = (underlay, 4789).into();
                        let (name, vtep_mac) = (String::new(), Mac::HOST);
                        builder.peer(Peer { name, underlay, vtep_mac, mtu: 1450, leases });
                    }
                }
            }
            let tables = builder.build();
            let all_routes = all_routes(&ranges, &claims);
            for address in addresses {
                let holders = all_routes.iter().filter(|(prefix, ..)| prefix.contains(address));
                let best = holders.max_by_key(|(prefix, rank, _)| (prefix.prefix(), *rank));
                let expected = best.map_or(Route::Outside, |(.., route)| *route);
                prop_assert_eq!(tables.route(address), expected, "{}", address);
            }
        }
    }
}
