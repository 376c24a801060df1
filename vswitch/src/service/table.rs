//! A node's Service table and its builder.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use foldhash::fast::RandomState;
use ipnetwork::IpNetwork;
use stable_hash::stable_hash;

use crate::flows::SERVICE_MIN;
use crate::service::filter::AddressFilter;
use crate::service::pool::{Pick, Pool};
use crate::service::ranges::Ranges;
use crate::service::shared::{Names, Slots};
use crate::service::{
    Algorithm, Endpoint, EndpointState, Family, Frontend, FrontendKind, Protocol, ServicePort,
    TrafficPolicy,
};

/// All Services of a node: immutable, and shared between snapshots of [`crate::tables::Tables`].
#[derive(Debug, Clone)]
pub struct ServiceTable {
    /// Changes whenever anything in the table does.
    generation: u64,
    /// The cluster IP ranges.
    ranges: Ranges,
    /// Addresses in those ranges that the node serves itself.
    answered: Vec<IpAddr>,
    /// This node's NodePort addresses, in addition to its underlay address.
    node_addresses: Vec<IpAddr>,
    services: Slots,
    free: Vec<u32>,
    by_name: Names,
    frontends: HashMap<Key, Place, RandomState>,
    node_ports: HashMap<(Family, Protocol, u16), u32, RandomState>,
    /// Number of frontends that only this node serves, whatever the client: host ports and `Local`
    /// NodePorts.
    only_here: u32,
    /// Addresses owned entirely by Services, with their number of frontends.
    owned: HashMap<IpAddr, u32, RandomState>,
    /// The ranges in which LoadBalancer IPs are owned. `None` means everywhere.
    pool: Option<Ranges>,
    filter: AddressFilter,
}

/// An address and port that belongs to a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    address: IpAddr,
    port: u16,
    protocol: Protocol,
}

#[derive(Debug, Clone, Copy)]
struct Place {
    service: u32,
    kind: FrontendKind,
}

/// A [`ServicePort`] with its precomputed endpoint pools.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    spec: ServicePort,
    /// An ID that is stable across tables.
    id: u64,
    /// For traffic policy `Cluster`.
    cluster: Pool,
    /// For traffic policy `Local`.
    local: Pool,
}

/// Why a Service cannot be added to the table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// Another Service has the same address and port.
    #[error("{name}: {protocol} port {port} on {place} is already used by {holder}")]
    Taken {
        /// The Service.
        name: String,
        /// The protocol.
        protocol: Protocol,
        /// The port.
        port: u16,
        /// The address, or "every node".
        place: String,
        /// The Service that already uses the port.
        holder: String,
    },
    /// An address is in the wrong family.
    #[error("{name}: {address} is not an {family} address")]
    WrongFamily {
        /// The Service.
        name: String,
        /// The address.
        address: IpAddr,
        /// The Service's family.
        family: Family,
    },
    /// An address is not valid for a Service or an endpoint.
    #[error("{name}: {address} cannot be the address of a Service or an endpoint")]
    ImpossibleAddress {
        /// The Service.
        name: String,
        /// The address.
        address: IpAddr,
    },
    /// A port is zero.
    #[error("{name}: port must not be 0")]
    PortZero {
        /// The Service.
        name: String,
    },
    /// Too many endpoints.
    #[error("{name}: {count} endpoints exceed the limit of {ENDPOINTS_MAX}")]
    TooManyEndpoints {
        /// The Service.
        name: String,
        /// The number of endpoints.
        count: usize,
    },
    /// Too many Services.
    #[error("{name}: the limit of {SERVICES_MAX} Service ports is reached")]
    TooManyServices {
        /// The Service.
        name: String,
    },
}

/// Maximum number of endpoints per Service.
const ENDPOINTS_MAX: usize = 65_534;

/// Maximum number of Service ports, counting each family separately.
const SERVICES_MAX: u32 = 1 << 20;

