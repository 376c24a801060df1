//! Allocation of cluster IPs, LoadBalancer IPs and node ports to Services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::address_request::Sharing;
use super::endpoints::ServiceEndpoints;
use super::object::{
    ClusterIp, FamilyPolicy, IpFamily, ObjectName, Service, ServiceType, TrafficPolicy,
};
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
    fn new(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { field: field.into(), reason: reason.into() }
    }

    fn address_taken(by: &ObjectName) -> Self {
        Self::new("spec.loadBalancerIP", format!("address is already allocated to Service {by}"))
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

/// All pools and their current allocations.
#[derive(Debug, Clone)]
pub(super) struct Allocations {
    config: ServiceConfig,
    cluster: [Option<AddressPool>; 2],
    load_balancer: [Option<AddressPool>; 2],
    /// The Services that may share a LoadBalancer IP.
    sharing: BTreeMap<ObjectName, Sharing>,
    node_ports: Pool<PortClaim>,
}

impl Allocations {
    pub(super) fn new(config: ServiceConfig) -> Self {
        let families = [IpFamily::V4, IpFamily::V6];
        let cluster = families.map(|family| {
            let range = *config.range(family)?;
            AddressPool::new(vec![range], &config.reserved, Bands::StaticFirst)
        });
        let load_balancer = families.map(|family| {
            let pool = config.load_balancer_pool.iter().copied();
            let pool: Vec<_> = pool.filter(|range| IpFamily::of(range.ip()) == family).collect();
            AddressPool::new(pool, &[], Bands::One)
        });
        let len = u64::from(*config.node_ports.end()) + 1 - u64::from(*config.node_ports.start());
        let low = low_numbers(len, 32, 128);
        Self {
            cluster,
            load_balancer,
            sharing: BTreeMap::new(),
            node_ports: Pool::new(Space::new(len, low, [])),
            config,
        }
    }

    pub(super) fn config(&self) -> &ServiceConfig {
        &self.config
    }

    /// Updates a Service's claims. Returns the Services whose allocations may have changed,
    /// including this one.
    pub(super) fn update(
        &mut self,
        id: &ObjectName,
        service: Option<&Service>,
    ) -> BTreeSet<ObjectName> {
        if self.config.authority == Authority::Weft {
            let families = service.and_then(|service| self.families(service).ok());
            self.claim_addresses(id, service, &families.unwrap_or_default());
            self.claim_node_ports(id, service);
        }
        let mut changed = BTreeSet::from([id.clone()]);
        for pool in self.cluster.iter_mut().chain(&mut self.load_balancer).flatten() {
            changed.extend(pool.pool.take_changed());
        }
        changed.extend(self.node_ports.take_changed().into_iter().map(|(id, _)| id));
        changed
    }

    fn claim_addresses(
        &mut self,
        id: &ObjectName,
        service: Option<&Service>,
        families: &[IpFamily],
    ) {
        let sharing = service.and_then(Service::sharing);
        if self.sharing.remove(id) != sharing {
            // The other claimants of its addresses are evaluated again.
            self.load_balancer.iter_mut().flatten().for_each(|pool| pool.want(id, None));
        }
        self.sharing.extend(sharing.map(|sharing| (id.clone(), sharing)));
        for (ix, family) in [IpFamily::V4, IpFamily::V6].into_iter().enumerate() {
            let of_family = |address: &&IpAddr| IpFamily::of(**address) == family;
            if let Some(pool) = &mut self.cluster[ix] {
                let want =
                    service.filter(|_| families.contains(&family)).and_then(|service| {
                        match (service.kind, &service.cluster_ip) {
                            (ServiceType::ExternalName, _) | (_, ClusterIp::Headless) => None,
                            (_, ClusterIp::Auto) => Some(Want::Any(0)),
                            (_, ClusterIp::Given(given)) => match given.iter().find(of_family) {
                                Some(address) => pool.number(*address).map(Want::This),
                                None => Some(Want::Any(0)),
                            },
                        }
                    });
                pool.want(id, want);
            }
            if let Some(pool) = &mut self.load_balancer[ix] {
                let wants = |service: &&Service| {
                    service.wants_load_balancer() && families.contains(&family)
                };
                let want = service.filter(wants).and_then(|service| {
                    let LoadBalancerWants { given, requested } = lb_wants(service, family);
                    match given.or(requested) {
                        Some(address) => pool.number(address).map(Want::This),
                        None => Some(Want::Any(0)),
                    }
                });
                pool.want(id, want);
            }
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
        for (claim, want) in wants {
            let claim = (id.clone(), claim);
            match want {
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
            if service.wants_load_balancer() {
                self.load_balancer_address(service, family, found);
                self.further_load_balancer_addresses(service, family, found);
            }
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
        let Some(pool) = &self.cluster[family as usize] else { return };
        match pool.outcome(&service.id) {
            Some(Outcome::Has(number)) => found.cluster_ips.extend(pool.address(number)),
            Some(Outcome::Taken { by }) => {
                let reason = format!(
                    "address is already allocated to Service {by}; choose another or omit the \
                         field"
                );
                found.refuse(field, reason);
            }
            Some(Outcome::Exhausted) => {
                let reason = format!("range {} is full; extend [services] ranges", pool.text());
                found.refuse(field, reason);
            }
            None => {
                let reason = format!(
                    "address is not in the Service range {}; choose another or omit the field",
                    pool.text()
                );
                found.refuse(field, reason);
            }
        }
    }

    fn load_balancer_address(&self, service: &Service, family: IpFamily, found: &mut Addresses) {
        let LoadBalancerWants { given, requested } = lb_wants(service, family);
        let pool = self.load_balancer[family as usize].as_ref();
        let number = given.or(requested).and_then(|address| pool?.number(address));
        if let Some(given) = given
            && number.is_none()
        {
            // The address is managed by another controller.
            found.load_balancer_ips.push(given);
            return;
        }
        let field = "spec.loadBalancerIP";
        let Some(pool) = pool else {
            if requested.is_some() {
                let reason = "no [services] load_balancer_pool is configured for this IP family";
                found.problems.push(ServiceProblem::new(field, reason));
            }
            return;
        };
        let problem = match pool.outcome(&service.id) {
            Some(Outcome::Has(number)) => {
                found.load_balancer_ips.extend(pool.address(number));
                return;
            }
            Some(Outcome::Taken { by })
                if service.sharing().is_some_and(|own| self.sharing.get(&by) == Some(&own)) =>
            {
                found.load_balancer_ips.extend(given.or(requested));
                return;
            }
            Some(Outcome::Taken { by }) => ServiceProblem::address_taken(&by),
            Some(Outcome::Exhausted) => {
                let reason =
                    format!("pool {} is full; extend [services] load_balancer_pool", pool.text());
                ServiceProblem::new("spec.type", reason)
            }
            None => {
                ServiceProblem::new(field, format!("address is not in the pool {}", pool.text()))
            }
        };
        found.problems.push(problem);
    }

    /// Adds the status addresses after the first of a family, which another controller manages.
    fn further_load_balancer_addresses(
        &self,
        service: &Service,
        family: IpFamily,
        found: &mut Addresses,
    ) {
        let pool = self.load_balancer[family as usize].as_ref();
        let ingress = service.load_balancer.ingress.iter().copied();
        for address in ingress.filter(|address| IpFamily::of(*address) == family).skip(1) {
            if found.load_balancer_ips.contains(&address) {
                continue;
            }
            if pool.is_some_and(|pool| pool.number(address).is_some()) {
                let reason = format!(
                    "{address} is not served: only the first address of each IP family may be in \
                     [services] load_balancer_pool"
                );
                found.problems.push(ServiceProblem::new("status.loadBalancer.ingress", reason));
            } else {
                found.load_balancer_ips.push(address);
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
        let sum = |pools: &[Option<AddressPool>; 2]| {
            pools.iter().flatten().map(|pool| pool.pool.used()).sum()
        };
        Used {
            cluster_ips: sum(&self.cluster),
            load_balancer_ips: sum(&self.load_balancer),
            node_ports: self.node_ports.used(),
        }
    }
}

/// The addresses allocated to a Service of type LoadBalancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant<'a> {
    /// The Service.
    pub service: &'a Service,
    /// The LoadBalancer IPs, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// The reasons for any missing addresses.
    pub problems: Vec<ServiceProblem>,
}

/// Allocates LoadBalancer IPs from `pool` to the Services of a Kubernetes cluster. Cluster IPs and
/// node ports are ignored.
///
/// A Service gets the address it requests if it can share it with all holders. Otherwise it keeps
/// the address in its status. The remaining Services get free addresses.
pub fn grant_load_balancers<'a>(
    pool: &[IpNetwork],
    services: impl Iterator<Item = &'a ServiceView>,
) -> Vec<Grant<'a>> {
    let mut allocations = Allocations::new(ServiceConfig {
        authority: Authority::Kubernetes,
        ranges: Vec::new(),
        load_balancer_pool: pool.to_vec(),
        ..ServiceConfig::default()
    });
    let wanting: Vec<_> = services.filter(|view| view.service.wants_load_balancer()).collect();
    let mut holders = BTreeMap::<IpAddr, Vec<&Service>>::new();
    for view in &wanting {
        view.load_balancer_ips
            .iter()
            .for_each(|ip| holders.entry(*ip).or_default().push(&view.service));
    }
    let holder_of = |address: IpAddr, service: &Service| {
        Some(&holders.get(&address)?.iter().find(|holder| !service.can_share_with(holder))?.id)
    };
    // The pool alone would decide by name, letting a new Service take an address that is in use.
    let rival = |service: &Service, family| {
        let LoadBalancerWants { given, requested } = lb_wants(service, family);
        // A Service that has changed to `Local` leaves the address to those that have not.
        if let Some(given) = given.filter(|_| service.external_policy == TrafficPolicy::Local) {
            let mut sharing =
                holders.get(&given)?.iter().filter(|holder| holder.sharing().is_some());
            return Some(
                &sharing.find(|holder| holder.external_policy == TrafficPolicy::Cluster)?.id,
            );
        }
        holder_of(requested.filter(|_| given.is_none())?, service)
    };
    let with_request = |view: &'a ServiceView| {
        let is_available = |asked: IpAddr| {
            holder_of(asked, &view.service).is_none()
                && pool.iter().any(|range| range.contains(asked))
        };
        let stays = |had: &IpAddr| {
            !lb_wants(&view.service, IpFamily::of(*had)).requested.is_some_and(is_available)
        };
        let mut service = Service::clone(&view.service);
        service.load_balancer.ingress =
            service.load_balancer.ingress.iter().copied().filter(stays).collect();
        (view, service)
    };
    let wanting: Vec<_> = wanting.into_iter().map(with_request).collect();
    for (ServiceView { families, .. }, service) in &wanting {
        let open = families.iter().copied().filter(|family| rival(service, *family).is_none());
        allocations.claim_addresses(&service.id, Some(service), &open.collect::<Vec<_>>());
    }
    let grant = |(view, service): &(&'a ServiceView, Service)| {
        let mut found = Addresses::default();
        for family in &view.families {
            match rival(service, *family) {
                Some(holder) => found.problems.push(ServiceProblem::address_taken(holder)),
                None => allocations.load_balancer_address(service, *family, &mut found),
            }
        }
        Grant {
            service: &view.service,
            addresses: found.load_balancer_ips,
            problems: found.problems,
        }
    };
    wanting.iter().map(grant).collect()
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

struct LoadBalancerWants {
    /// Assigned in the Service's status.
    given: Option<IpAddr>,
    /// Requested in `spec.loadBalancerIP` or an annotation.
    requested: Option<IpAddr>,
}

fn lb_wants(service: &Service, family: IpFamily) -> LoadBalancerWants {
    let of_family = |address: &&IpAddr| IpFamily::of(**address) == family;
    LoadBalancerWants {
        given: service.load_balancer.ingress.iter().find(of_family).copied(),
        requested: service.requested_addresses().find(|address| of_family(&address)),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Want {
    This(u64),
    /// Any free number. For a node port, the value is the Service port.
    Any(u16),
}

/// Whether the lowest addresses are set aside for static assignment.
#[derive(Clone, Copy)]
enum Bands {
    StaticFirst,
    One,
}

/// Addresses of one family.
#[derive(Debug, Clone)]
struct AddressPool {
    /// The ranges, numbered consecutively.
    ranges: Vec<IpNetwork>,
    pool: Pool<ObjectName>,
}

impl AddressPool {
    /// Returns `None` if the ranges are empty.
    fn new(ranges: Vec<IpNetwork>, reserved: &[IpAddr], bands: Bands) -> Option<Self> {
        let len = ranges.iter().map(len_of).fold(0, u64::saturating_add);
        if len == 0 {
            return None;
        }
        let low = match bands {
            Bands::StaticFirst => low_numbers(len, 16, 256),
            Bands::One => 0,
        };
        let empty = Self { ranges, pool: Pool::new(Space::new(len, low, [])) };
        let mut reserved: Vec<u64> = reserved.iter().filter_map(|ip| empty.number(*ip)).collect();
        if let Bands::StaticFirst = bands {
            // Reserve the network and broadcast addresses.
            reserved.push(0);
            if empty.ranges[0].is_ipv4() && len > 2 {
                reserved.push(len - 1);
            }
        }
        Some(Self { pool: Pool::new(Space::new(len, low, reserved)), ..empty })
    }

    fn number(&self, address: IpAddr) -> Option<u64> {
        let mut before = 0_u64;
        for range in &self.ranges {
            if range.contains(address) {
                let offset = bits(address) - bits(range.network());
                let offset = u64::try_from(offset).ok().filter(|offset| *offset < len_of(range))?;
                return before.checked_add(offset);
            }
            before = before.saturating_add(len_of(range));
        }
        None
    }

    fn address(&self, number: u64) -> Option<IpAddr> {
        let mut offset = number;
        for range in &self.ranges {
            if offset < len_of(range) {
                let bits = bits(range.network()) + u128::from(offset);
                return Some(match range {
                    IpNetwork::V4(_) => IpAddr::V4(u32::try_from(bits).ok()?.into()),
                    IpNetwork::V6(_) => IpAddr::V6(bits.into()),
                });
            }
            offset -= len_of(range);
        }
        None
    }

    fn want(&mut self, id: &ObjectName, want: Option<Want>) {
        match want {
            None => self.pool.release(id),
            Some(Want::This(number)) => self.pool.claim(id.clone(), number),
            Some(Want::Any(_)) => self.pool.request(id.clone(), &id.to_string()),
        }
    }

    fn outcome(&self, id: &ObjectName) -> Option<Outcome<ObjectName>> {
        self.pool.outcome(id)
    }

    fn text(&self) -> String {
        self.ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    }
}

/// Returns the number of allocatable addresses. Large IPv6 ranges are capped at the first 2^32.
fn len_of(range: &IpNetwork) -> u64 {
    let (width, len) = match range {
        IpNetwork::V4(v4) => (32, v4.prefix()),
        IpNetwork::V6(v6) => (128, v6.prefix()),
    };
    1 << (width - len).min(32)
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(v4.to_bits()),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

/// Returns the size of the static band, computed like the API server's `calculateRangeOffset`.
fn low_numbers(len: u64, part: u64, most: u64) -> u64 {
    if len <= 16 { 0 } else { (len / part).clamp(16, most) }
}
