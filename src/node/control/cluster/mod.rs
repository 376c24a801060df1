//! The cluster's objects and what is compiled from them: DNS records, policies and Services.

mod announcer;
mod balancers;
mod denials;
mod host_ports;
mod links;
mod pools;
mod serving;
mod shared;
mod source;
mod successors;
mod write_back;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use conf::ObjectSource;
use conf::cluster::linked::ClusterSet;
use conf::cluster::names::reachable_address;
use conf::cluster::{Change, ClusterState, Delta};
use dns::recursion::Clients;
use dns::resolver::Resolver;
use dns::{names, place as dns_place};
use overlay::node_id::NodeId;
use overlay::pods::{LocalPod, PodMap};
use overlay::subnet::SubnetMap;
use tokio::sync::watch;
use vswitch::policy::{Enforcement, PolicyTable, PolicyTableBuilder};
use vswitch::service::ServiceTable;
use vswitch::tables::Tables;

use self::announcer::Announcer;
pub(super) use self::announcer::{Announcement, live_nodes, node_name};
use self::balancers::Balancers;
pub(super) use self::denials::log_denials;
pub use self::shared::SharedCluster;
use self::source::SourceState;
pub use self::write_back::WriteBack;
use super::context::Context;
use super::diagnostics::Subject;
use super::lookups::LookupRecorder;
use super::node::NodeState;
use announce::Report;
use kernel::host::subnets::Subnets;
use plan::compile::endpoints::NodeContext;
use plan::compile::exposure::Exposure;
use plan::compile::facts::Facts;
use plan::compile::isolation::Isolation;
use plan::compile::policies::{PolicyTables, Scope};
use plan::compile::reserved::{self, Dependencies};
use plan::compile::services::ServiceTables;
use plan::compile::{policy_mode, primary_addresses, ranges};

/// Maximum number of addresses that serve NodePorts besides the primary ones.
const SELECTED_MAX: usize = 256;

