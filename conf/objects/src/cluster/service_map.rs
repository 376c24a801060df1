//! Allocation of cluster IPs, LoadBalancer IPs and node ports to Services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::address_pools::Pools;
use super::address_range::AddressRange;
use super::balancer_ips::{Applicant, assign};
use super::endpoints::ServiceEndpoints;
use super::holding::{Edit, Holdings, Value};
use super::object::{ClusterIp, FamilyPolicy, IpFamily, ObjectName, Service, ServiceType};
use super::pool::{Outcome, Pool, Space};

/// The component that fills in fields which the objects leave unset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Authority {
    /// Weft allocates addresses and ports to Services and computes their endpoints.
    #[default]
    Weft,
    /// The Kubernetes control plane does so, and Weft uses the objects as they are.
    Kubernetes,
}

/// The pools from which Services get addresses and ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceConfig {
    /// The component that allocates.
    pub authority: Authority,
    /// Cluster IP ranges, at most one per family. The first sets the default family.
    pub ranges: Vec<IpNetwork>,
    /// Addresses in the ranges that are only allocated on explicit request.
    pub reserved: Vec<IpAddr>,
    /// The node port range.
    pub node_ports: RangeInclusive<u16>,
    /// Addresses for Services of type LoadBalancer.
    pub load_balancer_pool: Vec<IpNetwork>,
}

impl Default for ServiceConfig {
    fn default() -> Self {
        let range = IpNetwork::V4(
            ipnetwork::Ipv4Network::new([10, 96, 0, 0].into(), 12)
                .expect("12 is a valid prefix length"),
        );
        Self {
            authority: Authority::Weft,
            ranges: vec![range],
            reserved: vec![IpAddr::from([10, 96, 0, 10])],
            node_ports: 30_000..=32_767,
            load_balancer_pool: Vec::new(),
        }
    }
}

impl ServiceConfig {
    fn range(&self, family: IpFamily) -> Option<&IpNetwork> {
        self.ranges.iter().find(|range| IpFamily::of(range.ip()) == family)
    }
}

/// A Service with its allocated addresses, ports and endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceView {
    /// The Service object.
    pub service: Arc<Service>,
    /// Why the Service is rejected. Neither the switch nor DNS serves a rejected Service.
    pub refused: Option<ServiceProblem>,
    /// Allocation failures that do not cause rejection.
    pub problems: Box<[ServiceProblem]>,
    /// The IP families, primary first.
    pub families: Box<[IpFamily]>,
    /// The cluster IPs, primary first. Empty for headless, ExternalName and rejected Services.
    pub cluster_ips: Box<[IpAddr]>,
    /// The node port for each Service port.
    pub node_ports: Box<[Option<u16>]>,
    /// The health check node port.
    pub health_check_node_port: Option<u16>,
    /// The LoadBalancer IPs.
    pub load_balancer_ips: Box<[IpAddr]>,
    /// The endpoints.
    pub endpoints: Arc<ServiceEndpoints>,
}

/// The reason why an allocation for a Service failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceProblem {
    /// The field that requested the allocation.
    pub field: String,
    /// The cause and a suggested fix.
    pub reason: String,
}

impl ServiceProblem {
    pub(super) fn new(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { field: field.into(), reason: reason.into() }
    }
}

/// A Service's addresses and ports, without its endpoints.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    pub(super) refused: Option<ServiceProblem>,
    pub(super) problems: Vec<ServiceProblem>,
    pub(super) families: Vec<IpFamily>,
    pub(super) cluster_ips: Vec<IpAddr>,
    pub(super) node_ports: Vec<Option<u16>>,
    pub(super) health_check_node_port: Option<u16>,
    pub(super) load_balancer_ips: Vec<IpAddr>,
}

impl Addresses {
    /// Rejects the Service. Only the first reason is kept.
    fn refuse(&mut self, field: impl Into<String>, reason: String) {
        self.refused.get_or_insert_with(|| ServiceProblem::new(field, reason));
    }
}

/// A node port claim: the Service and the index of its port.
type PortClaim = (ObjectName, u16);

