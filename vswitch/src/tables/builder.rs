//! The construction of [`Tables`].

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasher as _;
use std::net::IpAddr;
use std::sync::Arc;

use foldhash::fast::RandomState;
use ipnetwork::IpNetwork;

use super::{
    Awaited, Gate, LinkLocal, Masquerade, Node, Peer, Port, PortEntry, PortKind, Precautions,
    ROUTER_V4, ROUTER_V6, Route, Stamp, Tables,
};
use crate::ix::{NodeIx, PortIx};
use crate::mac::Mac;
use crate::observe::Observer;
use crate::policy::{Enforcement, Established, PolicyTable};
use crate::prefix_map::PrefixMap;
use crate::service::{AddressFilter, ServiceTable};

/// Builder for [`Tables`].
#[derive(Debug)]
pub struct TablesBuilder {
    pub(super) tables: Tables,
    exempt: Vec<PortIx>,
    depends_on_host_rules: bool,
}

impl TablesBuilder {
    /// Creates a builder for a node and the cluster ranges. Addresses in these ranges resolve to
    /// [`Route::Nobody`] unless a route is added for them.
    pub fn new(generation: u64, node: Node, ranges: &[IpNetwork]) -> Self {
        Self::with_seed(generation, node, ranges, RandomState::default().hash_one(0_u8))
    }

    /// Like [`Self::new`], but hashes routes with a fixed `seed` for reproducible benchmarks. The
    /// seed must be secret if addresses come from untrusted input.
    pub fn with_seed(generation: u64, node: Node, ranges: &[IpNetwork], seed: u64) -> Self {
        let tables = Tables {
            generation,
            stamp: Stamp::new(),
            segment_port: node.vxlan_port,
            foreign_nodes: BTreeSet::new(),
            flannel_nodes: BTreeSet::new(),
            is_unmasqueraded: false,
            own_aliases: BTreeSet::new(),
            own_addresses: BTreeSet::new(),
            node_port_aliases: BTreeSet::new(),
            public_address: None,
            is_behind_nat: false,
            withheld_hosts: BTreeSet::new(),
            precautions: Precautions::default(),
            guests: Vec::new(),
            routed_prefixes: Vec::new(),
            next_hops: Vec::new(),
            linked: Vec::new(),
            shared_subnets: Vec::new(),
            observers: Vec::new(),
            has_offloads: true,
            node,
            awaited: Awaited::Nobody,
            absent_v4: PrefixMap::new(seed),
            absent_v6: PrefixMap::new(seed),
            is_rejoining: false,
            ports: Vec::new(),
            peers: Vec::new(),
            by_underlay: HashMap::default(),
            by_vtep: HashMap::default(),
            routes_v4: PrefixMap::new(seed),
            routes_v6: PrefixMap::new(seed),
            services: Arc::new(ServiceTable::empty()),
            masquerade: Masquerade::default(),
            service_filter: AddressFilter::empty(),
            has_service_addresses: false,
            policies: Arc::new(PolicyTable::off()),
            established: Established::default(),
            egress: Arc::default(),
            link_local: LinkLocal::None,
            host_validates_sources: true,
            host_addresses: BTreeSet::new(),
        };
        let mut builder = Self { tables, exempt: Vec::new(), depends_on_host_rules: false };
        for range in ranges {
            builder.add_route(*range, Route::Nobody);
        }
        for router in [IpAddr::V4(ROUTER_V4), IpAddr::V6(ROUTER_V6)] {
            builder.add_route(router.into(), Route::Router);
        }
        builder
    }

    /// Sets the destinations covered by the restart grace period. Packets to them are dropped
    /// without an ICMP error.
    pub fn awaited(&mut self, awaited: Awaited) -> &mut Self {
        self.tables.awaited = awaited;
        self
    }

