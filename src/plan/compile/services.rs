//! Incremental compilation of the switch's Service table. No I/O.
//!
//! Each address and port belongs to one Service. Cluster IPs and node ports are allocated uniquely,
//! but user-chosen addresses (external IPs and LoadBalancer IPs) can conflict with each other or
//! with a cluster IP. A cluster IP wins a conflict; otherwise the first Service by namespace and
//! name does. The outcome is the same on every node, regardless of event order. The losing Service
//! gets a reported problem, as does one that would capture a [reserved] port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use conf::cluster::{ClusterState, ObjectName, ServiceView};
use dns::place;
use ipnetwork::IpNetwork;
use vswitch::service::{
    Family, Frontend, Protocol, ServiceError, ServicePort, ServiceTable, ServiceTableBuilder,
};

use super::endpoints::{NodeContext, service_ports};
use super::exposure::{Exposed, Exposure};
use super::host_ports::{Everywhere, HostPort, HostPortError, HostPorts, Owner, Reserved};
use super::reserved::{self, Dependencies};

/// Identifies a frontend. Node ports have no address.
type FrontendKey = (Option<IpAddr>, Family, Protocol, u16);

/// A Service's claim on a frontend. Cluster IPs sort first, then claims sort by name.
type Claim = (bool, ObjectName);

/// Builds each [`ServiceTable`] incrementally from the previous one.
#[derive(Debug)]
pub struct ServiceTables {
    place: NodeContext,
    /// The cluster IP ranges.
    ranges: Vec<IpNetwork>,
    /// The pod and Service ranges, in which external IPs are not allowed.
    cluster_ranges: Vec<IpNetwork>,
    /// The local DNS server's addresses, which override any Service.
    names: Vec<IpAddr>,
    table: Arc<ServiceTable>,
    generation: u64,
    /// The table entries of each Service, by port name and family.
    made: BTreeMap<ObjectName, Vec<(String, Family)>>,
    claims: BTreeMap<FrontendKey, BTreeSet<Claim>>,
    claimed: BTreeMap<ObjectName, BTreeSet<(FrontendKey, bool)>>,
    problems: BTreeMap<ObjectName, Vec<String>>,
    /// This node's addresses that serve node ports.
    node_addresses: Vec<IpAddr>,
    host_ports: HostPorts,
    /// The host port entries of each pod, by pod ID.
    made_host_ports: BTreeMap<String, Vec<(String, Family)>>,
    exposure: Exposure,
    /// The daemon's own ports.
    reserved: Vec<Reserved>,
    dependencies: Dependencies,
}

impl ServiceTables {
    /// Creates an empty table. `ranges` are the cluster IP ranges, `pods` the pod ranges and
    /// `names` the local DNS server's addresses.
    pub fn new(
        place: NodeContext,
        ranges: &[IpNetwork],
        pods: &[IpNetwork],
        names: Vec<IpAddr>,
    ) -> Self {
        let mut empty = ServiceTableBuilder::new(ranges.to_vec());
        empty.answered(names.clone());
        Self {
            place,
            ranges: ranges.to_vec(),
            cluster_ranges: ranges.iter().chain(pods).copied().collect(),
            names,
            table: Arc::new(empty.build(0)),
            generation: 0,
            made: BTreeMap::new(),
            claims: BTreeMap::new(),
            claimed: BTreeMap::new(),
            problems: BTreeMap::new(),
            node_addresses: Vec::new(),
            host_ports: HostPorts::default(),
            made_host_ports: BTreeMap::new(),
            exposure: Exposure::default(),
            reserved: Vec::new(),
            dependencies: Dependencies::default(),
        }
    }

    /// Reserves the daemon's own ports, which neither pods nor Services may use.
    #[must_use]
    pub fn with_reserved(mut self, reserved: Vec<Reserved>) -> Self {
        self.host_ports = HostPorts::new(reserved.clone());
        self.reserved = reserved;
        self
    }

    /// Returns the remote endpoints that the daemon depends on.
    pub fn dependencies(&self) -> &Dependencies {
        &self.dependencies
    }