/// A Service of type LoadBalancer, with the result of the last assignment.
#[derive(Debug, Clone)]
struct Balancer {
    service: Arc<Service>,
    families: Vec<IpFamily>,
    /// `None` if it belongs to another load balancer.
    grant: Option<(Vec<IpAddr>, Vec<ServiceProblem>)>,
    /// The addresses in its status that belong to other Services.
    forfeited: Vec<IpAddr>,
    /// See [`Applicant::edited`].
    edited: u64,
}

/// All pools and their current allocations.
#[derive(Debug, Clone)]
pub(super) struct Allocations {
    config: ServiceConfig,
    cluster: [Option<ClusterRange>; 2],
    pools: Pools,
    /// The Services of type LoadBalancer.
    balancers: BTreeMap<ObjectName, Balancer>,
    /// Whether they have changed since [`Allocations::assign_load_balancers`].
    has_unassigned: bool,
    /// Counts the updates of `balancers`.
    updates: u64,
    node_ports: Pool<PortClaim>,
    pub(super) holdings: Holdings,
    /// Counts the changes of all Services and records, if Weft allocates.
    pub(super) version: u64,
}

impl Allocations {
    pub(super) fn new(config: ServiceConfig, pools: Pools) -> Self {
        let families = [IpFamily::V4, IpFamily::V6];
        let cluster = families
            .map(|family| Some(ClusterRange::new(*config.range(family)?, &config.reserved)));
        let len = u64::from(*config.node_ports.end()) + 1 - u64::from(*config.node_ports.start());
        let low = low_numbers(len, 32, 128);
        Self {
            cluster,
            pools,
            balancers: BTreeMap::new(),
            has_unassigned: false,
            updates: 0,
            holdings: Holdings::default(),
            version: 0,
            node_ports: Pool::new(Space::new(len, low, [])),
            config,
        }
    }

    pub(super) fn config(&self) -> &ServiceConfig {
        &self.config
    }

    pub(super) fn set_broadcasts(&mut self, addresses: BTreeSet<IpAddr>) {
        self.pools.broadcasts = addresses;
    }

    pub(super) fn pools(&self) -> &Pools {
        &self.pools
    }

    /// Replaces a record. Returns the Services that need an [update](Self::update).
    pub(super) fn edit_holding(&mut self, edit: Edit) -> BTreeSet<ObjectName> {
        self.version += 1;
        self.holdings.set(edit)
    }

    /// Updates a Service's claims. Returns the Services whose cluster IPs or node ports may have
    /// changed, including this one.
    pub(super) fn update(
        &mut self,
        id: &ObjectName,
        service: Option<&Arc<Service>>,
    ) -> BTreeSet<ObjectName> {
        let families = service.and_then(|service| self.families(service).ok()).unwrap_or_default();
        if self.config.authority == Authority::Weft {
            self.version += 1;
            self.claim_cluster_ips(id, service.map(AsRef::as_ref), &families);
            self.claim_node_ports(id, service.map(AsRef::as_ref));
        }
        let before = self.balancers.remove(id);
        self.has_unassigned |= before.is_some();
        if let Some(service) = service.filter(|service| service.kind == ServiceType::LoadBalancer) {
            self.updates += 1;
            let edited = before.map_or(0, |before| {
                if service.shares_like(&before.service) { before.edited } else { self.updates }
            });
            let balancer = Balancer {
                service: Arc::clone(service),
                families,
                grant: None,
                forfeited: Vec::new(),
                edited,
            };
            self.balancers.insert(id.clone(), balancer);
            self.has_unassigned = true;
        }
        let mut changed = BTreeSet::from([id.clone()]);
        for range in self.cluster.iter_mut().flatten() {
            changed.extend(range.pool.take_changed());
        }
        changed.extend(self.node_ports.take_changed().into_iter().map(|(id, _)| id));
        changed
    }