    /// Adds a local port. If an earlier port has the same address, the earlier port keeps it.
    pub fn port(&mut self, ix: PortIx, entry: PortEntry) -> &mut Self {
        let route = if ix == PortIx::HOST { Route::Host } else { Route::Port(ix) };
        for address in &entry.addresses {
            self.add_route((*address).into(), route);
        }
        let ports = &mut self.tables.ports;
        if ports.len() <= ix.ix() {
            ports.resize(ix.ix() + 1, None);
        }
        // `build` sets the gate.
        ports[ix.ix()] = Some(Port::new(entry));
        self
    }

    /// Marks a port as not belonging to a pod, so that it is exempt from policies and is not
    /// blocked while they load.
    pub fn exempt(&mut self, ix: PortIx) -> &mut Self {
        self.exempt.push(ix);
        self
    }

    /// Adds a live peer with routes for its leases and underlay address. Local routes take
    /// precedence.
    ///
    /// Returns `None`, and adds nothing, once there are 65 536 nodes.
    pub fn peer(&mut self, peer: Peer) -> Option<NodeIx> {
        let ix = NodeIx(u16::try_from(self.tables.peers.len()).ok()?);
        let address = peer.underlay.ip();
        for prefix in peer.leases.iter().copied().chain([address.into()]) {
            self.add_route(prefix, Route::Node(ix));
        }
        self.tables.by_underlay.insert(address, ix);
        self.tables.by_vtep.insert(peer.vtep_mac, ix);
        self.tables.peers.push(peer);
        Some(ix)
    }

    /// The peer with this underlay address or alias, among those added so far.
    pub fn peer_by_underlay(&self, address: IpAddr) -> Option<NodeIx> {
        self.tables.peer_by_underlay(address)
    }

    /// Sets the Service table. The default is empty.
    pub fn services(&mut self, services: Arc<ServiceTable>) -> &mut Self {
        self.tables.services = services;
        self
    }

    /// Sets the SNAT addresses. A connection that needs SNAT is dropped if its family has no
    /// address.
    pub fn masquerade(&mut self, masquerade: Masquerade) -> &mut Self {
        self.tables.masquerade = masquerade;
        for address in masquerade.addresses() {
            self.add_route(address.into(), Route::Router);
        }
        self
    }

    /// Sets the policy table and how policy changes affect established flows. By default
    /// enforcement is off.
    pub fn policies(&mut self, policies: Arc<PolicyTable>, established: Established) -> &mut Self {
        self.tables.policies = policies;
        self.tables.established = established;
        self
    }

    /// Marks the pod and underlay addresses of nodes whose daemons are absent but may return.
    /// Established connections to these addresses are kept instead of being reset.
    pub fn absent(&mut self, prefixes: impl IntoIterator<Item = IpNetwork>) -> &mut Self {
        for prefix in prefixes {
            match prefix {
                IpNetwork::V4(v4) => {
                    self.tables.absent_v4.get_or_insert(v4.ip().to_bits(), v4.mask().to_bits(), ());
                }
                IpNetwork::V6(v6) => {
                    self.tables.absent_v6.get_or_insert(v6.ip().to_bits(), v6.mask().to_bits(), ());
                }
            }
        }
        self
    }

    /// Sets whether a restarted daemon has yet to hear of some nodes, and so of their endpoints.
    pub fn rejoining(&mut self, is_rejoining: bool) -> &mut Self {
        self.tables.is_rejoining = is_rejoining;
        self
    }

    /// Sets the link-local addresses that pods reach through the host. Policies treat them like
    /// external addresses.
    pub fn link_local(&mut self, link_local: LinkLocal) -> &mut Self {
        self.tables.link_local = link_local;
        self
    }

    /// Sets the addresses of all of the host's interfaces. Connections from them to a Service's
    /// external addresses ignore `externalTrafficPolicy`.
    pub fn host_addresses(&mut self, addresses: BTreeSet<IpAddr>) -> &mut Self {
        self.tables.host_addresses = addresses;
        self
    }

    /// Sets the running captures, of which the first [`OBSERVERS_MAX`](super::OBSERVERS_MAX) get packets.
    pub fn observers(&mut self, observers: Vec<Arc<Observer>>) -> &mut Self {
        self.tables.observers = observers;
        self
    }

