//! The indexed, incrementally updated state of a cluster.
//!
//! Nodes agree whatever the order of updates, except after an invalid edit, where each node keeps its last
//! valid version.

mod holdings;
mod lookups;
mod templates;
mod unnamed;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

pub use self::lookups::KnownNode;
use self::unnamed::UnnamedPods;
use super::address_pools::{PoolConfig, Pools};
use super::address_range::AddressRange;
use super::egress::EgressAddress;
use super::endpoints::{self, Health, ServiceEndpoints};
use super::fact::{NodeFact, PodFact, PodView};
use super::labels::Labels;
use super::linked;
use super::namespaced::Namespaced;
use super::object::{
    EndpointSlice, IpFamily, Namespace, Node, Object, ObjectKey, ObjectKind, ObjectName, Pod,
    Secret, Service, ServiceCidr,
};
use super::parse::mirror::source_of;
use super::policy::{ClusterPolicy, NetworkPolicy};
use super::service_map::{Allocations, Authority, ServiceConfig, ServiceProblem, ServiceView};

/// The reason in [`ClusterState::set_unready`] for a pod whose node's daemon has just stopped and
/// may be restarting. Such a pod keeps its flows, and remains ready in the Services that have no other ready pod.
pub const DAEMON_STOPPED: &str = "the daemon on its node has stopped";

/// A change to the declared or observed state.
#[derive(Debug, Clone)]
pub enum Change {
    /// An object was created or replaced.
    Set(Object),
    /// An object was deleted.
    Remove(ObjectKey),
    /// A node has attached a pod. Without a namespace, it is [unnamed](ClusterState::unnamed_pods).
    SetPod(PodFact),
    /// A node has detached a pod.
    RemovePod {
        /// The pod.
        id: ObjectName,
        /// The node.
        node: Arc<str>,
    },
    /// A node was added to or updated in the cluster map.
    SetNode(NodeFact),
    /// A node was removed from the cluster map.
    RemoveNode(Arc<str>),
}

/// The objects affected by a batch of changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delta {
    /// Services whose [`ServiceView`] was added, changed or removed.
    pub services: BTreeSet<ObjectName>,
    /// Pods whose [`PodView`] was added, changed or removed.
    pub pods: BTreeSet<ObjectName>,
    /// Namespaces.
    pub namespaces: BTreeSet<Arc<str>>,
    /// Nodes.
    pub nodes: BTreeSet<Arc<str>>,
    /// ServiceCIDRs.
    pub service_cidrs: BTreeSet<Arc<str>>,
    /// Secrets.
    pub secrets: BTreeSet<ObjectName>,
    /// Policies of all kinds.
    pub policies: BTreeSet<ObjectKey>,
}

impl Delta {
    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self == &Self::default()
    }

    /// Merges a later delta into this one.
    pub fn merge(&mut self, later: Self) {
        self.services.extend(later.services);
        self.pods.extend(later.pods);
        self.namespaces.extend(later.namespaces);
        self.nodes.extend(later.nodes);
        self.service_cidrs.extend(later.service_cidrs);
        self.secrets.extend(later.secrets);
        self.policies.extend(later.policies);
    }
}

/// A cluster's objects, its observed pods and nodes, and the addresses and endpoints derived for
/// each Service.
///
/// The state depends only on the current inputs, not on the order in which they were applied.
#[derive(Debug, Clone)]
pub struct ClusterState {
    namespaces: BTreeMap<Arc<str>, Arc<Namespace>>,
    nodes: BTreeMap<Arc<str>, NodeEntry>,
    service_cidrs: BTreeMap<Arc<str>, Arc<ServiceCidr>>,
    pods: Namespaced<PodEntry>,
    unnamed: UnnamedPods,
    services: Namespaced<Arc<ServiceView>>,
    slices: Namespaced<Arc<EndpointSlice>>,
    secrets: Namespaced<Arc<Secret>>,
    network_policies: Namespaced<Arc<NetworkPolicy>>,
    cluster_policies: BTreeMap<(ObjectKind, Arc<str>), Arc<ClusterPolicy>>,
    /// In order of precedence.
    egress_addresses: Vec<EgressAddress>,
    allocations: Allocations,
    /// Sorted slice names, indexed by Service. Most have one, for which a set is too large.
    slices_of: Namespaced<Vec<Arc<str>>>,
    /// Pods by each of their labels.
    pods_by_label: BTreeMap<Arc<str>, ByLabel>,
    /// Services by the first label of their selectors.
    services_by_label: BTreeMap<Arc<str>, ByLabel>,
    pods_by_node: BTreeMap<Arc<str>, BTreeSet<ObjectName>>,
    pods_by_address: BTreeMap<IpAddr, BTreeSet<ObjectName>>,
    services_by_address: BTreeSet<(IpAddr, ObjectName)>,
    /// Why the pod at each of these addresses fails its readiness probe.
    unready: BTreeMap<IpAddr, String>,
    /// The pod templates that name ports.
    templates: Vec<Arc<Pod>>,
    cluster_set: linked::ClusterSet,
    further_addresses: BTreeMap<Arc<str>, BTreeSet<IpAddr>>,
    /// The same by address.
    nodes_by_address: BTreeMap<IpAddr, Arc<str>>,
    /// The addresses of a node that only its own pods reach, such as those of its bridges.
    local_addresses: BTreeMap<Arc<str>, BTreeSet<IpAddr>>,
}