    /// Assigns the LoadBalancer IPs after a batch of updates. Returns the Services whose result has
    /// changed.
    pub(super) fn assign_load_balancers(&mut self) -> Vec<ObjectName> {
        // Without a pool, another controller of the cluster assigns the addresses.
        let is_foreign = self.pools.is_empty() && self.config.authority == Authority::Kubernetes;
        if !std::mem::take(&mut self.has_unassigned) || is_foreign {
            return Vec::new();
        }
        let services = self.balancers.values().map(|it| Applicant {
            service: &it.service,
            families: &it.families,
            edited: it.edited,
            holding: self.holdings.by_service.get(&it.service.id),
        });
        let grants = assign(&self.pools, self.config.authority, &Vec::from_iter(services));
        let grants = grants
            .into_iter()
            .map(|(grant, forfeited)| ((grant.addresses, grant.problems), forfeited));
        let grants = Vec::from_iter(grants);
        let served = self.balancers.values_mut().filter(|it| self.pools.serve(&it.service));
        let mut changed = Vec::new();
        for (balancer, (grant, forfeited)) in served.zip(grants) {
            if (balancer.grant.as_ref(), &balancer.forfeited) != (Some(&grant), &forfeited) {
                (balancer.grant, balancer.forfeited) = (Some(grant), forfeited);
                changed.push(balancer.service.id.clone());
            }
        }
        changed
    }

    pub(super) fn grants(&self) -> impl Iterator<Item = (&Service, &[IpAddr], &[ServiceProblem])> {
        self.balancers.values().filter_map(|balancer| {
            let (addresses, problems) = balancer.grant.as_ref()?;
            Some((&*balancer.service, &addresses[..], &problems[..]))
        })
    }

    fn claim_cluster_ips(
        &mut self,
        id: &ObjectName,
        service: Option<&Service>,
        families: &[IpFamily],
    ) {
        for (family, range) in [IpFamily::V4, IpFamily::V6].into_iter().zip(&mut self.cluster) {
            let Some(range) = range else { continue };
            let of_family = |address: &&IpAddr| IpFamily::of(**address) == family;
            let want = service.filter(|_| families.contains(&family)).and_then(|service| {
                match (service.kind, &service.cluster_ip) {
                    (ServiceType::ExternalName, _) | (_, ClusterIp::Headless) => None,
                    (_, ClusterIp::Auto) => Some(Want::Any(0)),
                    (_, ClusterIp::Given(given)) => match given.iter().find(of_family) {
                        Some(address) => range.addresses.offset(*address).map(Want::This),
                        None => Some(Want::Any(0)),
                    },
                }
            });

            let held =
                self.holdings.cluster_ip(id, family).and_then(|ip| range.addresses.offset(ip));
            range.want(id, want.map(|want| want.or_held(held)));
        }
    }

    fn claim_node_ports(&mut self, id: &ObjectName, service: Option<&Service>) {
        let mut wants: BTreeMap<u16, Want> = BTreeMap::new();
        if let Some(service) = service {
            for (ix, port) in service.ports.iter().enumerate() {
                let want = match given_node_port(service, ix) {
                    Some(number) => self.node_port_number(number).map(Want::This),
                    None if service.wants_node_ports() => Some(Want::Any(port.port)),
                    None => None,
                };
                wants.extend(want.map(|want| (claim_of(service, ix), want)));
            }
            if service.wants_health_check() {
                let want = match service.health_check_node_port {
                    Some(number) => self.node_port_number(number).map(Want::This),
                    None => Some(Want::Any(0)),
                };
                wants.extend(want.map(|want| (HEALTH_CHECK, want)));
            }
        }
        for claim in self.node_ports.claims_from((id.clone(), 0), |claim| claim.0 == *id) {
            if !wants.contains_key(&claim.1) {
                self.node_ports.release(&claim);
            }
        }

        // After an edit of its ports, two of them may have the same record.
        let mut used = BTreeSet::from_iter(wants.values().filter_map(|want| want.number()));
        for (claim, want) in wants {
            let held = match want {
                Want::Any(port) => self
                    .holdings
                    .node_port(id, port)
                    .and_then(|own| self.node_port_number(own))
                    .filter(|number| used.insert(*number)),
                Want::This(number) | Want::Held(number) => {
                    let port = u16::try_from(u64::from(*self.config.node_ports.start()) + number);
                    port.is_ok_and(|port| self.holdings.holds(id, Value::NodePort(port)))
                        .then_some(number)
                }
            };

            let claim = (id.clone(), claim);
            match want.or_held(held) {
                Want::Held(number) => self.node_ports.hold(claim, number),
                Want::This(number) => self.node_ports.claim(claim, number),
                Want::Any(port) => self.node_ports.request(claim, &format!("{id}:{port}")),
            }
        }
    }

