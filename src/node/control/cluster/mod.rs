//! The cluster's objects and what is compiled from them: DNS records, policies and Services.

mod announcer;
mod denials;
mod host_ports;
mod pod_objects;
mod shared;
mod source;
mod write_back;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use announce::Report;
use conf::ObjectSource;
use conf::cluster::linked::ClusterSet;
use conf::cluster::{Change, ClusterState, Delta, PodFact};
use dns::names;
use dns::recursion::Clients;
use dns::resolver::Resolver;
use ipam::Ipam;
use ipnetwork::IpNetwork;
use overlay::pods::{LocalPod, PodMap};
use overlay::subnet::SubnetMap;
use plan::addresses::Addresses;
use plan::compile::arrivals::Arrivals;
use plan::compile::exposure::Exposure;
use plan::compile::facts::Facts;
use plan::compile::isolation::{Isolation, Links};
use plan::compile::policies::PolicyTables;
use plan::compile::services::ServiceTables;
use plan::compile::successors::{NamedPod, RemoteSuccessors};
use plan::compile::{Compiler, Target};
use plan::inputs::host::Subnet;
use tokio::sync::watch;
use vswitch::policy::PolicyTable;
use vswitch::service::ServiceTable;

use self::announcer::Announcer;
pub(super) use self::announcer::node_name;
pub(super) use self::denials::log_denials;
use self::pod_objects::PodObjects;
pub use self::shared::SharedCluster;
use self::source::SourceState;
pub use self::write_back::WriteBack;
use super::context::Context;
use super::lookups::LookupRecorder;

/// This node's view of the cluster.
#[derive(Debug)]
pub(super) struct ClusterView {
    shared: SharedCluster,
    source: SourceState,
    facts: Facts,
    remote_successors: RemoteSuccessors,
    arrivals: Arrivals,
    isolation: Isolation,
    /// The addresses of nodes that the objects have.
    addresses: Arc<Addresses>,
    compiled: Compiler,
    /// The pod and Service ranges that the resolver has.
    ranges: Vec<IpNetwork>,
    /// `None` if cluster DNS is disabled.
    resolver: Option<Arc<Resolver>>,
    /// The addresses on which the DNS server listens.
    dns_addresses: watch::Sender<Vec<IpAddr>>,
    announcer: Announcer,
}

impl ClusterView {
    /// Creates an empty view. `dns_secret` makes the DNS loop probes unpredictable.
    pub(super) fn new(
        cx: &Context,
        lookups: Option<Arc<LookupRecorder>>,
        dns_secret: u64,
        now: Instant,
    ) -> Self {
        let config = &cx.config;
        let node = cx.identity.name.as_str();
        let shared = SharedCluster::new(config.cluster_state());
        let compiled = Compiler::new(config, node, &shared.read());
        let ranges = [&config.lease.ranges[..], &config.services.ranges].concat();
        let resolver = || {
            let resolver = dns::resolver(&config.dns, &ranges, dns_secret);
            let Some(lookups) = lookups else { return Arc::new(resolver) };

            let recorder = Arc::clone(&lookups);
            let resolver = resolver
                .with_recorder(move |client, response| recorder.record(client, response))
                .with_policies(move |client, name| lookups.permission(client, name));
            Arc::new(resolver)
        };
        let view = Self {
            shared,
            source: SourceState::default(),
            facts: Facts::new(node, now),
            remote_successors: RemoteSuccessors::default(),
            arrivals: Arrivals::default(),
            isolation: Isolation::default(),
            addresses: Arc::default(),
            dns_addresses: watch::Sender::new(compiled.service_tables.names().to_vec()),
            compiled,
            resolver: config.dns.enabled.then(resolver),
            ranges,
            announcer: Announcer::default(),
        };
        view.reconcile_recursion(cx);
        view
    }

    /// Applies the pods that gossip advertises.
    pub(super) fn set_pod_map(&mut self, cx: &mut Context, pods: Arc<PodMap>) {
        self.remote_successors.pods = Arc::clone(&pods);
        let changes = self.facts.set_pods(pods);
        self.apply_gossip(cx, changes);
    }

    /// Applies the nodes that gossip advertises.
    pub(super) fn set_nodes(&mut self, cx: &mut Context, map: &SubnetMap) {
        let changes = self.facts.set_nodes(map);
        self.apply_gossip(cx, changes);
        self.compiled.reserve_nodes(&self.shared.read(), map);
    }

    /// Keeps the broadcast addresses of the host's `subnets` from becoming LoadBalancer IPs.
    pub(super) fn set_subnets(&self, subnets: &[Subnet]) {
        self.shared
            .write()
            .set_broadcast_addresses(subnets.iter().filter_map(Subnet::broadcast).collect());
    }