/// This node's view of the cluster.
#[derive(Debug)]
pub(super) struct ClusterView {
    shared: SharedCluster,
    source: SourceState,
    facts: Facts,
    successors: successors::Successors,
    isolation: Isolation,
    service_tables: ServiceTables,
    policy_tables: PolicyTables,
    /// The addresses on which this node serves NodePorts.
    node_addresses: Vec<IpAddr>,
    /// Those that `[node_ports]` selects.
    selected_addresses: Vec<IpAddr>,
    services: Arc<ServiceTable>,
    policies: Arc<PolicyTable>,
    /// `None` if cluster DNS is disabled.
    resolver: Option<Arc<Resolver>>,
    /// The addresses on which the DNS server listens.
    dns_addresses: watch::Sender<Vec<IpAddr>>,
    balancers: Balancers,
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
        let (config, node) = (&cx.config, cx.identity.name.as_str());
        let shared = SharedCluster::new(config.cluster_state());
        let announcer = Announcer::new(pools::expected(shared.read().pools()));
        let names = dns_place::addresses(&config.dns, &shared.read());
        let place =
            NodeContext { node: node.into(), zone: None, balancing: config.services.balancing };
        let service_tables =
            ServiceTables::new(place, &config.services.ranges, &config.lease.ranges, names)
                .with_reserved(reserved::own_ports(config));
        let ranges = [&config.lease.ranges[..], &config.services.ranges].concat();
        let resolver = || {
            let resolver = dns::resolver(&config.dns, &ranges, dns_secret);
            Arc::new(resolver.with_recorder(move |client, response| {
                lookups.as_ref().is_none_or(|lookups| lookups.record(client, response))
            }))
        };
        let view = Self {
            shared,
            source: SourceState::default(),
            facts: Facts::new(node, now),
            successors: successors::Successors::default(),
            isolation: Isolation::default(),
            dns_addresses: watch::Sender::new(service_tables.names().to_vec()),
            service_tables,
            policy_tables: PolicyTables::new(Scope::All, policy_mode(&config.policy)),
            node_addresses: Vec::new(),
            selected_addresses: Vec::new(),
            services: Arc::new(ServiceTable::empty()),
            // Deny all pod traffic until the policies are loaded.
            policies: Arc::new(PolicyTableBuilder::new(Enforcement::On).build(u64::MAX)),
            resolver: config.dns.enabled.then(resolver),
            balancers: Balancers::default(),
            announcer,
        };
        view.reconcile_recursion(cx);
        view
    }

    /// Applies the pods that gossip advertises.
    pub(super) fn set_pod_map(&mut self, cx: &mut Context, pods: Arc<PodMap>) {
        let changes = self.facts.set_pods(pods);
        self.apply(cx, changes);
    }

    /// Applies the nodes that gossip advertises.
    pub(super) fn set_nodes(&mut self, cx: &mut Context, map: &SubnetMap) {
        let changes = self.facts.set_nodes(map);
        self.apply(cx, changes);
        let nodes = map
            .members
            .values()
            .map(|member| (member.underlay, [member.vxlan_port, member.gossip_port]));
        let api_servers = self.service_tables.dependencies().api_servers.clone();
        self.set_dependencies(cx, Dependencies { nodes: nodes.collect(), api_servers });
    }

    /// Applies the private addresses of the nodes that advertise an alias.
    pub(super) fn set_private_addresses(
        &mut self,
        cx: &mut Context,
        private: BTreeMap<NodeId, IpAddr>,
    ) {
        let changes = self.facts.set_private_addresses(private);
        if !changes.is_empty() {
            self.apply(cx, changes);
        }
    }

    pub(super) fn set_further_addresses(
        &self,
        cx: &mut Context,
        all: BTreeMap<Arc<str>, BTreeSet<IpAddr>>,
    ) {
        cx.dirty.objects.merge(self.shared.write().set_further_addresses(all));
    }

    /// Keeps Services from capturing the connections to the API server at `url`.
    fn reserve_api_server(&mut self, cx: &mut Context, url: &str) {
        let (address, known) =
            (reserved::api_server_address(url), self.service_tables.dependencies());
        if let Some(address) = address.filter(|address| !known.api_servers.contains(address)) {
            let mut dependencies = known.clone();
            dependencies.api_servers.insert(address);
            self.set_dependencies(cx, dependencies);
        }
    }

    fn set_dependencies(&mut self, cx: &mut Context, dependencies: Dependencies) {
        if dependencies == *self.service_tables.dependencies() {
            return;
        }
        let table = self.service_tables.set_dependencies(&self.shared.read(), dependencies);
        if let Some(table) = table {
            self.set_services(cx, table);
        }
        cx.dirty.ranges = true;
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

    fn apply(&mut self, cx: &mut Context, mut changes: Vec<Change>) {
        // With Kubernetes, a container has no Pod object, so any policy would block it entirely.
        if cx.config.objects.source == ObjectSource::Manifests {
            self.isolation.extend(&mut changes);
        }
        if !changes.is_empty() {
            cx.dirty.objects.merge(self.shared.write().apply(changes));
        }
    }

    /// Applies `[node_ports]` to the host's addresses.
    pub(super) fn select_node_port_addresses(&mut self, cx: &Context, of_host: &BTreeSet<IpAddr>) {
        let is_selected = |address: &IpAddr| {
            cx.config.node_ports.addresses.iter().any(|range| range.contains(*address))
                && self.can_serve(cx, *address)
        };
        self.selected_addresses =
            of_host.iter().copied().filter(is_selected).take(SELECTED_MAX).collect();
    }

    /// Whether an address of the host can have NodePorts and host ports.
    fn can_serve(&self, cx: &Context, address: IpAddr) -> bool {
        let mut of_cluster = cx.config.lease.ranges.iter().chain(self.service_tables.ranges());
        !of_cluster.any(|range| range.contains(address))
            && reachable_address(&address.to_string()).is_ok()
    }

    /// Recompiles DNS records, policies and Services, in that order, for the dirty objects.
    pub(super) fn reconcile(&mut self, cx: &mut Context, underlay: Option<IpAddr>) {
        let delta = mem::take(&mut cx.dirty.objects);
        let first_sync = mem::take(&mut cx.dirty.synced);
        let shared = self.shared.clone();
        let state = shared.read();
        if first_sync || !delta.is_empty() {
            self.reconcile_records(&state, &delta, first_sync);
            self.reconcile_policies(cx, &state, &delta);
            self.balancers.update(cx, &state, &delta.services);
            cx.dirty.announcements = true;
        }
        cx.dirty.egress |= !delta.nodes.is_empty();
        cx.dirty.egress_pods |=
            first_sync || !delta.pods.is_empty() || !delta.namespaces.is_empty();
        self.reconcile_services(cx, &state, &delta, underlay);
        if dns_place::is_in(&delta.services) {
            self.reconcile_dns_addresses(cx, &state);
        }
        if mem::take(&mut cx.dirty.ranges) || first_sync || !delta.service_cidrs.is_empty() {
            self.reconcile_ranges(cx, &state);
            self.reconcile_recursion(cx);
        }
    }

    /// Sends the announcer and the health check server their current inputs.
    pub(super) fn reconcile_announcements(
        &mut self,
        cx: &mut Context,
        node: &NodeState,
        tables: &Tables,
        links: &Subnets,
        has_host: bool,
        of_egress: Vec<Announcement>,
    ) {
        // A secondary network is not reachable externally.
        if cx.config.secondary {
            return;
        }
        let state = self.shared.read();
        let mut list = self.balancers.announcements(cx, node, (&state, tables));
        list.extend(of_egress);
        self.announcer.set(cx, node, links, has_host, list);
        cx.diagnostics.set_problem(Subject::PoolsDiffer, pools::disagreement(cx, node.map()));
        cx.diagnostics.set_problem(Subject::PoolAddresses, pools::unserved(&state, node.map()));
        self.balancers.publish_health_checks(cx, node, &state, has_host);
    }

    pub(super) fn set_announced(&mut self, cx: &mut Context, map: &SubnetMap, report: Report) {
        self.announcer.set_report(cx, map, report);
    }

    /// Allows pods, nodes and the configured clients to resolve external names.
    fn reconcile_recursion(&self, cx: &Context) {
        let Some(resolver) = &self.resolver else { return };
        let tables = &self.service_tables;
        let own = self.node_addresses.iter().chain(tables.names());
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

    fn reconcile_policies(&mut self, cx: &mut Context, state: &ClusterState, delta: &Delta) {
        let table = self.policy_tables.update(state, delta);
        let unserved = self.policy_tables.with_domain_names().filter(|_| self.resolver.is_none());
        let problem = unserved.map(|policy| {
            format!(
                "the domainNames of policy {policy} allow nothing, because they depend on Weft's DNS \
                 server. Set `enabled = true` under [dns]"
            )
        });
        cx.diagnostics.set_problem(Subject::DomainNames, problem);
        // Before the initial sync, a missing policy may just not be loaded yet.
        if !self.is_synced() {
            return;
        }
        let has_any = self.policy_tables.counts().policies > 0;
        let table = if has_any { table } else { Arc::new(PolicyTable::off()) };
        let version = |table: &PolicyTable| (table.generation(), table.enforcement());
        if version(&self.policies) != version(&table) {
            self.policies = table;
            cx.dirty.tables = true;
        }
    }

    fn reconcile_services(
        &mut self,
        cx: &mut Context,
        state: &ClusterState,
        delta: &Delta,
        underlay: Option<IpAddr>,
    ) {
        let name = cx.identity.name.as_str();
        let primary = primary_addresses(underlay, state.node_addresses(name));
        let further = self.selected_addresses.iter().filter(|address| !primary.contains(address));
        let addresses = Vec::from_iter(primary.iter().chain(further).copied());
        if delta.services.is_empty()
            && !delta.nodes.contains(name)
            && addresses == self.node_addresses
        {
            return;
        }
        cx.dirty.ranges |= addresses != self.node_addresses;
        self.node_addresses.clone_from(&addresses);
        let table = self.service_tables.update(state, &delta.services, addresses);
        self.set_services(cx, table);
    }

    /// Applies the Service and pod ranges from the ServiceCIDRs and the configuration.
    fn reconcile_ranges(&mut self, cx: &mut Context, state: &ClusterState) {
        let Dependencies { nodes, api_servers } = self.service_tables.dependencies();
        // The Service `kubernetes` may itself be the API server's address.
        let in_cluster = state.service("default", "kubernetes").map(|view| &view.cluster_ips);
        let servers = api_servers.iter().map(|server| server.ip());
        let servers = servers.filter(|ip| in_cluster.is_some_and(|ips| !ips.contains(ip)));
        let hosts: Vec<IpAddr> = nodes.keys().copied().chain(servers).collect();
        let (ranges, problem) = ranges::of_services_beside(&cx.config, state, &hosts);
        cx.diagnostics.set_problem(Subject::Ranges, problem);
        let pods = &cx.config.lease.ranges;
        let Some(table) = self.service_tables.set_ranges(state, ranges.clone(), pods) else {
            return;
        };
        let text = |all: &[_]| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        tracing::info!(services = text(&ranges), pods = text(pods), "address ranges changed");
        if let Some(resolver) = &self.resolver {
            resolver.set_ranges(pods.iter().chain(&ranges).copied());
        }
        self.set_services(cx, table);
        cx.dirty.host = true;
    }

    /// Moves the DNS server to the ClusterIPs of its Service.
    fn reconcile_dns_addresses(&mut self, cx: &mut Context, state: &ClusterState) {
        let names = dns_place::addresses(&cx.config.dns, state);
        if names == self.service_tables.names() {
            return;
        }
        tracing::info!(addresses = ?names, "DNS server address changed");
        let table = self.service_tables.set_names(state, names.clone());
        // The server gets the address before the published tables direct traffic to it.
        self.dns_addresses.send_replace(names);
        self.set_services(cx, table);
        cx.dirty.ranges = true;
        cx.dirty.host = true;
    }

    pub(super) fn set_services(&mut self, cx: &mut Context, services: Arc<ServiceTable>) {
        self.services = services;
        cx.dirty.tables = true;
        cx.dirty.exposure = true;
    }

    /// Returns the Service ports and addresses that the host has to steer to the switch.
    pub(super) fn exposure(&mut self) -> &mut Exposure {
        self.service_tables.exposure()
    }

    pub(super) fn announcer(&self) -> &Announcer {
        &self.announcer
    }

    pub(super) fn balancers(&self) -> &Balancers {
        &self.balancers
    }

    pub(super) fn shared(&self) -> &SharedCluster {
        &self.shared
    }

    pub(super) fn is_synced(&self) -> bool {
        self.shared.is_synced()
    }

    pub(super) fn service_tables(&self) -> &ServiceTables {
        &self.service_tables
    }

    pub(super) fn policy_tables(&self) -> &PolicyTables {
        &self.policy_tables
    }

    pub(super) fn services(&self) -> &Arc<ServiceTable> {
        &self.services
    }

    /// Finds the local pods that must not inherit the labels of their predecessor.
    pub(super) fn identify_pods(&mut self, cx: &mut Context, ipam: &ipam::Ipam) {
        if let Some(conf::source::Objects::Kubernetes(objects)) = &self.source.objects {
            cx.dirty.tables |= self.successors.update(objects, &self.shared.read(), ipam);
        }
    }

    /// Whether the pod at `address` is one of those.
    pub(super) fn awaits_object(&self, address: IpAddr) -> bool {
        self.successors.waiting.contains(&address)
    }

    /// Returns the policies without those pods, whose traffic the switch then denies.
    pub(super) fn policies_of_known_pods(&self) -> Arc<PolicyTable> {
        if self.successors.waiting.is_empty() {
            return Arc::clone(&self.policies);
        }
        let mut table = self.policies.edit();
        for address in &self.successors.waiting {
            table.remove_subject(*address);
        }
        Arc::new(table.build(self.policies.generation()))
    }

    pub(super) fn policies(&self) -> &Arc<PolicyTable> {
        &self.policies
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