type ByLabel = BTreeMap<(Arc<str>, Arc<str>), BTreeSet<Arc<str>>>;

#[derive(Debug, Clone, Default)]
struct PodEntry {
    manifest: Option<Arc<Pod>>,
    /// One entry per reporting node; almost always a single one.
    facts: Vec<PodFact>,
    view: Option<Arc<PodView>>,
}

#[derive(Debug, Clone, Default)]
struct NodeEntry {
    object: Option<Arc<Node>>,
    fact: Option<NodeFact>,
}

impl NodeEntry {
    fn zone(&self) -> Option<&Arc<str>> {
        self.object.as_ref()?.zone()
    }

    fn addresses(&self) -> &[IpAddr] {
        let declared = self.object.as_ref().map_or(&[][..], |node| &node.addresses);
        match &self.fact {
            Some(fact) if declared.is_empty() => &fact.addresses,
            Some(_) | None => declared,
        }
    }
}

impl Default for ClusterState {
    fn default() -> Self {
        Self::new(ServiceConfig::default())
    }
}

impl ClusterState {
    /// Creates an empty state.
    pub fn new(config: ServiceConfig) -> Self {
        Self::with_pools(config, &BTreeMap::new())
    }

    /// Creates an empty state with `named` pools of LoadBalancer IPs besides the default pool.
    /// [`ClusterState::config`] then has the ranges of all pools.
    pub fn with_pools(mut config: ServiceConfig, named: &BTreeMap<String, PoolConfig>) -> Self {
        let pools = Pools::new(&config.load_balancer_pool, named);
        let ranges = named.values().flat_map(|pool| &pool.addresses);
        config.load_balancer_pool.extend(ranges.flat_map(AddressRange::networks));
        Self {
            namespaces: BTreeMap::new(),
            nodes: BTreeMap::new(),
            service_cidrs: BTreeMap::new(),
            pods: Namespaced::default(),
            services: Namespaced::default(),
            slices: Namespaced::default(),
            secrets: Namespaced::default(),
            network_policies: Namespaced::default(),
            cluster_policies: BTreeMap::new(),
            egress_addresses: Vec::new(),
            allocations: Allocations::new(config, pools),
            slices_of: Namespaced::default(),
            pods_by_label: BTreeMap::new(),
            services_by_label: BTreeMap::new(),
            pods_by_node: BTreeMap::new(),
            pods_by_address: BTreeMap::new(),
            services_by_address: BTreeSet::new(),
            unready: BTreeMap::new(),
            templates: Vec::new(),
            further_addresses: BTreeMap::new(),
            nodes_by_address: BTreeMap::new(),
            local_addresses: BTreeMap::new(),
            unnamed: UnnamedPods::default(),
            cluster_set: linked::ClusterSet::default(),
        }
    }

    /// Returns the Service allocation settings.
    pub fn config(&self) -> &ServiceConfig {
        self.allocations.config()
    }

    /// Returns the pools of LoadBalancer IPs.
    pub fn pools(&self) -> &Pools {
        self.allocations.pools()
    }

    /// Iterates over the Services whose load balancer is Weft, each with the addresses that it
    /// should have and the reasons for any that it cannot. With Kubernetes and no pool, there are none.
    pub fn load_balancer_grants(
        &self,
    ) -> impl Iterator<Item = (&Service, &[IpAddr], &[ServiceProblem])> {
        self.allocations.grants()
    }

