//! The Services and policies of one node, compiled incrementally.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use conf::NodeConfig;
use conf::cluster::names::reachable_address;
use conf::cluster::{ClusterState, Delta, ObjectName};
use overlay::subnet::SubnetMap;
use vswitch::policy::{Enforcement, PolicyTable, PolicyTableBuilder};
use vswitch::service::ServiceTable;

use super::balancer::Balancer;
use super::endpoints::NodeContext;
use super::host_ports::Everywhere;
use super::policies::{PolicyTables, Scope, policy_mode};
use super::ranges;
use super::reserved::{self, Dependencies};
use super::services::ServiceTables;

/// Maximum number of addresses that serve NodePorts besides the primary ones.
const SELECTED_MAX: usize = 256;

/// The node that a [`Compiler`] compiles for.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    /// The node's configuration.
    pub config: &'a NodeConfig,
    /// The node's name.
    pub name: &'a str,
    /// The cluster's objects.
    pub state: &'a ClusterState,
    /// The node's underlay address, once it is known.
    pub underlay: Option<IpAddr>,
    /// The addresses of the host's interfaces.
    pub addresses: &'a BTreeSet<IpAddr>,
}

/// Follows the cluster's objects, and recompiles only what their changes affect.
#[derive(Debug)]
pub struct Compiler {
    /// The source of the switch's Service table.
    pub service_tables: ServiceTables,
    /// The active Service table.
    pub services: Arc<ServiceTable>,
    policy_tables: PolicyTables,
    policies: Arc<PolicyTable>,
    /// The Services that have a pool address or a health check.
    pub(crate) balancers: BTreeMap<ObjectName, Balancer>,
    is_synced: bool,
    pods_version: u64,
    /// Whether the configured ranges have changed, or the addresses of nodes, DNS or API servers.
    pub are_ranges_stale: bool,
    pub(crate) range_problem: Option<String>,
}

impl Compiler {
    /// Starts without Services, and denies all pod traffic until the policies are loaded.
    pub fn new(config: &NodeConfig, name: &str, state: &ClusterState) -> Self {
        let names = dns::place::addresses(&config.dns, state);
        let place =
            NodeContext { node: name.into(), zone: None, balancing: config.services.balancing };
        let service_tables =
            ServiceTables::new(place, &config.services.ranges, &config.lease.ranges, names)
                .with_reserved(reserved::own_ports(config));

        Self {
            service_tables,
            services: Arc::new(ServiceTable::empty()),
            policy_tables: PolicyTables::new(Scope::All, policy_mode(&config.policy)),
            policies: Arc::new(PolicyTableBuilder::new(Enforcement::On).build(u64::MAX)),
            balancers: BTreeMap::new(),
            is_synced: false,
            pods_version: 0,
            are_ranges_stale: true,
            range_problem: None,
        }
    }

    /// Declares that there are no policies to wait for.
    #[must_use]
    pub fn without_policies(self) -> Self {
        Self { policies: Arc::new(PolicyTable::off()), is_synced: true, ..self }
    }

    /// Applies a change of the objects. Until they are `synced`, a missing one may just not be loaded
    /// yet. Returns whether the ranges or the addresses of nodes may have changed.
    pub fn update(&mut self, target: Target<'_>, delta: &Delta, is_synced: bool) -> bool {
        let is_first_sync = is_synced && !mem::replace(&mut self.is_synced, true);
        if is_first_sync || !delta.is_empty() {
            self.update_policies(target.state, delta);
        }
        if is_first_sync || !delta.pods.is_empty() || !delta.namespaces.is_empty() {
            self.pods_version += 1;
        }

        self.are_ranges_stale |= is_first_sync;
        self.update_services(target, delta)
    }

    fn update_policies(&mut self, state: &ClusterState, delta: &Delta) {
        let table = self.policy_tables.update(state, delta);
        let has_any = self.policy_tables.counts().policies > 0;
        let table = if has_any { table } else { Arc::new(PolicyTable::off()) };

        let version = |table: &PolicyTable| (table.generation(), table.enforcement());
        if self.is_synced && version(&self.policies) != version(&table) {
            self.policies = table;
        }
    }

    /// The part of [`Compiler::update`] for Services.
    pub(crate) fn update_services(&mut self, target: Target<'_>, delta: &Delta) -> bool {
        let Target { config, name, state, .. } = target;
        for id in &delta.services {
            let view = state.service(&id.namespace, &id.name);
            match view.and_then(|view| Balancer::of(view, state.pools(), name)) {
                Some(balancer) => self.balancers.insert(id.clone(), balancer),
                None => self.balancers.remove(id),
            };
        }

        let addresses = self.node_port_addresses(target);
        let has_moved = addresses != self.service_tables.node_addresses();
        if has_moved || !delta.services.is_empty() || delta.nodes.contains(name) {
            self.services = self.service_tables.update(state, &delta.services, addresses);
        }

        if dns::place::is_in(&delta.services) {
            let names = dns::place::addresses(&config.dns, state);
            if names != self.service_tables.names() {
                self.services = self.service_tables.set_names(state, names);
                self.are_ranges_stale = true;
            }
        }

        let is_stale =
            mem::take(&mut self.are_ranges_stale) || has_moved || !delta.service_cidrs.is_empty();
        if is_stale {
            self.update_ranges(config, state);
        }
        is_stale
    }