    /// Sets whether packets may be merged, and whether the tunnel verifies their checksums.
    pub fn offloads(&mut self, has_offloads: bool) -> &mut Self {
        self.tables.has_offloads = has_offloads;
        self
    }

    /// Blocks pods from the nodes' port for L2 segments, as from the tunnel's.
    pub fn segment_port(&mut self, port: Option<u16>) -> &mut Self {
        self.tables.segment_port = port.unwrap_or(self.tables.node.vxlan_port);
        self
    }

    /// Sets whether the host drops spoofed pod addresses from other links, which is the default. If
    /// it does not, the switch accepts no pod's source address from the host.
    pub fn source_validation(&mut self, by_host: bool) -> &mut Self {
        self.tables.host_validates_sources = by_host;
        self
    }

    /// Sets whether the host gets its packets as multicast frames, which Weft's nftables table turns back into
    /// unicast ones. If another program deletes the table, the host then cannot forward them without SNAT.
    pub fn depends_on_host_rules(&mut self, is_dependent: bool) -> &mut Self {
        self.depends_on_host_rules = is_dependent;
        self
    }

    /// Finishes the snapshot.
    pub fn build(mut self) -> Tables {
        self.set_gates();
        self.gate_reused_addresses();
        self.gate_egress_pods();
        self.set_service_filter();

        if self.depends_on_host_rules
            && let Some(Some(host)) = self.tables.ports.get_mut(PortIx::HOST.ix())
        {
            host.destination = Mac::HOST_GROUP;
        }
        self.tables
    }

    fn set_service_filter(&mut self) {
        let tables = &self.tables;
        let mut filter = tables.services.filter().clone();
        if tables.services.has_node_ports() {
            let peers = tables.peers.iter().map(|peer| peer.underlay.ip());
            let own = tables.services.node_addresses().iter().copied();
            peers.chain(own).chain(tables.node.underlay).for_each(|node| filter.insert(node));
        }
        self.tables.has_service_addresses = !filter.is_empty() || self.tables.services.has_ranges();

        let tables = &mut self.tables;
        let aliases = tables.node_port_aliases.iter().filter(|_| tables.services.has_node_ports());
        aliases.chain(&tables.public_address).for_each(|address| filter.insert(*address));
        tables.service_filter = filter;
    }

    /// Sets each pod port's gate. Pods missing from the policy table fail closed.
    fn set_gates(&mut self) {
        let policies = &self.tables.policies;
        if policies.enforcement() == Enforcement::Off {
            return;
        }
        let ports = (0..).zip(&mut self.tables.ports);
        let pods = ports.filter(|(ix, _)| !self.exempt.contains(&PortIx(*ix)));
        let pods = pods.filter_map(|(_, port)| port.as_mut());
        for port in pods.filter(|port| port.entry.kind == PortKind::Pod) {
            let of_address = |address: &IpAddr| match policies.subject(*address) {
                None => Gate::SHUT,
                Some(subject) if subject.is_judged() => Gate::JUDGED,
                Some(_) => Gate::OPEN,
            };
            port.gate = port.entry.addresses.iter().map(of_address).fold(Gate::OPEN, Gate::and);
        }
    }

    /// Adds a route, unless a more local one exists for the same prefix.
    pub(super) fn add_route(&mut self, prefix: IpNetwork, route: Route) {
        let Tables { routes_v4, routes_v6, .. } = &mut self.tables;
        let place = match prefix {
            IpNetwork::V4(v4) => {
                routes_v4.get_or_insert(v4.ip().to_bits(), v4.mask().to_bits(), route)
            }
            IpNetwork::V6(v6) => {
                routes_v6.get_or_insert(v6.ip().to_bits(), v6.mask().to_bits(), route)
            }
        };
        let is_replaced = match place {
            Route::Port(_) | Route::Host => false,
            Route::Router => matches!(route, Route::Port(_) | Route::Host),
            Route::Node(_) | Route::Nobody | Route::Outside => true,
        };
        if is_replaced {
            *place = route;
        }
    }
}