    /// Applies `changes` and returns the affected objects.
    pub fn apply(&mut self, changes: impl IntoIterator<Item = Change>) -> Delta {
        let mut work = Work::default();
        for change in changes {
            self.apply_change(change, &mut work);
        }
        work.services.extend(self.allocations.assign_load_balancers());
        for id in work.pods {
            self.refresh_pod(&id, &mut work.delta, &mut work.services);
        }
        for id in work.services {
            self.refresh_service(&id, &mut work.delta);
        }
        work.delta
    }

    /// Replaces the addresses of the pods that fail a readiness probe, each with the reason. See
    /// also [`DAEMON_STOPPED`].
    pub fn set_unready(&mut self, unready: BTreeMap<IpAddr, String>) -> Delta {
        let before = std::mem::replace(&mut self.unready, unready);
        let kind = |why: Option<&String>| why.map(|why| why == DAEMON_STOPPED);
        let changed = (before.keys().chain(self.unready.keys()))
            .filter(|address| kind(before.get(address)) != kind(self.unready.get(address)));
        let pods = changed.flat_map(|address| self.pods_at(*address));
        let services: BTreeSet<_> =
            pods.flat_map(|pod| self.selecting(&pod.id.namespace, &pod.labels)).collect();
        let mut delta = Delta::default();
        services.iter().for_each(|id| self.refresh_service(id, &mut delta));
        delta
    }

    /// Returns why a pod fails its readiness probe, if it does.
    pub fn probe_failure(&self, pod: &PodView) -> Option<&str> {
        pod.addresses.iter().find_map(|address| self.unready.get(address)).map(String::as_str)
    }

    /// Replaces this cluster's name and its linked clusters.
    pub fn set_cluster_set(&mut self, cluster_set: linked::ClusterSet) -> Delta {
        self.cluster_set = cluster_set;
        let namespaced = self
            .network_policies()
            .map(|policy| ObjectKey { kind: ObjectKind::NetworkPolicy, id: policy.id.clone() });
        let key = |policy: &Arc<ClusterPolicy>| ObjectKey {
            kind: policy.kind,
            id: ObjectName::new("", Arc::clone(&policy.name)),
        };
        Delta {
            policies: self.cluster_policies().map(key).chain(namespaced).collect(),
            namespaces: self.pods().map(|pod| Arc::clone(&pod.id.namespace)).collect(),
            ..Delta::default()
        }
    }

    /// Replaces the [further addresses](Self::further_addresses) of all nodes.
    pub fn set_further_addresses(&mut self, all: BTreeMap<Arc<str>, BTreeSet<IpAddr>>) -> Delta {
        let by_address =
            all.iter().flat_map(|(name, own)| own.iter().map(|ip| (*ip, Arc::clone(name))));
        self.nodes_by_address = by_address.collect();

        let (before, after) =
            (std::mem::replace(&mut self.further_addresses, all), &self.further_addresses);
        let changed =
            before.keys().chain(after.keys()).filter(|node| before.get(*node) != after.get(*node));
        Delta { nodes: changed.cloned().collect(), ..Delta::default() }
    }

    /// Replaces the addresses of `node` that only its own pods reach. They count only for `nodes` peers.
    pub fn set_local_addresses(&mut self, node: &str, addresses: &BTreeSet<IpAddr>) -> Delta {
        let before = self.local_addresses.insert(node.into(), addresses.clone());
        let changed = (before.unwrap_or_default() != *addresses).then(|| node.into());
        Delta { nodes: changed.into_iter().collect(), ..Delta::default() }
    }

    /// Keeps these addresses of the pools from being assigned to further Services, unless one is requested.
    pub fn set_broadcast_addresses(&mut self, addresses: BTreeSet<IpAddr>) {
        self.allocations.set_broadcasts(addresses);
    }