    /// Returns the addresses that serve NodePorts: the underlay address, the Node object's first
    /// address of each family (as with kube-proxy's `--nodeport-addresses primary`), loopback for
    /// local clients, and those that `[node_ports]` selects.
    fn node_port_addresses(&self, target: Target<'_>) -> Vec<IpAddr> {
        let declared = target.state.node_addresses(target.name);
        let first = |is_ipv4| declared.iter().copied().find(|address| address.is_ipv4() == is_ipv4);
        let primary = [target.underlay, first(true), first(false)].into_iter().flatten();

        let ranges = &target.config.node_ports.addresses;
        let is_selected = |address: &IpAddr| {
            ranges.iter().any(|range| range.contains(*address)) && self.can_serve(target, *address)
        };
        let selected = target.addresses.iter().copied().filter(is_selected).take(SELECTED_MAX);

        let loopbacks = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let all = primary.chain(loopbacks).chain(selected);
        let mut seen = BTreeSet::new();
        all.filter(|address| seen.insert(*address)).collect()
    }

    /// Whether an address of the host can have NodePorts and host ports.
    fn can_serve(&self, target: Target<'_>, address: IpAddr) -> bool {
        let mut of_cluster = target.config.lease.ranges.iter().chain(self.service_tables.ranges());
        !of_cluster.any(|range| range.contains(address))
            && reachable_address(&address.to_string()).is_ok()
    }

    /// Applies the Service and pod ranges from the ServiceCIDRs and the configuration.
    fn update_ranges(&mut self, config: &NodeConfig, state: &ClusterState) {
        let Dependencies { nodes, api_servers } = self.service_tables.dependencies();
        // The Service `kubernetes` may itself be the API server's address.
        let in_cluster = state.service("default", "kubernetes").map(|view| &view.cluster_ips);
        let servers = api_servers.iter().map(SocketAddr::ip);
        let servers = servers.filter(|ip| in_cluster.is_some_and(|ips| !ips.contains(ip)));
        let hosts = Vec::from_iter(nodes.keys().copied().chain(servers));

        let (ranges, problem) = ranges::of_services_beside(config, state, &hosts);
        self.range_problem = problem;
        if let Some(table) = self.service_tables.set_ranges(state, ranges, &config.lease.ranges) {
            self.services = table;
        }
    }

    /// Serves the host ports of the `owners` on all addresses of the host, as container runtimes do. Those
    /// include the `gateways` of their subnets.
    pub fn publish_everywhere(
        &mut self,
        target: Target<'_>,
        owners: BTreeSet<String>,
        gateways: &[IpAddr],
    ) {
        let addresses = target.addresses.iter().chain(gateways).copied().filter(|address| {
            // The host's address in the pod range is the containers' gateway.
            let is_gateway = target.config.lease.ranges.iter().any(|it| it.contains(*address));
            !owners.is_empty()
                && (is_gateway || self.can_serve(target, *address))
                && !self.service_tables.names().contains(address)
        });
        let everywhere = Everywhere { addresses: addresses.take(SELECTED_MAX).collect(), owners };
        if let Some(table) = self.service_tables.set_everywhere(target.state, everywhere) {
            self.services = table;
        }
    }

    /// Keeps Services from capturing the tunnel and gossip ports of the nodes.
    pub fn reserve_nodes(&mut self, state: &ClusterState, map: &SubnetMap) {
        let members = map.members.values();
        let nodes =
            members.map(|node| (node.underlay, [node.vxlan_port, node.gossip_port])).collect();
        let api_servers = self.service_tables.dependencies().api_servers.clone();
        self.reserve(state, Dependencies { nodes, api_servers });
    }

    /// Keeps Services from capturing the connections to the API server at `url`.
    pub fn reserve_api_server(&mut self, state: &ClusterState, url: &str) {
        let known = self.service_tables.dependencies();
        let address = reserved::api_server_address(url);
        if let Some(address) = address.filter(|address| !known.api_servers.contains(address)) {
            let mut dependencies = known.clone();
            dependencies.api_servers.insert(address);
            self.reserve(state, dependencies);
        }
    }

    fn reserve(&mut self, state: &ClusterState, dependencies: Dependencies) {
        self.are_ranges_stale |= dependencies != *self.service_tables.dependencies();
        if let Some(table) = self.service_tables.set_dependencies(state, dependencies) {
            self.services = table;
        }
    }

    /// Describes a policy that needs the DNS server, if that is off.
    pub(crate) fn domain_problem(&self, config: &NodeConfig) -> Option<String> {
        let policy = (!config.dns.enabled).then(|| self.policy_tables.with_domain_names())??;
        Some(format!(
            "the domainNames of policy {policy} allow nothing, because they depend on Weft's DNS \
             server. Set `enabled = true` under [dns]"
        ))
    }

    /// Returns the source of the switch's policy table.
    pub fn policy_tables(&self) -> &PolicyTables {
        &self.policy_tables
    }

    /// The active policy table.
    pub fn policies(&self) -> &Arc<PolicyTable> {
        &self.policies
    }

    /// Whether the tables have all objects.
    pub fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// A number that changes with the pods and namespaces.
    pub(crate) fn pods_version(&self) -> u64 {
        self.pods_version
    }
}

#[cfg(test)]
mod tests {
    use crate::Subject;
    use crate::testing::Node;

    #[test]
    fn domain_names_without_the_dns_server_are_a_problem() {
        let policy = "{apiVersion: policy.networking.k8s.io/v1alpha1, kind: AdminNetworkPolicy, \
                      metadata: {name: a}, spec: {priority: 1, subject: {namespaces: {}}, \
                      egress: [{action: Allow, to: [{domainNames: [example.org]}]}]}}";
        for is_enabled in [true, false] {
            let mut node = Node::new(&format!("dns.enabled = {is_enabled}"));
            node.apply(policy);
            assert_eq!(node.plan().problems.contains_key(&Subject::DomainNames), !is_enabled);
        }
    }
}
