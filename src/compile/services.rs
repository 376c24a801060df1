//! The switch's table of Services, kept in step with the state of the cluster. Pure.
//!
//! An address and port belongs to one Service. Cluster IPs and node ports are handed out so; addresses that
//! people choose (external IPs, addresses of load balancers) may be claimed by several, and the cluster IP
//! of one may be an external IP of another. Then a cluster IP comes first, and after that the first by
//! namespace and name: the same on every node, whatever happened before. Who claims in vain is told.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{ClusterState, ObjectName, ServiceView};
use ipnetwork::IpNetwork;
use vswitch::service::{
    Family, Frontend, Protocol, ServiceError, ServicePort, ServiceTable, ServiceTableBuilder,
};

use super::endpoints::{Place, service_ports};
use super::exposure::{Exposed, Exposure, exposed_by};
use super::host_ports::{HostPort, HostPortError, HostPorts, Owner, Reserved};
use crate::dns::place;

/// A place that clients send to. Node ports have no address.
type FrontendKey = (Option<IpAddr>, Family, Protocol, u16);

/// Who claims it: cluster IPs first, then by name.
type Claim = (bool, ObjectName);

/// Makes [`ServiceTable`]s, each out of the one before.
#[derive(Debug)]
pub struct ServiceTables {
    place: Place,
    /// Where cluster IPs are taken from.
    ranges: Vec<IpNetwork>,
    /// Where nobody's external IPs may be: an address there is a pod's or a Service's.
    guarded: Vec<IpNetwork>,
    /// Where this node's name server answers, whatever is declared.
    names: Vec<IpAddr>,
    table: Arc<ServiceTable>,
    generation: u64,
    /// What each Service has in the table, by the names of its ports.
    made: BTreeMap<ObjectName, Vec<(String, Family)>>,
    claims: BTreeMap<FrontendKey, BTreeSet<Claim>>,
    claimed: BTreeMap<ObjectName, BTreeSet<(FrontendKey, bool)>>,
    problems: BTreeMap<ObjectName, Vec<String>>,
    /// Addresses of this node that have node ports.
    node_addresses: Vec<IpAddr>,
    host_ports: HostPorts,
    /// What each pod has in the table, by its id and the names of its ports.
    made_host_ports: BTreeMap<String, Vec<(String, Family)>>,
    exposure: Exposure,
}

impl ServiceTables {
    /// A table without Services. `ranges` is where cluster IPs are taken from, `pods` where pods' addresses are,
    /// and at `names` the node's name server answers.
    pub fn new(place: Place, ranges: &[IpNetwork], pods: &[IpNetwork], names: Vec<IpAddr>) -> Self {
        let mut empty = ServiceTableBuilder::new(ranges.to_vec());
        empty.answered(names.clone());
        Self {
            place,
            ranges: ranges.to_vec(),
            guarded: ranges.iter().chain(pods).copied().collect(),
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
        }
    }

    /// The same, with ports that no pod may have of the node.
    #[must_use]
    pub fn with_reserved(mut self, reserved: Vec<Reserved>) -> Self {
        self.host_ports = HostPorts::new(reserved);
        self
    }

    /// Where cluster IPs are taken from.
    pub fn ranges(&self) -> &[IpNetwork] {
        &self.ranges
    }

    /// Takes up where cluster IPs are taken from now, and where pods' addresses are. Returns the new table, if that is
    /// elsewhere than before.
    pub fn set_ranges(
        &mut self,
        state: &ClusterState,
        ranges: Vec<IpNetwork>,
        pods: &[IpNetwork],
    ) -> Option<Arc<ServiceTable>> {
        let guarded: Vec<IpNetwork> = ranges.iter().chain(pods).copied().collect();
        if (&ranges, &guarded) == (&self.ranges, &self.guarded) {
            return None;
        }
        self.guarded = guarded;
        self.ranges = ranges;
        let mut builder = self.table.edit();
        builder.ranges(self.ranges.clone());
        // External IPs of any of them may lie there, or not any more.
        let affected = state.services().map(|view| view.service.id.clone()).collect();
        self.remake(state, affected, &mut builder);
        Some(self.finish(builder))
    }

    /// Where this node's name server answers.
    pub fn names(&self) -> &[IpAddr] {
        &self.names
    }

    /// Takes up where this node's name server answers from now on. Returns the new table.
    pub fn set_names(&mut self, state: &ClusterState, names: Vec<IpAddr>) -> Arc<ServiceTable> {
        let before = std::mem::replace(&mut self.names, names);
        let is_concerned = |(address, ..): &FrontendKey| {
            address
                .is_some_and(|address| before.contains(&address) || self.names.contains(&address))
        };
        let claims = self.claims.iter().filter(|(key, _)| is_concerned(key));
        let affected = claims.flat_map(|(_, claims)| claims.iter().map(|(_, id)| id.clone()));
        let affected: BTreeSet<ObjectName> = affected.collect();
        let mut builder = self.table.edit();
        builder.answered(self.names.clone());
        self.remake(state, affected, &mut builder);
        self.finish(builder)
    }