    fn apply_change(&mut self, change: Change, work: &mut Work) {
        match change {
            Change::Set(Object::Namespace(namespace)) => {
                let name = Arc::clone(&namespace.name);
                if self.namespaces.insert(Arc::clone(&name), Arc::clone(&namespace)).as_ref()
                    != Some(&namespace)
                {
                    work.delta.namespaces.insert(name);
                }
            }
            Change::Set(Object::Node(node)) => {
                let name = Arc::clone(&node.name);
                self.change_node(&name, work, |entry| entry.object = Some(node));
            }
            Change::Set(Object::ServiceCidr(cidr)) => {
                let name = Arc::clone(&cidr.name);
                let before = self.service_cidrs.insert(Arc::clone(&name), Arc::clone(&cidr));
                if before.as_ref() != Some(&cidr) {
                    work.delta.service_cidrs.insert(name);
                }
            }
            Change::Set(Object::Pod(pod)) => {
                let id = pod.id.clone();
                self.pods.entry(&id).manifest = Some(pod);
                work.pods.insert(id);
            }
            Change::Set(Object::Service(service)) => self.set_service(&service, work),
            Change::Set(Object::EndpointSlice(slice)) => {
                let id = slice.id.clone();
                let before = self.slices.insert(&id, Arc::clone(&slice));
                self.index_slice(before.as_deref(), Some(&slice), work);
            }
            Change::Set(Object::Secret(secret)) => {
                let id = secret.id.clone();
                if self.secrets.insert(&id, Arc::clone(&secret)).as_ref() != Some(&secret) {
                    work.delta.secrets.insert(id);
                }
            }
            Change::Set(Object::NetworkPolicy(policy)) => {
                let id = policy.id.clone();
                let before = self.network_policies.insert(&id, Arc::clone(&policy));
                if before.as_ref() != Some(&policy) {
                    let kind = ObjectKind::NetworkPolicy;
                    work.delta.policies.insert(ObjectKey { kind, id });
                }
            }
            Change::Set(Object::ClusterPolicy(policy)) => {
                let (kind, name) = (policy.kind, Arc::clone(&policy.name));
                let before =
                    self.cluster_policies.insert((kind, Arc::clone(&name)), Arc::clone(&policy));
                if before.as_ref() != Some(&policy) {
                    let id = ObjectName::new("", name);
                    work.delta.policies.insert(ObjectKey { kind, id });
                }
            }
            Change::Set(Object::EgressAddress(egress)) => self.set_egress_address(egress),
            Change::Remove(ObjectKey { kind, id }) => self.remove(kind, id, work),
            Change::SetPod(fact) if fact.id.namespace.is_empty() => {
                self.unnamed.set(fact, &mut work.delta);
            }
            Change::RemovePod { id, node } if id.namespace.is_empty() => {
                self.unnamed.remove(&id.name, &node, &mut work.delta);
            }
            Change::SetPod(fact) => {
                let id = fact.id.clone();
                let entry = self.pods.entry(&id);
                entry.facts.retain(|known| known.node != fact.node);
                entry.facts.push(fact);
                work.pods.insert(id);
            }
            Change::RemovePod { id, node } => {
                if let Some(entry) = self.pods.get_mut(&id) {
                    entry.facts.retain(|known| known.node != node);
                    work.pods.insert(id);
                }
            }
            Change::SetNode(fact) => {
                let name = Arc::clone(&fact.name);
                self.change_node(&name, work, |entry| entry.fact = Some(fact));
            }
            Change::RemoveNode(name) => self.change_node(&name, work, |entry| entry.fact = None),
        }
    }

    fn remove(&mut self, kind: ObjectKind, id: ObjectName, work: &mut Work) {
        match kind {
            ObjectKind::Namespace => {
                if self.namespaces.remove(&id.name).is_some() {
                    work.delta.namespaces.insert(id.name);
                }
            }
            ObjectKind::Node => self.change_node(&id.name, work, |entry| entry.object = None),
            ObjectKind::ServiceCidr => {
                if self.service_cidrs.remove(&id.name).is_some() {
                    work.delta.service_cidrs.insert(id.name);
                }
            }
            ObjectKind::Pod => {
                if let Some(entry) = self.pods.get_mut(&id) {
                    entry.manifest = None;
                    work.pods.insert(id);
                }
            }
            ObjectKind::Service => {
                if let Some(before) = self.services.remove(&id) {
                    self.index_service(Some(&before), None);
                    work.services.extend(self.allocations.update(&id, None));
                    work.delta.services.insert(id);
                }
            }
            ObjectKind::EndpointSlice => {
                let before = self.slices.remove(&id);
                self.index_slice(before.as_deref(), None, work);
            }
            ObjectKind::Secret => {
                if self.secrets.remove(&id).is_some() {
                    work.delta.secrets.insert(id);
                }
            }
            ObjectKind::NetworkPolicy => {
                if self.network_policies.remove(&id).is_some() {
                    work.delta.policies.insert(ObjectKey { kind, id });
                }
            }
            ObjectKind::EgressAddress => self.egress_addresses.retain(|old| old.name != id.name),
            ObjectKind::ClusterNetworkPolicy
            | ObjectKind::AdminNetworkPolicy
            | ObjectKind::BaselineAdminNetworkPolicy => {
                if self.cluster_policies.remove(&(kind, Arc::clone(&id.name))).is_some() {
                    work.delta.policies.insert(ObjectKey { kind, id });
                }
            }
        }
    }