    /// Returns a Service's current allocations.
    pub(super) fn addresses(&self, service: &Service) -> Addresses {
        let mut found = Addresses {
            node_ports: service.ports.iter().map(|port| port.node_port).collect(),
            ..Addresses::default()
        };
        match self.families(service) {
            Ok(families) => found.families = families,
            Err(problem) => {
                found.refused = Some(problem);
                return found;
            }
        }
        match self.config.authority {
            Authority::Weft => self.allocated(service, &mut found),
            Authority::Kubernetes => declared(service, &mut found),
        }
        self.load_balancer_addresses(service, &mut found);
        if found.refused.is_some() {
            found.cluster_ips.clear();
            found.load_balancer_ips.clear();
            found.node_ports = vec![None; service.ports.len()];
            found.health_check_node_port = None;
        }
        found
    }

    /// Returns the families of a Service's endpoints: its own, plus any family that it could not
    /// have selected because that family has no Service range.
    pub(super) fn endpoint_families(&self, service: &Service, own: &[IpFamily]) -> Vec<IpFamily> {
        let could_not_choose =
            |family: IpFamily| service.families.is_empty() && self.config.range(family).is_none();
        let both = [IpFamily::V4, IpFamily::V6].into_iter();
        both.filter(|family| own.contains(family) || could_not_choose(*family)).collect()
    }

    fn allocated(&self, service: &Service, found: &mut Addresses) {
        for family in found.families.clone() {
            self.cluster_address(service, family, found);
        }
        for ix in 0..service.ports.len() {
            let given = given_node_port(service, ix);
            if given.is_none() && !service.wants_node_ports() {
                continue;
            }
            let field = format!("spec.ports[{ix}].nodePort");
            found.node_ports[ix] =
                self.node_port(service, claim_of(service, ix), given, field, found);
        }
        if service.wants_health_check() {
            let field = "spec.healthCheckNodePort".to_owned();
            let given = service.health_check_node_port;
            found.health_check_node_port =
                self.node_port(service, HEALTH_CHECK, given, field, found);
        }
    }

    fn cluster_address(&self, service: &Service, family: IpFamily, found: &mut Addresses) {
        if service.kind == ServiceType::ExternalName || service.cluster_ip == ClusterIp::Headless {
            return;
        }
        let given = match &service.cluster_ip {
            ClusterIp::Given(given) => given.iter().position(|ip| IpFamily::of(*ip) == family),
            ClusterIp::Auto | ClusterIp::Headless => None,
        };
        let field = match given {
            None | Some(0) => "spec.clusterIP".to_owned(),
            Some(ix) => format!("spec.clusterIPs[{ix}]"),
        };
        let Some(range) = &self.cluster[family as usize] else { return };
        match range.pool.outcome(&service.id) {
            Some(Outcome::Has(number)) => found.cluster_ips.extend(range.addresses.nth(number)),
            Some(Outcome::Taken { by }) => {
                let reason = format!(
                    "address is already allocated to Service {by}; choose another or omit the \
                         field"
                );
                found.refuse(field, reason);
            }
            Some(Outcome::Exhausted) => {
                let reason = format!("range {} is full; extend [services] ranges", range.addresses);
                found.refuse(field, reason);
            }
            None => {
                let reason = format!(
                    "address is not in the Service range {}; choose another or omit the field",
                    range.addresses
                );
                found.refuse(field, reason);
            }
        }
    }

    fn load_balancer_addresses(&self, service: &Service, found: &mut Addresses) {
        let Some(Balancer { grant: Some((addresses, problems)), forfeited, .. }) =
            self.balancers.get(&service.id)
        else {
            return;
        };
        found.load_balancer_ips.retain(|address| !forfeited.contains(address));
        found.problems.extend_from_slice(problems);
        // With Kubernetes, an address is served once it is in the status.
        if self.config.authority == Authority::Kubernetes {
            return;
        }
        for family in &found.families {
            let of_family = |address: &&IpAddr| IpFamily::of(**address) == *family;
            found.load_balancer_ips.extend(addresses.iter().find(of_family));
            // Another controller manages the status addresses after the first of a family.
            for address in service.load_balancer.ingress.iter().filter(of_family).skip(1) {
                if found.load_balancer_ips.contains(address) {
                    continue;
                }
                if self.pools.of(*address).is_some() {
                    let reason = format!(
                        "{address} is not served: only the first address of each IP family may be in a pool"
                    );
                    found.problems.push(ServiceProblem::new("status.loadBalancer.ingress", reason));
                } else {
                    found.load_balancer_ips.push(*address);
                }
            }
        }
    }