    /// Replaces the remote endpoints that Services may not capture. Returns the new table if any
    /// Service is affected.
    pub fn set_dependencies(
        &mut self,
        state: &ClusterState,
        dependencies: Dependencies,
    ) -> Option<Arc<ServiceTable>> {
        let changed = self.dependencies.differences(&dependencies);
        self.dependencies = dependencies;
        let affected = self.claimants(&changed);
        (!affected.is_empty()).then(|| {
            let mut builder = self.table.edit();
            self.rebuild(state, affected, &mut builder);
            self.finish(builder)
        })
    }

    /// Returns the Services with a frontend on one of `addresses`.
    fn claimants<'a>(
        &self,
        addresses: impl IntoIterator<Item = &'a IpAddr>,
    ) -> BTreeSet<ObjectName> {
        let claims = addresses.into_iter().flat_map(|address| {
            let from = self.claims.range((Some(*address), Family::V4, Protocol::Tcp, 0)..);
            from.take_while(|(key, _)| key.0 == Some(*address))
        });
        claims.flat_map(|(_, claims)| claims.iter().map(|(_, id)| id.clone())).collect()
    }

    /// Returns the cluster IP ranges.
    pub fn ranges(&self) -> &[IpNetwork] {
        &self.ranges
    }

    /// Replaces the cluster IP and pod ranges. Returns the new table if they changed.
    pub fn set_ranges(
        &mut self,
        state: &ClusterState,
        ranges: Vec<IpNetwork>,
        pods: &[IpNetwork],
    ) -> Option<Arc<ServiceTable>> {
        let cluster_ranges: Vec<IpNetwork> = ranges.iter().chain(pods).copied().collect();
        if (&ranges, &cluster_ranges) == (&self.ranges, &self.cluster_ranges) {
            return None;
        }
        self.cluster_ranges = cluster_ranges;
        self.ranges = ranges;
        let mut builder = self.table.edit();
        builder.ranges(self.ranges.clone());
        // Any Service's external IPs may have moved into or out of the ranges.
        let affected = state.services().map(|view| view.service.id.clone()).collect();
        self.rebuild(state, affected, &mut builder);
        Some(self.finish(builder))
    }

    /// Returns the local DNS server's addresses.
    pub fn names(&self) -> &[IpAddr] {
        &self.names
    }

    /// Replaces the local DNS server's addresses and returns the new table.
    pub fn set_names(&mut self, state: &ClusterState, names: Vec<IpAddr>) -> Arc<ServiceTable> {
        let before = std::mem::replace(&mut self.names, names);
        let affected = self.claimants(before.iter().chain(&self.names));
        let mut builder = self.table.edit();
        builder.answered(self.names.clone());
        self.rebuild(state, affected, &mut builder);
        self.finish(builder)
    }

    /// Returns the frontends that the host serves, with pending changes.
    pub fn exposure(&mut self) -> &mut Exposure {
        &mut self.exposure
    }

    pub(crate) fn exposed(&self) -> impl Iterator<Item = Exposed> {
        self.exposure.iter()
    }

    /// Returns this node's addresses that serve node ports.
    pub fn node_addresses(&self) -> &[IpAddr] {
        &self.node_addresses
    }

    /// Returns the Service problems found during compilation, which are not reported elsewhere.
    pub fn problems(&self) -> impl Iterator<Item = (&ObjectName, &str)> {
        self.problems
            .iter()
            .flat_map(|(id, texts)| texts.iter().map(move |text| (id, text.as_str())))
    }

    /// Recompiles the changed `services`, sets the addresses that serve node ports and returns the
    /// new table.
    pub fn update(
        &mut self,
        state: &ClusterState,
        services: &BTreeSet<ObjectName>,
        node_addresses: Vec<IpAddr>,
    ) -> Arc<ServiceTable> {
        let zone = state.zone_of(&self.place.node).cloned();
        let mut affected: BTreeSet<ObjectName> = services.clone();
        if zone != self.place.zone {
            self.place.zone = zone;
            // Topology hints may now select different endpoints for any Service.
            affected.extend(state.services().map(|view| view.service.id.clone()));
        }
        for id in services {
            self.claim(state, id, &mut affected);
        }
        let mut builder = self.table.edit();
        builder.load_balancer_pool(&state.config().load_balancer_pool);
        if node_addresses != self.node_addresses {
            affected.extend(self.claimants(self.node_addresses.iter().chain(&node_addresses)));
            builder.node_addresses(node_addresses.clone());
            self.node_addresses = node_addresses;
            affected.extend(self.rebuild_host_ports(&mut builder));
        }
        self.rebuild(state, affected, &mut builder);
        // A Service may have released a port that a pod is waiting for.
        let ids: Vec<String> = self.host_ports.ids().map(str::to_owned).collect();
        ids.iter().for_each(|id| self.add_host_ports(id, &mut builder));
        self.finish(builder)
    }

    /// Checks whether a local pod can replace its host ports with `ports`.
    ///
    /// # Errors
    /// If a port is used by another pod or a Service, or cannot be served.
    pub fn check_host_ports(&self, owner: &Owner, ports: &[HostPort]) -> Result<(), HostPortError> {
        self.host_ports.check(owner, ports)?;
        let had = self.host_ports.of(&owner.id);
        for port in ports {
            if let Some(address) = port.address
                && let Some(range) =
                    self.cluster_ranges.iter().find(|range| range.contains(address))
            {
                return Err(HostPortError::Guarded { address, range: *range });
            }
            // An existing host port takes precedence over a node port added later.
            let is_new = !had.iter().any(|had| port.is_at(had));
            let family = Family::of(port.target.0);
            let node_port = self.table.node_port(family, port.port, port.protocol);
            if let Some(service) = node_port.filter(|_| is_new && self.is_primary(port)) {
                return Err(HostPortError::Taken {
                    protocol: port.protocol,
                    port: port.port,
                    place: "every node".to_owned(),
                    holder: service.name().to_owned(),
                });
            }
        }
        let mut trial = HostPorts::default();
        trial.set(owner, ports.to_vec());
        let mut builder = self.table.edit();
        for (name, family) in self.made_host_ports.get(&owner.id).into_iter().flatten() {
            builder.remove(name, *family);
        }
        for (_, spec) in trial.specs_of(&owner.id, &self.node_addresses) {
            let (protocol, place) = (spec.protocol, spec.frontends.first().map(Frontend::place));
            builder.set(spec).map_err(|error| host_port_error(error, protocol, place))?;
        }
        Ok(())
    }

    /// Replaces the further addresses of host ports. Returns the new table if they changed.
    pub fn set_everywhere(
        &mut self,
        state: &ClusterState,
        everywhere: Everywhere,
    ) -> Option<Arc<ServiceTable>> {
        if self.host_ports.everywhere == everywhere {
            return None;
        }
        self.host_ports.everywhere = everywhere;
        let mut builder = self.table.edit();
        let affected = self.rebuild_host_ports(&mut builder);
        self.rebuild(state, affected, &mut builder);
        Some(self.finish(builder))
    }

    /// Whether a host port is on an address that serves node ports.
    fn is_primary(&self, port: &HostPort) -> bool {
        port.only().is_none_or(|address| self.node_addresses.contains(&address))
    }

    /// Replaces a local pod's host ports and returns the new table. An empty list removes them.
    ///
    /// # Errors
    /// See [`Self::check_host_ports`]. Nothing changes on error.
    pub fn set_host_ports(
        &mut self,
        state: &ClusterState,
        owner: &Owner,
        ports: Vec<HostPort>,
    ) -> Result<Arc<ServiceTable>, HostPortError> {
        self.check_host_ports(owner, &ports)?;
        Ok(self.restore_host_ports(state, owner, ports))
    }

    /// Like [`Self::set_host_ports`], but restores ports that the pod had before a restart. A port
    /// that a Service has since taken is not served until it is released.
    pub fn restore_host_ports(
        &mut self,
        state: &ClusterState,
        owner: &Owner,
        ports: Vec<HostPort>,
    ) -> Arc<ServiceTable> {
        let mut builder = self.table.edit();
        self.remove_host_ports(&owner.id, &mut builder);
        self.host_ports.set(owner, ports);
        self.add_host_ports(&owner.id, &mut builder);
        // A Service may have been waiting for a released port.
        let waiting = self.problems.keys().cloned().collect();
        self.rebuild(state, waiting, &mut builder);
        self.finish(builder)
    }

    /// Returns a pod's host ports that are not served, with the reasons.
    pub fn unserved_host_ports(&self, id: &str) -> Vec<(HostPort, String)> {
        let missing: Vec<_> = self.missing_host_ports(id).collect();
        if missing.is_empty() {
            return Vec::new();
        }
        let mut builder = self.table.edit();
        missing
            .into_iter()
            .filter_map(|(port, spec)| {
                let (protocol, place) =
                    (spec.protocol, spec.frontends.first().map(Frontend::place));
                let error = builder.set(spec).err()?;
                Some((port, host_port_error(error, protocol, place).to_string()))
            })
            .collect()
    }

    /// Describes a NodePort that an earlier host port hides on this node.
    pub(crate) fn hidden_node_port(&self) -> Option<String> {
        let mut ports = self.host_ports.ids().flat_map(|id| self.host_ports.of(id));
        ports.find_map(|port| {
            let family = Family::of(port.target.0);
            let service = self.table.node_port(family, port.port, port.protocol)?;
            self.is_primary(port).then(|| {
                format!(
                    "a host port of the pod at {} hides the NodePort {} of {} on this node. Change one of the two",
                    port.target.0, port.port, service.name()
                )
            })
        })
    }

    /// Returns a pod's host ports.
    pub fn host_ports_of(&self, id: &str) -> &[HostPort] {
        self.host_ports.of(id)
    }

    /// Returns the frontends exposed by a pod's host ports.
    pub fn exposed_host_ports(&self, id: &str) -> Vec<Exposed> {
        let made = self.made_host_ports.get(id).into_iter().flatten();
        made.flat_map(|entry| self.exposure.of(entry)).copied().collect()
    }

    /// Returns the frontends of all pods' host ports.
    pub fn all_exposed_host_ports(&self) -> impl Iterator<Item = Exposed> {
        self.made_host_ports.keys().flat_map(|id| self.exposed_host_ports(id))
    }

    fn missing_host_ports(&self, id: &str) -> impl Iterator<Item = (HostPort, ServicePort)> {
        let made = self.made_host_ports.get(id).map_or(&[][..], Vec::as_slice);
        let all = self.host_ports.specs_of(id, &self.node_addresses);
        all.filter(|(_, spec)| {
            !made.iter().any(|(name, family)| (name, *family) == (&spec.name, spec.family))
        })
    }

    /// Adds a pod's missing host ports to the next table. Ports held by a Service are skipped and
    /// retried on every Service change.
    fn add_host_ports(&mut self, id: &str, builder: &mut ServiceTableBuilder) {
        let missing: Vec<_> = self.missing_host_ports(id).collect();
        for (_, spec) in missing {
            match builder.set(spec.clone()) {
                Ok(()) => {
                    self.exposure.add(&spec, |_| false);
                    let made = self.made_host_ports.entry(id.to_owned()).or_default();
                    made.push((spec.name, spec.family));
                }
                Err(error) => tracing::debug!("host port is not served: {error}"),
            }
        }
    }

    fn remove_host_ports(&mut self, id: &str, builder: &mut ServiceTableBuilder) {
        for entry in self.made_host_ports.remove(id).unwrap_or_default() {
            builder.remove(&entry.0, entry.1);
            self.exposure.remove(&entry);
        }
    }

    /// Rebuilds all host ports after the node's addresses change. Returns the Services that may be
    /// affected.
    fn rebuild_host_ports(&mut self, builder: &mut ServiceTableBuilder) -> BTreeSet<ObjectName> {
        let ids: Vec<String> = self.host_ports.ids().map(str::to_owned).collect();
        ids.iter().for_each(|id| self.remove_host_ports(id, builder));
        ids.iter().for_each(|id| self.add_host_ports(id, builder));
        self.problems.keys().cloned().collect()
    }

    /// Rebuilds the entries of `services`.
    fn rebuild(
        &mut self,
        state: &ClusterState,
        services: BTreeSet<ObjectName>,
        builder: &mut ServiceTableBuilder,
    ) {
        let made: Vec<_> =
            services.iter().filter_map(|id| self.made.remove(id)).flatten().collect();
        for entry in made {
            builder.remove(&entry.0, entry.1);
            self.exposure.remove(&entry);
        }
        for id in services {
            self.problems.remove(&id);
            if let Some(view) = view(state, &id) {
                self.add_service(&id, view, &state.config().load_balancer_pool, builder);
            }
        }
    }

    fn finish(&mut self, builder: ServiceTableBuilder) -> Arc<ServiceTable> {
        self.generation += 1;
        self.table = Arc::new(builder.build(self.generation));
        Arc::clone(&self.table)
    }

    /// Updates a Service's claims and adds competing Services to `affected`.
    fn claim(
        &mut self,
        state: &ClusterState,
        id: &ObjectName,
        affected: &mut BTreeSet<ObjectName>,
    ) {
        let ports =
            view(state, id).map(|view| service_ports(view, &self.place)).unwrap_or_default();
        let new: BTreeSet<_> = ports
            .iter()
            .flat_map(|port| port.frontends.iter().map(|frontend| key(port, frontend)))
            .collect();
        let old = self.claimed.remove(id).unwrap_or_default();
        for (key, is_second) in old.difference(&new) {
            let claims = self.claims.entry(*key).or_default();
            claims.remove(&(*is_second, id.clone()));
            affected.extend(claims.iter().map(|(_, other)| other.clone()));
            if claims.is_empty() {
                self.claims.remove(key);
            }
        }
        for (key, is_second) in new.difference(&old) {
            let claims = self.claims.entry(*key).or_default();
            affected.extend(claims.iter().map(|(_, other)| other.clone()));
            claims.insert((*is_second, id.clone()));
        }
        if !new.is_empty() {
            self.claimed.insert(id.clone(), new);
        }
    }

    fn add_service(
        &mut self,
        id: &ObjectName,
        view: &ServiceView,
        pool: &[IpNetwork],
        builder: &mut ServiceTableBuilder,
    ) {
        let (mut made, mut problems) = (Vec::new(), Vec::new());
        let dedicated: Vec<IpAddr> = (view.load_balancer_ips.iter().copied())
            .filter(|ip| pool.iter().any(|range| range.contains(*ip)) && !self.is_node(*ip))
            .collect();
        if let Some(port) = view.health_check_node_port
            && let Some(purpose) = reserved::purpose(&self.reserved, Protocol::Tcp, port)
        {
            problems.push(format!(
                "spec.healthCheckNodePort: {port} is reserved for Weft's {purpose}; choose another"
            ));
        }
        for mut port in service_ports(view, &self.place) {
            let frontends = std::mem::take(&mut port.frontends);
            for frontend in frontends {
                // Some controllers publish the cluster IP as the LoadBalancer IP.
                let is_repeated = port.frontends.iter().any(|had| had.place() == frontend.place());
                if is_repeated || (place::keeps(id) && self.is_dns_address(&frontend)) {
                    continue;
                }
                let is_dedicated = frontend.place().0.is_some_and(|ip| dedicated.contains(&ip));
                let problem = (self.capture_problem(port.protocol, &frontend))
                    .filter(|_| !is_dedicated)
                    .or_else(|| self.frontend_problem(id, &port, &frontend, builder));
                match problem {
                    None => port.frontends.push(frontend),
                    Some(problem) => problems.push(problem),
                }
            }
            if port.frontends.is_empty() {
                continue;
            }
            let (name, family) = (port.name.clone(), port.family);
            match builder.set(port.clone()) {
                Ok(()) => {
                    self.exposure.add(&port, |address| dedicated.contains(&address));
                    made.push((name, family));
                }
                Err(error) => problems.push(error.to_string()),
            }
        }
        if !made.is_empty() {
            self.made.insert(id.clone(), made);
        }
        if !problems.is_empty() {
            self.problems.insert(id.clone(), problems);
        }
    }

    /// Whether the frontend is on an address of the local DNS server.
    fn is_dns_address(&self, frontend: &Frontend) -> bool {
        frontend.place().0.is_some_and(|address| self.names.contains(&address))
    }

    fn is_node(&self, address: IpAddr) -> bool {
        self.dependencies.nodes.contains_key(&address) || self.node_addresses.contains(&address)
    }

    /// Describes how a frontend on a shared address would capture the traffic of pods or of Weft.
    fn capture_problem(&self, protocol: Protocol, frontend: &Frontend) -> Option<String> {
        let field = match frontend {
            Frontend::ClusterIp { .. } | Frontend::HostPort { .. } => return None,
            Frontend::ExternalIp { .. } => "spec.externalIPs",
            Frontend::LoadBalancer { .. } => "status.loadBalancer.ingress",
            Frontend::NodePort { .. } => "spec.ports.nodePort",
        };
        let (address, port) = frontend.place();
        if let Some(address) = address
            && let Some(range) = self.cluster_ranges.iter().find(|range| range.contains(address))
        {
            return Some(format!(
                "{field}: {address} is in the cluster range {range}; choose an address outside it"
            ));
        }
        // Any address may belong to a node that has yet to join through its UDP ports.
        let may_be_node = protocol == Protocol::Udp || address.is_none_or(|ip| self.is_node(ip));
        let own = reserved::purpose(&self.reserved, protocol, port).filter(|_| may_be_node);
        let purpose =
            own.or_else(|| self.dependencies.purpose(protocol, SocketAddr::new(address?, port)))?;
        let place = place_name(address);
        Some(format!(
            "{field}: {protocol} port {port} on {place} is reserved for Weft's {purpose}; choose another"
        ))
    }

    /// Describes the conflict of a frontend with the DNS server, another Service or a host port.
    fn frontend_problem(
        &self,
        id: &ObjectName,
        port: &ServicePort,
        frontend: &Frontend,
        builder: &ServiceTableBuilder,
    ) -> Option<String> {
        let (key, _) = key(port, frontend);
        let (address, _, protocol, number) = key;
        if let Some(address) = address.filter(|address| self.names.contains(address)) {
            return Some(format!(
                "{address} is served by the node-local DNS server; endpoints are not used (see [dns])"
            ));
        }
        let first = self.claims.get(&key).and_then(BTreeSet::first).map(|(_, first)| first);
        let holder = match first.filter(|first| *first != id) {
            Some(first) => format!("Service {first}"),
            None => builder.holder(port, frontend)?.to_owned(),
        };
        let place = place_name(address);
        Some(format!("{protocol} port {number} on {place} is used by {holder}; choose another"))
    }
}