    fn set_egress_address(&mut self, egress: Arc<EgressAddress>) {
        let all = &mut self.egress_addresses;
        all.retain(|old| old.name != egress.name);

        let ix = all.partition_point(|other| other.precedence() < egress.precedence());
        all.insert(ix, Arc::unwrap_or_clone(egress));
    }

    fn set_service(&mut self, service: &Arc<Service>, work: &mut Work) {
        let id = service.id.clone();
        if self.services.find(&id).is_some_and(|view| view.service == *service) {
            return;
        }
        let view = Arc::new(ServiceView {
            service: Arc::clone(service),
            refused: None,
            problems: Box::default(),
            families: Box::default(),
            cluster_ips: Box::default(),
            node_ports: Box::default(),
            health_check_node_port: None,
            load_balancer_ips: Box::default(),
            endpoints: Arc::default(),
        });
        let before = self.services.insert(&id, Arc::clone(&view));
        self.index_service(before.as_deref(), Some(&view));
        work.services.extend(self.allocations.update(&id, Some(service)));
        // The placeholder view is empty until it is rebuilt, so always report a change.
        work.delta.services.insert(id);
    }

    fn change_node(
        &mut self,
        name: &Arc<str>,
        work: &mut Work,
        change: impl FnOnce(&mut NodeEntry),
    ) {
        let entry = self.nodes.entry(Arc::clone(name)).or_default();
        let before = entry.clone();
        change(entry);
        if entry.object == before.object && entry.fact == before.fact {
            if entry.object.is_none() && entry.fact.is_none() {
                self.nodes.remove(name);
            }
            return;
        }
        work.delta.nodes.insert(Arc::clone(name));
        if entry.zone() != before.zone() || entry.addresses() != before.addresses() {
            work.pods.extend(self.pods_by_node.get(name).into_iter().flatten().cloned());
        }
        if entry.object.is_none() && entry.fact.is_none() {
            self.nodes.remove(name);
        }
    }

    /// Rebuilds a pod's view and adds the affected Services to `services`.
    fn refresh_pod(
        &mut self,
        id: &ObjectName,
        delta: &mut Delta,
        services: &mut BTreeSet<ObjectName>,
    ) {
        let Some(entry) = self.pods.find(id) else { return };
        let before = entry.view.clone();
        let after = self.view_of(id, entry).map(Arc::new);
        if before == after {
            if after.is_none() {
                self.pods.remove(id);
            }
            return;
        }
        for view in [&before, &after].into_iter().flatten() {
            services.extend(self.selecting(&id.namespace, &view.labels));
        }
        self.index_pod(before.as_deref(), after.as_deref());
        match (&after, self.pods.get_mut(id)) {
            (Some(_), Some(entry)) => entry.view = after,
            (None, _) => {
                self.pods.remove(id);
            }
            (Some(_), None) => {}
        }
        delta.pods.insert(id.clone());
    }