    fn node_port(
        &self,
        service: &Service,
        claim: u16,
        given: Option<u16>,
        field: String,
        found: &mut Addresses,
    ) -> Option<u16> {
        let (first, last) = (self.config.node_ports.start(), self.config.node_ports.end());
        if let Some(given) = given
            && self.node_port_number(given).is_none()
        {
            let reason = format!("port is not in the node port range {first}-{last}");
            found.refuse(field, reason);
            return None;
        }
        match self.node_ports.outcome(&(service.id.clone(), claim))? {
            Outcome::Has(number) => u16::try_from(u64::from(*first) + number).ok(),
            Outcome::Taken { by: (by, _) } if by == service.id => given,
            Outcome::Taken { by: (by, _) } => {
                let reason = format!(
                    "port is already allocated to Service {by}; choose another or omit the field"
                );
                found.refuse(field, reason);
                None
            }
            Outcome::Exhausted => {
                let reason =
                    format!("node port range {first}-{last} is full; extend [services] node_ports");
                found.problems.push(ServiceProblem::new(field, reason));
                None
            }
        }
    }

    fn node_port_number(&self, port: u16) -> Option<u64> {
        let offset =
            self.config.node_ports.contains(&port).then(|| port - self.config.node_ports.start());
        offset.map(u64::from)
    }

    /// Determines a Service's IP families by the API server's rules.
    fn families(&self, service: &Service) -> Result<Vec<IpFamily>, ServiceProblem> {
        if service.kind == ServiceType::ExternalName {
            return Ok(Vec::new());
        }
        let mut families: Vec<IpFamily> = match &service.cluster_ip {
            ClusterIp::Given(given) => given.iter().map(|ip| IpFamily::of(*ip)).collect(),
            ClusterIp::Auto | ClusterIp::Headless => Vec::new(),
        };
        for family in &service.families {
            if !families.contains(family) {
                families.push(*family);
            }
        }
        let cluster = self.config.ranges.iter().map(|range| IpFamily::of(range.ip()));
        let cluster: Vec<IpFamily> = cluster.collect();
        if self.config.authority == Authority::Kubernetes {
            // The API server has already chosen the families.
            let primary = cluster.first().copied().unwrap_or(IpFamily::V4);
            return Ok(if families.is_empty() { vec![primary] } else { families });
        }
        let Some(primary) = cluster.first().copied() else {
            return Err(ServiceProblem::new(
                "spec.clusterIP",
                "no [services] ranges are configured",
            ));
        };
        if families.is_empty() {
            families.push(primary);
        }
        let second = families[0].other();
        // A headless Service without a selector selects no pods, so any family is allowed.
        let is_free = service.is_headless() && service.selector.is_empty();
        if let Some(ix) = families.iter().position(|family| !cluster.contains(family))
            && !is_free
        {
            let reason = format!(
                "no {} Service range is configured; add one to [services] ranges",
                families[ix]
            );
            let field = if service.families.is_empty() {
                "spec.clusterIP".to_owned()
            } else {
                format!("spec.ipFamilies[{}]", ix.min(service.families.len() - 1))
            };
            return Err(ServiceProblem::new(field, reason));
        }
        match service.family_policy {
            FamilyPolicy::SingleStack => families.truncate(1),
            FamilyPolicy::PreferDualStack if families.len() < 2 => {
                if cluster.contains(&second) || is_free {
                    families.push(second);
                }
            }
            FamilyPolicy::RequireDualStack if families.len() < 2 => {
                if !cluster.contains(&second) && !is_free {
                    let reason = format!(
                        "no {second} Service range is configured; add one to [services] ranges or \
                         use PreferDualStack"
                    );
                    return Err(ServiceProblem::new("spec.ipFamilyPolicy", reason));
                }
                families.push(second);
            }
            FamilyPolicy::PreferDualStack | FamilyPolicy::RequireDualStack => {}
        }
        Ok(families)
    }