impl Service {
    fn new(mut spec: ServicePort) -> Self {
        spec.endpoints.sort_unstable_by_key(|endpoint| (endpoint.address, endpoint.port));
        spec.endpoints.dedup_by_key(|endpoint| (endpoint.address, endpoint.port));
        let all = &spec.endpoints;
        let cluster = first_not_empty(
            all,
            [
                &|endpoint| endpoint.state == EndpointState::Ready && endpoint.is_near,
                &|endpoint| endpoint.state == EndpointState::Ready,
                &|endpoint| endpoint.state == EndpointState::Draining,
            ],
        );
        let local = first_not_empty(
            all,
            [
                &|endpoint| endpoint.state == EndpointState::Ready && endpoint.is_local,
                &|endpoint| endpoint.state == EndpointState::Draining && endpoint.is_local,
                &|_| false,
            ],
        );
        let needs_maglev = spec.algorithm == Algorithm::Maglev;
        let finish = |pool: Pool| if needs_maglev { pool.with_maglev(all) } else { pool };
        let (cluster, local) = (finish(cluster), finish(local));
        let name = spec.name.bytes().map(u64::from).collect::<Vec<_>>();
        // Lower IDs are reserved for flows without a Service.
        let id = stable_hash(u64::from(spec.family == Family::V6), &name).max(SERVICE_MIN);
        Self { spec, id, cluster, local }
    }

    /// `namespace/name:port`.
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// The Service's specification, with its endpoints sorted.
    pub fn spec(&self) -> &ServicePort {
        &self.spec
    }

    /// An ID that is stable across tables for the Service's lifetime.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The endpoints that serve under traffic policy `Cluster`.
    pub fn cluster(&self) -> &Pool {
        &self.cluster
    }

    /// The endpoints that serve under traffic policy `Local`.
    pub fn local(&self) -> &Pool {
        &self.local
    }

    /// The endpoints of `pool`, which is one of this Service's.
    pub fn members<'s>(&'s self, pool: &'s Pool) -> impl Iterator<Item = &'s Endpoint> {
        pool.members().filter_map(|ix| self.spec.endpoints.get(ix))
    }

    /// The endpoint with this address and port, whatever its state.
    pub fn endpoint(&self, address: IpAddr, port: u16) -> Option<&Endpoint> {
        self.spec.endpoints.get(self.endpoint_ix(address, port)?)
    }

    /// Whether `pool` has the endpoint with this address and port.
    pub fn is_member(&self, pool: &Pool, address: IpAddr, port: u16) -> bool {
        self.endpoint_ix(address, port).is_some_and(|ix| pool.contains(ix))
    }

    /// Selects an endpoint from `pool`. `connections` returns an endpoint's connection count.
    pub fn choose(
        &self,
        pool: &Pool,
        pick: &Pick,
        connections: impl Fn(&Endpoint) -> u32,
    ) -> Option<&Endpoint> {
        let endpoints = &self.spec.endpoints;
        let of = |ix: usize| endpoints.get(ix).map_or(0, &connections);
        endpoints.get(pool.choose(self.spec.algorithm, pick, of)?)
    }

    /// Whether any endpoint is ready or draining.
    pub fn has_endpoint(&self) -> bool {
        !self.cluster.is_empty()
    }

    /// Whether it has another frontend than a cluster IP.
    pub fn is_exposed(&self) -> bool {
        self.spec.frontends.iter().any(|frontend| frontend.kind() != FrontendKind::ClusterIp)
    }

    /// Its LoadBalancer IPs.
    pub fn load_balancer_ips(&self) -> impl Iterator<Item = IpAddr> {
        let balancers =
            self.spec.frontends.iter().filter(|it| it.kind() == FrontendKind::LoadBalancer);
        balancers.filter_map(|frontend| frontend.place().0)
    }

    /// Whether the source ranges of the LoadBalancer IP `address` allow `source`.
    pub(super) fn admits(&self, address: IpAddr, source: IpAddr) -> bool {
        let mut ranges = self.spec.frontends.iter().filter_map(|frontend| match frontend {
            Frontend::LoadBalancer { address: own, source_ranges, .. } if *own == address => {
                Some(source_ranges)
            }
            Frontend::LoadBalancer { .. }
            | Frontend::ClusterIp { .. }
            | Frontend::ExternalIp { .. }
            | Frontend::NodePort { .. }
            | Frontend::HostPort { .. } => None,
        });
        ranges.all(|ranges| ranges.is_empty() || ranges.iter().any(|range| range.contains(source)))
    }

    /// Memory used by the Service's name, endpoints and tables, in bytes.
    pub fn size(&self) -> usize {
        size_of::<Self>()
            + self.spec.name.len()
            + self.spec.endpoints.len() * size_of::<Endpoint>()
            + self.spec.frontends.len() * size_of::<Frontend>()
            + self.cluster.size()
            + self.local.size()
    }

    fn endpoint_ix(&self, address: IpAddr, port: u16) -> Option<usize> {
        let endpoints = &self.spec.endpoints;
        endpoints
            .binary_search_by_key(&(address, port), |endpoint| (endpoint.address, endpoint.port))
            .ok()
    }
}