    /// Applies the addresses that nodes have besides those in gossip. Returns whether an object has changed.
    pub(super) fn set_addresses(&mut self, cx: &mut Context, addresses: &Arc<Addresses>) -> bool {
        if mem::replace(&mut self.addresses, Arc::clone(addresses)) == *addresses {
            return false;
        }

        let changes = self.facts.set_private_addresses(addresses.private());
        if !changes.is_empty() {
            self.apply(cx, changes);
        }

        let policies = self.isolation.set_elsewhere(addresses.elsewhere());
        self.apply_derived(cx, policies);

        let mut state = self.shared.write();
        cx.dirty.objects.merge(state.set_further_addresses(addresses.further()));
        cx.dirty
            .objects
            .merge(state.set_local_addresses(&cx.identity.name, &addresses.unadvertised));
        !cx.dirty.objects.is_empty()
    }

    /// Applies this node's own pods, without waiting for gossip.
    pub(super) fn set_own_pods<'a>(
        &mut self,
        cx: &mut Context,
        pods: impl Iterator<Item = &'a LocalPod>,
    ) {
        let changes = self.facts.set_own(pods, Instant::now());
        self.apply(cx, changes);
    }

    /// Replaces the addresses of the pods that fail their readiness probes.
    pub(super) fn set_unready(&self, cx: &mut Context, unready: BTreeMap<IpAddr, String>) {
        if let Some(resolver) = &self.resolver {
            resolver.set_unready(unready.keys().copied().collect());
        }
        cx.dirty.objects.merge(self.shared.write().set_unready(unready));
    }

    /// Passes the templates of the declared workloads to the state.
    pub(super) fn read_templates(&self, cx: &mut Context) {
        let Some(directory) = self.directory() else { return };
        let templates = directory.lock().templates();
        cx.dirty.objects.merge(self.shared.write().set_templates(templates));
    }

    /// Applies objects that no source has: those of linked clusters, and those of `weft check`.
    pub(super) fn apply_derived(&self, cx: &mut Context, changes: Vec<Change>) {
        if !changes.is_empty() {
            cx.dirty.objects.merge(self.shared.write().apply(changes));
        }
    }

    pub(super) fn set_cluster_set(&self, cx: &mut Context, clusters: ClusterSet) {
        if *self.shared.read().cluster_set() != clusters {
            cx.dirty.objects.merge(self.shared.write().set_cluster_set(clusters));
        }
    }

    /// Closes the networks of containers to the linked clusters.
    pub(super) fn set_links(&mut self, cx: &mut Context, links: Links) {
        let changes = self.isolation.set_links(links);
        self.apply_derived(cx, changes);
    }

    fn apply_gossip(&mut self, cx: &mut Context, mut changes: Vec<Change>) {
        if let Some(conf::source::Objects::Kubernetes(watched)) = &self.source.objects {
            let objects = PodObjects { watched, state: &self.shared.read() };
            let owner =
                |namespace: &str, name: &str, uid: &str| objects.owner(namespace, name, uid);
            self.remote_successors.withhold(&owner, &mut changes);
        } else {
            self.arrivals.withhold(&cx.identity.name, &self.shared.read(), &mut changes);
        }
        self.apply(cx, changes);
    }

    /// Returns the members that wait for [`Self::admit`].
    pub(super) fn arriving(&self) -> Vec<PodFact> {
        self.arrivals.waiting()
    }

    pub(super) fn admit(&mut self, cx: &mut Context, known: &[PodFact]) {
        let changes = self.arrivals.admit(known);
        self.apply(cx, changes);
    }

    fn apply(&mut self, cx: &mut Context, mut changes: Vec<Change>) {
        // With Kubernetes, a container has no Pod object, so any policy would block it entirely.
        if cx.config.objects.source == ObjectSource::Manifests {
            self.isolation.extend(&mut changes);
        }
        if !changes.is_empty() {
            cx.dirty.objects.merge(self.shared.write().apply(changes));
        }
    }

    /// Recompiles DNS records, policies and Services for the dirty objects. `addresses` are the host's.
    pub(super) fn reconcile(
        &mut self,
        cx: &mut Context,
        ipam: &Ipam,
        underlay: Option<IpAddr>,
        addresses: &BTreeSet<IpAddr>,
    ) {
        if let Some(conf::source::Objects::Kubernetes(watched)) = &self.source.objects {
            let released = self.remote_successors.release(&|namespace, name, uid| {
                PodObjects { watched, state: &self.shared.read() }.owner(namespace, name, uid)
            });
            self.apply(cx, released);
        }

        let delta = mem::take(&mut cx.dirty.objects);
        let shared = self.shared.clone();
        let state = &shared.read();
        let is_first_sync = self.is_synced() && !self.compiled.is_synced();
        if is_first_sync || !delta.is_empty() {
            self.reconcile_records(state, &delta, is_first_sync);
        }

        let target =
            Target { config: &cx.config, name: &cx.identity.name, state, underlay, addresses };
        let host = cx.plan.host.table.as_ref().and_then(|table| table.host.as_ref());
        let subnets = host.iter().flat_map(|host| &host.container_subnets);
        let gateways = Vec::from_iter(subnets.filter_map(|view| view.gateway));
        self.compiled.publish_everywhere(target, host_ports::containers(ipam), &gateways);
        if self.compiled.update(target, &delta, shared.is_synced()) {
            self.reconcile_resolver(cx);
        }
    }

    /// Has the ranges evaluated again, after a change of the configuration.
    pub(super) fn check_ranges(&mut self) {
        self.compiled.are_ranges_stale = true;
    }

    pub(super) fn set_announced(&mut self, cx: &mut Context, map: &SubnetMap, report: Report) {
        self.announcer.set_report(cx, map, report);
    }

    /// Allows pods, nodes and the configured clients to resolve external names.
    fn reconcile_recursion(&self, cx: &Context) {
        let Some(resolver) = &self.resolver else { return };
        let tables = &self.compiled.service_tables;
        let own = tables.node_addresses().iter().chain(tables.names());
        let hosts = own.chain(tables.dependencies().nodes.keys()).copied().collect();
        let ranges = [&cx.config.lease.ranges[..], &cx.config.dns_recursion.clients].concat();
        resolver.restrict_recursion(Clients { ranges, hosts });
    }

    fn reconcile_records(&self, state: &ClusterState, delta: &Delta, first_sync: bool) {
        // Before the initial sync, cluster names are answered with SERVFAIL.
        let Some(resolver) = self.resolver.as_ref().filter(|_| self.is_synced()) else { return };
        resolver.update(|directory| match first_sync {
            true => *directory = names::directory(state),
            false => names::update(directory, state, delta),
        });
    }

    /// Gives the DNS server its addresses, before the tables direct traffic to them, and the cluster's ranges.
    fn reconcile_resolver(&mut self, cx: &Context) {
        let tables = &self.compiled.service_tables;
        if *self.dns_addresses.borrow() != tables.names() {
            tracing::info!(addresses = ?tables.names(), "DNS server address changed");
            self.dns_addresses.send_replace(tables.names().to_vec());
        }

        let pods = &cx.config.lease.ranges;
        let ranges = [pods, tables.ranges()].concat();
        if ranges != self.ranges {
            let text =
                |all: &[_]| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
            tracing::info!(
                services = text(tables.ranges()),
                pods = text(pods),
                "address ranges changed"
            );
            if let Some(resolver) = &self.resolver {
                resolver.set_ranges(ranges.iter().copied());
            }
            self.ranges = ranges;
        }

        self.reconcile_recursion(cx);
    }

    pub(super) fn set_services(&mut self, services: Arc<ServiceTable>) {
        self.compiled.services = services;
    }

    /// Returns the Service ports and addresses that the host serves.
    pub(super) fn exposure(&mut self) -> &mut Exposure {
        self.compiled.service_tables.exposure()
    }

    pub(super) fn announcer(&self) -> &Announcer {
        &self.announcer
    }

    pub(super) fn shared(&self) -> &SharedCluster {
        &self.shared
    }

    pub(super) fn is_synced(&self) -> bool {
        self.shared.is_synced()
    }

    pub(super) fn service_tables(&self) -> &ServiceTables {
        &self.compiled.service_tables
    }

    pub(super) fn policy_tables(&self) -> &PolicyTables {
        self.compiled.policy_tables()
    }

    /// Returns the local pods with the owners of their Pod objects. Manifests have no UIDs.
    pub(super) fn named_pods(&self, ipam: &Ipam) -> Vec<NamedPod> {
        let Some(conf::source::Objects::Kubernetes(watched)) = &self.source.objects else {
            return Vec::new();
        };
        PodObjects { watched, state: &self.shared.read() }.of_local(ipam)
    }

    pub(super) fn compiled(&self) -> &Compiler {
        &self.compiled
    }

    pub(super) fn policies(&self) -> &Arc<PolicyTable> {
        self.compiled.policies()
    }

    pub(super) fn resolver(&self) -> Option<&Arc<Resolver>> {
        self.resolver.as_ref()
    }

    pub(super) fn dns_addresses(&self) -> watch::Receiver<Vec<IpAddr>> {
        self.dns_addresses.subscribe()
    }
}

#[cfg(test)]
mod tests;