    fn view_of(&self, id: &ObjectName, entry: &PodEntry) -> Option<PodView> {
        let latest = entry.facts.iter().max_by_key(|fact| (fact.since_ms, &fact.node));
        if latest.is_none() && entry.manifest.is_none() {
            return None;
        }
        let manifest = entry.manifest.as_deref();
        let node = latest
            .map(|fact| &fact.node)
            .or_else(|| manifest.and_then(|pod| pod.node.as_ref()))
            .cloned();
        let at = node.as_ref().and_then(|node| self.nodes.get(node));
        let addresses = match (latest, manifest) {
            (Some(fact), _) => fact.addresses.clone(),
            (None, Some(pod)) if pod.addresses.is_empty() && pod.host_network => {
                one_of_each(at.map_or(&[][..], NodeEntry::addresses))
            }
            (None, Some(pod)) => pod.addresses.clone(),
            (None, None) => Box::default(),
        };
        let labels = match (manifest, latest) {
            (Some(pod), Some(fact)) => pod.labels.over(&fact.labels),
            (Some(pod), None) => pod.labels.clone(),
            (None, Some(fact)) => fact.labels.clone(),
            (None, None) => Labels::default(),
        };
        Some(PodView {
            id: id.clone(),
            labels,
            zone: at.and_then(NodeEntry::zone).cloned(),
            node,
            addresses,
            host_network: latest.is_some_and(|fact| fact.host_network)
                || manifest.is_some_and(|pod| pod.host_network),
            manifest: entry.manifest.clone().or_else(|| self.ports_from_template(latest?)),
            attached: latest.is_some(),
        })
    }

    /// Rebuilds a Service's view.
    fn refresh_service(&mut self, id: &ObjectName, delta: &mut Delta) {
        let Some(before) = self.services.find(id).cloned() else { return };
        let service = Arc::clone(&before.service);
        let addresses = self.allocations.addresses(&service);
        let families = self.allocations.endpoint_families(&service, &addresses.families);
        let endpoints = self.gather_endpoints(&service, &families);
        let endpoints = if endpoints == *before.endpoints {
            Arc::clone(&before.endpoints)
        } else {
            Arc::new(endpoints)
        };
        let after = ServiceView {
            service,
            refused: addresses.refused,
            problems: addresses.problems.into(),
            families: addresses.families.into(),
            cluster_ips: addresses.cluster_ips.into(),
            node_ports: addresses.node_ports.into(),
            health_check_node_port: addresses.health_check_node_port,
            load_balancer_ips: addresses.load_balancer_ips.into(),
            endpoints,
        };
        if after == *before {
            return;
        }
        let after = Arc::new(after);
        self.index_service(Some(&before), Some(&after));
        self.services.insert(id, after);
        delta.services.insert(id.clone());
    }

    fn gather_endpoints(&self, service: &Service, families: &[IpFamily]) -> ServiceEndpoints {
        let computes = self.config().authority == Authority::Weft && !service.selector.is_empty();
        let selected =
            computes.then(|| self.pods_selected(&service.id.namespace, &service.selector));
        let slices = self.slices_of.find(&service.id).into_iter().flatten();
        let slices = slices.filter_map(|name| self.slices.get(&service.id.namespace, name));
        // The slices of a headless or unproxied Service inherit its label, and DNS needs them.
        let is_proxied = service.proxied && !service.is_headless();
        let slices = slices.map(AsRef::as_ref).filter(|slice| slice.proxied || !is_proxied);
        // Kubernetes overwrites the Endpoints object of a Service that has a selector.
        let slices = slices.filter(|slice| !computes || source_of(&slice.id.name).is_none());
        let pods: Vec<_> = selected.into_iter().flatten().collect();
        let passes = |pod: &PodView| pod.is_ready() && self.probe_failure(pod).is_none();
        let has_ready = pods.iter().any(|pod| {
            passes(pod) && !pod.is_terminating() && !pod.is_finished() && !pod.addresses.is_empty()
        });
        let health = |pod: &PodView| {
            let is_paused = pod.is_ready() && self.probe_failure(pod) == Some(DAEMON_STOPPED);
            match is_paused {
                true if has_ready => Health::Paused,
                true => Health::Ready,
                false if passes(pod) => Health::Ready,
                false => Health::Failed,
            }
        };
        let pods = pods.into_iter().map(|pod| (pod, health(pod)));
        endpoints::gather(service, families, pods, slices)
    }

    /// Returns the Services in `namespace` whose selector matches `labels`.
    fn selecting(&self, namespace: &str, labels: &Labels) -> Vec<ObjectName> {
        let Some(by_label) = self.services_by_label.get(namespace) else { return Vec::new() };
        let candidates = labels.pairs().iter().filter_map(|pair| by_label.get(pair)).flatten();
        let views = candidates.filter_map(|name| self.services.get(namespace, name));
        let selecting = views.filter(|view| labels.contains_all(&view.service.selector));
        selecting.map(|view| view.service.id.clone()).collect()
    }