/// Builds a pool from the first predicate that matches any endpoint.
fn first_not_empty(endpoints: &[Endpoint], kinds: [&dyn Fn(&Endpoint) -> bool; 3]) -> Pool {
    let found = kinds.iter().find(|is_member| endpoints.iter().any(**is_member));
    Pool::new(endpoints, |endpoint| found.is_some_and(|is_member| is_member(endpoint)))
}

impl ServiceTable {
    /// A table without Services.
    pub fn empty() -> Self {
        ServiceTableBuilder::new(Vec::new()).build(0)
    }

    /// Changes whenever anything in the table does.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// All Services, in arbitrary order.
    pub fn services(&self) -> impl Iterator<Item = &Service> {
        self.services.iter().map(Arc::as_ref)
    }

    /// The Services that `other` lacks, or has in another form. This is quick if one is an edit of the other.
    pub fn not_in<'t>(&'t self, other: &'t Self) -> impl Iterator<Item = &'t Service> {
        let unshared = self.services.unshared(&other.services).map(Arc::as_ref);
        unshared.filter(|own| other.service(own.name(), own.spec.family) != Some(own))
    }

    /// The Service of this name and family.
    pub fn service(&self, name: &str, family: Family) -> Option<&Service> {
        self.at(self.by_name.get(name, family)?)
    }

    /// Returns a builder that starts from this table and shares its unchanged parts.
    pub fn edit(&self) -> ServiceTableBuilder {
        ServiceTableBuilder { table: self.clone() }
    }

    /// The NodePort addresses, in addition to the nodes' underlay addresses.
    pub fn node_addresses(&self) -> &[IpAddr] {
        &self.node_addresses
    }

    /// Whether `address` is an additional NodePort or DNS address of this node.
    pub(crate) fn is_node_own(&self, address: IpAddr) -> bool {
        self.node_addresses.contains(&address) || self.answered.contains(&address)
    }

    /// The DNS server addresses, which the node serves itself.
    pub(crate) fn answered(&self) -> &[IpAddr] {
        &self.answered
    }

    pub(crate) fn has_node_ports(&self) -> bool {
        !self.node_ports.is_empty()
    }

    /// Whether any frontend is served only by this node, so that tunnel traffic may need load
    /// balancing.
    #[inline]
    pub(crate) fn decides_for_peers(&self) -> bool {
        self.only_here > 0
    }

    pub(crate) fn filter(&self) -> &AddressFilter {
        &self.filter
    }

    /// Whether any cluster IP range is configured.
    pub(crate) fn has_ranges(&self) -> bool {
        !self.ranges.is_empty()
    }

    /// Whether `address` is in a cluster IP range and is not served by the node itself.
    #[inline]
    pub(crate) fn is_in_range(&self, address: IpAddr) -> bool {
        self.ranges.contain(address) && !self.answered.contains(&address)
    }

    /// Whether Services own all ports of `address`.
    pub(crate) fn owns(&self, address: IpAddr) -> bool {
        self.owned.contains_key(&address)
            && (self.pool.as_ref())
                .is_none_or(|pool| pool.contain(address) || self.ranges.contain(address))
    }

    /// The cluster IP ranges, and all other addresses that are special to this table.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = IpNetwork> {
        let owned = self.owned.keys().filter(|ip| self.owns(**ip) && !self.ranges.contain(**ip));
        let singles = owned.chain(&self.answered).chain(&self.node_addresses);
        singles.map(|address| IpNetwork::from(*address)).chain(self.ranges.networks())
    }

    /// The addresses of all frontends except NodePorts, with repetitions.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.frontends.keys().map(|key| key.address)
    }

    /// Looks up the Service for an address and port.
    pub(crate) fn frontend(
        &self,
        address: IpAddr,
        port: u16,
        protocol: Protocol,
    ) -> Option<(&Service, FrontendKind)> {
        let place = self.frontends.get(&Key { address, port, protocol })?;
        Some((self.at(place.service)?, place.kind))
    }

    /// Looks up the Service that a client of the host reaches at an address and port.
    pub fn exposed(&self, address: IpAddr, port: u16, protocol: Protocol) -> Option<&Service> {
        match self.frontend(address, port, protocol) {
            Some((service, kind)) => (kind != FrontendKind::ClusterIp).then_some(service),
            None if self.node_addresses.contains(&address) => {
                self.node_port(Family::of(address), port, protocol)
            }
            None => None,
        }
    }

    /// Looks up the Service for a NodePort.
    pub fn node_port(&self, family: Family, port: u16, protocol: Protocol) -> Option<&Service> {
        self.at(*self.node_ports.get(&(family, protocol, port))?)
    }

    fn at(&self, slot: u32) -> Option<&Service> {
        self.services.get(usize::try_from(slot).ok()?).map(Arc::as_ref)
    }
}