    /// Returns the number of addresses and node ports in use.
    pub(super) fn used(&self) -> Used {
        let granted = self.grants().flat_map(|(_, addresses, _)| addresses);
        let granted = granted.filter(|address| {
            self.config.authority == Authority::Weft && self.pools.of(**address).is_some()
        });
        Used {
            cluster_ips: self.cluster.iter().flatten().map(|range| range.pool.used()).sum(),
            load_balancer_ips: BTreeSet::from_iter(granted).len(),
            node_ports: self.node_ports.used(),
        }
    }
}

/// Pool usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Used {
    /// Cluster IPs.
    pub cluster_ips: usize,
    /// LoadBalancer IPs.
    pub load_balancer_ips: usize,
    /// Node ports.
    pub node_ports: usize,
}

/// Copies the addresses and ports that the API server has filled in.
fn declared(service: &Service, found: &mut Addresses) {
    if let ClusterIp::Given(given) = &service.cluster_ip
        && service.kind != ServiceType::ExternalName
    {
        found.cluster_ips = given.to_vec();
    }
    if service.kind == ServiceType::LoadBalancer {
        found.load_balancer_ips = service.load_balancer.ingress.to_vec();
    }
    if service.wants_health_check() {
        found.health_check_node_port = service.health_check_node_port;
    }
}

/// Returns the node port specified for a port, or for the same port number with another protocol.
fn given_node_port(service: &Service, ix: usize) -> Option<u16> {
    let port = service.ports.get(ix)?;
    let same = service.ports.iter().filter(|other| other.port == port.port);
    port.node_port.or_else(|| same.into_iter().find_map(|other| other.node_port))
}

/// Returns the claim index for a port. Ports with the same node port or port number share a claim.
fn claim_of(service: &Service, ix: usize) -> u16 {
    let claim = match (given_node_port(service, ix), service.ports.get(ix)) {
        (Some(given), _) => service.ports.iter().position(|other| other.node_port == Some(given)),
        (None, Some(port)) => service.ports.iter().position(|other| other.port == port.port),
        (None, None) => None,
    };
    claim.and_then(|ix| u16::try_from(ix).ok()).unwrap_or(0)
}

/// The claim index of the health check node port.
const HEALTH_CHECK: u16 = u16::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Want {
    This(u64),
    /// This one, which the Service has been given before.
    Held(u64),
    /// Any free number. For a node port, the value is the Service port.
    Any(u16),
}

impl Want {
    fn number(self) -> Option<u64> {
        match self {
            Self::This(number) | Self::Held(number) => Some(number),
            Self::Any(_) => None,
        }
    }

    /// Returns the `held` number, unless the Service asks for another.
    fn or_held(self, held: Option<u64>) -> Self {
        held.filter(|held| self.number().is_none_or(|number| number == *held))
            .map_or(self, Self::Held)
    }
}

/// The cluster IPs of one family.
#[derive(Debug, Clone)]
struct ClusterRange {
    addresses: AddressRange,
    pool: Pool<ObjectName>,
}

impl ClusterRange {
    fn new(range: IpNetwork, reserved: &[IpAddr]) -> Self {
        let addresses = AddressRange::from(range);
        let len = addresses.len();
        let reserved = reserved.iter().filter_map(|address| addresses.offset(*address));
        // Reserve the network and broadcast addresses.
        let reserved = reserved.chain([0]).chain((range.is_ipv4() && len > 2).then(|| len - 1));
        Self { addresses, pool: Pool::new(Space::new(len, low_numbers(len, 16, 256), reserved)) }
    }

    fn want(&mut self, id: &ObjectName, want: Option<Want>) {
        match want {
            None => self.pool.release(id),
            Some(Want::This(number)) => self.pool.claim(id.clone(), number),
            Some(Want::Held(number)) => self.pool.hold(id.clone(), number),
            Some(Want::Any(_)) => self.pool.request(id.clone(), &id.to_string()),
        }
    }
}

/// Returns the size of the static band, computed like the API server's `calculateRangeOffset`.
fn low_numbers(len: u64, part: u64, most: u64) -> u64 {
    if len <= 16 { 0 } else { (len / part).clamp(16, most) }
}