    fn index_pod(&mut self, before: Option<&PodView>, after: Option<&PodView>) {
        let Some(one) = before.or(after) else { return };
        let id = one.id.clone();
        if before.map(|view| &view.labels) != after.map(|view| &view.labels) {
            let by_label = self.pods_by_label.entry(Arc::clone(&id.namespace)).or_default();
            for pair in before.into_iter().flat_map(|view| view.labels.pairs()) {
                remove_from(by_label, pair, &id.name);
            }
            for pair in after.into_iter().flat_map(|view| view.labels.pairs()) {
                by_label.entry(pair.clone()).or_default().insert(Arc::clone(&id.name));
            }
            if by_label.is_empty() {
                self.pods_by_label.remove(&id.namespace);
            }
        }
        for address in before.into_iter().flat_map(|view| &view.addresses) {
            remove_from(&mut self.pods_by_address, address, &id);
        }
        for address in after.into_iter().flat_map(|view| &view.addresses) {
            self.pods_by_address.entry(*address).or_default().insert(id.clone());
        }
        if let Some(node) = before.and_then(|view| view.node.as_ref()) {
            remove_from(&mut self.pods_by_node, node, &id);
        }
        if let Some(node) = after.and_then(|view| view.node.as_ref()) {
            self.pods_by_node.entry(Arc::clone(node)).or_default().insert(id);
        }
    }

    fn index_service(&mut self, before: Option<&ServiceView>, after: Option<&ServiceView>) {
        let Some(one) = before.or(after) else { return };
        let id = one.service.id.clone();
        let first = |view: Option<&ServiceView>| view?.service.selector.pairs().first().cloned();
        let (old, new) = (first(before), first(after));
        if old != new {
            let by_label = self.services_by_label.entry(Arc::clone(&id.namespace)).or_default();
            if let Some(pair) = old {
                remove_from(by_label, &pair, &id.name);
            }
            if let Some(pair) = new {
                by_label.entry(pair).or_default().insert(Arc::clone(&id.name));
            }
            if by_label.is_empty() {
                self.services_by_label.remove(&id.namespace);
            }
        }
        for address in before.into_iter().flat_map(|view| &view.cluster_ips) {
            self.services_by_address.remove(&(*address, id.clone()));
        }
        for address in after.into_iter().flat_map(|view| &view.cluster_ips) {
            self.services_by_address.insert((*address, id.clone()));
        }
    }

    fn index_slice(
        &mut self,
        before: Option<&EndpointSlice>,
        after: Option<&EndpointSlice>,
        work: &mut Work,
    ) {
        if before == after {
            return;
        }
        let owner = |slice: &EndpointSlice| {
            Some(ObjectName {
                namespace: Arc::clone(&slice.id.namespace),
                name: Arc::clone(slice.service.as_ref()?),
            })
        };
        if let Some((slice, service)) = before.and_then(|slice| Some((slice, owner(slice)?))) {
            let names = self.slices_of.entry(&service);
            names.retain(|name| *name != slice.id.name);
            if names.is_empty() {
                self.slices_of.remove(&service);
            }
            work.services.insert(service);
        }
        if let Some((slice, service)) = after.and_then(|slice| Some((slice, owner(slice)?))) {
            let names = self.slices_of.entry(&service);
            if let Err(ix) = names.binary_search(&slice.id.name) {
                names.insert(ix, Arc::clone(&slice.id.name));
            }
            work.services.insert(service);
        }
    }
}

/// The views still to be rebuilt for a batch of changes, and the delta so far.
#[derive(Default)]
struct Work {
    delta: Delta,
    pods: BTreeSet<ObjectName>,
    services: BTreeSet<ObjectName>,
}

/// Returns the first address of each family.
pub(super) fn one_of_each(addresses: &[IpAddr]) -> Box<[IpAddr]> {
    let mut first: Vec<IpAddr> = Vec::new();
    for address in addresses {
        if !first.iter().any(|known| known.is_ipv4() == address.is_ipv4()) {
            first.push(*address);
        }
    }
    first.into()
}

/// Removes `value` from the set at `key`, and removes the set if it becomes empty.
fn remove_from<K: Ord, T: Ord + ?Sized, S: Ord + std::borrow::Borrow<T>>(
    map: &mut BTreeMap<K, BTreeSet<S>>,
    key: &K,
    value: &T,
) {
    if let Some(values) = map.get_mut(key) {
        values.remove(value);
        if values.is_empty() {
            map.remove(key);
        }
    }
}