/// Builder for [`ServiceTable`].
#[derive(Debug)]
pub struct ServiceTableBuilder {
    table: ServiceTable,
}

impl ServiceTableBuilder {
    /// Creates a builder for an empty table. `ranges` are the cluster IP ranges, in which packets
    /// to unassigned addresses are dropped.
    pub fn new(ranges: Vec<IpNetwork>) -> Self {
        Self {
            table: ServiceTable {
                generation: 0,
                ranges: Ranges::new(&ranges),
                answered: Vec::new(),
                node_addresses: Vec::new(),
                services: Slots::default(),
                free: Vec::new(),
                by_name: Names::new(),
                frontends: HashMap::default(),
                node_ports: HashMap::default(),
                only_here: 0,
                owned: HashMap::default(),
                pool: None,
                filter: AddressFilter::empty(),
            },
        }
    }

    /// Sets the cluster IP ranges.
    pub fn ranges(&mut self, ranges: Vec<IpNetwork>) -> &mut Self {
        self.table.ranges = Ranges::new(&ranges);
        self
    }

    /// Sets the ranges that are dedicated to LoadBalancer IPs. On other LoadBalancer IPs, Services
    /// take only their own ports.
    pub fn load_balancer_pool(&mut self, pool: &[IpNetwork]) -> &mut Self {
        self.table.pool = Some(Ranges::new(pool));
        self
    }

    /// Returns the name of the entry that has the address and port of a frontend of `spec`.
    pub fn holder(&self, spec: &ServicePort, frontend: &Frontend) -> Option<&str> {
        let holder = match frontend.place() {
            (Some(address), port) => self.table.frontend(address, port, spec.protocol)?.0,
            (None, port) => self.table.node_port(spec.family, port, spec.protocol)?,
        };
        Some(holder.name())
    }

    /// Sets the cluster IPs that the node serves itself, such as its DNS server's. Packets to them
    /// go to the node.
    pub fn answered(&mut self, addresses: Vec<IpAddr>) -> &mut Self {
        self.table.answered = addresses;
        self
    }

    /// Sets this node's NodePort addresses, in addition to its underlay address.
    pub fn node_addresses(&mut self, addresses: Vec<IpAddr>) -> &mut Self {
        self.table.node_addresses = addresses;
        self
    }

    /// Adds a Service, or replaces the one of the same name and family.
    ///
    /// # Errors
    /// If the Service is invalid or conflicts with another. Any previous Service with this name is
    /// still removed.
    pub fn set(&mut self, spec: ServicePort) -> Result<(), ServiceError> {
        self.remove(&spec.name, spec.family);
        self.check(&spec)?;
        let service = Arc::new(Service::new(spec));
        let table = &mut self.table;
        let slot = match table.free.pop() {
            Some(slot) => slot,
            None => {
                let count = u32::try_from(table.services.len()).unwrap_or(u32::MAX);
                if count >= SERVICES_MAX {
                    return Err(ServiceError::TooManyServices { name: service.spec.name.clone() });
                }
                table.services.push();
                count
            }
        };
        for frontend in &service.spec.frontends {
            table.claim(&service.spec, frontend, slot);
        }
        table.by_name.insert(Arc::from(service.name()), service.spec.family, slot);
        table.set_at(slot, Some(service));
        Ok(())
    }

    /// Removes a Service. Returns whether there was one of this name and family.
    pub fn remove(&mut self, name: &str, family: Family) -> bool {
        let table = &mut self.table;
        let Some(slot) = table.by_name.remove(name, family) else {
            return false;
        };
        if let Some(service) = table.set_at(slot, None) {
            for frontend in &service.spec.frontends {
                table.release(&service.spec, frontend);
            }
        }
        table.free.push(slot);
        true
    }

    /// Builds the table. `generation` must differ from that of every earlier table with different
    /// contents.
    pub fn build(mut self, generation: u64) -> ServiceTable {
        let table = &mut self.table;
        table.generation = generation;
        let mut filter = AddressFilter::with_room(table.frontends.len());
        for address in table.frontends.keys().map(|key| key.address) {
            filter.insert(address);
        }
        table.filter = filter;
        self.table
    }