fn place_name(address: Option<IpAddr>) -> String {
    address.map_or_else(|| "every node".to_owned(), |address| address.to_string())
}

fn view<'s>(state: &'s ClusterState, id: &ObjectName) -> Option<&'s ServiceView> {
    state.service(&id.namespace, &id.name).map(AsRef::as_ref)
}

/// Converts a table insertion error. Conflicts with other pods were already ruled out.
fn host_port_error(
    error: ServiceError,
    protocol: Protocol,
    place: Option<(Option<IpAddr>, u16)>,
) -> HostPortError {
    let (address, port) = place.unwrap_or_default();
    let place = address.map_or_else(|| "this node".to_owned(), |address| address.to_string());
    if let ServiceError::Taken { place, holder, port, .. } = error {
        return HostPortError::Taken { protocol, port, place, holder };
    }
    HostPortError::Taken { protocol, port, place, holder: error.to_string() }
}

/// Returns a frontend's key and whether it ranks below cluster IPs.
fn key(port: &ServicePort, frontend: &Frontend) -> (FrontendKey, bool) {
    let (address, number, is_second) = match frontend {
        Frontend::ClusterIp { address, port } => (Some(*address), *port, false),
        Frontend::ExternalIp { address, port } | Frontend::LoadBalancer { address, port, .. } => {
            (Some(*address), *port, true)
        }
        Frontend::NodePort { port } => (None, *port, false),
        // Services have no host port frontends.
        Frontend::HostPort { address, port } => (Some(*address), *port, true),
    };
    ((address, port.family, port.protocol, number), is_second)
}

#[cfg(test)]
mod tests;