    /// What of the table the host has to route to the switch, and whether it has changed.
    pub fn exposure(&mut self) -> &mut Exposure {
        &mut self.exposure
    }

    /// The addresses of this node that have node ports.
    pub fn node_addresses(&self) -> &[IpAddr] {
        &self.node_addresses
    }

    /// What is wrong with a Service that nobody else knows of.
    pub fn problems(&self) -> impl Iterator<Item = (&ObjectName, &str)> {
        self.problems
            .iter()
            .flat_map(|(id, texts)| texts.iter().map(move |text| (id, text.as_str())))
    }

    /// Takes up that `services` may be different, and which addresses of this node have node ports.
    /// Returns the new table.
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
            // Any of them may prefer other endpoints now.
            affected.extend(state.services().map(|view| view.service.id.clone()));
        }
        for id in services {
            self.claim(state, id, &mut affected);
        }
        let mut builder = self.table.edit();
        if node_addresses != self.node_addresses {
            builder.node_addresses(node_addresses.clone());
            self.node_addresses = node_addresses;
            affected.extend(self.remake_host_ports(&mut builder));
        }
        self.remake(state, affected, &mut builder);
        // A Service may have let go of one.
        let ids: Vec<String> = self.host_ports.ids().map(str::to_owned).collect();
        ids.iter().for_each(|id| self.make_host_ports(id, &mut builder));
        self.finish(builder)
    }

    /// Whether a pod of this node may have these host ports in place of those that it has.
    ///
    /// # Errors
    /// When one of them is another pod's or a Service's, or cannot be served.
    pub fn check_host_ports(&self, owner: &Owner, ports: &[HostPort]) -> Result<(), HostPortError> {
        self.host_ports.check(owner, ports)?;
        let had = self.host_ports.of(&owner.id);
        for port in ports {
            if let Some(address) = port.address
                && let Some(range) = self.guarded.iter().find(|range| range.contains(address))
            {
                return Err(HostPortError::Guarded { address, range: *range });
            }
            // One that has come since has to stand back.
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

    /// Whether a host port is at an address that has node ports.
    fn is_primary(&self, port: &HostPort) -> bool {
        port.only().is_none_or(|address| self.node_addresses.contains(&address))
    }

    /// Takes up the host ports of a pod of this node in place of those that it had; none remove them. Returns the new
    /// table.
    ///
    /// # Errors
    /// As [`Self::check_host_ports`]. Nothing is changed then.
    pub fn set_host_ports(
        &mut self,
        state: &ClusterState,
        owner: &Owner,
        ports: Vec<HostPort>,
    ) -> Result<Arc<ServiceTable>, HostPortError> {
        self.check_host_ports(owner, &ports)?;
        Ok(self.take_up_host_ports(state, owner, ports))
    }

    /// As [`Self::set_host_ports`], for ports that the pod has had all along, before a restart. What a Service has
    /// taken meanwhile is left out, and served when it is free.
    pub fn take_up_host_ports(
        &mut self,
        state: &ClusterState,
        owner: &Owner,
        ports: Vec<HostPort>,
    ) -> Arc<ServiceTable> {
        let mut builder = self.table.edit();
        self.unmake_host_ports(&owner.id, &mut builder);
        self.host_ports.set(owner, ports);
        self.make_host_ports(&owner.id, &mut builder);
        // One of them may have waited for what is free now.
        let waiting = self.problems.keys().cloned().collect();
        self.remake(state, waiting, &mut builder);
        self.finish(builder)
    }

    /// What of a pod's host ports is not served, and why.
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

    /// The host ports of a pod.
    pub fn host_ports_of(&self, id: &str) -> &[HostPort] {
        self.host_ports.of(id)
    }

    /// What is exposed of a pod's host ports.
    pub(crate) fn exposed_host_ports(&self, id: &str) -> Vec<Exposed> {
        let made = self.made_host_ports.get(id).into_iter().flatten();
        let made = made.filter_map(|(name, family)| self.table.service(name, *family));
        made.flat_map(|service| exposed_by(service.spec())).collect()
    }

    fn missing_host_ports(&self, id: &str) -> impl Iterator<Item = (HostPort, ServicePort)> {
        let made = self.made_host_ports.get(id).map_or(&[][..], Vec::as_slice);
        let all = self.host_ports.specs_of(id, &self.node_addresses);
        all.filter(|(_, spec)| {
            !made.iter().any(|(name, family)| (name, *family) == (&spec.name, spec.family))
        })
    }

    /// Puts what is missing of a pod's host ports into the next table. What a Service has is left out, and tried
    /// again with every change of Services.
    fn make_host_ports(&mut self, id: &str, builder: &mut ServiceTableBuilder) {
        let missing: Vec<_> = self.missing_host_ports(id).collect();
        for (_, spec) in missing {
            match builder.set(spec.clone()) {
                Ok(()) => {
                    self.exposure.add(&spec);
                    let made = self.made_host_ports.entry(id.to_owned()).or_default();
                    made.push((spec.name, spec.family));
                }
                Err(error) => tracing::debug!("host port is not served: {error}"),
            }
        }
    }

    fn unmake_host_ports(&mut self, id: &str, builder: &mut ServiceTableBuilder) {
        for (name, family) in self.made_host_ports.remove(id).unwrap_or_default() {
            builder.remove(&name, family);
            self.conceal(&name, family);
        }
    }

    /// Makes all host ports anew, for a node with other addresses. Returns the Services that may get something else
    /// by it.
    fn remake_host_ports(&mut self, builder: &mut ServiceTableBuilder) -> BTreeSet<ObjectName> {
        let ids: Vec<String> = self.host_ports.ids().map(str::to_owned).collect();
        ids.iter().for_each(|id| self.unmake_host_ports(id, builder));
        ids.iter().for_each(|id| self.make_host_ports(id, builder));
        self.problems.keys().cloned().collect()
    }

    /// Makes Services anew.
    fn remake(
        &mut self,
        state: &ClusterState,
        services: BTreeSet<ObjectName>,
        builder: &mut ServiceTableBuilder,
    ) {
        let made: Vec<_> =
            services.iter().filter_map(|id| self.made.remove(id)).flatten().collect();
        for (name, family) in made {
            builder.remove(&name, family);
            self.conceal(&name, family);
        }
        for id in services {
            self.problems.remove(&id);
            if let Some(view) = view(state, &id) {
                self.make(&id, view, builder);
            }
        }
    }

    /// Takes up that what the table has by this name is not in the next one.
    fn conceal(&mut self, name: &str, family: Family) {
        if let Some(service) = self.table.service(name, family) {
            self.exposure.remove(service.spec());
        }
    }

    fn finish(&mut self, builder: ServiceTableBuilder) -> Arc<ServiceTable> {
        self.generation += 1;
        self.table = Arc::new(builder.build(self.generation));
        Arc::clone(&self.table)
    }

    /// Takes up what a Service claims now, and adds to `affected` who else wins or loses by it.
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

    fn make(&mut self, id: &ObjectName, view: &ServiceView, builder: &mut ServiceTableBuilder) {
        let (mut made, mut problems) = (Vec::new(), Vec::new());
        for mut port in service_ports(view, &self.place) {
            let frontends = std::mem::take(&mut port.frontends);
            for frontend in frontends {
                if place::keeps(id) && self.is_name_servers(&frontend) {
                    continue;
                }
                match self.fault(id, &port, &frontend) {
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
                    self.exposure.add(&port);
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

    /// Whether this node's own name server answers there.
    fn is_name_servers(&self, frontend: &Frontend) -> bool {
        frontend.place().0.is_some_and(|address| self.names.contains(&address))
    }

    /// Why a Service does not get a frontend.
    fn fault(&self, id: &ObjectName, port: &ServicePort, frontend: &Frontend) -> Option<String> {
        let (key, _) = key(port, frontend);
        let (address, _, protocol, number) = key;
        if let (Frontend::ExternalIp { .. }, Some(address)) = (frontend, address)
            && let Some(range) = self.guarded.iter().find(|range| range.contains(address))
        {
            return Some(format!(
                "spec.externalIPs: {address} lies in {range}, which is the cluster's own: choose an address \
                 outside of it"
            ));
        }
        if let Some(address) = address.filter(|address| self.names.contains(address)) {
            return Some(format!(
                "at {address} each node's own name server answers: endpoints are not asked (see [dns])"
            ));
        }
        let first = self.claims.get(&key)?.first().map(|(_, first)| first)?;
        let place = address.map_or_else(|| "every node".to_owned(), |address| address.to_string());
        (first != id).then(|| {
            format!("{protocol} port {number} of {place} is the Service {first}'s: choose another")
        })
    }
}

fn view<'s>(state: &'s ClusterState, id: &ObjectName) -> Option<&'s ServiceView> {
    state.service(&id.namespace, &id.name).map(AsRef::as_ref)
}

/// What keeps a host port out of the table, which has no other pod's at its place.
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

/// What a frontend takes, and whether it comes second to cluster IPs.
fn key(port: &ServicePort, frontend: &Frontend) -> (FrontendKey, bool) {
    let (address, number, is_second) = match frontend {
        Frontend::ClusterIp { address, port } => (Some(*address), *port, false),
        Frontend::ExternalIp { address, port } | Frontend::LoadBalancer { address, port, .. } => {
            (Some(*address), *port, true)
        }
        Frontend::NodePort { port } => (None, *port, false),
        // No Service has one.
        Frontend::HostPort { address, port } => (Some(*address), *port, true),
    };
    ((address, port.family, port.protocol, number), is_second)
}

#[cfg(test)]
mod tests;