    fn check(&self, spec: &ServicePort) -> Result<(), ServiceError> {
        let name = || spec.name.clone();
        if spec.endpoints.len() > ENDPOINTS_MAX {
            return Err(ServiceError::TooManyEndpoints {
                name: name(),
                count: spec.endpoints.len(),
            });
        }
        let fronts = spec
            .frontends
            .iter()
            .map(|frontend| (frontend.place(), frontend.kind() == FrontendKind::HostPort));
        let ends = spec.endpoints.iter();
        let ends = ends.map(|endpoint| ((Some(endpoint.address), endpoint.port), false));
        for ((address, port), is_host_port) in fronts.chain(ends) {
            if port == 0 {
                return Err(ServiceError::PortZero { name: name() });
            }
            let Some(address) = address else { continue };
            if Family::of(address) != spec.family {
                let family = spec.family;
                return Err(ServiceError::WrongFamily { name: name(), address, family });
            }
            // Host ports are also reachable at the node's loopback address.
            if is_impossible(address) && !(is_host_port && address.is_loopback()) {
                return Err(ServiceError::ImpossibleAddress { name: name(), address });
            }
        }
        for frontend in &spec.frontends {
            let (address, port) = frontend.place();
            if let Some(holder) = self.holder(spec, frontend) {
                return Err(ServiceError::Taken {
                    name: name(),
                    protocol: spec.protocol,
                    port,
                    place: address
                        .map_or_else(|| "every node".to_owned(), |address| address.to_string()),
                    holder: holder.to_owned(),
                });
            }
        }
        Ok(())
    }
}

impl ServiceTable {
    fn set_at(&mut self, slot: u32, service: Option<Arc<Service>>) -> Option<Arc<Service>> {
        self.services.replace(usize::try_from(slot).ok()?, service)
    }

    fn claim(&mut self, spec: &ServicePort, frontend: &Frontend, slot: u32) {
        let (address, port) = frontend.place();
        let protocol = spec.protocol;
        match address {
            None => {
                self.node_ports.insert((spec.family, protocol, port), slot);
                self.only_here += u32::from(spec.external_policy == TrafficPolicy::Local);
            }
            Some(address) => {
                let kind = frontend.kind();
                let key = Key { address, port, protocol };
                let is_new = self.frontends.insert(key, Place { service: slot, kind }).is_none();
                if is_new && kind.owns_address() {
                    *self.owned.entry(address).or_default() += 1;
                }
                self.only_here += u32::from(is_new && kind == FrontendKind::HostPort);
            }
        }
    }

    fn release(&mut self, spec: &ServicePort, frontend: &Frontend) {
        let (address, port) = frontend.place();
        let protocol = spec.protocol;
        match address {
            None => {
                if self.node_ports.remove(&(spec.family, protocol, port)).is_some() {
                    self.only_here -= u32::from(spec.external_policy == TrafficPolicy::Local);
                }
            }
            Some(address) => {
                let place = self.frontends.remove(&Key { address, port, protocol });
                let is_host_port = place.is_some_and(|place| place.kind == FrontendKind::HostPort);
                self.only_here -= u32::from(is_host_port);
                if place.is_some_and(|place| place.kind.owns_address())
                    && let Some(count) = self.owned.get_mut(&address)
                {
                    *count -= 1;
                    if *count == 0 {
                        self.owned.remove(&address);
                    }
                }
            }
        }
    }
}

impl Frontend {
    /// The address and port. A NodePort has no address.
    pub fn place(&self) -> (Option<IpAddr>, u16) {
        match self {
            Self::ClusterIp { address, port }
            | Self::ExternalIp { address, port }
            | Self::HostPort { address, port }
            | Self::LoadBalancer { address, port, .. } => (Some(*address), *port),
            Self::NodePort { port } => (None, *port),
        }
    }

    /// What kind of frontend this is.
    pub fn kind(&self) -> FrontendKind {
        match self {
            Self::ClusterIp { .. } => FrontendKind::ClusterIp,
            Self::ExternalIp { .. } => FrontendKind::ExternalIp,
            Self::LoadBalancer { .. } => FrontendKind::LoadBalancer,
            Self::NodePort { .. } => FrontendKind::NodePort,
            Self::HostPort { .. } => FrontendKind::HostPort,
        }
    }
}

impl FrontendKind {
    /// Whether Services own all ports of the address, used or not. An external IP may also be a
    /// node's address.
    fn owns_address(self) -> bool {
        match self {
            Self::ClusterIp | Self::LoadBalancer => true,
            Self::ExternalIp | Self::NodePort | Self::HostPort => false,
        }
    }
}

/// Whether the address does not identify a host, or is one that Kubernetes rejects in an
/// `EndpointSlice` (loopback or link-local).
fn is_impossible(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    is_link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast()
}
